//! Raising the cluster version.

use std::sync::Arc;

use crate::bounds::CLUSTER_VERSION;
use crate::cluster::{VersionRecord, WallClockRecord};
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::state::row::Row;
use crate::transition::Transition;

impl Transition<'_> {
    /// Raises the cluster version to `number`, unless it is already that high. The leader checks
    /// that every node supports the version before proposing the command.
    pub(crate) fn raise_version(&mut self, number: u32) -> Result<Answer, Rejection> {
        if number > CLUSTER_VERSION {
            let about = format_args!("this build does not support version {number}");
            return Err(Rejection::new(Reason::VersionUnknown, about));
        }
        if number > self.state.version() {
            self.put_version(number);
            if self.state.ends_dependants() {
                self.record_rules_of_older_instances();
            }
        }
        Ok(Answer::Nothing)
    }

    /// Sets the cluster version. A state without a version also lacks the cluster wall clock, which
    /// then begins with the time in the leader's stamp.
    pub(crate) fn put_version(&mut self, number: u32) {
        self.put(Row::Version(VersionRecord {
            number,
            raised_at: self.revision,
        }));
        if self.state.tables.wall_clock.is_none() {
            let wall_clock = WallClockRecord::beginning(self.now.log_ms, self.stamped_ms);
            self.put(Row::WallClock(Arc::new(wall_clock)));
        }
    }
}
