//! `chancery prove`: creates and verifies proofs that a token was minted. A proof can be verified
//! offline.

use std::{path::PathBuf, time::Duration};

use chancery_admin::{
    ClusterAccess, Failure, Kind,
    new_file::check_is_new,
    time::{DurationArg, instant},
};
use chancery_client::{
    Client,
    reasons::{self, ReasonCode},
    v1,
};
use chancery_credential::TokenId;
use chancery_files::managed::write_new_public;
use chancery_transparency::{Head, Mint, MintProof, TlogProof};
use clap::{Args, Subcommand};
use serde::Serialize;

use super::checkpoint::{
    TIMEOUT, read_keys,
    signing::{CheckpointQuery, ask, signed_by_all},
};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// The timeout for a node's search of its issuance log.
const SEARCH: DurationArg = DurationArg(Duration::from_secs(120));

/// Arguments of `prove`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "\
Requires the auditor role. The proof contains the issuance record of this one token. Everything
else in it is a hash, which reveals nothing about other tokens. The proof stays valid after the
nodes delete their issuance logs, and after the nodes themselves are gone."
)]
pub struct ProveArgs {
    #[command(subcommand)]
    command: Option<ProveCommand>,
    /// ID of the token (its `jti` claim)
    #[arg(value_name = "TOKEN_ID", required = true)]
    token: Option<TokenId>,
    /// New file to write the proof to
    #[arg(long, value_name = "FILE", required = true)]
    out: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// What can be done with a proof.
#[derive(Debug, Subcommand)]
pub enum ProveCommand {
    /// Verify a proof offline
    Check(CheckArgs),
}

/// Arguments of `prove check`.
#[derive(Debug, Args)]
#[command(after_help = "\
The checkpoint in the proof must be signed by a majority of the nodes in the --keys file. Use
keys that you saved yourself with `chancery checkpoint keys`: keys that come with a proof cannot
show that the proof is authentic.")]
pub struct CheckArgs {
    /// Proof file, created by `chancery prove`
    file: PathBuf,
    /// File with the nodes' public keys, saved from `chancery checkpoint keys`
    #[arg(long, value_name = "FILE")]
    keys: PathBuf,
}

#[derive(Serialize)]
struct ProvedView<'a> {
    #[serde(flatten)]
    mint: &'a Mint<'a>,
    issued: Option<String>,
    expires: Option<String>,
    node: u64,
    noted: Option<String>,
    log: &'a str,
    signed_by: usize,
    nodes: usize,
}

const COLUMNS: [Column; 15] = [
    ("token id", "/token_id"),
    ("subject", "/subject"),
    ("actors", "/actors"),
    ("owners", "/owners"),
    ("audience", "/audience"),
    ("scope", "/scope"),
    ("grant", "/grant"),
    ("network", "/network"),
    ("issued", "/issued"),
    ("expires", "/expires"),
    ("by node", "/node"),
    ("in the log by", "/noted"),
    ("log", "/log"),
    ("signed by", "/signed_by"),
    ("of nodes", "/nodes"),
];

impl ProveArgs {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match (&self.command, self.token, &self.out) {
            (Some(ProveCommand::Check(args)), ..) => check(args, output),
            (None, Some(token), Some(out)) => {
                check_is_new(out)?;
                let proof = prove(&self.cluster, token, output).await?;
                Ok(write_new_public(out, proof.to_string().as_bytes())?)
            }
            (None, ..) => Err(Failure::usage("give a token ID and --out FILE")),
        }
    }
}

async fn prove(
    cluster: &ClusterAccess,
    token: TokenId,
    output: Output,
) -> Result<TlogProof, Failure> {
    let cluster = &cluster.refreshed().await?;
    let nodes = cluster.client_per_node(TIMEOUT)?;
    let patient = cluster.slow_call_client_per_node(SEARCH)?;
    let found = match find(&nodes, &patient, token).await {
        Ok(found) => found,
        Err(failure) => find_at_replicas(&nodes, &patient, token)
            .await
            .ok_or(failure)?,
    };
    let wanted = CheckpointQuery {
        extends: 0,
        head: Some(found.head),
        since: found.consistency_token,
    };
    let signed = signed_by_all(&nodes, wanted).await?;
    let proof = TlogProof {
        extra: found.proof.into_bytes(),
        index: found.head,
        path: signed.inclusion,
        checkpoint: signed.note,
    };
    let proved = MintProof::verify(&proof, &signed.tree);
    let (mint, head) = proved.map_err(|error| {
        Failure::refused(format_args!("the nodes returned an invalid proof: {error}"))
            .next("run `chancery doctor`")
    })?;
    for silent in &signed.silent {
        output.note_always(&format!(
            "a node did not sign the proof, which is still valid if a majority of the nodes signed \
             it: {silent}"
        ));
    }
    let signers = (signed.nodes, signed.nodes + signed.silent.len());
    show(output, &mint, &head, &signed.origin, signers)?;
    Ok(proof)
}

/// Asks each node in turn for a proof of the token's issuance record, until one has it.
async fn find(
    nodes: &[(String, Client)],
    patient: &[(String, Client)],
    token: TokenId,
) -> Result<v1::ProveMintResponse, Failure> {
    let (mut unknown, mut failed) = (None, None);
    for ((node, quick), (_, client)) in nodes.iter().zip(patient) {
        if let Err(away) = ask(quick, &v1::GetCheckpointRequest::default()).await
            && away.kind == Kind::Outage
        {
            let message = format!(
                "{node} is unreachable, and may have the token's record: {}",
                away.message
            );
            failed = Some(Failure { message, ..away });
            continue;
        }
        let token_id = token.to_string();
        match client
            .send(v1::ProveMintRequest {
                token_id,
                ..Default::default()
            })
            .await
            .map_err(Failure::from)
        {
            Ok(found) => return Ok(found),
            Err(failure) if failure.reason == reasons::MINT_UNKNOWN => {
                unknown = Some(Failure {
                    message: "no node has a provable record of this token".to_owned(),
                    ..failure.next(
                        "check the token ID; nodes delete records when the issuance log reaches \
                         its age or size limit, and a lost node's last minute cannot be proved",
                    )
                });
            }
            Err(failure) => failed = Some(failure),
        }
    }
    let nothing = || Failure::usage("the profile lists no nodes");
    // Report an outage in preference to "not found", because the unreachable node may have the
    // record.
    Err(failed.or(unknown).unwrap_or_else(nothing))
}

/// Asks each pool replica for proof that it minted `token`, and returns the first proof found. The
/// requests go through the first node that answers. Replicas that have left the pool need not be
/// asked, because the voters have their issuance logs.
async fn find_at_replicas(
    nodes: &[(String, Client)],
    patient: &[(String, Client)],
    token: TokenId,
) -> Option<v1::ProveMintResponse> {
    for ((_, quick), (_, client)) in nodes.iter().zip(patient) {
        let Ok(status) = chancery_admin::membership::status(quick).await else {
            continue;
        };
        let replicas = status
            .nodes
            .iter()
            .filter(|it| !it.pool.is_empty() && it.standing() == v1::node::Standing::Learner);
        for replica in replicas {
            let request = v1::ProveMintRequest {
                token_id: token.to_string(),
                node: replica.number,
            };
            if let Ok(found) = client.send(request).await {
                return Some(found);
            }
        }
        break;
    }
    None
}

fn check(args: &CheckArgs, output: Output) -> Result<(), Failure> {
    let keys = read_keys(&args.keys)?;
    let file = args.file.display();
    let text = as_printed(&chancery_files::managed::read(&args.file)?);
    let invalid = |error: &dyn std::fmt::Display| {
        Failure::refused(format_args!("`{file}` is not a valid proof: {error}"))
            .with_reason(ReasonCode::NOT_PROVED)
            .next(
                "ask for another copy of the proof; if that also fails, the proof was modified or \
             the keys belong to another cluster",
            )
    };
    let proof: TlogProof = text.parse().map_err(|error| invalid(&error))?;
    let signed = keys
        .verify(&proof.checkpoint)
        .map_err(|error| invalid(&error))?;
    let checkpoint = &signed.checkpoint;
    let (mint, head) =
        MintProof::verify(&proof, &checkpoint.tree).map_err(|error| invalid(&error))?;
    let signers = (signed.signed, signed.keys);
    show(output, &mint, &head, &checkpoint.origin, signers)
}

/// Strips the trailing spaces and surrounding blank lines that editors and email add to a proof.
fn as_printed(text: &str) -> String {
    let lines: Vec<&str> = text.trim().lines().map(str::trim_end).collect();
    lines.join("\n") + "\n"
}

fn show(
    output: Output,
    mint: &Mint<'_>,
    head: &Head,
    log: &str,
    (signed_by, nodes): (usize, usize),
) -> Result<(), Failure> {
    let view = ProvedView {
        issued: instant(mint.issued_at),
        expires: instant(mint.expires_at),
        mint,
        node: head.node,
        noted: instant(head.noted_at),
        log,
        signed_by,
        nodes,
    };
    output.record(&view, &COLUMNS)
}
