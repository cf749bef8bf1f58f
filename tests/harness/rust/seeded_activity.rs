//! Seeds new nodes with weeks of synthetic agent activity.

use std::{
    fs,
    time::{SystemTime, UNIX_EPOCH},
};

use chancery_wire::peer::{ActivityTimes, AgentActivity, RevisionAt, Spans};
use prost::Message;

use crate::{cluster::TRUST_DOMAIN, node::Node};

/// A day, in seconds.
pub const DAY_S: u64 = 86_400;

/// Seconds since the Unix epoch.
///
/// # Panics
/// If the system clock is set before 1970.
#[must_use]
pub fn now() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    now.as_secs()
}

/// Three weeks of activity for an agent that last minted `last_ago` seconds ago, with peaks of 40
/// tokens in five minutes, 100 in an hour and 500 in a day.
#[must_use]
pub fn known(agent: &str, last_ago: u64) -> AgentActivity {
    let now = now();
    let spans = |seconds: u64, busiest: u32| Spans {
        now: now / seconds - 1,
        minted: 0,
        week: now / (7 * DAY_S),
        busiest: vec![busiest; 5],
    };
    AgentActivity {
        agent: format!("spiffe://{TRUST_DOMAIN}/{agent}"),
        first: now - last_ago.max(21 * DAY_S),
        last: now - last_ago,
        minted: 9_000,
        spans: vec![spans(300, 40), spans(3_600, 100), spans(DAY_S, 500)],
        ..AgentActivity::default()
    }
}

/// Writes the activity that a node loads at startup. Agents registered after revision `old` count
/// as new.
///
/// # Panics
/// When the node has started before.
pub fn remember(node: &Node, agents: &[AgentActivity], old: u64) {
    let since = now() - 100 * DAY_S;
    let times = ActivityTimes {
        reporting: Vec::new(),
        since,
        revisions: vec![RevisionAt {
            at: since,
            revision: old,
        }],
    };
    let mut table = times.encode_length_delimited_to_vec();
    table.extend(
        agents
            .iter()
            .flat_map(Message::encode_length_delimited_to_vec),
    );
    let records = node.directory().join("records");
    fs::create_dir(&records).unwrap();
    fs::write(records.join("activity"), table).unwrap();
}
