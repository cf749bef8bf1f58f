//! The trust bundle for verifying other agents' certificates: the workload root.

use std::time::Duration;

use chancery_client::{Error, v1};
use tonic::Status;
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use super::cache::Source;
use crate::identities::Agent;

/// The refresh interval, which bounds how long a new root goes unnoticed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

#[derive(PartialEq)]
pub(crate) struct Authorities {
    /// The trust domain's SPIFFE ID, such as `spiffe://example.org`.
    pub(crate) trust_domain: String,
    /// The workload root, DER.
    root: Vec<u8>,
    /// The DER certificates of the nodes' issuing CAs. Removed nodes are included, because their
    /// certificates stay valid until they expire or are revoked.
    issuing: Vec<Vec<u8>>,
}

impl Authorities {
    fn of(trust_domain: String, answer: v1::AuthoritiesResponse) -> Self {
        let issuing = answer.issuing.into_iter().map(|ca| ca.certificate);
        Self {
            trust_domain,
            root: answer.root,
            issuing: issuing.filter(|ca| !ca.is_empty()).collect(),
        }
    }

    /// The workload root, DER, if the cluster has one.
    pub(crate) fn root(&self) -> Result<&[u8], Status> {
        if self.root.is_empty() {
            return Err(Status::failed_precondition(
                "the cluster has no workload root: an admin can create one with `chancery \
                 workload-root renew`",
            ));
        }
        Ok(&self.root)
    }

    /// The workload root, as PEM.
    pub(crate) fn root_pem(&self) -> Result<String, Status> {
        Ok(pem::encode(&pem::Pem::new("CERTIFICATE", self.root()?)))
    }

    /// Finds the issuing CA that signed `certificate`. Both certificates are DER.
    pub(crate) fn issuer_of(&self, certificate: &[u8]) -> Option<&[u8]> {
        let (_, certificate) = X509Certificate::from_der(certificate).ok()?;
        let has_signed = |ca: &&Vec<u8>| {
            X509Certificate::from_der(ca).is_ok_and(|(_, ca)| {
                ca.subject().as_raw() == certificate.issuer().as_raw()
                    && certificate.verify_signature(Some(ca.public_key())).is_ok()
            })
        };
        self.issuing.iter().find(has_signed).map(Vec::as_slice)
    }
}

impl Source for Authorities {
    async fn fetch(agent: &Agent, _: Option<&Self>) -> Result<(Self, Duration), Error> {
        let answer = agent.client.authorities(v1::AuthoritiesRequest::default());
        let value = Self::of(trust_domain_id(&agent.who), answer.await?);
        Ok((value, REFRESH_INTERVAL))
    }

    fn is_outdated(before: &Agent, now: &Agent) -> bool {
        before.who.trust_domain != now.who.trust_domain
    }

    /// Never expires, so that peers can still be verified while the cluster is unreachable.
    fn is_expired(&self) -> bool {
        false
    }
}

/// The SPIFFE ID of the agent's trust domain.
pub(crate) fn trust_domain_id(who: &v1::WhoAmIResponse) -> String {
    format!("spiffe://{}", who.trust_domain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_nodes_issuing_ca_stays_trusted() {
        let ca = |certificate: &[u8], gone| v1::IssuingAuthority {
            certificate: certificate.to_vec(),
            gone,
            ..v1::IssuingAuthority::default()
        };
        let answer = v1::AuthoritiesResponse {
            // The cluster clears the CA certificate of a revoked node.
            issuing: vec![ca(b"one", false), ca(b"removed", true), ca(b"", true)],
            ..v1::AuthoritiesResponse::default()
        };
        let authorities = Authorities::of("spiffe://example.org".to_owned(), answer);
        assert_eq!(authorities.issuing, [&b"one"[..], b"removed"]);
    }
}
