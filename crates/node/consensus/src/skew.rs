//! Compares the wall clocks of the voters. Read leases are not timed by these clocks, but their
//! median stamps commands, and a node whose clock is far from most of them gets no read lease, so
//! it serves nothing.

use std::{collections::BTreeMap, time::Duration};

use chancery_credential::NodeNumber;
use chancery_revocation::BootTime;
use parking_lot::Mutex;

/// How far from most others a node's wall clock may be.
pub(crate) const MAX_SKEW_MS: u64 = 2_000;
/// A reading of a clock that is older than this is ignored.
const MAX_READING_AGE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy)]
struct Reading {
    /// The peer's wall clock when it sent its request, in milliseconds. Network delay is not
    /// compensated, so it counts as skew.
    theirs_ms: u64,
    at: BootTime,
}

impl Reading {
    /// The time on the peer's clock now: its reading, and the time that has passed since by this
    /// node's boot clock. So it is noticed at once when this node's wall clock is changed.
    fn now_ms(&self, now: BootTime) -> u64 {
        let passed = now.since(self.at).unwrap_or_default().as_millis();
        self.theirs_ms
            .saturating_add(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    fn is_recent(&self, now: BootTime) -> bool {
        now.since(self.at).is_some_and(|age| age <= MAX_READING_AGE)
    }
}

/// This node's own wall clock, read now.
#[derive(Clone, Copy)]
pub(crate) struct OwnClock {
    pub(crate) node: NodeNumber,
    pub(crate) wall_ms: u64,
    pub(crate) boot: BootTime,
}

/// The latest reading of each peer's clock, sent with the peer's requests for leases.
#[derive(Default)]
pub(crate) struct Skew {
    readings: Mutex<BTreeMap<NodeNumber, Reading>>,
}

impl Skew {
    /// Records that the clock of `from` showed `theirs_ms` at `at`.
    pub(crate) fn record(&self, from: NodeNumber, theirs_ms: u64, at: BootTime) {
        self.readings.lock().insert(from, Reading { theirs_ms, at });
    }

    /// Keeps only the clock readings of nodes for which `keep` is true.
    pub(crate) fn retain(&self, keep: impl Fn(&NodeNumber) -> bool) {
        self.readings.lock().retain(|node, _| keep(node));
    }

    /// Whether `from` has asked for a lease within `span` before `now`.
    pub(crate) fn heard_within(&self, from: NodeNumber, span: Duration, now: BootTime) -> bool {
        let readings = self.readings.lock();
        let heard = readings
            .get(&from)
            .and_then(|reading| now.since(reading.at));
        heard.is_some_and(|ago| ago <= span)
    }

    /// The median of the clocks that are known. Of an even number it is the lower middle one,
    /// since log time never goes back. `None` while fewer than a majority are known.
    pub(crate) fn median_ms(
        &self,
        own: OwnClock,
        voters: impl Iterator<Item = NodeNumber>,
    ) -> Option<u64> {
        let (mut all, mut known) = (0_usize, Vec::new());
        let readings = self.readings.lock();
        for voter in voters {
            all += 1;
            known.extend(own.read(voter, &readings));
        }
        if known.len() * 2 <= all {
            return None;
        }
        known.sort_unstable();
        known.get((known.len() - 1) / 2).copied()
    }

    /// How far the wall clock of `node` is ahead of the median of `voters`, milliseconds; `None` while
    /// either is unknown.
    pub(crate) fn ahead_ms(
        &self,
        node: NodeNumber,
        own: OwnClock,
        voters: impl Iterator<Item = NodeNumber>,
    ) -> Option<i64> {
        let median_ms = self.median_ms(own, voters)?;
        let its_ms = own.read(node, &self.readings.lock())?;
        i64::try_from(i128::from(its_ms) - i128::from(median_ms)).ok()
    }

    /// Whether the wall clock of `node` is off: a majority of `voters` is ahead of it, or a
    /// majority is behind it, by more than [`MAX_SKEW_MS`]. So if all clocks differ, the one in
    /// the middle is not off. A clock that is not known counts for neither side.
    pub(crate) fn is_off(
        &self,
        node: NodeNumber,
        own: OwnClock,
        voters: impl Iterator<Item = NodeNumber>,
    ) -> bool {
        let readings = self.readings.lock();
        let Some(its_ms) = own.read(node, &readings) else {
            return false;
        };
        let (mut all, mut ahead, mut behind) = (0_usize, 0_usize, 0_usize);
        for voter in voters {
            all += 1;
            let Some(theirs_ms) = own.read(voter, &readings).filter(|_| voter != node) else {
                continue;
            };
            ahead += usize::from(theirs_ms.saturating_sub(its_ms) > MAX_SKEW_MS);
            behind += usize::from(its_ms.saturating_sub(theirs_ms) > MAX_SKEW_MS);
        }
        ahead.max(behind) * 2 > all
    }
}

impl OwnClock {
    /// The time on the clock of node `number` now, if it is known.
    fn read(self, number: NodeNumber, readings: &BTreeMap<NodeNumber, Reading>) -> Option<u64> {
        if number == self.node {
            return Some(self.wall_ms);
        }
        let reading = readings.get(&number)?;
        reading
            .is_recent(self.boot)
            .then(|| reading.now_ms(self.boot))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: NodeNumber = NodeNumber(1);

    fn voters() -> impl Iterator<Item = NodeNumber> {
        [1, 2, 3].into_iter().map(NodeNumber)
    }

    fn own(wall_ms: u64, boot_ms: u64) -> OwnClock {
        OwnClock {
            node: OWN,
            wall_ms,
            boot: BootTime(boot_ms * 1_000_000),
        }
    }

    #[test]
    fn the_median_is_available_once_a_majority_of_clocks_is_known() {
        let skew = Skew::default();
        let median = |skew: &Skew, own_ms| skew.median_ms(own(own_ms, 0), voters());
        assert_eq!(median(&skew, 7_000), None, "no clock is known");
        skew.record(NodeNumber(2), 10_000, BootTime(0));
        assert_eq!(median(&skew, 7_000), Some(7_000), "the lower of two");
        assert_eq!(median(&skew, 3_607_000), Some(10_000));
        skew.record(NodeNumber(3), 13_000, BootTime(0));
        assert_eq!(median(&skew, 7_000), Some(10_000));
        assert_eq!(median(&skew, 3_607_000), Some(13_000));
        // A learner does not count.
        skew.record(NodeNumber(4), 90_000, BootTime(0));
        assert_eq!(median(&skew, 7_000), Some(10_000));
        let alone = Skew::default().median_ms(own(5, 0), std::iter::once(OWN));
        assert_eq!(alone, Some(5));
    }

    #[test]
    fn a_peers_clock_reading_advances_with_boot_time_until_it_expires() {
        let skew = Skew::default();
        skew.record(NodeNumber(2), 5_000, BootTime(0));
        skew.record(NodeNumber(3), 5_000, BootTime(0));
        let median = |boot_ms| skew.median_ms(own(u64::MAX, boot_ms), voters());
        assert_eq!(median(5_000), Some(10_000));
        assert_eq!(median(5_001), None);
    }

    #[test]
    fn a_clock_is_skewed_when_a_majority_is_ahead_of_it_or_behind_it() {
        let skew = Skew::default();
        let off =
            |skew: &Skew, node, own_ms| skew.is_off(NodeNumber(node), own(own_ms, 0), voters());
        assert!(!off(&skew, 1, 60_000), "no clock is known");
        skew.record(NodeNumber(2), 5_000, BootTime(0));
        assert!(!off(&skew, 1, 60_000), "one says so, and one says nothing");
        assert!(!off(&skew, 2, 60_000));
        skew.record(NodeNumber(3), 5_100, BootTime(0));
        assert!(off(&skew, 1, 60_000), "the leader's own");
        assert!(!off(&skew, 2, 60_000) && !off(&skew, 3, 60_000));
        assert!(!off(&skew, 1, 6_900), "it was set");
        // A learner does not count, and is compared with the voters.
        skew.record(NodeNumber(4), 60_000, BootTime(0));
        assert!(off(&skew, 4, 5_000) && off(&skew, 4, 60_000));
    }

    #[test]
    fn the_median_of_three_differing_clocks_is_not_skewed() {
        let skew = Skew::default();
        skew.record(NodeNumber(2), 13_000, BootTime(0));
        skew.record(NodeNumber(3), 16_000, BootTime(0));
        let off = |node| skew.is_off(NodeNumber(node), own(10_000, 0), voters());
        assert_eq!([off(1), off(2), off(3)], [true, false, true]);
    }
}
