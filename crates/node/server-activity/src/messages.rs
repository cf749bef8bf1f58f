//! The encoding of activity, between nodes and on disk. Calls are only in fields that earlier
//! releases ignore, so those never count them as mints.

use std::net::IpAddr;

use chancery_activity::{
    Activity, AgentActivity, CallKind, Calls, Kind, Pace, RateWindow, Reports, Spans, Use,
    UsedResource, Uses,
};
use chancery_credential::{InstanceNumber, KeyThumbprint, SpiffeId};
use chancery_wire::peer as pb;

use crate::calls::CallReport;

/// The value of a row's `refusal` field that encodes each kind of call.
const CALL_KINDS: [(CallKind, Option<&str>); 4] = [
    (CallKind::Accepted, None),
    (CallKind::Delegated, Some("DELEGATED")),
    (CallKind::Refused, Some("REFUSED")),
    (CallKind::Blocked, Some("BLOCKED")),
];
/// The `refusal` of a row that only says that calls to its audience were lost.
const LOST: &str = "LOST";

pub(crate) fn unknown_key((key, address): (&KeyThumbprint, &IpAddr)) -> pb::UnknownKey {
    pb::UnknownKey {
        thumbprint: key.as_bytes().to_vec().into(),
        address: address.to_string(),
    }
}

pub(crate) fn read_unknown_key(key: &pb::UnknownKey) -> Option<(KeyThumbprint, IpAddr)> {
    let thumbprint = KeyThumbprint::from_bytes((*key.thumbprint).try_into().ok()?);
    Some((thumbprint, key.address.parse().ok()?))
}

pub(crate) fn uses(uses: &Uses) -> pb::Uses {
    let text = |name: &Option<_>| name.as_ref().map(ToString::to_string);
    pb::Uses {
        agent: uses.agent.to_string(),
        audience: text(&uses.audience),
        grant: text(&uses.grant),
        is_prefetch: uses.is_prefetch,
        key: text(&uses.key),
        network: text(&uses.network),
        delegator: text(&uses.delegator),
        refusal: text(&uses.refusal),
        requests: uses.requests,
        at: uses.at,
        instance: uses.instance.map(|(instance, _)| instance.0),
        address: (uses.instance).map_or_else(String::new, |(_, address)| address.to_string()),
    }
}

/// Decodes a row of activity; `None` if its agent ID or instance address is invalid.
pub(crate) fn read_uses(message: &pb::Uses) -> Option<Uses> {
    let name = |text: &Option<String>| text.as_deref().map(Into::into);
    let instance = match message.instance {
        Some(number) => Some((InstanceNumber(number), message.address.parse().ok()?)),
        None => None,
    };
    Some(Uses {
        agent: message.agent.parse().ok()?,
        audience: name(&message.audience),
        grant: name(&message.grant),
        is_prefetch: message.is_prefetch,
        key: name(&message.key),
        network: name(&message.network),
        delegator: name(&message.delegator),
        refusal: name(&message.refusal),
        requests: message.requests,
        at: message.at,
        instance,
    })
}

pub(crate) fn calls(report: &CallReport) -> Vec<pb::Uses> {
    let calls = report.calls.iter().map(|calls| {
        let kind = CALL_KINDS.iter().find(|(kind, _)| *kind == calls.kind);
        pb::Uses {
            agent: calls.agent.to_string(),
            audience: Some(calls.audience.to_string()),
            refusal: kind.and_then(|(_, code)| code.map(str::to_owned)),
            requests: calls.count,
            at: calls.at,
            ..pb::Uses::default()
        }
    });
    let lost = report.incomplete.iter().map(|audience| pb::Uses {
        audience: Some(audience.clone()),
        refusal: Some(LOST.to_owned()),
        ..pb::Uses::default()
    });
    calls.chain(lost).collect()
}

/// Decodes rows of call counts, skipping those that this release does not understand.
pub(crate) fn read_calls(rows: &[pb::Uses]) -> CallReport {
    let calls = rows.iter().filter_map(|row| {
        let refusal = row.refusal.as_deref();
        let (kind, _) = CALL_KINDS.into_iter().find(|(_, code)| *code == refusal)?;
        Some(Calls {
            agent: row.agent.parse().ok()?,
            audience: row.audience.as_deref()?.into(),
            kind,
            count: row.requests,
            at: row.at,
        })
    });
    let lost = rows
        .iter()
        .filter(|row| row.refusal.as_deref() == Some(LOST));
    CallReport {
        calls: calls.collect(),
        incomplete: lost.filter_map(|row| row.audience.clone()).collect(),
    }
}

/// Encodes an agent's activity. Its delegated calls are nested in its own calls, as `calls.calls`.
pub(crate) fn agent(id: &SpiffeId, agent: &AgentActivity) -> pb::AgentActivity {
    let nested = |calls: Option<&AgentActivity>| calls.map(|calls| Box::new(figures(calls)));
    let mut calls = nested(agent.calls.as_deref());
    if let Some(delegated) = nested(agent.delegated_calls.as_deref()) {
        calls.get_or_insert_default().calls = Some(delegated);
    }
    pb::AgentActivity {
        agent: id.to_string(),
        calls,
        ..figures(agent)
    }
}

fn figures(agent: &AgentActivity) -> pb::AgentActivity {
    let used = agent.uses.iter().map(|it| pb::ThingUsed {
        kind: it.thing.kind as u32,
        name: it.thing.name.to_string(),
        first: it.first,
        last: it.last,
        minted: it.minted,
    });
    let spans = agent.pace.spans.iter().map(|spans| pb::Spans {
        now: spans.now,
        minted: spans.minted,
        week: spans.week,
        busiest: spans.busiest.to_vec(),
    });
    // The earlier peaks are stored as a fourth span.
    let earlier_peaks = pb::Spans {
        busiest: agent.pace.earlier_peaks.as_flattened().to_vec(),
        ..pb::Spans::default()
    };
    pb::AgentActivity {
        agent: String::new(),
        first: agent.first,
        last: agent.last,
        minted: agent.minted,
        refused: agent.refused,
        used: used.collect(),
        spans: spans.chain([earlier_peaks]).collect(),
        calls: None,
    }
}

/// Decodes an agent's ID and activity; `None` if the ID is invalid.
pub(crate) fn read_agent(message: &pb::AgentActivity) -> Option<(SpiffeId, AgentActivity)> {
    let mut agent = read_figures(message);
    if let Some(calls) = message.calls.as_deref() {
        let has_own = calls.minted != 0 || calls.refused != 0;
        agent.calls = has_own.then(|| Box::new(read_figures(calls)));
        agent.delegated_calls = calls.calls.as_deref().map(|it| Box::new(read_figures(it)));
    }
    Some((message.agent.parse().ok()?, agent))
}

fn read_figures(message: &pb::AgentActivity) -> AgentActivity {
    let mut agent = AgentActivity::default();
    (agent.first, agent.last) = (message.first, message.last);
    (agent.minted, agent.refused) = (message.minted, message.refused);
    agent.pace = read_pace(&message.spans);
    let known = |number: u32| Kind::ALL.into_iter().find(|kind| *kind as u32 == number);
    agent.uses = (message.used.iter())
        .filter_map(|used| {
            Some(Use {
                thing: UsedResource {
                    kind: known(used.kind)?,
                    name: used.name.as_str().into(),
                },
                first: used.first,
                last: used.last,
                minted: used.minted,
            })
        })
        .collect();
    // Lookups use binary search, so sort the entries.
    agent.uses.sort_by(|one, other| one.thing.cmp(&other.thing));
    agent.uses.dedup_by(|one, other| one.thing == other.thing);
    agent
}

fn read_pace(spans: &[pb::Spans]) -> Pace {
    let mut pace = Pace::default();
    for (into, from) in pace.spans.iter_mut().zip(spans) {
        *into = Spans {
            now: from.now,
            minted: from.minted,
            week: from.week,
            busiest: from.busiest.as_slice().try_into().unwrap_or_default(),
        };
    }
    pace.earlier_peaks = match spans.get(pace.spans.len()).map(|it| it.busiest.as_slice()) {
        Some(&[previous_hour, hour, previous_day, day]) => {
            [[previous_hour, hour], [previous_day, day]]
        }
        // A stored message may lack them.
        _ => [[u32::try_from(pace.busiest(RateWindow::Minutes)).unwrap_or(u32::MAX); 2]; 2],
    };
    pace
}

pub(crate) fn times(table: &Activity) -> pb::ActivityTimes {
    let reporting = table.reporting.iter();
    let reporting = reporting.map(|(audience, reports)| pb::ThingUsed {
        kind: Kind::Audience as u32,
        name: audience.to_string(),
        first: reports.first,
        last: reports.last,
        // The time of the last loss.
        minted: reports.lost,
    });
    let revisions = table.revisions().iter();
    pb::ActivityTimes {
        since: table.since(),
        revisions: revisions
            .map(|(at, revision)| pb::RevisionAt {
                at: *at,
                revision: *revision,
            })
            .collect(),
        reporting: reporting.collect(),
    }
}

pub(crate) fn read_times(times: Option<&pb::ActivityTimes>, table: &mut Activity, now: u64) {
    let Some(times) = times.filter(|times| times.since != 0) else {
        return;
    };
    table.known_since(times.since);
    table.add_revisions(times.revisions.iter().map(|it| (it.at, it.revision)));
    for audience in &times.reporting {
        let reports = Reports {
            first: audience.first.min(now),
            last: audience.last.min(now),
            lost: audience.minted.min(now),
        };
        (table.reporting).add(&audience.name.as_str().into(), reports);
    }
}
