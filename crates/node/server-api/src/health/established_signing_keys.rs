//! Tracks whether other nodes have signing keys that are old enough for verifiers to have fetched
//! them. After all nodes restart at once, no node has such a key, and a load balancer must not wait
//! for one.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use chancery_authority::{NodeRecord, SigningKeyRecord, SigningKeyStatus, State};
use chancery_consensus::{Consensus, HistoryQuery, Status};
use chancery_credential::{Revision, SigningKeyNumber};
use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use parking_lot::Mutex;

/// How often the registration times of new signing keys are looked up.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The leader considers a node unavailable after this long without contact.
const HEARD_WITHIN: Duration = Duration::from_secs(5);
/// How long a new leader waits for the first response from each node.
const FIRST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How far this node's log time may be behind when it has just started.
const BEHIND_MS: u64 = 2_000;

#[derive(Clone, Default)]
pub struct EstablishedSigningKeys(Arc<Mutex<Seen>>);

#[derive(Default)]
struct Seen {
    /// The log times at which the other nodes' keys were registered, in milliseconds, from the
    /// audit log.
    opened: BTreeMap<SigningKeyNumber, u64>,
    /// When this node became the leader; `None` while it is not the leader.
    leads_since: Option<BootTime>,
}

impl Seen {
    /// False once this node has led for `FIRST_RESPONSE_TIMEOUT`. Until then, peers that have not
    /// responded yet count as available.
    fn awaits_first_response(&self) -> bool {
        self.leads_since
            .and_then(|since| SystemClock::boot().since(since))
            .is_none_or(|led_for| led_for < FIRST_RESPONSE_TIMEOUT)
    }
}

impl EstablishedSigningKeys {
    /// Whether another serving node has a signing key that is at least `lead_ms` old, so that
    /// verifiers have had time to fetch it. If so, a node with a newer key can report itself as not
    /// ready without causing an outage.
    ///
    /// A key of unknown age counts as old enough, unless it belongs to a pool replica. Replicas
    /// join often, and mistaking their new keys for old ones could make all voters with new keys
    /// unready at once.
    pub(crate) fn any_exist(&self, consensus: &Consensus, lead_ms: u64) -> bool {
        let status = consensus.status();
        let seen = self.0.lock();
        consensus.read_state(|state| {
            let since = (state.log_time_ms() + BEHIND_MS).saturating_sub(lead_ms);
            others(state, &status, seen.awaits_first_response()).any(|signing_key| {
                let opened = seen.opened.get(&signing_key.number);
                opened.map_or(!state.is_pooled(signing_key.node), |opened| {
                    *opened <= since
                })
            })
        })
    }

    /// Periodically caches the registration times of other nodes' signing keys. Never returns.
    pub async fn run(self, consensus: Consensus) {
        let mut interval = tokio::time::interval(POLL_INTERVAL);
        loop {
            interval.tick().await;
            for (signing_key, opened_at) in self.unknown(&consensus) {
                let Some(opened_ms) = opening_time(&consensus, opened_at).await else {
                    break;
                };
                self.0.lock().opened.insert(signing_key, opened_ms);
            }
        }
    }

    /// Drops cached signing keys that are no longer active, and returns the peers' keys whose
    /// registration time is not cached yet.
    fn unknown(&self, consensus: &Consensus) -> Vec<(SigningKeyNumber, Revision)> {
        let status = consensus.status();
        let present: BTreeMap<SigningKeyNumber, Revision> = consensus.read_state(|state| {
            let others = others(state, &status, true);
            others
                .map(|signing_key| (signing_key.number, signing_key.opened_at))
                .collect()
        });
        let mut seen = self.0.lock();
        seen.leads_since = (status.leader == Some(status.node))
            .then(|| seen.leads_since.unwrap_or_else(SystemClock::boot));
        let known = &mut seen.opened;
        known.retain(|signing_key, _| present.contains_key(signing_key));
        let unknown = present.into_iter();
        unknown
            .filter(|(signing_key, _)| !known.contains_key(signing_key))
            .collect()
    }
}

/// The in-memory signing keys of the other nodes that can serve callers. Persistent keys are
/// excluded, because verifiers have them before they sign. With `unheard`, a leader includes nodes
/// that have not responded yet.
fn others<'a>(
    state: &'a State,
    status: &'a Status,
    unheard: bool,
) -> impl Iterator<Item = &'a Arc<SigningKeyRecord>> {
    let leads = status.leader == Some(status.node);
    let answers = move |number| {
        let member = status.members.iter().find(|member| member.number == number);
        let heard = member.and_then(|member| member.heard);
        !leads || heard.map_or(unheard, |ago| ago <= HEARD_WITHIN)
    };
    state.signing_keys().filter(move |signing_key| {
        let serves = |node: &Arc<NodeRecord>| {
            !node.quarantined && !node.retiring && node.removed_at.is_none()
        };
        signing_key.status == SigningKeyStatus::Open
            && !signing_key.is_persistent()
            && signing_key.node != status.node
            && state.node(signing_key.node).is_some_and(serves)
            && answers(signing_key.node)
    })
}

/// The log time of the newest entry of the audit log up to `revision`.
async fn opening_time(consensus: &Consensus, revision: Revision) -> Option<u64> {
    let query = HistoryQuery {
        before: Some(Revision(revision.0 + 1)),
        most: 1,
        ..HistoryQuery::default()
    };
    let page = consensus.history(query).await.ok()?;
    let entry = page.entries.first();
    Some(entry.map_or(0, |entry| entry.log_time_ms))
}
