//! `chancery token mint`: mints a token.

use chancery_admin::{ClusterAccess, Failure};
use chancery_connection::AUDIENCE_PREFIX;
use chancery_files::certificate_paths;
use clap::Args;

use super::{
    minted::OutArgs,
    request_options::{DpopKeyArgs, TokenRequestArgs},
};
use crate::{cluster_args::ClusterArgs, output::Output, read::ReadArgs};

/// Arguments of `token mint`.
#[derive(Debug, Args)]
pub struct MintArgs {
    /// Audience of the token: the service that will accept it, such as `https://ledger.example/v1`
    #[arg(long)]
    audience: String,
    /// Scope of the token, such as `ledger:read`; repeat for more. Required unless you give
    /// --no-scopes, or the audience is a connection
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// Mint a token without scopes, which only identifies the agent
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

pub async fn run(args: &MintArgs, output: Output) -> Result<(), Failure> {
    if args.scopes.is_empty() && !args.no_scopes && !args.audience.starts_with(AUDIENCE_PREFIX) {
        return Err(Failure::usage("--scope is required").next(
            "give --scope SCOPE, or --no-scopes for a token that only identifies the agent",
        ));
    }
    let key = args.key.read()?;
    args.out.check()?;
    let client = args.wanted.minting(args.cluster.client()?);
    let wanted = args.wanted.request(&client, &args.audience, &args.scopes);
    let mut request = wanted.await?;
    request.min_revision = args.read.min_revision();
    let minted = match &key {
        Some(key) => client.mint_bound_to(key, request).await?,
        None => client.mint(request).await?,
    };
    if key.is_none() && !args.wanted.bearer {
        note_lost_certificate(&args.cluster, output)?;
    }
    args.out.show(&minted, output)
}

/// Warns if the token is bound to a temporary certificate, which is lost when this process exits.
pub fn note_lost_certificate(cluster: &ClusterAccess, output: Output) -> Result<(), Failure> {
    let Some(key) = cluster.key_without_certificate()? else {
        return Ok(());
    };
    let mut places = certificate_paths(&key).into_iter();
    let place = places.find(|place| *place != key).unwrap_or_default();
    output.note_always(&format!(
        "the token is bound to a temporary certificate that is not saved, because there is \
         no certificate next to the key `{0}`. Services that check the binding will reject \
         the token. Create a permanent certificate with: openssl req -x509 -new -key {0} \
         -subj /CN=agent -days 3650 -out {1}",
        key.display(),
        place.display(),
    ));
    Ok(())
}
