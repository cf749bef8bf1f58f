//! Decides whether a grant was used, from calls if they are reported and otherwise from mints.

use chancery_client::v1;
use serde::Serialize;

/// The maximum lifetime of a token, in seconds.
const LONGEST_TOKEN_S: u64 = 3_600;

/// The evidence from which a grant is classified as used or unused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Basis {
    Calls,
    Mints,
}

/// Whether a grant was used during a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Verdict {
    pub used: bool,
    pub basis: Basis,
}

impl Verdict {
    /// Decides whether the grant for `audience` was used. Times are in seconds since the Unix
    /// epoch.
    pub fn of(audience: &str, uses: &[v1::AgentUse], since: u64, now: u64) -> Self {
        let find = |kind: &str| (uses.iter()).find(|it| it.kind == kind && it.name == audience);
        let grant = find("grant").cloned().unwrap_or_default();
        let is_since = |at: Option<u64>, since: u64| at.is_some_and(|at| at >= since);
        // Without a valid token from this grant, the calls were made under another one.
        let had_token = is_since(grant.last_at, since.saturating_sub(LONGEST_TOKEN_S));
        if had_token && is_since(grant.last_call_at, since) {
            return Self {
                used: true,
                basis: Basis::Calls,
            };
        }
        let is_minted = is_since(grant.last_at, since);
        let is_reported = find("reporting").is_some_and(|period| {
            period.first_at.is_some_and(|start| start <= since) && is_since(period.last_at, since)
        });
        // The first token may still be waiting for its first call.
        let is_new = is_since(
            grant.first_at,
            since.max(now.saturating_sub(LONGEST_TOKEN_S)),
        );
        match is_minted && is_reported && !is_new {
            true => Self {
                used: false,
                basis: Basis::Calls,
            },
            false => Self {
                used: is_minted,
                basis: Basis::Mints,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Basis::*, *};

    const SINCE: u64 = 100_000;
    const NOW: u64 = 200_000;

    fn validate(minted: (u64, u64), called: Option<u64>, reported: (u64, u64)) -> (bool, Basis) {
        let entry = |kind: &str, (first, last)| v1::AgentUse {
            kind: kind.to_owned(),
            name: "a".to_owned(),
            first_at: Some(first),
            last_at: Some(last),
            last_call_at: called,
            ..v1::AgentUse::default()
        };
        let uses = [entry("grant", minted), entry("reporting", reported)];
        let verdict = Verdict::of("a", &uses, SINCE, NOW);
        (verdict.used, verdict.basis)
    }

    #[test]
    fn a_grant_with_mints_but_no_calls_is_unused_only_if_reporting_covered_the_period() {
        let always = (1, NOW);
        assert_eq!(validate(always, None, always), (false, Calls));
        assert_eq!(validate(always, Some(SINCE - 1), always), (false, Calls));
        assert_eq!(validate(always, Some(SINCE), always), (true, Calls));
        assert_eq!(validate(always, None, (SINCE + 1, NOW)), (true, Mints));
        assert_eq!(validate(always, None, (1, SINCE - 1)), (true, Mints));
        assert_eq!(validate((NOW - 5, NOW), None, always), (true, Mints));
    }

    #[test]
    fn a_call_counts_only_for_a_grant_that_had_a_valid_token() {
        let always = (1, NOW);
        assert_eq!(
            validate((1, SINCE - 60), Some(SINCE), always),
            (true, Calls)
        );
        assert_eq!(validate((1, 2), Some(NOW), always), (false, Mints));
        assert!(!Verdict::of("a", &[], SINCE, NOW).used);
    }
}
