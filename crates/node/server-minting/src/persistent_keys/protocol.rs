//! The protocol with which a node recovers its persistent signing keys after a restart. Each
//! signing key is stored on the node's disk, encrypted with a *sealing key*. The node deposits the
//! sealing key with the core nodes, and asks for it back after a restart. Sealing keys are kept
//! only in memory.
//!
//! The key with which a node authenticates to its peers is on its disk, and could be copied. So
//! each request needs another signature, from a key that is never on disk in plaintext. A deposit
//! is signed by the persistent key that it protects. A request to get sealing keys back is signed
//! by the node's current in-memory signing key, whose registration is visible in the Raft log.

use std::{fmt, sync::Arc, time::Duration};

use chancery_authority::{IssuerRecord, State};
use chancery_consensus::{Consensus, PeerContext, PeerHandler};
use chancery_credential::{IssuerNumber, Lineage, NodeNumber};
use chancery_revocation::Clock;
use chancery_wire::peer as pb;
use tonic::Status;

use super::escrow::{Escrow, MAX_KEYS};

/// The key-encryption key of one persistent signing key. It decrypts only a file on that node's
/// disk.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct SealingKey {
    /// The signing key that this sealing key encrypts.
    pub(super) issuer: IssuerNumber,
    /// The bytes of the key-encryption key.
    pub(super) key: [u8; 32],
}

impl fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealingKey(issuer {})", self.issuer)
    }
}

/// The two ends of an exchange, which every signature names.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parties {
    /// The cluster ID.
    pub(super) lineage: Lineage,
    /// The node that asks.
    pub(super) from: NodeNumber,
    /// The node that is asked.
    pub(super) to: NodeNumber,
}

impl Parties {
    /// The message that a persistent ES256 key signs to deposit its sealing key.
    pub(super) fn kept_message(&self, key: &SealingKey, leaving: bool) -> Vec<u8> {
        let mut message = self.message(b"chancery keep-sealing-key v1\0");
        message.extend_from_slice(&key.issuer.0.to_be_bytes());
        message.extend_from_slice(&key.key);
        message.push(u8::from(leaving));
        message
    }

    /// The message that the current Ed25519 key signs to retrieve sealing keys.
    pub(super) fn wanted_message(&self, wanted: &[IssuerNumber]) -> Vec<u8> {
        let mut message = self.message(b"chancery return-sealing-keys v1\0");
        for number in wanted {
            message.extend_from_slice(&number.0.to_be_bytes());
        }
        message
    }

    fn message(&self, purpose: &[u8]) -> Vec<u8> {
        let Lineage { generation, random } = self.lineage;
        let numbers = [generation, random, self.from.0, self.to.0];
        let numbers = numbers.into_iter().flat_map(u64::to_be_bytes);
        purpose.iter().copied().chain(numbers).collect()
    }
}

/// What a process tells a peer. The peer's escrow sees only the parts whose signatures are valid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct EscrowRequest {
    /// The sealing keys to deposit, each with its signature.
    pub(super) kept: Vec<(SealingKey, Vec<u8>)>,
    /// Whether the sender is shutting down.
    pub(super) leaving: bool,
    /// The sender's own persistent signing keys whose sealing keys it asks to get back.
    pub(super) wanted: Vec<IssuerNumber>,
    /// The signature over `wanted`.
    pub(super) proof: Vec<u8>,
}

/// What the peer answers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct EscrowResponse {
    /// The requested keys that the peer holds.
    pub(super) returned: Vec<SealingKey>,
    /// The depositing process may still be alive, so retry later.
    pub(super) too_early: bool,
    /// Whether the peer signs with a persistent signing key that has been published for long
    /// enough.
    pub(super) signs: bool,
    /// Whether the peer was recently asked for an ES256 token. Always false up to version 0.11.0.
    pub(super) has_es256_clients: bool,
}

/// A node's signing keys, against which its escrow requests are verified.
struct Issuers {
    persistent: Vec<Arc<IssuerRecord>>,
    current: Option<Arc<IssuerRecord>>,
}

impl Issuers {
    fn of(state: &State, node: NodeNumber) -> Self {
        Self {
            persistent: state.persistent_keys_of(node).cloned().collect(),
            current: state.current_issuer(node).cloned(),
        }
    }

    /// The parts of a request whose signatures are valid.
    fn verified(
        &self,
        parties: Parties,
        request: &pb::ExchangeSealingKeysRequest,
    ) -> EscrowRequest {
        let leaving = request.leaving;
        let kept = request.kept.iter().take(MAX_KEYS).filter_map(|message| {
            let key = read(message)?;
            let mut issuers = self.persistent.iter();
            let issuer = issuers.find(|issuer| issuer.number == key.issuer)?;
            let signed = parties.kept_message(&key, leaving);
            let is_proved = issuer.keys.p256?.verify(&signed, &message.proof);
            is_proved.then(|| (key, message.proof.to_vec()))
        });
        let wanted: Vec<_> = request.wanted.iter().copied().map(IssuerNumber).collect();
        let signed = parties.wanted_message(&wanted);
        let is_proved = self
            .current
            .as_ref()
            .is_some_and(|issuer| issuer.keys.ed25519.verify(&signed, &request.proof));
        let is_own = |number: &IssuerNumber| {
            let mut issuers = self.persistent.iter();
            issuers.any(|issuer| issuer.number == *number)
        };
        EscrowRequest {
            kept: kept.collect(),
            leaving,
            wanted: match is_proved {
                true => wanted.into_iter().filter(is_own).take(MAX_KEYS).collect(),
                false => Vec::new(),
            },
            proof: request.proof.to_vec(),
        }
    }
}

#[tonic::async_trait]
impl<C: Clock + Send + Sync + 'static> PeerHandler<pb::ExchangeSealingKeysRequest> for Escrow<C> {
    async fn handle(
        &self,
        context: PeerContext<'_>,
        request: pb::ExchangeSealingKeysRequest,
    ) -> Result<pb::ExchangeSealingKeysResponse, Status> {
        let wants_keys = !request.wanted.is_empty();
        // Deposits are accepted without a lease.
        if wants_keys {
            context.require_read_lease()?;
        }
        let parties = Parties {
            lineage: context.view().lineage(),
            from: context.from,
            to: context.to,
        };
        let issuers = context.read_state(|state| Issuers::of(state, context.from));
        let verified = issuers.verified(parties, &request);
        // This node may not know the sender's newest issuer yet.
        if wants_keys && verified.wanted.is_empty() {
            return Err(Status::failed_precondition(
                "the request is not signed with the node's current signing key",
            ));
        }
        let response = self.exchange(context.from, &verified);
        Ok(pb::ExchangeSealingKeysResponse {
            returned: response
                .returned
                .iter()
                .map(|key| write(key, &[]))
                .collect(),
            too_early: response.too_early,
            signs: response.signs,
            has_es256_clients: response.has_es256_clients,
        })
    }
}

fn write(key: &SealingKey, proof: &[u8]) -> pb::SealingKey {
    pb::SealingKey {
        issuer: key.issuer.0,
        key: key.key.to_vec().into(),
        proof: proof.to_vec().into(),
    }
}

fn read(key: &pb::SealingKey) -> Option<SealingKey> {
    Some(SealingKey {
        issuer: IssuerNumber(key.issuer),
        key: (&*key.key).try_into().ok()?,
    })
}

/// Sends an escrow request to a peer; `None` if the peer refuses it or does not respond in time.
pub(super) async fn exchange_keys(
    consensus: &Consensus,
    peer: NodeNumber,
    request: EscrowRequest,
    timeout: Duration,
) -> Option<EscrowResponse> {
    let kept = request.kept.iter().map(|(key, proof)| write(key, proof));
    let message = pb::ExchangeSealingKeysRequest {
        kept: kept.collect(),
        leaving: request.leaving,
        wanted: request.wanted.iter().map(|number| number.0).collect(),
        proof: request.proof.into(),
        ..pb::ExchangeSealingKeysRequest::default()
    };
    let response = consensus.send(peer, message, timeout).await.ok()?;
    Some(EscrowResponse {
        returned: response.returned.iter().filter_map(read).collect(),
        too_early: response.too_early,
        signs: response.signs,
        has_es256_clients: response.has_es256_clients,
    })
}
