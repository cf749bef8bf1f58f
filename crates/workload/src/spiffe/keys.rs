//! The cluster's public keys, for verifying other agents' JWT-SVIDs.

use std::time::Duration;

use chancery_client::{Error, v1};
use chancery_credential::{Jwks, P256PublicKey, TokenKey};
use v1::issuer::State;

use super::{authorities::trust_domain_id, cache::Source};
use crate::identities::Agent;

/// The refresh interval: half of the default JWKS cache lifetime. A new key starts signing only
/// after that lifetime.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

#[derive(PartialEq)]
pub(crate) struct Keys {
    /// The trust domain's SPIFFE ID, such as `spiffe://example.org`.
    pub(super) trust_domain: String,
    /// The keys for ES256, the only algorithm of the cluster that SPIFFE knows, as a JWKS.
    pub(super) jwks: String,
}

impl Source for Keys {
    async fn fetch(agent: &Agent, _: Option<&Self>) -> Result<(Self, Duration), Error> {
        let keys = agent
            .client
            .list_keys(v1::ListKeysRequest::default())
            .await?;
        let value = Self {
            trust_domain: trust_domain_id(&agent.who),
            jwks: Jwks::of(keys.issuers.iter().filter_map(p256)).to_json(),
        };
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

/// The ES256 public key of an open or retired signing key; `None` for other states, and for keys
/// that have none.
fn p256(issuer: &v1::Issuer) -> Option<TokenKey> {
    let verifies = matches!(issuer.state(), State::Open | State::Retired);
    let key = P256PublicKey::parse(&issuer.p256).ok()?;
    verifies.then_some(TokenKey::P256(key))
}
