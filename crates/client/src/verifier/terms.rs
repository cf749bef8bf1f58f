//! The terms of a verifier's subscription, which follow from the cluster's settings.

use std::time::Duration;

use chancery_credential::{ClusterId, ConsistencyToken};
use chancery_revocation::{BootTime, Limits};
use chancery_wire::v1;

/// The subscription parameters that a node sends, such as the maximum age of the view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Terms {
    /// The granted verifier max age (V).
    pub(super) max_age: Duration,
    /// How far a clock's rate may be off (ρ), in percent: below 100.
    rho_percent: u64,
    pub(super) limits: Limits,
    pub(super) issuer: String,
    pub(super) cluster_id: ClusterId,
    /// The registration of the verifier's service; `None` for an operator or a gateway.
    pub(super) service: Option<v1::ServiceTerms>,
}

impl Terms {
    /// Reads the terms that a node sent; `None` when they are invalid.
    pub(super) fn of(terms: &v1::Terms) -> Option<Self> {
        let state: ConsistencyToken = terms.consistency_token.parse().ok()?;
        let is_valid = terms.max_age_ms > 0 && terms.rho_percent < 100;
        is_valid.then(|| Self {
            max_age: Duration::from_millis(terms.max_age_ms),
            rho_percent: terms.rho_percent.into(),
            limits: Limits {
                leeway: terms.leeway_s,
                ttl_cap: terms.ttl_cap_s,
            },
            issuer: terms.issuer.clone(),
            cluster_id: state.lineage,
            service: terms.service.clone(),
        })
    }

    /// `sent - κ·age`, rounded down: the time as of which the view is complete, when a node whose
    /// own state was at most `age_us` old answered a ping that was sent at `sent`. `None` when that
    /// is before this machine's boot.
    pub(super) fn as_of(&self, sent: BootTime, age_us: u64) -> Option<BootTime> {
        let fast = u128::from(100 + self.rho_percent);
        let slow = u128::from(100_u64.saturating_sub(self.rho_percent).max(1));
        let age = (u128::from(age_us) * 1_000 * fast).div_ceil(slow);
        let age = u64::try_from(age).ok()?;
        sent.0.checked_sub(age).map(BootTime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wire() -> v1::Terms {
        v1::Terms {
            service: None,
            max_age_ms: 5_000,
            rho_percent: 10,
            leeway_s: 2,
            ttl_cap_s: 900,
            issuer: "https://chancery.example.org".to_owned(),
            trust_domain: "example.org".to_owned(),
            consistency_token: ConsistencyToken {
                lineage: ClusterId {
                    generation: 1,
                    random: 7,
                },
                revision: chancery_credential::Revision(9),
            }
            .to_string(),
        }
    }

    #[test]
    fn a_reported_age_is_scaled_up_for_clock_drift() {
        let terms = Terms::of(&wire()).unwrap();
        let sent = BootTime(10_000_000_000);
        assert_eq!(terms.as_of(sent, 0), Some(sent));
        // 90 µs by a slow clock are 110 by a fast one.
        assert_eq!(terms.as_of(sent, 90), Some(BootTime(9_999_890_000)));
        // The scaled age is rounded up, so the view never appears fresher than it is.
        assert_eq!(terms.as_of(sent, 1), Some(BootTime(10_000_000_000 - 1_223)));
        // A time before the machine's boot cannot be proved.
        assert_eq!(terms.as_of(BootTime(1_000), 2), None);
        assert_eq!(terms.as_of(sent, u64::MAX), None);
    }

    #[test]
    fn invalid_subscription_terms_are_rejected() {
        let without = |change: fn(&mut v1::Terms)| {
            let mut terms = wire();
            change(&mut terms);
            Terms::of(&terms)
        };
        assert_eq!(without(|terms| terms.max_age_ms = 0), None);
        assert_eq!(without(|terms| terms.rho_percent = 100), None);
        assert_eq!(without(|terms| terms.consistency_token.clear()), None);
    }
}
