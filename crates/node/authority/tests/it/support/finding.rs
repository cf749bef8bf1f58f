//! Findings.

use chancery_authority::{FindingSpec, Slowing};

/// An alert about an agent's mint rate, which requests a one-hour throttle.
pub fn finding(agent: &str, strength: u64) -> FindingSpec {
    FindingSpec {
        agent: Some(super::agent_id(agent)),
        signal: "pace".into(),
        is_alert: true,
        what: "minted more than ever".into(),
        strength,
        slow: Some(Slowing {
            tokens: 50,
            lasts_ms: 3_600_000,
        }),
        hold: false,
    }
}
