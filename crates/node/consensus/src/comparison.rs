//! Detects nodes whose state has diverged. Every node records the digests of its recent states.
//!
//! A node whose digest differs from the leader's gets no read lease, and its reports do not count:
//! see `enforcement::history`. That does not say which of the two is wrong. So the leader also asks
//! all nodes for their digest at one revision. The digest that most voters report becomes an entry
//! of the log, which stops every node that had a different state at that revision.

use std::collections::{BTreeMap, VecDeque};

use chancery_credential::{NodeNumber, Revision};
use parking_lot::Mutex;

/// The number of revisions for which every digest is kept (1 MiB): four seconds at the highest write
/// rate, which is longer than a lease request can take.
const RECENT_KEPT: usize = 32_768;
/// A digest is kept for longer if its revision is a multiple of this.
const DIGEST_EVERY: u64 = 32;
/// The number of such digests (640 KiB). They cover the last half a million entries, or two minutes
/// at 4,000 entries a second. A comparison takes only a few lease renewals and one commit.
const DIGESTS_KEPT: usize = 16_384;

/// The digests of this node's earlier states.
#[derive(Default)]
pub(crate) struct StateDigests(Mutex<Digests>);

#[derive(Default)]
struct Digests {
    /// The digests of consecutive revisions, which end with `newest`.
    recent: VecDeque<[u8; 32]>,
    newest: Revision,
    periodic: VecDeque<(Revision, [u8; 32])>,
}

impl StateDigests {
    /// Records the digest of the state at `revision`.
    pub(crate) fn record(&self, revision: Revision, digest: [u8; 32]) {
        let mut digests = self.0.lock();
        if digests.newest.0.checked_add(1) != Some(revision.0) {
            digests.recent.clear();
        }
        if digests.recent.len() == RECENT_KEPT {
            digests.recent.pop_front();
        }
        digests.recent.push_back(digest);
        digests.newest = revision;
        // Revision 0 also stands for a state to which nothing has been applied. A node that starts
        // from a snapshot has only that digest for it, so nodes must not be compared there.
        if revision.0 > 0 && revision.0.is_multiple_of(DIGEST_EVERY) {
            if digests.periodic.len() == DIGESTS_KEPT {
                digests.periodic.pop_front();
            }
            digests.periodic.push_back((revision, digest));
        }
    }

    /// The newest revision whose digest is kept for long enough to be compared among all nodes.
    pub(crate) fn newest(&self) -> Option<Revision> {
        self.0.lock().periodic.back().map(|(revision, _)| *revision)
    }

    /// The digest at `revision`. `None` if that was before this process started, or too long ago.
    pub(crate) fn at(&self, revision: Revision) -> Option<[u8; 32]> {
        let digests = self.0.lock();
        let age = usize::try_from(digests.newest.0.checked_sub(revision.0)?).ok()?;
        if let Some(digest) = digests.recent.iter().nth_back(age) {
            return Some(*digest);
        }
        let periodic = &digests.periodic;
        let index = periodic
            .binary_search_by_key(&revision, |(at, _)| *at)
            .ok()?;
        periodic.get(index).map(|(_, digest)| *digest)
    }

    /// The first eight bytes of the digest at `revision`.
    pub(crate) fn fingerprint_at(&self, revision: Revision) -> Option<u64> {
        Some(u64::from_be_bytes(*self.at(revision)?.first_chunk()?))
    }
}

/// The digests that the nodes have reported to the leader.
#[derive(Default)]
pub(crate) struct Comparison(Mutex<Option<DigestRound>>);

struct DigestRound {
    at: Revision,
    digests: BTreeMap<NodeNumber, [u8; 32]>,
}

impl Comparison {
    /// Starts a round that collects the nodes' state digests at `at`, discarding any earlier round.
    pub(crate) fn begin(&self, at: Revision) {
        let digests = BTreeMap::new();
        *self.0.lock() = Some(DigestRound { at, digests });
    }

    /// The revision whose digests the leader asks for.
    pub(crate) fn asked(&self) -> Option<Revision> {
        self.0.lock().as_ref().map(|round| round.at)
    }

    /// Records the digest that node `from` reports for revision `at`.
    pub(crate) fn record_report(&self, from: NodeNumber, at: Revision, digest: [u8; 32]) {
        if let Some(round) = self.0.lock().as_mut().filter(|round| round.at == at) {
            round.digests.insert(from, digest);
        }
    }

    /// The digest that a majority of `voters` has reported, with its revision. It is returned
    /// once, and ends the comparison.
    pub(crate) fn settle(&self, voters: &[NodeNumber]) -> Option<(Revision, [u8; 32])> {
        let mut comparison = self.0.lock();
        let round = comparison.as_ref()?;
        let digest = majority_digest(&round.digests, voters)?;
        let settled = (round.at, digest);
        *comparison = None;
        Some(settled)
    }
}

fn majority_digest(
    digests: &BTreeMap<NodeNumber, [u8; 32]>,
    voters: &[NodeNumber],
) -> Option<[u8; 32]> {
    let mut counts = BTreeMap::<[u8; 32], usize>::new();
    for digest in voters.iter().filter_map(|voter| digests.get(voter)) {
        let count = counts.entry(*digest).or_default();
        *count = count.saturating_add(1);
    }
    let (digest, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    (count > voters.len() / 2).then_some(digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: [u8; 32] = [1; 32];
    const BAD: [u8; 32] = [2; 32];

    fn voters(count: u64) -> Vec<NodeNumber> {
        (1..=count).map(NodeNumber).collect()
    }

    #[test]
    fn comparison_settles_only_once_a_majority_reports_the_same_digest() {
        let comparison = Comparison::default();
        comparison.begin(Revision(64));
        comparison.record_report(NodeNumber(1), Revision(64), BAD);
        comparison.record_report(NodeNumber(2), Revision(64), GOOD);
        assert_eq!(comparison.settle(&voters(3)), None, "one against one");
        comparison.record_report(NodeNumber(3), Revision(32), GOOD);
        assert_eq!(comparison.settle(&voters(3)), None, "of another revision");
        comparison.record_report(NodeNumber(9), Revision(64), GOOD);
        assert_eq!(comparison.settle(&voters(3)), None, "of no voter");
        comparison.record_report(NodeNumber(3), Revision(64), GOOD);
        let settled = Some((Revision(64), GOOD));
        assert_eq!(comparison.settle(&voters(3)), settled);
        assert_eq!(comparison.settle(&voters(3)), None, "once");
    }

    #[test]
    fn half_of_the_voters_is_not_a_majority() {
        let comparison = Comparison::default();
        comparison.begin(Revision(32));
        for (node, digest) in [(1, GOOD), (2, GOOD), (3, BAD), (4, BAD)] {
            comparison.record_report(NodeNumber(node), Revision(32), digest);
        }
        assert_eq!(comparison.settle(&voters(4)), None);
    }

    #[test]
    fn digests_are_recorded_at_fixed_intervals_and_old_ones_are_dropped() {
        let marks = StateDigests::default();
        for revision in 1..=1_000_000 {
            marks.record(Revision(revision), [(revision / DIGEST_EVERY) as u8; 32]);
        }
        assert_eq!(marks.newest(), Some(Revision(1_000_000)));
        assert_eq!(marks.at(Revision(999_968)), Some([17; 32]));
        assert_eq!(marks.at(Revision(999_967)), Some([16; 32]), "recent");
        assert_eq!(marks.at(Revision(900_000)), Some([221; 32]));
        assert_eq!(marks.at(Revision(900_001)), None, "no longer recent");
        assert_eq!(marks.at(Revision(1_000_001)), None, "not applied yet");
        assert_eq!(marks.at(Revision(2_048)), None, "long ago");
        assert_eq!(marks.0.lock().periodic.len(), DIGESTS_KEPT);
    }

    /// At 8,000 entries a second, a digest can still be looked up a minute after it was recorded.
    #[test]
    fn digests_are_kept_for_a_minute_at_the_highest_write_rate() {
        const ENTRIES_A_MINUTE: u64 = 60 * 8_000;
        let marks = StateDigests::default();
        let first = Revision(DIGEST_EVERY);
        for revision in 1..=ENTRIES_A_MINUTE {
            marks.record(Revision(revision), [1; 32]);
        }
        assert_eq!(marks.at(first), Some([1; 32]));
    }
}
