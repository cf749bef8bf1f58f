//! `chancery token exchange`: exchanges a subject token for a token that acts on its behalf.

use chancery_admin::Failure;
use chancery_client::v1;
use chancery_connection::AUDIENCE_PREFIX;
use chancery_credential::UnverifiedToken;
use clap::Args;

use super::{
    mint::note_lost_certificate,
    minted::OutArgs,
    request_options::{DpopKeyArgs, TokenRequestArgs},
};
use crate::{cluster_args::ClusterArgs, output::Output, read::ReadArgs, secret_input::TokenInput};

/// Arguments of `token exchange`.
#[derive(Debug, Args)]
pub struct ExchangeArgs {
    #[command(flatten)]
    token: TokenInput,
    /// Audience of the new token; required for a person's token [default: the subject token's
    /// audience]
    #[arg(long)]
    audience: Option<String>,
    /// Scope of the new token; repeat for more. Required for a person's token [default: the subject
    /// token's scopes, or those that its onward rules allow at the audience]
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// Request a token without scopes, which only identifies the subject and the acting agent
    #[arg(long, conflicts_with = "scopes")]
    no_scopes: bool,
    #[command(flatten)]
    wanted: TokenRequestArgs,
    #[command(flatten)]
    key: DpopKeyArgs,
    #[command(flatten)]
    out: OutArgs,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: &ExchangeArgs, output: Output) -> Result<(), Failure> {
    let (token, key) = (args.token.read()?, args.key.read()?);
    args.out.check()?;
    let unverified = UnverifiedToken::parse(&token).ok();
    let subject_claims = unverified.as_ref().map(UnverifiedToken::claims);
    let needed = |what: &str| {
        Failure::usage(format_args!(
            "--{what} is required when you exchange a person's token"
        ))
        .next(format_args!("give --{what}"))
    };
    let audience = match (&args.audience, subject_claims) {
        (Some(audience), _) => audience.clone(),
        (None, Some(subject_claims)) => subject_claims.aud.to_string(),
        (None, None) => return Err(needed("audience")),
    };
    let scopes = match (&*args.scopes, &unverified) {
        ([], Some(subject)) if !args.no_scopes => {
            let audience = audience
                .parse()
                .map_err(|why| Failure::usage(format_args!("--audience: {why}")))?;
            subject
                .scopes_at(&audience)
                .iter()
                .map(ToString::to_string)
                .collect()
        }
        ([], None) if !args.no_scopes && !audience.starts_with(AUDIENCE_PREFIX) => {
            return Err(needed("scope"));
        }
        (scopes, _) => scopes.to_vec(),
    };
    let client = args.wanted.minting(args.cluster.client()?);
    let mut request = args.wanted.request(&client, &audience, &scopes).await?;
    request.min_revision = args.read.min_revision();
    let mut subject_proof = String::new();
    if let Some(key) = &key {
        request.dpop_proof = client.cluster_proof(key, None).await?;
        let bound_to = subject_claims.and_then(|subject_claims| subject_claims.restrictions().key);
        if bound_to == Some(key.thumbprint()) {
            subject_proof = client.cluster_proof(key, Some(&token)).await?;
        }
    }
    let minted = client
        .exchange_proved(v1::ExchangeRequest {
            subject_token: token.to_string(),
            request: Some(request),
            subject_proof,
            ..Default::default()
        })
        .await?;
    if key.is_none() && !args.wanted.bearer {
        note_lost_certificate(&args.cluster, output)?;
    }
    args.out.show(&minted, output)
}
