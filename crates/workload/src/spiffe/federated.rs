//! The trust bundles of federated trust domains. Each bundle is valid only for its own domain.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};

use chancery_client::{Error, v1};

use super::cache::Source;
use crate::identities::Agent;

/// The refresh interval, which bounds how long an added or removed trust domain goes unnoticed. The
/// response is small if nothing has changed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The bundles of all other trust domains, by their SPIFFE IDs.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct Federated {
    version: u64,
    bundles: Arc<BTreeMap<String, Bundle>>,
}

#[derive(PartialEq)]
pub(crate) struct Bundle {
    /// The DER certificates of the federated trust domain's CAs.
    x509_authorities: Vec<Vec<u8>>,
    /// A JWKS; empty if there are no keys.
    pub(super) jwt_authorities: String,
}

impl Federated {
    /// The bundle of a trust domain, such as `spiffe://other.example`.
    pub(crate) fn of(&self, trust_domain: &str) -> Option<&Bundle> {
        self.bundles.get(trust_domain)
    }

    /// The bundles that contain X.509 authorities.
    pub(crate) fn with_certificates(&self) -> impl Iterator<Item = (&str, &Bundle)> {
        let bundles = self.bundles.iter();
        let bundles = bundles.filter(|(_, bundle)| !bundle.x509_authorities.is_empty());
        bundles.map(|(trust_domain, bundle)| (trust_domain.as_str(), bundle))
    }

    /// Each trust domain's CA certificates, as concatenated DER.
    pub(super) fn certificates(&self) -> HashMap<String, Vec<u8>> {
        let bundles = self.with_certificates();
        bundles
            .map(|(trust_domain, bundle)| {
                (trust_domain.to_owned(), bundle.x509_authorities.concat())
            })
            .collect()
    }

    /// Each trust domain's JWKS.
    pub(super) fn key_sets(&self) -> HashMap<String, Vec<u8>> {
        let bundles = self.bundles.iter();
        bundles
            .filter(|(_, bundle)| !bundle.jwt_authorities.is_empty())
            .map(|(trust_domain, bundle)| {
                let keys = bundle.jwt_authorities.clone().into_bytes();
                (trust_domain.clone(), keys)
            })
            .collect()
    }
}

impl Bundle {
    /// The bundle's CA certificates, as concatenated PEM.
    pub(crate) fn pem(&self) -> String {
        let certificates = self.x509_authorities.iter();
        certificates
            .map(|der| pem::encode(&pem::Pem::new("CERTIFICATE", der.as_slice())))
            .collect()
    }
}

impl Source for Federated {
    async fn fetch(agent: &Agent, previous: Option<&Self>) -> Result<(Self, Duration), Error> {
        let request = v1::BundlesRequest {
            version: previous.map_or(0, |previous| previous.version),
        };
        let answer = agent.client.trust_bundles(request).await?;
        let present = previous.filter(|previous| previous.version == answer.version);
        let present = present.cloned().unwrap_or_else(|| Self::read(answer));
        Ok((present, REFRESH_INTERVAL))
    }

    fn is_outdated(before: &Agent, now: &Agent) -> bool {
        before.who.trust_domain != now.who.trust_domain
    }

    /// Never expires, so that peers can still be verified while the cluster is unreachable.
    fn is_expired(&self) -> bool {
        false
    }
}

impl Federated {
    fn read(answer: v1::BundlesResponse) -> Self {
        let bundles = answer.bundles.into_iter().map(|bundle| {
            let trust_domain = format!("spiffe://{}", bundle.trust_domain);
            let bundle = Bundle {
                x509_authorities: bundle.x509_authorities,
                jwt_authorities: bundle.jwt_authorities,
            };
            (trust_domain, bundle)
        });
        Self {
            version: answer.version,
            bundles: Arc::new(bundles.collect()),
        }
    }
}

#[cfg(test)]
pub(super) fn federated(trust_domain: &str, jwt_authorities: &str) -> Federated {
    Federated::read(v1::BundlesResponse {
        version: 1,
        bundles: vec![v1::TrustBundle {
            trust_domain: trust_domain.to_owned(),
            x509_authorities: Vec::new(),
            jwt_authorities: jwt_authorities.to_owned(),
        }],
    })
}
