//! Finds out whether any token needs a node's own signing key.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use chancery_authority::State;
use chancery_consensus::Consensus;
use chancery_credential::Algorithm;
use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use parking_lot::Mutex;

/// How long an answer is reused. It may take a pass over all agents, and anyone can send probes.
const REUSED_FOR: Duration = Duration::from_secs(2);

/// Remembers whether the cluster signs only with its shared ES256 key.
#[derive(Clone, Default)]
pub struct Algorithms(Arc<Mutex<Option<(BootTime, bool)>>>);

impl Algorithms {
    /// Whether every audience that a grant allows is set to ES256. Verifiers then need no key of a
    /// new node.
    pub(super) fn are_all_es256(&self, consensus: &Consensus) -> bool {
        let (mut known, now) = (self.0.lock(), SystemClock::boot());
        known.take_if(|(at, _)| now.since(*at) >= Some(REUSED_FOR));
        known
            .get_or_insert_with(|| (now, consensus.read_state(are_all_es256)))
            .1
    }
}

fn are_all_es256(state: &State) -> bool {
    let es256 = (state.audiences()).filter(|it| it.algorithm == Some(Algorithm::Es256));
    let es256 = BTreeSet::from_iter(es256.map(|it| it.audience.as_str()));
    let of_sets = state.grant_sets().flat_map(|set| &set.grants);
    let mut grants = of_sets.chain(
        state
            .agents_after(None)
            .flat_map(|agent| &agent.spec.terms.grants),
    );
    // A gateway follows the revocation feed, which has every key at once.
    !es256.is_empty()
        && grants.all(|grant| {
            let audience = &grant.audience;
            audience.connection_name().is_some() || es256.contains(audience.to_string().as_str())
        })
}
