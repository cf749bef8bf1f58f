//! The commands with which a node registers and retires its signing keys.

use std::time::Duration;

use chancery_authority::{
    Answer, Command, OpenSigningKey, ProvedP256Key, open_signing_key_message,
};
use chancery_consensus::{Consensus, Outcome};
use chancery_credential::{
    EpochNumber, P256SigningKey, PeerSigningKey, Revision, SigningKey, SigningKeyNumber,
};
use chancery_wire::reasons;
use tracing::warn;

/// How long the node waits for the response to one proposal.
pub(crate) const PROPOSAL_WAIT: Duration = Duration::from_secs(5);

/// Proposes this process's commands to register and retire signing keys.
pub struct SigningKeyCommands {
    pub consensus: Consensus,
    pub peer_key: PeerSigningKey,
    /// This process's ID, chosen at random at startup.
    pub process: u64,
}

/// Why a signing key could not be registered.
pub(crate) enum OpenError {
    /// Another epoch or signing key is newer: read the state again.
    Superseded,
    /// This node is not allowed to register a signing key: wait for a state change.
    Quarantined,
    /// No leader, or no answer: try again later.
    Unavailable,
}

/// A registered signing key, and the revision of its registration.
pub(crate) struct Opened {
    pub number: SigningKeyNumber,
    pub at: Revision,
}

impl SigningKeyCommands {
    /// Registers a signing key with the cluster, by proposing the public halves
    /// of `ed25519` and `p256` to the Raft log. With `p256`, the key is a standby for the shared
    /// key. Otherwise only this process signs with it.
    pub(crate) async fn open(
        &self,
        epoch: EpochNumber,
        ed25519: &SigningKey,
        p256: Option<&P256SigningKey>,
    ) -> Result<Opened, OpenError> {
        let node = self.consensus.node();
        let previous = self
            .consensus
            .read_state(|state| state.node(node).and_then(|node| node.newest_signing_key));
        let mut command = OpenSigningKey {
            node,
            epoch,
            process: self.process,
            previous,
            keys: vec![ed25519.public()],
            peer_signature: Vec::new(),
            key_signatures: Vec::new(),
            p256: p256.map(|key| ProvedP256Key {
                key: *key.public(),
                signature: Vec::new(),
            }),
            persistent: false,
            shared: p256.is_some(),
        };
        let message = open_signing_key_message(self.consensus.view().cluster_id(), &command);
        command.peer_signature = self.peer_key.sign(&message);
        if command.peer_signature.is_empty() {
            return Err(OpenError::Unavailable);
        }
        command.key_signatures = vec![ed25519.sign(&message).to_vec()];
        if let Some(proved) = &mut command.p256
            && let Some(key) = p256
        {
            proved.signature = key.sign(&message).to_vec();
        }
        let outcome = self
            .propose(Command::OpenSigningKey(command), "open an issuer")
            .await?;
        match outcome.verdict {
            Ok(Answer::SigningKey(number)) => Ok(Opened {
                number,
                at: outcome.revision,
            }),
            Ok(_) => Err(OpenError::Superseded),
            Err(rejection) => {
                warn!(%rejection, "the cluster refused to register this node's signing key");
                match rejection.code() {
                    reasons::NODE_BARRED
                    | reasons::NODE_RETIRING
                    | reasons::NODE_CHECK_ONLY
                    | reasons::PEER_PROOF_WRONG => Err(OpenError::Quarantined),
                    _ => Err(OpenError::Superseded),
                }
            }
        }
    }

    /// Retires a key that no longer signs. Returns false if the cluster does not respond; the
    /// leader's maintenance then retires it later.
    pub(crate) async fn retire(&self, number: SigningKeyNumber, reason: &str) -> bool {
        let retired = self
            .propose(Command::RetireSigningKey(number), reason)
            .await;
        if retired.is_err() {
            warn!(issuer = %number, "could not retire the signing key; the leader will retire it \
                later");
        }
        retired.is_ok()
    }

    /// Sends a command, with the same request id for every try, so that a command whose response
    /// was lost is answered and not repeated.
    async fn propose(&self, command: Command, reason: &str) -> Result<Outcome, OpenError> {
        let proposal = self.consensus.own_proposal(command, reason);
        let mut proposal = proposal.map_err(|_| OpenError::Unavailable)?;
        for _ in 0..3 {
            match self
                .consensus
                .propose(proposal.clone(), PROPOSAL_WAIT)
                .await
            {
                Ok(outcome) => return Ok(outcome),
                Err(error) => warn!(%error, "this node proposed a command and got no response"),
            }
            proposal.retried = true;
        }
        Err(OpenError::Unavailable)
    }
}
