//! Raising the cluster version.

use std::sync::Arc;

use crate::bounds::CLUSTER_VERSION;
use crate::cluster::{CalendarRecord, VersionRecord};
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::state::row::Row;
use crate::transition::Transition;

impl Transition<'_> {
    /// Raises the cluster version to `number`, unless it is already that high. The leader checks
    /// that every node supports the version before proposing the command.
    ///
    /// Version 2 introduces the cluster wall clock, which begins with the time by most clocks. If
    /// wrong clocks had moved log time ahead, log time stays ahead, which does not matter from then
    /// on.
    pub(crate) fn raise_version(&mut self, number: u32) -> Result<Answer, Rejection> {
        if number > CLUSTER_VERSION {
            let about = format_args!("this build does not support version {number}");
            return Err(Rejection::new(Reason::VersionUnknown, about));
        }
        let former = self.state.version();
        if number > former {
            self.put(Row::Version(VersionRecord {
                number,
                raised_at: self.revision,
            }));
            if self.state.tables.calendar.is_none() {
                let calendar = CalendarRecord::beginning(self.now.log_ms, self.stamped_ms);
                self.put(Row::Calendar(Arc::new(calendar)));
            }
            if former < 4 && number >= 4 {
                self.open_epoch_for_new_keys();
            }
            if former < 22 && number >= 22 {
                self.bind_existing_names();
                self.expose_existing_logins();
            }
        }
        Ok(Answer::Nothing)
    }
}
