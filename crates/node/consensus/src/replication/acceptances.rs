//! Tracks which voters have accepted an append from this leader, and when that append was sent.
//!
//! Each acceptance is the answer to one append: the streams of single appends end when an answer does not
//! come. openraft's own record cannot say this much (docs/decisions/0025).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering},
};

use tokio::sync::watch;

use crate::raft::Vote;

/// A logical timestamp that orders this node's own operations without a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment(u64);

#[derive(Clone, Copy, Debug)]
struct Accepted {
    vote: Vote,
    /// The append was sent after this.
    sent_after: Moment,
}

/// The last acceptance of each node.
#[derive(Default)]
pub(crate) struct Acceptances {
    moments: AtomicU64,
    by_node: watch::Sender<BTreeMap<u64, Accepted>>,
}

impl Acceptances {
    /// Takes a new logical timestamp, later than that of every append sent so far.
    pub(crate) fn now(&self) -> Moment {
        Moment(self.moments.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// The latest logical timestamp taken. Every append sent from now on is sent after it.
    pub(crate) fn last_moment(&self) -> Moment {
        Moment(self.moments.load(Ordering::SeqCst))
    }

    /// Notes that `node` has accepted an append of `vote`.
    pub(crate) fn note(&self, node: u64, vote: Vote, sent_after: Moment) {
        self.by_node.send_if_modified(|by_node| {
            let is_known = by_node.get(&node).is_some_and(|known| {
                known.sent_after > sent_after
                    || known.sent_after == sent_after && known.vote == vote
            });
            if !is_known {
                by_node.insert(node, Accepted { vote, sent_after });
            }
            !is_known
        });
    }

    /// Waits until `suffices` returns true for the set of nodes that accepted an append with `vote`
    /// sent after `moment`.
    pub(crate) async fn of(
        &self,
        vote: Vote,
        moment: Moment,
        suffices: impl Fn(BTreeSet<u64>) -> bool,
    ) {
        let mut by_node = self.by_node.subscribe();
        let enough = by_node.wait_for(|by_node| {
            let accepted = by_node
                .iter()
                .filter(|(_, last)| last.vote == vote && last.sent_after >= moment);
            suffices(accepted.map(|(node, _)| *node).collect())
        });
        // The sender lives as long as `self`.
        let _ = enough.await;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn only_appends_sent_after_a_request_confirm_leadership_for_it() {
        let (vote, later) = (Vote::new_committed(1, 1), Vote::new_committed(3, 1));
        let acceptances = Acceptances::default();
        let sent_before = acceptances.last_moment();
        let asked = acceptances.now();
        let by_two = |vote| {
            let accepted = acceptances.of(vote, asked, |nodes| nodes.contains(&2));
            accepted.now_or_never().is_some()
        };

        acceptances.note(2, vote, sent_before);
        assert!(!by_two(vote), "the answer is later, but not the append");

        acceptances.note(3, vote, acceptances.last_moment());
        assert!(!by_two(vote), "another node");

        acceptances.note(2, vote, acceptances.last_moment());
        assert!(by_two(vote));
        assert!(!by_two(later), "another term of this leader");

        acceptances.note(2, vote, sent_before);
        assert!(by_two(vote), "a late answer takes nothing back");
    }
}
