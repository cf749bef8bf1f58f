//! `ProofService`: signed checkpoints of the issuance logs, and proofs that a token was minted.

use std::{io, path::Path, sync::Arc, time::Duration};

use chancery_credential::{NodeNumber, TokenId};
use chancery_records::{InheritedLog, Recorder};
use chancery_server_listener::caller::{Refusal, refuse};
use chancery_server_minting::{
    checkpoint_key::CheckpointKey,
    log_heads::{LogHeads, Urgency},
};
use chancery_server_replica::{Replica, parse};
use chancery_transparency::{
    Checkpoint, Hash, TreeHead, consistency_path, inclusion_path, origin, root,
};
use chancery_wire::{
    peer::forward_request::Call,
    reasons::ReasonCode,
    v1::{self, proof_service_server::ProofService},
};
use prost::Message as _;
use tokio::sync::Semaphore;
use tonic::{Code, Request, Response, Status};

use crate::cluster::{core_queries::ask_core, forwarding::forward};

const RETRY_AFTER: Duration = Duration::from_secs(1);
/// How long another member may take to search its issuance log.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

/// The `ProofService` of a node.
pub(crate) struct Proofs {
    replica: Replica,
    records: Arc<Recorder>,
    records_heads: Arc<LogHeads>,
    checkpoint_key: Arc<CheckpointKey>,
    /// Allows one mint proof at a time, because each holds a log segment's Merkle tree in memory.
    one_at_a_time: Semaphore,
}

impl Proofs {
    pub(crate) fn new(
        replica: Replica,
        records: Arc<Recorder>,
        records_heads: Arc<LogHeads>,
        checkpoint_key: Arc<CheckpointKey>,
    ) -> Self {
        Self {
            replica,
            records,
            records_heads,
            checkpoint_key,
            one_at_a_time: Semaphore::new(1),
        }
    }
}

/// A Merkle tree head, with the consistency and inclusion proofs that were requested for it.
struct Tree {
    head: TreeHead,
    consistency: Vec<Hash>,
    inclusion: Vec<Hash>,
}

#[tonic::async_trait]
impl ProofService for Proofs {
    async fn get_checkpoint(
        &self,
        request: Request<v1::GetCheckpointRequest>,
    ) -> Result<Response<v1::GetCheckpointResponse>, Status> {
        let request = request.into_inner();
        // A pool replica asks a core node to sign the checkpoint, because auditors know only the
        // keys of permanent nodes.
        let signed = match self.replica.consensus.is_pooled() {
            true => {
                ask_core(
                    &self.replica,
                    Call::GetCheckpoint(request.encode_to_vec().into()),
                )
                .await
            }
            false => self.checkpoint_here(request).await,
        };
        signed.map(Response::new)
    }

    async fn prove_mint(
        &self,
        request: Request<v1::ProveMintRequest>,
    ) -> Result<Response<v1::ProveMintResponse>, Status> {
        let v1::ProveMintRequest { token_id, node } = request.into_inner();
        let proved = match node == 0 || node == self.replica.consensus.node().0 {
            true => self.prove_here(&token_id).await,
            false => {
                forward(
                    &self.replica,
                    NodeNumber(node),
                    Call::ProveMint(token_id),
                    SEARCH_TIMEOUT,
                )
                .await
            }
        };
        proved.map(Response::new)
    }
}

impl Proofs {
    pub(crate) async fn checkpoint_here(
        &self,
        message: v1::GetCheckpointRequest,
    ) -> Result<v1::GetCheckpointResponse, Status> {
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        let ((), current) = self.replica.read(|| ())?;
        let read = self.replica.consensus.transparency_log(move |tree, _| {
            let all = tree.size()?;
            let size = if message.size == 0 { all } else { message.size };
            let asked = [
                message.extends,
                message.head.map_or(0, |head| head.saturating_add(1)),
            ];
            if size > all || asked.iter().any(|asked| *asked > size) {
                return Ok(Err(all));
            }
            let subtree = |level, index| tree.subtree(level, index);
            Ok(Ok(Tree {
                head: TreeHead {
                    size,
                    root: root(size, subtree)?,
                },
                consistency: consistency_path(message.extends, size, subtree)?,
                inclusion: match message.head {
                    Some(head) => inclusion_path(head, size, subtree)?,
                    None => Vec::new(),
                },
            }))
        });
        let tree = read.await.map_err(|error| unreadable(&error))?;
        let tree = tree.map_err(|all| {
            refuse(
                Code::OutOfRange,
                ReasonCode::LOG_SHORTER,
                format!(
                    "this node's transparency log has {all} entries, fewer than the request \
                     refers to"
                ),
                "if this cluster signed a checkpoint with more entries, the log was rewritten: \
                 keep that checkpoint as evidence",
            )
        })?;
        let settings = self.replica.settings();
        let trust_domain = settings.map(|settings| settings.trust_domain.to_string());
        let cluster_id = self.replica.consensus.view().cluster_id();
        let checkpoint = Checkpoint {
            origin: origin(&trust_domain.unwrap_or_default(), cluster_id),
            tree: tree.head,
        };
        let signed = self.checkpoint_key.sign(&checkpoint);
        let (note, key) = signed.ok_or_else(|| {
            let why = "the name of this trust domain is not valid in a signed checkpoint";
            let remedy = "verify the issuance log with `chancery records verify` instead";
            refuse(Code::Unimplemented, ReasonCode::LOG_UNNAMED, why, remedy)
        })?;
        let path = |path: Vec<Hash>| path.into_iter().map(|hash| hash.to_vec()).collect();
        Ok(v1::GetCheckpointResponse {
            consistency_token: self.replica.token_for(current.revision),
            checkpoint: note.to_string(),
            key: key.to_string(),
            consistency: path(tree.consistency),
            inclusion: path(tree.inclusion),
        })
    }

    pub(crate) async fn prove_here(&self, token_id: &str) -> Result<v1::ProveMintResponse, Status> {
        let token: TokenId = parse::field("token_id", token_id)?;
        self.replica.read(|| ())?;
        let _permit = self.one_at_a_time.try_acquire().map_err(|_| {
            Status::from(
                Refusal::new(
                    Code::ResourceExhausted,
                    ReasonCode::PROOFS_BUSY,
                    "this node is busy creating another proof",
                    "try again",
                )
                .retry_after(RETRY_AFTER),
            )
        })?;
        // The token may have just been minted, so wait until its record is synced.
        let synced = self.records.synced().await;
        synced.map_err(|error| head_not_committed(&error.to_string()))?;
        let noted = self.records_heads.note(Urgency::Awaited).await;
        noted.map_err(|error| head_not_committed(&error))?;
        let node = self.replica.consensus.node();
        let directory = self.records_heads.directory().to_owned();
        let read = self
            .replica
            .consensus
            .transparency_log(move |tree, is_awaited| {
                let prove_in = |node, directory: &Path| {
                    let signing_key = token.issuer().0;
                    let (mut places, mut heads) = (Vec::new(), Vec::new());
                    tree.heads_of(node, |place, head| {
                        let signing_keys = head.tree.map(|tree| tree.issuers);
                        if signing_keys
                            .is_some_and(|(low, high)| (low..=high).contains(&signing_key))
                        {
                            places.push(place);
                            heads.push(head);
                        }
                        is_awaited()
                    })?;
                    let place =
                        |head: usize| places.get(head).copied().ok_or(io::ErrorKind::NotFound);
                    let text = |head| tree.text(place(head)?);
                    let proved =
                        chancery_records::prove(directory, &heads, &text, token, is_awaited)?;
                    let proved = proved.map(|(head, proof)| io::Result::Ok((place(head)?, proof)));
                    proved.transpose()
                };
                let mut outcome = prove_in(node, &directory);
                for (log, _) in InheritedLog::list(&directory)? {
                    if !matches!(outcome, Ok(Some(_))) && log.has_segments()? {
                        // Damage in one log is reported only if no other log has the token.
                        match prove_in(log.node, &log.directory) {
                            Ok(None) => {}
                            other => outcome = other,
                        }
                    }
                }
                outcome
            });
        let proved = read.await.map_err(|error| unreadable(&error))?;
        let (head, proof) = proved.ok_or_else(|| {
            refuse(
                Code::NotFound,
                ReasonCode::MINT_UNKNOWN,
                format!("node {node} has no record of this token"),
                "try the other nodes; if the token is old, its record may have been deleted",
            )
        })?;
        let ((), current) = self.replica.read(|| ())?;
        Ok(v1::ProveMintResponse {
            consistency_token: self.replica.token_for(current.revision),
            head,
            proof: serde_json::to_string(&proof).map_err(|error| unreadable(&error.into()))?,
        })
    }
}

fn unreadable(error: &io::Error) -> Status {
    // Report damaged data as `DataLoss`. Clients retry on `Unavailable`, which would not help.
    let code = match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => Code::DataLoss,
        _ => Code::Unavailable,
    };
    refuse(
        code,
        ReasonCode::PROOF_UNREADABLE,
        format!("this node cannot read the data for the proof: {error}"),
        "try another node, and ask an operator to check this node with `chancery records verify \
         --log`",
    )
}

fn head_not_committed(why: &str) -> Status {
    refuse(
        Code::Unavailable,
        ReasonCode::RECORDS_NOT_NOTED,
        format!(
            "the newest entries of the issuance log are not committed to the Raft log yet: {why}"
        ),
        "try again in a minute",
    )
}
