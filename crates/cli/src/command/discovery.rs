//! `chancery discovery`: publishes the documents with which providers verify assertions.

use std::time::{Duration, Instant};

use chancery_admin::Failure;
use chancery_client::Client;
use chancery_provision::discovery::{DISCOVERY_PATH, Destination, Issuer, JWKS_PATH, is_private};
use clap::{Args, Subcommand};
use serde_json::json;

use super::signals::until_stopped_with;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// How often `--watch` reads the signing keys.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How often `--watch` writes unchanged documents, in case they were deleted or overwritten.
const REWRITE_INTERVAL: Duration = Duration::from_secs(300);

/// The discovery document and the JWKS.
#[derive(Debug, Subcommand)]
pub enum DiscoveryCommand {
    /// Write the discovery document and the JWKS to a directory or an S3 bucket
    Publish(PublishArgs),
}

/// Arguments of `discovery publish`.
#[derive(Debug, Args)]
#[command(after_help = "\
Writes .well-known/jwks.json and .well-known/openid-configuration. DESTINATION must be publicly
readable at the cluster's issuer URL (`chancery settings show`), with a publicly trusted certificate.
The JWKS has only the keys for ES256. Anyone who can write to DESTINATION can impersonate your
agents at the providers. Requires an operator's profile, with any role.

Signing keys change at least daily, so run the command as a service, with --watch.

For S3, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION. For an S3-compatible server
other than Amazon's, also set AWS_ENDPOINT_URL.")]
pub struct PublishArgs {
    /// A directory, `s3://BUCKET` or `s3://BUCKET/PREFIX`
    destination: Destination,
    /// Keep running, and publish within seconds whenever a signing key changes. The command retries
    /// while the cluster or the destination is unavailable
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

const COLUMNS: [Column; 3] = [
    ("issuer", "/issuer"),
    ("JWKS", "/jwks_uri"),
    ("keys", "/keys"),
];

impl DiscoveryCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        let Self::Publish(args) = self;
        let client = args.cluster.client()?;
        if args.watch {
            let stopped = until_stopped_with("the command has no files to reload");
            let stopped = stopped.map_err(Failure::local)?;
            return tokio::select! {
                failed = watch(&client, &args.destination, output) => failed,
                () = stopped => Ok(()),
            };
        }
        let issuer = Issuer::read(&client).await?;
        publish(&issuer, &args.destination).await?;
        output.record(&view(&issuer), &COLUMNS)?;
        warn_if_private(&issuer, output);
        output
            .note("\nnext: signing keys change at least daily, so keep this running with --watch");
        Ok(())
    }
}

/// Writes the JWKS and then the discovery document, so that the document never refers to a missing
/// JWKS.
async fn publish(issuer: &Issuer, destination: &Destination) -> Result<(), Failure> {
    destination.write(JWKS_PATH, issuer.jwks()).await?;
    let document = issuer.discovery_document();
    destination.write(DISCOVERY_PATH, document).await
}

fn view(issuer: &Issuer) -> serde_json::Value {
    json!({
        "issuer": issuer.url,
        "jwks_uri": issuer.url_of(JWKS_PATH),
        "keys": issuer.published_keys().len(),
    })
}

fn warn_if_private(issuer: &Issuer, output: Output) {
    if is_private(&issuer.url) {
        output.note_always(&format!(
            "warning: the issuer URL {} is not public. Set it to the address at which the \
             destination is served, with `chancery settings set --issuer-url`",
            issuer.url
        ));
    }
}

/// Polls the signing keys, and republishes the documents on each change and periodically. Reports
/// and retries errors; returns only if printing fails.
async fn watch(client: &Client, destination: &Destination, output: Output) -> Result<(), Failure> {
    let mut published: Option<(Issuer, Instant)> = None;
    let mut problem = None;
    loop {
        let round = async {
            let issuer = Issuer::read(client).await?;
            let current = published.as_ref().filter(|(last, _)| *last == issuer);
            if current.is_some_and(|(_, at)| at.elapsed() < REWRITE_INTERVAL) {
                return Ok(None);
            }
            publish(&issuer, destination).await?;
            Ok::<_, Failure>(Some(issuer))
        };
        match round.await {
            Ok(None) => {}
            Ok(Some(issuer)) => {
                let last = published.as_ref().map(|(last, _)| last);
                if last != Some(&issuer) {
                    output.event(&view(&issuer), &COLUMNS)?;
                }
                if last.is_none() {
                    warn_if_private(&issuer, output);
                }
                (published, problem) = (Some((issuer, Instant::now())), None);
            }
            Err(failure) => {
                if problem != Some(failure.kind) {
                    output.note_always(&format!("cannot publish, retrying: {}", failure.message));
                }
                // The failed attempt may have replaced one document, so publish both again.
                (published, problem) = (None, Some(failure.kind));
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
