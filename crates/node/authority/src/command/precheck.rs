//! Predicts the outcome of a command without executing it, so that the leader does not append
//! commands that can only be rejected. `apply` makes the decision; this module predicts it,
//! assuming that the command is the next log entry.

use crate::command::properties::OnRetry;
use chancery_credential::Revision;

use crate::cluster::wall_clock::Now;
use crate::command::Command;
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Stamped;
use crate::state::State;
use crate::transition::Transition;

/// The predicted outcome of a command that is not in the log yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prechecked {
    /// The command is not predicted to fail, so it can be appended to the log.
    Open,
    /// A retry: the request was decided before, and this is its outcome.
    Decided {
        /// The revision at which it was decided.
        revision: Revision,
        /// The answer or the rejection.
        outcome: Result<Answer, Rejection>,
    },
    /// It would be rejected, as the state is now.
    Rejected {
        /// The rejection.
        rejection: Rejection,
        /// Whether the rejection would be recorded with the request. Otherwise the same request can
        /// still be carried out: later, or through another node.
        remembered: bool,
    },
}

impl State {
    /// Predicts what `apply` would answer if `stamped` were the next entry. Changes nothing, and
    /// costs what the checks of the command cost.
    ///
    /// A rejection holds for this state only. Before a node returns it to a client, the node has to
    /// know that no later entry was committed when the request came in.
    #[must_use]
    pub fn precheck(&self, stamped: &Stamped) -> Prechecked {
        let is_predictable = stamped.command.properties().on_retry == OnRetry::Recall
            && !matches!(stamped.command, Command::Bootstrap(_));
        if !is_predictable || !self.is_bootstrapped() {
            return Prechecked::Open;
        }
        let now = self.now_with(stamped);
        match self.recall(&stamped.meta, now) {
            Ok(Some(record)) => {
                return Prechecked::Decided {
                    revision: record.revision,
                    outcome: record.outcome.clone(),
                };
            }
            Ok(None) => {}
            // Applying the entry makes room first, if any recorded request can be dropped.
            Err(full) if full.reason() == Reason::RequestsFull && self.can_forget(now.log_ms) => {
                return Prechecked::Open;
            }
            Err(rejection) => return not_recorded(rejection),
        }
        if let Err(rejection) = self.check_entry_node(&stamped.meta) {
            return not_recorded(rejection);
        }
        match self.dry_run(stamped, now) {
            Ok(()) => Prechecked::Open,
            Err(rejection) => Prechecked::Rejected {
                rejection,
                remembered: true,
            },
        }
    }

    fn dry_run(&self, stamped: &Stamped, now: Now) -> Result<(), Rejection> {
        // An unknown number of entries may come before this one, so its revision is not known yet.
        // `apply` compares `authorised_at` with it.
        self.authorize(Revision(u64::MAX), stamped, now.wall_clock_ms())?;
        let next = Revision(self.revision().0.saturating_add(1));
        if let Command::Approve(number) = stamped.command {
            let approved = self.approved(Revision(u64::MAX), number, stamped)?;
            Transition::for_dry_run(self, next, &approved).carry_out(&approved.command)?;
            return Ok(());
        }
        if !self.tables.pending.is_empty() && !self.needs_approval(stamped) {
            self.check_unobstructive(stamped)?;
        }
        Transition::for_dry_run(self, next, stamped).carry_out(&stamped.command)?;
        Ok(())
    }

    /// The log time at which a request was made, or an earlier one. `now` is
    /// [`now_with`](Self::now_with) that request.
    pub(crate) fn log_time_of_request(&self, stamped: &Stamped, now: Now) -> u64 {
        let time_ms = stamped.meta.request.time_ms;
        let Some(wall_clock) = &self.tables.wall_clock else {
            return now.log_time_of(time_ms);
        };
        if !self.ends_dependants() {
            let ahead_ms = wall_clock.least_ahead_ms(now.ahead_ms, now.log_ms);
            return Now { ahead_ms, ..now }.log_time_of(time_ms);
        }
        let clocks_ms = stamped.stamp.wall_clock_ms;
        let adjusted = clocks_ms.and_then(|clocks_ms| wall_clock.following(clocks_ms, now.log_ms));
        (adjusted.as_ref().unwrap_or(wall_clock)).log_time_of(time_ms, now.log_ms)
    }

    /// Log time and the cluster wall clock once `stamped` has been applied.
    pub(crate) fn now_with(&self, stamped: &Stamped) -> Now {
        let log_ms = self.log_time_ms().max(stamped.stamp.time_ms);
        let wall_clock = self.tables.wall_clock.as_ref();
        let next = wall_clock
            .zip(stamped.stamp.wall_clock_ms)
            .and_then(|(wall_clock, clocks_ms)| wall_clock.following(clocks_ms, log_ms));
        let ahead_ms = next.map_or(self.now().ahead_ms, |next| next.ahead_ms);
        Now { log_ms, ahead_ms }
    }
}

fn not_recorded(rejection: Rejection) -> Prechecked {
    Prechecked::Rejected {
        rejection,
        remembered: false,
    }
}
