//! How a shared key moves from one node's memory to another's.
//!
//! The key with which a node authenticates to its peers is on its disk, and could be copied. So a
//! request for a shared key must also be signed by one of the node's in-memory signing keys, whose
//! registration is in the audit log.
//!
//! TLS buffers are neither locked in memory nor wiped. So the response is also encrypted, with a
//! secret from an ephemeral X25519 key agreement.

use std::sync::Arc;

use aws_lc_rs::{
    agreement::{self, EphemeralPrivateKey, UnparsedPublicKey, X25519},
    rand::SystemRandom,
};
use chancery_authority::{SigningKeyRecord, SigningKeyStatus, State};
use chancery_consensus::{Consensus, PeerContext, PeerHandler};
use chancery_credential::{NodeNumber, SigningKeyNumber};
use chancery_wire::peer as pb;
use tonic::Status;
use zeroize::Zeroizing;

use super::{
    FETCH_TIMEOUT,
    keyring::{Keyring, seal, unseal},
};
use crate::signing_keys::{
    PersistentSigningKey, Signer,
    sealed::{KeyBinding, Sealed},
};

/// A peer's answer to a request for keys.
pub(super) struct Answer {
    pub(super) keys: Vec<PersistentSigningKey>,
    /// The wanted keys that the peer does not have.
    pub(super) missing: Vec<SigningKeyNumber>,
}

/// One side's ephemeral X25519 key pair, which is used for a single transfer.
struct Ephemeral {
    private: EphemeralPrivateKey,
    public: Vec<u8>,
}

impl Ephemeral {
    fn generate() -> Option<Self> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).ok()?;
        let public = private.compute_public_key().ok()?.as_ref().to_vec();
        Some(Self { private, public })
    }

    /// The secret that both sides compute. `None` if `other` is not a valid public key.
    fn agree(self, other: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
        let other = UnparsedPublicKey::new(&X25519, other);
        let copy = |secret: &[u8]| Ok(Zeroizing::new(secret.to_vec()));
        agreement::agree_ephemeral(self.private, other, (), copy).ok()
    }
}

/// The message that the `requester` signs. It names both nodes, so it cannot be replayed elsewhere.
fn signed_message(requester: KeyBinding, asked: NodeNumber, recipient: &[u8]) -> Vec<u8> {
    let KeyBinding { cluster_id, node } = requester;
    let numbers = [cluster_id.generation, cluster_id.random, node.0, asked.0].map(u64::to_be_bytes);
    let purpose = b"chancery fetch-shared-keys v1\0";
    [purpose, numbers.as_flattened(), recipient].concat()
}

/// Asks `peer` for the `wanted` keys. Returns an answer if the peer sends at least one key, or
/// reports that it lacks all of them. Otherwise returns `None`, for example if the peer is
/// unreachable or its state lags.
pub(super) async fn request(
    consensus: &Consensus,
    signer: &Signer,
    peer: NodeNumber,
    requested: &[Arc<SigningKeyRecord>],
) -> Option<Answer> {
    let binding = KeyBinding::of(consensus);
    let own = Ephemeral::generate()?;
    let message = signed_message(binding, peer, &own.public);
    let request = pb::FetchSharedKeysRequest {
        wanted: requested.iter().map(|key| key.number.0).collect(),
        recipient: own.public.clone().into(),
        proof: signer.active()?.ed25519.sign(&message).to_vec().into(),
        ..pb::FetchSharedKeysRequest::default()
    };
    let response = consensus.send(peer, request, FETCH_TIMEOUT).await.ok()?;
    let secret = own.agree(&response.sender)?;
    // A key that cannot be decrypted is not reported as missing, so it is requested again.
    let mut keys = Vec::new();
    for record in requested {
        if let Some(sent) = response
            .keys
            .iter()
            .find(|key| key.issuer == record.number.0)
            && let Some(sealed) = Sealed::from_bytes(&sent.ciphertext)
            && let Ok(Some(key)) = unseal(&sealed, &secret, binding)
            && record.keys.p256 == Some(*key.public())
        {
            keys.push(PersistentSigningKey::new(record, key));
        }
    }
    let numbers = requested.iter().map(|key| key.number);
    let missing = Vec::from_iter(numbers.filter(|number| response.missing.contains(&number.0)));
    (!keys.is_empty() || missing.len() == requested.len()).then_some(Answer { keys, missing })
}

/// Returns the shared keys that `node` may hold. Returns `None` unless one of the node's active
/// in-memory keys signed the request.
///
/// It is safe if `state` is too old to show that `node` was quarantined, because the signature and
/// the permission are both checked against that state. The node then gets only keys that its
/// quarantine has already revoked, and never a key that started to sign later.
fn allowed_keys(
    state: &State,
    node: NodeNumber,
    message: &[u8],
    proof: &[u8],
) -> Option<Vec<SigningKeyNumber>> {
    let is_signed = (state.signing_keys_of(node))
        .filter(|key| key.status == SigningKeyStatus::Open && !key.is_persistent())
        .any(|key| key.keys.ed25519.verify(message, proof));
    let keys = is_signed.then(|| state.shared_keys_for(node))?;
    Some(keys.iter().map(|key| key.number).collect())
}

#[tonic::async_trait]
impl PeerHandler<pb::FetchSharedKeysRequest> for Keyring {
    async fn handle(
        &self,
        context: PeerContext<'_>,
        request: pb::FetchSharedKeysRequest,
    ) -> Result<pb::FetchSharedKeysResponse, Status> {
        let requester = KeyBinding {
            cluster_id: context.view().cluster_id(),
            node: context.from,
        };
        let message = signed_message(requester, context.to, &request.recipient);
        let allowed = |state: &State| allowed_keys(state, context.from, &message, &request.proof);
        let mut allowed = context.read_state(allowed).ok_or_else(|| {
            Status::failed_precondition("the request is not signed with an active key of the node")
        })?;
        allowed.retain(|number| request.wanted.contains(&number.0));
        let own = Ephemeral::generate().ok_or_else(|| Status::unavailable("no entropy"))?;
        let mut response = pb::FetchSharedKeysResponse {
            sender: own.public.clone().into(),
            ..pb::FetchSharedKeysResponse::default()
        };
        let secret = (own.agree(&request.recipient))
            .ok_or_else(|| Status::invalid_argument("the recipient is not an X25519 key"))?;
        for number in allowed {
            if let Some(held) = self.get(number) {
                let sealed = seal(&held.key, &secret, requester)?;
                response.keys.push(pb::EncryptedKey {
                    issuer: number.0,
                    ciphertext: sealed.to_bytes().into(),
                });
            } else if self.is_missing(number) {
                response.missing.push(number.0);
            }
        }
        Ok(response)
    }
}
