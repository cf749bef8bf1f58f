//! `chancery token proof`: creates the `DPoP` header for a request.

use std::path::PathBuf;

use chancery_admin::Failure;
use chancery_credential::{DpopTarget, UnverifiedToken};
use clap::Args;

use super::request_options::{check_method, dpop_key};
use crate::{output::print, secret_input::TokenInput};

/// Arguments of `token proof`.
#[derive(Debug, Args)]
pub struct ProofArgs {
    /// HTTP method of the request, such as GET or POST
    method: String,
    /// Full URL of the request
    url: String,
    #[command(flatten)]
    token: TokenInput,
    /// PEM file with the private key that the token is bound to
    #[arg(long, value_name = "FILE")]
    dpop_key: PathBuf,
    /// Value of the `DPoP-Nonce` header, if the service sent that header
    #[arg(long, value_name = "TEXT")]
    nonce: Option<String>,
}

pub fn run(args: &ProofArgs) -> Result<(), Failure> {
    let key = dpop_key(&args.dpop_key)?;
    check_method(&args.method, &args.url)?;
    if args.url.parse::<DpopTarget>().is_err() {
        return Err(
            Failure::usage(format_args!("`{}` is not a valid URL", args.url))
                .next("give the full URL of the request, such as https://host/path"),
        );
    }
    let token = args.token.read()?;
    let bound_to = UnverifiedToken::parse(&token).ok();
    let bound_to = bound_to.and_then(|token| token.claims().restrictions().key);
    if bound_to != Some(key.thumbprint()) {
        return Err(Failure::usage("the token is not bound to this key")
            .next("set --dpop-key to the key that the token was minted with"));
    }
    print(&key.proof(&args.method, &args.url, Some(&token), args.nonce.as_deref()))
}
