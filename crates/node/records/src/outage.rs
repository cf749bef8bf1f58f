//! Logs when records cannot be written or are dropped: once at the beginning, and once when it is
//! over.

use std::{io, time::Duration};

use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use tracing::{error, info, warn};

/// How often dropped records are logged.
const REPORT_DROPS_EVERY: Duration = Duration::from_secs(60);

/// Tracks which write failures and dropped records were logged, to avoid repeating messages.
#[derive(Debug, Default)]
pub(super) struct Outage {
    /// Whether the write failure has been logged.
    reported: bool,
    /// Whether reaching the limit on dropped records has been logged during this outage.
    exhausted: bool,
    /// When dropped records were last logged.
    drops: Option<BootTime>,
}

impl Outage {
    /// Logs a write failure, once per outage. `room` is the capacity of the queues.
    pub(super) fn begin(&mut self, error: &io::Error, room: usize) {
        if std::mem::replace(&mut self.reported, true) {
            return;
        }
        error!(
            %error,
            waiting_at_most = room,
            "the issuance log cannot be written: once `waiting_at_most` records are queued, mints \
             are refused (AUDIT_BEHIND) or not recorded, depending on the cluster setting \
             `records_when_behind`; free disk space, or repair the disk"
        );
    }

    /// Logs, once per outage, that the limit of `uncounted` dropped records has been reached.
    pub(super) fn exhaust(&mut self, uncounted: u64) {
        if !self.reported || std::mem::replace(&mut self.exhausted, true) {
            return;
        }
        error!(
            uncounted,
            "the disk accepts no writes, and the number of dropped issuance records has reached \
             `records.uncounted`: further mints are refused (AUDIT_BEHIND)"
        );
    }

    /// Ends the outage, and logs the recovery if the failure was logged.
    pub(super) fn end(&mut self) {
        self.exhausted = false;
        if std::mem::take(&mut self.reported) {
            info!("writes to the issuance log are succeeding again");
        }
    }

    /// Logs that `records` records were dropped, at most once a minute.
    pub(super) fn dropped(&mut self, records: u64) {
        let now = SystemClock::boot();
        let quiet = |reported| now.since(reported).unwrap_or_default() < REPORT_DROPS_EVERY;
        if self.drops.is_some_and(quiet) {
            return;
        }
        self.drops = Some(now);
        warn!(
            records,
            "issuance records were dropped; the issuance log reports them as gaps"
        );
    }
}
