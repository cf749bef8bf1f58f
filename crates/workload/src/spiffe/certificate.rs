//! The agent's certificate (X.509-SVID). All programs of the machine share one.

use std::time::{Duration, SystemTime};

use chancery_client::{CertifiedKey, Error, v1};
use zeroize::Zeroizing;

use super::cache::Source;
use crate::identities::Agent;

/// The maximum number of DNS names that the cluster accepts in one request.
const MAX_NAMES: usize = 16;

/// The agent's certificate and key, both as PEM and as DER.
#[derive(PartialEq)]
pub(crate) struct Certificate {
    pub(crate) spiffe_id: String,
    pub(crate) chain_pem: String,
    pub(crate) key_pem: Zeroizing<String>,
    /// The certificate chain, as concatenated DER.
    pub(crate) chain: Vec<u8>,
    /// The private key, as PKCS #8 DER.
    pub(crate) key: Zeroizing<Vec<u8>>,
    /// The workload root CA's certificate, as DER.
    pub(crate) root: Vec<u8>,
    expires_at: SystemTime,
}

impl Source for Certificate {
    async fn fetch(agent: &Agent, _: Option<&Self>) -> Result<(Self, Duration), Error> {
        let names = dns_names(&agent.who.grants);
        let certified = match agent.client.certify(&names).await {
            // The grant for a DNS name may not be valid at this time.
            Err(Error::Refused(refusal)) if !names.is_empty() => {
                tracing::warn!(%refusal, ?names, "the cluster refused a certificate with the requested DNS names; requesting a \
                     certificate without DNS names");
                agent.client.certify(&[]).await?
            }
            certified => certified?,
        };
        let after = certified.renew_after;
        Ok((Self::of(agent, certified), after))
    }

    fn is_outdated(before: &Agent, now: &Agent) -> bool {
        dns_names(&before.who.grants) != dns_names(&now.who.grants)
    }

    fn is_revoked(before: &Agent, now: &Agent) -> bool {
        !now.keeps_credentials_of(before)
    }

    fn is_expired(&self) -> bool {
        SystemTime::now() >= self.expires_at
    }
}

impl Certificate {
    fn of(agent: &Agent, certified: CertifiedKey) -> Self {
        Self {
            spiffe_id: agent_id(&agent.who).to_owned(),
            chain: der(&certified.chain).concat(),
            key: Zeroizing::new(der(&certified.key).concat()),
            root: der(&certified.root).concat(),
            chain_pem: certified.chain,
            key_pem: certified.key,
            expires_at: certified.expires_at,
        }
    }
}

/// The agent's SPIFFE ID.
pub(crate) fn agent_id(who: &v1::WhoAmIResponse) -> &str {
    who.principal.strip_prefix("agent:").unwrap_or_default()
}

/// Decodes each block of PEM text that this process generated.
fn der(pem: &str) -> Vec<Vec<u8>> {
    let parts = pem::parse_many(pem).unwrap_or_default();
    parts.into_iter().map(pem::Pem::into_contents).collect()
}

/// The DNS names that the agent may have certified.
fn dns_names(grants: &[v1::Grant]) -> Vec<&str> {
    let certifies = |grant: &&v1::Grant| grant.scopes.iter().any(|scope| scope == "certificate");
    let mut names: Vec<_> = grants
        .iter()
        .filter(certifies)
        .flat_map(|grant| [&grant.audience, &grant.limited_audience])
        .filter_map(|audience| audience.strip_prefix("dns:"))
        .filter(|name| !name.contains('*'))
        .collect();
    names.sort_unstable();
    names.dedup();
    names.truncate(MAX_NAMES);
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(audience: &str, scope: &str) -> v1::Grant {
        v1::Grant {
            audience: audience.to_owned(),
            scopes: vec![scope.to_owned()],
            ..v1::Grant::default()
        }
    }

    #[test]
    fn only_literal_dns_names_with_a_certificate_grant_are_requested() {
        let grants = [
            grant("dns:b.internal", "certificate"),
            grant("dns:a.internal", "certificate"),
            grant("dns:*", "certificate"),
            grant("dns:c.internal", "read"),
            grant("https://d.internal", "certificate"),
        ];
        assert_eq!(dns_names(&grants), ["a.internal", "b.internal"]);
    }
}
