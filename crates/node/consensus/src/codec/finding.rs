//! Findings of anomaly detection.

use chancery_authority::{ClosedFinding, FindingRecord, FindingSpec, Slowing, Throttle};
use chancery_credential::{Revision, SpiffeId};
use chancery_wire::log as pb;

use super::{Undecodable, scalar::parse};

pub(super) fn finding_spec(spec: &FindingSpec) -> pb::FindingSpec {
    let FindingSpec {
        agent,
        signal,
        is_alert,
        what,
        strength,
        slow,
        hold,
    } = spec;
    pb::FindingSpec {
        agent: agent.as_ref().map(ToString::to_string),
        signal: signal.to_string(),
        alert: *is_alert,
        what: what.to_string(),
        strength: *strength,
        slow: slow.map(slowing),
        hold: *hold,
    }
}

pub(super) fn read_finding_spec(spec: &pb::FindingSpec) -> Result<FindingSpec, Undecodable> {
    Ok(FindingSpec {
        agent: read_agent(spec.agent.as_ref())?,
        signal: spec.signal.as_str().into(),
        is_alert: spec.alert,
        what: spec.what.as_str().into(),
        strength: spec.strength,
        slow: spec.slow.as_ref().map(read_slowing),
        hold: spec.hold,
    })
}

pub(super) const fn slowing(slow: Slowing) -> pb::Slowing {
    pb::Slowing {
        tokens: slow.tokens,
        lasts_ms: slow.lasts_ms,
    }
}

pub(super) const fn read_slowing(slow: &pb::Slowing) -> Slowing {
    Slowing {
        tokens: slow.tokens,
        lasts_ms: slow.lasts_ms,
    }
}

fn read_agent(agent: Option<&String>) -> Result<Option<SpiffeId>, Undecodable> {
    agent.map(|id| parse("an agent's id", id)).transpose()
}

pub(super) fn finding(record: &FindingRecord) -> pb::Finding {
    let FindingRecord {
        number,
        agent,
        signal,
        is_alert,
        what,
        strength,
        raised_ms,
        throttled,
        throttled_by_nodes_ms,
        closed,
        held_ms,
    } = record;
    pb::Finding {
        number: number.0,
        agent: agent.as_ref().map(ToString::to_string),
        signal: signal.to_string(),
        alert: *is_alert,
        what: what.to_string(),
        strength: *strength,
        raised_ms: *raised_ms,
        slowed: throttled.map(|throttled| pb::Slowed {
            tokens: throttled.tokens,
            until_ms: throttled.until_ms,
        }),
        slowed_by_nodes_ms: *throttled_by_nodes_ms,
        held_ms: *held_ms,
        closed: closed.map(|closed| pb::ClosedFinding {
            at_ms: closed.at_ms,
            safe: closed.safe,
        }),
    }
}

pub(super) fn read_finding(row: &pb::Finding) -> Result<FindingRecord, Undecodable> {
    Ok(FindingRecord {
        number: Revision(row.number),
        agent: read_agent(row.agent.as_ref())?,
        signal: row.signal.as_str().into(),
        is_alert: row.alert,
        what: row.what.as_str().into(),
        strength: row.strength,
        raised_ms: row.raised_ms,
        throttled: row.slowed.as_ref().map(|throttled| Throttle {
            tokens: throttled.tokens,
            until_ms: throttled.until_ms,
        }),
        throttled_by_nodes_ms: row.slowed_by_nodes_ms,
        held_ms: row.held_ms,
        closed: row.closed.as_ref().map(|closed| ClosedFinding {
            at_ms: closed.at_ms,
            safe: closed.safe,
        }),
    })
}

#[cfg(test)]
pub(super) mod samples {
    use proptest::{option, prelude::*};

    use super::*;
    use crate::codec::samples::{agent_id, revision, text};

    pub(in crate::codec) fn slowing() -> impl Strategy<Value = Slowing> {
        any::<(u64, u64)>().prop_map(|(tokens, lasts_ms)| Slowing { tokens, lasts_ms })
    }

    pub(in crate::codec) fn finding_spec() -> impl Strategy<Value = FindingSpec> {
        (
            option::of(agent_id()),
            (text(), text()),
            any::<(bool, u64, bool)>(),
            option::of(slowing()),
        )
            .prop_map(
                |(agent, (signal, what), (is_alert, strength, hold), slow)| FindingSpec {
                    agent,
                    signal: signal.into(),
                    is_alert,
                    what: what.into(),
                    strength,
                    slow,
                    hold,
                },
            )
    }

    pub(in crate::codec) fn finding() -> impl Strategy<Value = FindingRecord> {
        let times = any::<(u64, Option<(u64, u64)>, Option<(u64, bool)>)>();
        (revision(), finding_spec(), times).prop_map(
            |(number, spec, (raised_ms, throttled, closed))| FindingRecord {
                number,
                agent: spec.agent,
                signal: spec.signal,
                is_alert: spec.is_alert,
                what: spec.what,
                strength: spec.strength,
                raised_ms,
                throttled: throttled.map(|(tokens, until_ms)| Throttle { tokens, until_ms }),
                throttled_by_nodes_ms: throttled.map(|(_, until_ms)| until_ms),
                held_ms: closed.map(|(at_ms, _)| at_ms),
                closed: closed.map(|(at_ms, safe)| ClosedFinding { at_ms, safe }),
            },
        )
    }
}
