//! The two messages of a join. The node's request has a MAC, keyed with the token's secret. The
//! operator's answer is signed by the root CA, so a leaked token does not let anyone impersonate
//! the operator.

use std::time::SystemTime;

use aws_lc_rs::{
    digest::{SHA256, digest},
    hmac,
    signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey},
};
use rcgen::SigningKey as _;
use serde::{Deserialize, Serialize};

use super::JoinToken;
use crate::{
    AdmissionError, JoinBundle, NodeRequest, Root,
    document::{self, Document},
};
use chancery_files::spki_from_pem;

const REQUEST_DOMAIN: &[u8] = b"chancery join request v1";
/// The domain separator of signed answers. No certificate or revocation list, which the root CA
/// also signs, begins with these bytes.
const ANSWER_DOMAIN: &[u8] = b"chancery join answer v1";

/// What the operator tells the new node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinAnswer {
    /// The request arrived in time, and awaits two-person approval.
    Pending,
    /// The node was added to the cluster.
    Admitted(Box<JoinBundle>),
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RequestMessage {
    request: String,
    /// The request's HMAC-SHA-256, keyed with the join token's secret, in hex.
    mac: String,
}

impl Document for RequestMessage {
    const KIND: &'static str = "chancery join request";
    const NAME: &'static str = "join request";
    const VERSION: u64 = 1;
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AnswerMessage {
    root_certificate: String,
    /// The join bundle as JSON. Empty for [`JoinAnswer::Pending`].
    bundle: String,
    /// An ECDSA P-256 signature over SHA-256, ASN.1 DER, hex.
    signature: String,
}

impl Document for AnswerMessage {
    const KIND: &'static str = "chancery join answer";
    const NAME: &'static str = "join answer";
    const VERSION: u64 = 1;
}

impl JoinToken {
    /// On the node: the message that carries its request.
    ///
    /// # Errors
    /// The request cannot be serialized.
    pub fn request_message(&self, request: &NodeRequest) -> Result<String, AdmissionError> {
        let request = request.text()?;
        let mac = hmac::sign(&self.mac_key(), &self.mac_input(&request));
        let mac = hex::encode(mac);
        document::write(&RequestMessage { request, mac })
    }

    /// On the operator's machine: the request in a message, if the token has not expired, and the
    /// sender has this token and asks for exactly its name and addresses.
    #[must_use]
    pub fn verify_request(&self, message: &str, now: SystemTime) -> Option<NodeRequest> {
        self.remaining(now)?;
        let RequestMessage { request, mac } = document::parse("", message).ok()?;
        let mac = hex::decode(mac).ok()?;
        hmac::verify(&self.mac_key(), &self.mac_input(&request), &mac).ok()?;
        let request = NodeRequest::parse("", &request).ok()?;
        let is_invited = *request.name() == self.name
            && request.api_address() == self.api_address
            && request.peer_address() == self.peer_address;
        is_invited.then_some(request)
    }

    /// On the operator's machine: the message that carries the answer to `request`.
    ///
    /// # Errors
    /// [`AdmissionError::Crypto`] when the root CA's key cannot sign.
    pub fn answer_message(
        &self,
        root: &Root,
        request: &NodeRequest,
        answer: &JoinAnswer,
    ) -> Result<String, AdmissionError> {
        let bundle = match answer {
            JoinAnswer::Pending => String::new(),
            JoinAnswer::Admitted(join_bundle) => join_bundle.text()?,
        };
        let signature = root.key.sign(&self.signed_bytes(request, &bundle));
        let signature = signature.map_err(|error| AdmissionError::Crypto(error.to_string()))?;
        document::write(&AnswerMessage {
            root_certificate: root.certificate_pem().to_owned(),
            bundle,
            signature: hex::encode(signature),
        })
    }

    /// On the node: the answer in a message, if the pinned root CA signed it for this token and
    /// this request.
    #[must_use]
    pub fn verify_answer(&self, request: &NodeRequest, message: &str) -> Option<JoinAnswer> {
        let message: AnswerMessage = document::parse("", message).ok()?;
        let key = spki_from_pem(&message.root_certificate).ok()?;
        let signature = hex::decode(&message.signature).ok()?;
        let signed = self.signed_bytes(request, &message.bundle);
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key);
        if !self.pins(&message.root_certificate) || key.verify(&signed, &signature).is_err() {
            return None;
        }
        if message.bundle.is_empty() {
            return Some(JoinAnswer::Pending);
        }
        let join_bundle = JoinBundle::parse("", &message.bundle).ok()?;
        Some(JoinAnswer::Admitted(Box::new(join_bundle)))
    }

    fn mac_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &*self.secret)
    }

    fn mac_input(&self, request: &str) -> Vec<u8> {
        let terms = digest(&SHA256, &self.terms());
        [REQUEST_DOMAIN, terms.as_ref(), request.as_bytes()].concat()
    }

    /// The bytes that the root CA signs in an answer. They are unambiguous, because all parts but
    /// the last have a fixed length.
    fn signed_bytes(&self, request: &NodeRequest, bundle: &str) -> Vec<u8> {
        let token = digest(&SHA256, self.text().as_bytes());
        let key = request.peer_key().thumbprint();
        [
            ANSWER_DOMAIN,
            token.as_ref(),
            key.as_bytes(),
            bundle.as_bytes(),
        ]
        .concat()
    }
}
