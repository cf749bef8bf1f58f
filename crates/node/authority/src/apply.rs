//! How an entry of the log changes the state.

use std::sync::Arc;

use crate::command::properties::OnRetry;
use chancery_credential::Revision;
use chancery_revocation::Change;

use crate::cluster::wall_clock::has_stepped_back;
use crate::cluster::{ClockRecord, WallClockRecord};
use crate::command::Command;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Stamped;
use crate::state::State;
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;

impl State {
    /// Applies the command at `revision`. Total: no panic, clock, randomness or
    /// IO, whatever the command. The same log gives the same state on every node.
    ///
    /// [`take_changed_rows`](Self::take_changed_rows) returns the changed rows afterwards. There
    /// are some after a rejection too, which moves the clock and is recorded.
    ///
    /// # Errors
    /// A rejection is the committed outcome of the command. It changes nothing but the clock and
    /// the record of requests; expired rows are dropped all the same.
    pub fn apply(
        &mut self,
        revision: Revision,
        stamped: &Stamped,
    ) -> Result<Vec<Event>, Rejection> {
        if self.tables.clock.is_some() && revision <= self.revision() {
            return Err(Rejection::new(Reason::RevisionNotNew, revision));
        }
        self.advance(revision);
        let outcome = match (&stamped.command, self.cluster_id()) {
            (Command::Bootstrap(_), Some(cluster_id)) => {
                Err(Rejection::new(Reason::AlreadyBootstrapped, cluster_id))
            }
            (Command::Bootstrap(_), None) => self.transact(revision, stamped),
            (_, None) => Err(Rejection::new(Reason::NotBootstrapped, "")),
            (_, Some(_)) => {
                self.move_log_time(stamped.stamp.time_ms);
                self.adjust_wall_clock(stamped.stamp.wall_clock_ms);
                self.sweep();
                self.apply_once(revision, stamped)
            }
        };
        outcome.map(|outcome| self.publishable_events(revision, outcome))
    }

    /// Answers a retry with the recorded outcome. Carries out any other command, and records its
    /// outcome.
    fn apply_once(&mut self, revision: Revision, stamped: &Stamped) -> Result<Outcome, Rejection> {
        if stamped.command.properties().on_retry == OnRetry::Repeat {
            if !matches!(stamped.command, Command::Tick) {
                self.check_entry_node(&stamped.meta)?;
            }
            return self.authorize_and_transact(revision, stamped);
        }
        let now = self.now();
        if let Some(record) = self.recall(&stamped.meta, now)? {
            return record.outcome.clone().map(|answer| Outcome {
                revision: record.revision,
                answer,
                events: Vec::new(),
            });
        }
        // This rejection is not recorded, so the client can retry through another node.
        self.check_entry_node(&stamped.meta)?;
        let outcome = self.authorize_and_transact(revision, stamped);
        let answer = outcome.as_ref().map(|outcome| outcome.answer.clone());
        self.record(&stamped.meta, now, revision, answer.map_err(Clone::clone));
        outcome
    }

    fn authorize_and_transact(
        &mut self,
        revision: Revision,
        stamped: &Stamped,
    ) -> Result<Outcome, Rejection> {
        self.authorize(revision, stamped, self.wall_clock_ms())?;
        if let Command::Approve(number) = stamped.command {
            let approved = self.approved(revision, number, stamped)?;
            let outcome = self.transact(revision, &approved)?;
            self.erase(RowKey::Pending(number));
            self.drop_superseded(&approved.command);
            return Ok(outcome);
        }
        if self.needs_approval(stamped) {
            let mut transition = Transition::begin(self, revision, stamped);
            let answer = transition.keep_pending(stamped)?;
            let events = transition.into_events();
            return Ok(Outcome {
                revision,
                answer,
                events,
            });
        }
        self.check_unobstructive(stamped)?;
        let outcome = self.transact(revision, stamped)?;
        self.drop_superseded(&stamped.command);
        Ok(outcome)
    }

    /// Drops the pending changes that would undo `command` if they were approved later.
    fn drop_superseded(&mut self, command: &Command) {
        for number in self.superseded_by(command) {
            self.erase(RowKey::Pending(number));
        }
    }

    fn transact(&mut self, revision: Revision, stamped: &Stamped) -> Result<Outcome, Rejection> {
        let mut transition = Transition::begin(self, revision, stamped);
        let answer = transition.carry_out(&stamped.command)?;
        let events = transition.into_events();
        Ok(Outcome {
            revision,
            answer,
            events,
        })
    }

    /// Advances log time, which is the greatest stamp so far.
    pub(crate) fn move_log_time(&mut self, stamp_ms: u64) {
        let clock = self.clock();
        if stamp_ms > clock.log_time_ms {
            self.put(Row::Clock(ClockRecord {
                log_time_ms: stamp_ms,
                ..clock
            }));
        }
    }

    /// Sets the cluster wall clock, forward or back, to the time that most nodes' clocks show.
    fn adjust_wall_clock(&mut self, clocks_ms: Option<u64>) {
        let log_ms = self.log_time_ms();
        let wall_clock = self.tables.wall_clock.as_ref().zip(clocks_ms);
        let next =
            wall_clock.and_then(|(wall_clock, clocks_ms)| wall_clock.following(clocks_ms, log_ms));
        if let Some(next) = next {
            self.put(Row::WallClock(Arc::new(next)));
        }
    }

    /// The outcome's events, followed by a time event if one is due, and then the answer. Records
    /// the wall clock time that was announced.
    fn publishable_events(&mut self, at: Revision, outcome: Outcome) -> Vec<Event> {
        let Outcome {
            revision,
            answer,
            mut events,
        } = outcome;
        let clock = self.clock();
        let time_s = self.wall_clock_ms() / 1_000;
        let stepped_back = has_stepped_back(clock.announced_time_s, time_s);
        if time_s > clock.announced_time_s || stepped_back {
            self.put(Row::Clock(ClockRecord {
                announced_time_s: time_s,
                ..clock
            }));
        }
        if stepped_back {
            if let Some(wall_clock) = self.tables.wall_clock.clone() {
                self.put(Row::WallClock(Arc::new(WallClockRecord {
                    back_at: at,
                    ..WallClockRecord::clone(&wall_clock)
                })));
            }
            events.push(Event::TimeWentBack);
        } else if time_s > clock.announced_time_s {
            events.push(Event::View(Change::Time(time_s)));
        }
        events.push(Event::Answer { revision, answer });
        events
    }
}

/// The outcome of a command that was not rejected.
struct Outcome {
    /// The revision at which the command was executed; for a retry, that of the first attempt.
    revision: Revision,
    answer: Answer,
    events: Vec<Event>,
}
