//! The times in request ids, and those with which a leader stamps its entries. They depend on log
//! time and on the clocks of most voters, so that no single clock decides. Log time starts at what
//! these clocks show, and the leader advances it by its CLOCK_BOOTTIME.

use chancery_authority::{Command, RequestId, Stamp};
use chancery_revocation::BootTime;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;

use super::{AttemptError, PAUSE, Proposer};
use crate::{skew::OwnClock, status::voters_of};

/// How far the time of a new request id may be ahead of the cluster wall clock: half of what
/// `apply` accepts.
const MAX_AHEAD_MS: u64 = 30_000;
/// How many pauses a suspension or revocation waits for clock readings from a majority.
const CLOCK_PAUSES: u32 = 20;

/// Log time as a leader advances it, from the log time that it had applied when its term began.
#[derive(Default)]
pub(crate) struct LeaderLogTime(Mutex<Option<CountStart>>);

#[derive(Clone, Copy)]
struct CountStart {
    term: u64,
    log_time_ms: u64,
    at: BootTime,
}

impl LeaderLogTime {
    /// The current log time. `applied_ms` is the log time that this node has applied.
    fn read(&self, term: u64, applied_ms: u64, now: BootTime) -> u64 {
        let mut start = self.0.lock();
        let counted = start.filter(|start| start.term == term).map(|start| {
            let passed = now.since(start.at).unwrap_or_default().as_millis();
            let passed_ms = u64::try_from(passed).unwrap_or(u64::MAX);
            start.log_time_ms.saturating_add(passed_ms)
        });
        if let Some(counted_ms) = counted.filter(|counted_ms| *counted_ms >= applied_ms) {
            return counted_ms;
        }
        *start = Some(CountStart {
            term,
            log_time_ms: applied_ms,
            at: now,
        });
        applied_ms
    }
}

impl Proposer {
    /// The cluster wall clock in the applied state, in milliseconds; 0 before the cluster was
    /// created.
    fn wall_clock_ms(&self) -> u64 {
        self.published.state.read().wall_clock_ms()
    }

    /// The log time of an entry that this node appends now, as the leader. `clocks_ms` is the
    /// median of the voters' clocks.
    fn log_time_ms(&self, clocks_ms: Option<u64>) -> Option<u64> {
        let (has_wall_clock, applied_ms) = {
            let state = self.published.state.read();
            (state.has_wall_clock(), state.log_time_ms())
        };
        if !has_wall_clock {
            return clocks_ms;
        }
        let term = self.raft.metrics().borrow_watched().current_term;
        let now = self.clocks.boot();
        Some(self.counted.read(term, applied_ms, now))
    }

    /// The log time that this leader would stamp on an entry now. Maintenance uses it to decide
    /// whether to advance log time.
    pub(crate) fn leading_time_ms(&self) -> Option<u64> {
        self.log_time_ms(self.median_clock_ms())
    }

    /// The time for the id of a new request: that of this machine's clock, limited to what the log
    /// accepts. So a `Resume` that was requested before a suspension and then held up keeps the
    /// earlier time, although log time lags.
    pub(super) fn request_time_ms(&self) -> u64 {
        let (wall_ms, wall_clock_ms) = (self.clocks.wall_ms(), self.wall_clock_ms());
        if wall_clock_ms == 0 {
            return wall_ms;
        }
        wall_ms.clamp(wall_clock_ms, wall_clock_ms.saturating_add(MAX_AHEAD_MS))
    }

    /// A new request id. The log accepts its time whatever this machine's clock shows.
    pub(crate) fn new_request(&self) -> std::io::Result<RequestId> {
        let mut random = [0; 16];
        let drawn = self.entropy.draw()?;
        random
            .iter_mut()
            .zip(drawn)
            .for_each(|(to, from)| *to = from);
        Ok(RequestId {
            time_ms: self.request_time_ms(),
            random,
        })
    }

    /// The median of the voters' clocks; `None` until the clocks of a majority are known.
    pub(crate) fn median_clock_ms(&self) -> Option<u64> {
        let own = OwnClock {
            node: self.own,
            wall_ms: self.clocks.wall_ms(),
            boot: self.clocks.boot(),
        };
        self.skew.median_ms(own, voters_of(&self.raft))
    }

    /// Builds the leader's stamp (times and entropy) for a command. Without clock readings from a
    /// majority of voters, most commands fail with a retryable error. A suspension or revocation
    /// waits briefly for them, and is then stamped regardless.
    pub(super) async fn stamp(&self, command: &Command) -> Result<Stamp, AttemptError> {
        let mut clocks_ms = self.median_clock_ms();
        for _ in 0..CLOCK_PAUSES {
            if clocks_ms.is_some() || !command.properties().is_stop() {
                break;
            }
            tokio::time::sleep(PAUSE).await;
            clocks_ms = self.median_clock_ms();
        }
        if clocks_ms.is_none() && !command.properties().is_stop() {
            let reason = "the leader has not yet received clock readings from a majority of voters";
            return Err(AttemptError::Retry(reason.into()));
        }
        let time_ms = self.log_time_ms(clocks_ms);
        let time_ms = time_ms.unwrap_or_else(|| self.published.state.read().log_time_ms());
        let wall_clock_ms = clocks_ms.filter(|_| self.published.state.read().has_wall_clock());
        let entropy = self
            .entropy
            .draw()
            .map_err(|error| AttemptError::Retry(error.to_string()))?;
        Ok(Stamp {
            time_ms,
            wall_clock_ms,
            entropy,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime(seconds * 1_000_000_000)
    }

    #[test]
    fn log_time_advances_from_the_start_of_each_term_and_never_regresses() {
        let counted = LeaderLogTime::default();
        assert_eq!(counted.read(1, 5_000, at(10)), 5_000);
        assert_eq!(counted.read(1, 5_000, at(12)), 7_000);
        // The applied log time is a little behind the stamped one.
        assert_eq!(counted.read(1, 6_990, at(13)), 8_000);
        assert_eq!(counted.read(1, 90_000, at(14)), 90_000, "it is further");
        // Another node led meanwhile.
        assert_eq!(counted.read(3, 91_000, at(20)), 91_000);
        assert_eq!(counted.read(3, 91_000, at(21)), 92_000);
    }
}
