//! The encoding of activity, between nodes and on disk.

use chancery_activity::{Activity, AgentActivity, Kind, Pace, Spans, Use, UsedResource, Uses};
use chancery_credential::{InstanceNumber, SpiffeId};
use chancery_wire::peer as pb;

pub(crate) fn uses(uses: &Uses) -> pb::Uses {
    let text = |name: &Option<_>| name.as_ref().map(ToString::to_string);
    pb::Uses {
        agent: uses.agent.to_string(),
        audience: text(&uses.audience),
        grant: text(&uses.grant),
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

/// `None` for an agent whose id is none, and for an address that is none.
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
        key: name(&message.key),
        network: name(&message.network),
        delegator: name(&message.delegator),
        refusal: name(&message.refusal),
        requests: message.requests,
        at: message.at,
        instance,
    })
}

pub(crate) fn agent(id: &SpiffeId, agent: &AgentActivity) -> pb::AgentActivity {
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
    pb::AgentActivity {
        agent: id.to_string(),
        first: agent.first,
        last: agent.last,
        minted: agent.minted,
        refused: agent.refused,
        used: used.collect(),
        spans: spans.collect(),
        calls: None,
    }
}

/// `None` for an agent whose id is none.
pub(crate) fn read_agent(message: &pb::AgentActivity) -> Option<(SpiffeId, AgentActivity)> {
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
    // They are looked up by their order.
    agent.uses.sort_by(|one, other| one.thing.cmp(&other.thing));
    agent.uses.dedup_by(|one, other| one.thing == other.thing);
    Some((message.agent.parse().ok()?, agent))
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
    pace
}

pub(crate) fn times(table: &Activity) -> pb::ActivityTimes {
    let revisions = table.revisions().iter();
    pb::ActivityTimes {
        since: table.since(),
        revisions: revisions
            .map(|(at, revision)| pb::RevisionAt {
                at: *at,
                revision: *revision,
            })
            .collect(),
        reporting: Vec::new(),
    }
}

pub(crate) fn read_times(times: Option<&pb::ActivityTimes>, table: &mut Activity) {
    let Some(times) = times.filter(|times| times.since != 0) else {
        return;
    };
    table.known_since(times.since);
    table.add_revisions(times.revisions.iter().map(|it| (it.at, it.revision)));
}
