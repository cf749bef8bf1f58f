//! `chancery token redeem`: verifies a token for a specific request, and consumes the token if it
//! is single-use.

use std::path::PathBuf;

use chancery_admin::Failure;
use chancery_client::{reasons, v1};
use chancery_files::managed::read;
use clap::{ArgAction, Args};

use super::{
    request_options::RequestArgs,
    verify::{show, thumbprint},
};
use crate::{cluster_args::ClusterArgs, output::Output, secret_input::TokenInput};

/// Arguments of `token redeem`.
#[derive(Debug, Args)]
pub struct RedeemArgs {
    #[command(flatten)]
    token: TokenInput,
    /// Audience that the token must have: the verifying service's own, such as
    /// `https://ledger.example/v1`
    #[arg(long)]
    audience: String,
    #[command(flatten)]
    request: RequestArgs,
    /// PEM file with the client certificate that the caller presented with the token
    #[arg(long, value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// File with the value of the request's `DPoP` header, for a key-bound token
    #[arg(long, value_name = "FILE", requires = "proof_for")]
    proof: Option<PathBuf>,
    /// HTTP method and URL of the request that carried the `DPoP` header
    #[arg(long, num_args = 2, action = ArgAction::Set, value_names = ["METHOD", "URL"], requires = "proof")]
    proof_for: Option<Vec<String>>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: &RedeemArgs, output: Output) -> Result<(), Failure> {
    let certificate = args.certificate.as_deref().map(thumbprint).transpose()?;
    let key_proof = match (&args.proof, args.proof_for.as_deref()) {
        (Some(proof), Some([method, url])) => Some(v1::KeyProof {
            proof: read(proof)?.trim().to_owned(),
            method: method.clone(),
            url: url.clone(),
        }),
        _ => None,
    };
    let request = v1::RedeemRequest {
        token: args.token.read()?.as_str().to_owned(),
        audience: args.audience.clone(),
        transaction: args.request.transaction()?,
        certificate_sha256: certificate
            .map(|print| print.as_bytes().to_vec())
            .unwrap_or_default(),
        key_proof,
        ..Default::default()
    };
    let answer = args.cluster.client()?.redeem(request).await?;
    let next = match &*answer.reason {
        reasons::PROOF_MISSING | reasons::PROOF_MISMATCH => {
            "set --certificate to the client certificate that the caller presented"
        }
        reasons::KEY_PROOF_MISSING => {
            "set --proof to a file with the `DPoP` header that came with the token"
        }
        reasons::FOR_ONE_REQUEST => {
            "the token is valid for one specific request: describe that request with --request \
             and --body"
        }
        reasons::OTHER_REQUEST => {
            "the token was minted for a different request: the caller must mint a token for this \
         request"
        }
        _ => "",
    };
    show(answer, next, output)
}
