//! `chancery epoch`: signing keys and their epochs.

use chancery_admin::{Failure, write::CommittedView};
use chancery_client::v1::{self, issuer::State, revoke_key_request::Keys};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::Value;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::QueryArgs,
    write_args::{StopWriteArgs, WriteArgs},
};

/// Key epochs and issuers.
#[derive(Debug, Subcommand)]
pub enum EpochCommand {
    /// List the unexpired signing keys (issuers), by epoch
    #[command(visible_alias = "get")]
    Show(QueryArgs),
    /// Rotate the signing keys: every node gets a new EdDSA key, and existing tokens stay valid
    Rotate(RotateArgs),
    /// Permanently revoke signing keys, and every token that they signed
    Revoke(RevokeArgs),
}

/// Arguments of `epoch rotate`.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Also replace the shared ES256 keys, and start signing with the new keys immediately.
    /// Verifiers with a cached JWKS may reject new tokens until they refresh it
    #[arg(long)]
    emergency: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `epoch revoke`.
#[derive(Debug, Args)]
pub struct RevokeArgs {
    #[command(flatten)]
    keys: KeySelection,
    #[command(flatten)]
    write: StopWriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = false)]
struct KeySelection {
    /// Revoke one signing key, by the number that `chancery epoch show` lists
    #[arg(long, value_name = "NUMBER")]
    issuer: Option<u32>,
    /// Revoke all signing keys of this epoch. If it is the current epoch, a new epoch starts
    #[arg(long, value_name = "NUMBER")]
    epoch: Option<u64>,
    /// Revoke all signing keys of this node, and the shared ES256 keys that it could have held. The
    /// node is quarantined: it gets no new signing keys until you run `chancery node readmit`
    #[arg(long, value_name = "NUMBER")]
    node: Option<u64>,
}

impl KeySelection {
    const fn keys(&self) -> Option<Keys> {
        match (self.issuer, self.epoch, self.node) {
            (Some(number), None, None) => Some(Keys::Issuer(number)),
            (None, Some(number), None) => Some(Keys::Epoch(number)),
            (None, None, Some(number)) => Some(Keys::Node(number)),
            _ => None,
        }
    }
}

#[derive(Serialize)]
struct SigningKeyView {
    number: u32,
    /// For a shared key, this is 0 in JSON and `all` in a table.
    node: Value,
    epoch: u64,
    newest_epoch: bool,
    state: &'static str,
    opened_at: u64,
    retired_at: Option<u64>,
    /// Whether the key survives restarts and signs only with ES256.
    lasting: bool,
    /// For a key that all nodes share: `standby` (published, but not signing yet) or `released`
    /// (given to the nodes for signing).
    shared: Option<&'static str>,
    key_id: String,
}

const SIGNING_KEY_COLUMNS: [Column; 9] = [
    ("signing key", "/number"),
    ("node", "/node"),
    ("epoch", "/epoch"),
    ("state", "/state"),
    ("opened at", "/opened_at"),
    ("retired at", "/retired_at"),
    ("persistent", "/lasting"),
    ("key id", "/key_id"),
    ("shared", "/shared"),
];

#[derive(Serialize)]
struct RotateView {
    epoch: u64,
    lead: Option<String>,
    jwks_refusals_at_most: Option<String>,
    committed: CommittedView,
}

const ROTATE_COLUMNS: [Column; 5] = [
    ("epoch", "/epoch"),
    ("new keys sign after", "/lead"),
    (
        "JWKS verifiers may reject new tokens for",
        "/jwks_refusals_at_most",
    ),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

#[derive(Serialize)]
struct RevokeView {
    issuers: Vec<u32>,
    jwks_refusals_at_most: Option<String>,
    committed: CommittedView,
}

const REVOKE_COLUMNS: [Column; 4] = [
    ("signing keys", "/issuers"),
    (
        "JWKS verifiers may reject new tokens for",
        "/jwks_refusals_at_most",
    ),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

impl EpochCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Show(args) => show(args, output).await,
            Self::Rotate(args) => rotate(args, output).await,
            Self::Revoke(args) => revoke(args, output).await,
        }
    }
}

async fn show(args: &QueryArgs, output: Output) -> Result<(), Failure> {
    let request = v1::ListKeysRequest {
        min_revision: args.read.min_revision(),
        ..Default::default()
    };
    let keys = args.cluster.client()?.send(request).await?;
    let newest = keys.epoch;
    let view = |signing_key: v1::Issuer| SigningKeyView {
        newest_epoch: signing_key.epoch == newest,
        state: match State::try_from(signing_key.state) {
            Ok(State::Open) => "open",
            Ok(State::Retired) => "retired",
            Ok(State::Revoked) => "revoked",
            _ => "?",
        },
        number: signing_key.number,
        node: match signing_key.node {
            0 if !output.is_json() => "all".into(),
            number => number.into(),
        },
        epoch: signing_key.epoch,
        opened_at: signing_key.opened_at,
        retired_at: (signing_key.retired_at != 0).then_some(signing_key.retired_at),
        lasting: signing_key.lasting,
        shared: (signing_key.node == 0).then_some(if signing_key.standby {
            "standby"
        } else {
            "released"
        }),
        key_id: match signing_key.lasting {
            true => signing_key.p256_key_id,
            false => signing_key.key_id,
        },
    };
    output.list(
        &keys.issuers.into_iter().map(view).collect::<Vec<_>>(),
        &SIGNING_KEY_COLUMNS,
    )
}

async fn rotate(args: &RotateArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let request = v1::RotateRequest {
        emergency: args.emergency,
        ..Default::default()
    };
    let rotated = write.send(args.cluster.client()?.send(request)).await?;
    let view = RotateView {
        epoch: rotated.epoch,
        lead: rotated.lead.map(|lead| lead.to_string()),
        jwks_refusals_at_most: rotated
            .jwks_refusals_at_most
            .map(|duration| duration.to_string()),
        committed: write.committed(rotated.committed).await?,
    };
    output.record(&view, &ROTATE_COLUMNS)?;
    if args.emergency {
        output.note(JWKS_CACHE_WARNING);
    }
    Ok(())
}

/// A warning that verifiers with long JWKS caches reject new tokens for longer than the reported
/// period.
const JWKS_CACHE_WARNING: &str = "Verifiers that cache the JWKS beyond its max-age reject new tokens for \
                      longer: Istio for up to 20 minutes, API gateways for up to 2 hours. Make \
                      them reload the JWKS.";

/// After a revocation, checks whether it included an ES256 signing key that all nodes were using.
/// If so, tells the operator what clients and services must do. `is_affected` says whether the
/// revocation covered the key with a given number.
pub(super) async fn note_revoked_shared_key(
    client: &chancery_client::Client,
    output: Output,
    is_affected: impl Fn(u32) -> bool,
) {
    let listed = client.send(v1::ListKeysRequest::default()).await;
    let revoked = (listed.iter().flat_map(|listed| &listed.issuers))
        .filter(|key| key.node == 0 && key.state() == State::Revoked && is_affected(key.number));
    let (standbys, released): (Vec<&v1::Issuer>, Vec<_>) = revoked.partition(|key| key.standby);
    let new_tokens = match standbys.is_empty() {
        // A revoked standby key may already have been dropped from the key list. An empty
        // `standbys` is therefore inconclusive, so the message lists the cases in which new tokens
        // are rejected.
        true => {
            "They also reject new tokens if a voter was quarantined, or if the standby key is \
                 under two hours old."
        }
        false => "They also reject new tokens, because the standby key was revoked too.",
    };
    if !released.is_empty() {
        output.note(&format!(
            "\nThe ES256 tokens of all nodes are revoked with their shared key, so clients must get \
             new ones. Make services that cache the JWKS reload it. Until then they accept the \
             revoked key. {new_tokens}"
        ));
    }
}

async fn revoke(args: &RevokeArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.stop(&args.cluster, output)?;
    let request = v1::RevokeKeyRequest {
        keys: args.keys.keys(),
        ..Default::default()
    };
    let client = args.cluster.client()?;
    let revoked = write.send(client.send(request.clone())).await?;
    let view = RevokeView {
        issuers: revoked.issuers,
        jwks_refusals_at_most: revoked
            .jwks_refusals_at_most
            .map(|duration| duration.to_string()),
        committed: write.committed(revoked.committed).await?,
    };
    output.record(&view, &REVOKE_COLUMNS)?;
    note_revoked_shared_key(&client, output, |key| view.issuers.contains(&key)).await;
    let status = client.send(v1::StatusRequest::default());
    let nodes = match args.keys.node {
        Some(_) => status.await.map(|it| it.nodes).unwrap_or_default(),
        None => Vec::new(),
    };
    let replica =
        (nodes.iter()).find(|it| Some(it.number) == args.keys.node && !it.pool.is_empty());
    if let Some(v1::Node { pool, .. }) = replica {
        output.note(&format!(
            "\nnext: the replica is quarantined, and its secret admits no more replicas. Create another with\n  \
             chancery pool replace-secret {pool} --secret FILE\n\
             or, if the attacker may have started other replicas:\n  chancery pool remove {pool} --compromised"
));
    } else if let Some(node) = args.keys.node {
        output.note(&format!(
            "\nnext: node {node} is quarantined: it no longer signs, and it leads only if no other \
             voter can. A voter keeps its vote. Readmit the node with new keys:\n  chancery \
             node readmit {node} --request FILE ...\n\
             or remove it permanently:\n  chancery node remove {node} --compromised"
        ));
    }
    Ok(())
}
