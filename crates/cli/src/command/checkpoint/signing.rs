//! Collects every node's signature on a checkpoint. Each node is asked directly, because no node
//! can sign for another.

use chancery_admin::Failure;
use chancery_client::{Client, reasons::ReasonCode, v1};
use chancery_transparency::{Checkpoint, Hash, LogKeys, Malformed, Note, TreeHead};

/// What a node is asked to prove with its checkpoint.
#[derive(Debug, Clone, Default)]
pub struct CheckpointQuery {
    /// The earlier tree size for which a consistency proof is requested; 0 for none.
    pub extends: u64,
    /// The index of the log head for which an inclusion proof is requested.
    pub head: Option<u64>,
    /// A consistency token: the nodes that are behind it catch up first.
    pub since: String,
}

/// A checkpoint, and who has signed it.
#[derive(Debug, Clone)]
pub struct Signed {
    pub note: Note,
    pub tree: TreeHead,
    pub origin: String,
    /// The public keys that the nodes report as their checkpoint keys.
    pub keys: LogKeys,
    /// How many nodes have signed it.
    pub nodes: usize,
    pub consistency: Vec<Hash>,
    pub inclusion: Vec<Hash>,
    /// The nodes that did not answer, each with the reason.
    pub silent: Vec<String>,
}

/// Fetches the newest checkpoint of the first reachable node, with the signatures of all reachable
/// nodes.
///
/// # Errors
/// No node responds, or two nodes have divergent logs.
pub async fn signed_by_all(
    nodes: &[(String, Client)],
    wanted: CheckpointQuery,
) -> Result<Signed, Failure> {
    let mut signed: Option<(Signed, v1::GetCheckpointRequest)> = None;
    let (mut silent, mut last) = (Vec::new(), None);
    for (node, client) in nodes {
        let request = match &signed {
            Some((_, request)) => request.clone(),
            None => v1::GetCheckpointRequest {
                extends: wanted.extends,
                head: wanted.head,
                min_revision: wanted.since.clone(),
                ..v1::GetCheckpointRequest::default()
            },
        };
        let answer = ask(client, &request).await;
        let answer = match answer {
            Ok(answer) => answer,
            Err(failure) => {
                silent.push(format!("{node}: {}", failure.message));
                last = Some(failure);
                continue;
            }
        };
        let own = read(&answer).map_err(|error| unusable(node, &error))?;
        match &mut signed {
            None => {
                let request = v1::GetCheckpointRequest {
                    min_revision: answer.consistency_token,
                    size: own.tree.size,
                    ..v1::GetCheckpointRequest::default()
                };
                signed = Some((own, request));
            }
            Some((signed, _)) if signed.note.text == own.note.text => {
                signed.note.add_signatures_of(&own.note);
                signed.keys.add_all(own.keys);
                signed.nodes += 1;
            }
            Some((signed, _)) => {
                return Err(Failure::needs_attention(format_args!(
                    "the nodes disagree about the transparency log: {node} signed a different \
                         checkpoint than the nodes that were asked first. Those nodes \
                         signed:\n{}\nbut this node signed:\n{}",
                    signed.note, own.note
                ))
                .with_reason(ReasonCode::LOG_FORKED)
                .next(
                    "keep both checkpoints as proof, then check the nodes with `chancery doctor`",
                ));
            }
        }
    }
    match (signed, last) {
        (Some((signed, _)), _) => Ok(Signed { silent, ..signed }),
        (None, Some(failure)) => Err(failure),
        (None, None) => Err(Failure::usage("the profile lists no nodes")),
    }
}

pub async fn ask(
    client: &Client,
    request: &v1::GetCheckpointRequest,
) -> Result<v1::GetCheckpointResponse, Failure> {
    Ok(client.send(request.clone()).await?)
}

/// Reads an answer, and verifies that it is signed by the key that it names.
fn read(answer: &v1::GetCheckpointResponse) -> Result<Signed, String> {
    let text = |error: Malformed| error.to_string();
    let note: Note = answer.checkpoint.parse().map_err(text)?;
    let mut keys = LogKeys::default();
    keys.add(answer.key.parse().map_err(text)?);
    keys.verify(&note).map_err(|error| error.to_string())?;
    let Checkpoint { origin, tree } = note.text.parse().map_err(text)?;
    let path = |path: &[Vec<u8>]| {
        let path: Option<_> = (path.iter().map(|hash| hash.as_slice().try_into().ok())).collect();
        path.ok_or("a hash in the node's proof is not 32 bytes long")
    };
    Ok(Signed {
        consistency: path(&answer.consistency)?,
        inclusion: path(&answer.inclusion)?,
        note,
        tree,
        origin,
        keys,
        nodes: 1,
        silent: Vec::new(),
    })
}

fn unusable(node: &str, why: &str) -> Failure {
    Failure::refused(format_args!(
        "{node} returned an unusable checkpoint: {why}"
    ))
    .next("compare the node's version with `chancery --version`")
}
