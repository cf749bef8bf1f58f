//! `chancery token revoke`: revokes a token.

use chancery_admin::{Failure, time::instant, write::CommittedView};
use chancery_client::v1::{self, revoke_request::Credential};
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    secret_input::TokenInput,
    write_args::StopWriteArgs,
};

/// Arguments of `token revoke`.
#[derive(Debug, Args)]
pub struct RevokeArgs {
    #[command(flatten)]
    token: TokenInput,
    /// ID (`jti`) of the token to revoke, if you do not have the token itself; requires the
    /// responder role
    #[arg(long, value_name = "TOKEN_ID", conflicts_with = "from")]
    id: Option<String>,
    #[command(flatten)]
    write: StopWriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct RevokeView {
    token_id: String,
    /// The signing key that the token's ID refers to. Set only if the token was revoked by `--id`.
    issuer: Option<SigningKeyView>,
    committed: CommittedView,
}

/// The signing key that a token ID refers to.
#[derive(Serialize)]
struct SigningKeyView {
    number: u32,
    node: u64,
    node_name: String,
    epoch: u64,
    /// The time by which all tokens that this key has signed so far will have expired.
    expired_by: Option<String>,
}

impl From<v1::TokenIssuer> for SigningKeyView {
    fn from(signing_key: v1::TokenIssuer) -> Self {
        Self {
            number: signing_key.number,
            node: signing_key.node,
            node_name: signing_key.node_name,
            epoch: signing_key.epoch,
            expired_by: instant(signing_key.expired_by),
        }
    }
}

const COLUMNS: [Column; 3] = [
    ("token id", "/token_id"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

fn token(args: &RevokeArgs) -> Result<String, Failure> {
    let read = args.token.read();
    if read.is_err() && args.token.looks_like_an_id() {
        return Err(Failure::usage(
            "the argument looks like a token ID, but this command expects a file that contains \
             the token",
        )
        .next("to revoke a token by its ID, use --id; this requires the responder role"));
    }
    Ok(read?.as_str().to_owned())
}

pub async fn run(args: &RevokeArgs, output: Output) -> Result<(), Failure> {
    let credential = match &args.id {
        Some(id) => Credential::TokenId(id.clone()),
        None => Credential::Token(token(args)?),
    };
    let write = args.write.stop(&args.cluster, output)?;
    let request = v1::RevokeRequest {
        credential: Some(credential),
        ..Default::default()
    };
    let revoked = write.send(args.cluster.client()?.send(request)).await?;
    let committed = write.committed(revoked.committed).await?;
    let view = RevokeView {
        token_id: revoked.token_id,
        issuer: revoked.issuer.map(SigningKeyView::from),
        committed,
    };
    output.record(&view, &COLUMNS)?;
    if let Some(signing_key) = &view.issuer {
        output.note(&signing_key_note(&view.token_id, signing_key));
    }
    Ok(())
}

fn signing_key_note(token_id: &str, signing_key: &SigningKeyView) -> String {
    let SigningKeyView {
        number,
        node,
        node_name,
        epoch,
        expired_by,
    } = signing_key;
    let end = expired_by.as_deref().unwrap_or("soon");
    let (owner, minted_at) = match node {
        0 => ("all nodes".to_owned(), "each node".to_owned()),
        _ => (format!("node {node} ({node_name})"), format!("node {node}")),
    };
    format!(
        "\nthis ID belongs to signing key {number} of {owner}, epoch \
         {epoch}.\nA token with this ID will have expired by {end}.\nThe cluster keeps no \
         list of token IDs, so it also accepts a mistyped ID.\nTo confirm that the token \
         exists, search the issuance log of {minted_at}:\n  chancery records find --data-dir \
         DIR --token-id {token_id}"
    )
}
