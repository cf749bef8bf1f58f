//! Applies a batch of entries: to the state, to the disk, then to the readers. Then the answers are
//! sent.

use std::io;

use chancery_authority::{Answer, Command, Event, Rejection, Stamped, State};
use chancery_credential::Revision;
use chancery_storage::RowWrite;
use openraft::{
    EntryPayload,
    storage::{ApplyResponder, EntryResponder},
};

use super::{
    StateMachine,
    load::{LoadError, check_cluster_id},
    snapshot::applied_of,
};
use crate::{
    codec::{AppliedRecord, decode_stamped, encode_key, encode_row},
    history::{HistoryEntry, is_recorded, named},
    outcome::Outcome,
    published::{EntryEvents, Position},
    raft::{StoredMembership, Types},
    reply::Reply,
};

type Answers = Vec<(ApplyResponder<Types>, Reply)>;

/// This node's state at the revision `at` was not that of most voters.
#[derive(Clone, Copy)]
struct Differs {
    at: Revision,
}

impl StateMachine {
    /// # Errors
    /// An entry that this build cannot understand, or a failed write. Either ends the process: if
    /// it continued, its state would diverge.
    pub(super) fn apply_batch(&self, batch: Vec<EntryResponder<Types>>) -> io::Result<()> {
        let mut entries = Vec::new();
        let mut answers = Vec::new();
        let mut position = self.published.position.read().clone();
        let mut differs = None;
        let mut applied = Vec::new();
        let (mut rows, digest, log_time_ms) = {
            let mut state = self.published.state.write();
            for (entry, responder) in batch {
                let revision = Revision(entry.log_id.index);
                self.check_next(&position, revision)?;
                let reply = match entry.payload {
                    EntryPayload::Blank => advance(&mut state, revision),
                    EntryPayload::Membership(membership) => {
                        position.membership = StoredMembership::new(Some(entry.log_id), membership);
                        advance(&mut state, revision)
                    }
                    EntryPayload::Normal(command) => {
                        let stamped = decode_stamped(command.0)?;
                        if !state.has_rules_for(&stamped.command) {
                            return Err(LoadError::OlderVersion(state.version()).into());
                        }
                        let compared = self.compare(&stamped.command);
                        let reply = self.carry_out(
                            &mut state,
                            stamped,
                            revision,
                            &mut entries,
                            &mut applied,
                        )?;
                        // A comparison that was rejected proves nothing: any node may have got it
                        // into the log.
                        if matches!(&reply, Reply::Outcome(outcome) if outcome.verdict.is_ok()) {
                            differs = differs.or(compared);
                        }
                        reply
                    }
                };
                self.published.marks.record(revision, state.digest());
                position.pass(entry.log_id);
                answers.extend(responder.map(|responder| (responder, reply)));
            }
            let rows = changed_rows(&mut state);
            (rows, state.digest(), state.log_time_ms())
        };
        // The lock of the state is released before, because this reads the disk.
        rows.extend(self.history.rows(&applied, log_time_ms)?);
        rows.extend(self.transparency_log.rows(&applied));
        let record = AppliedRecord {
            last: position.last,
            membership: position.membership.clone(),
            digest,
            differs_at: differs.map(|differs| differs.at),
        };
        self.store.write(rows, applied_of(&record))?;
        if let Some(differs) = differs {
            // Sync before returning the error, so that the divergence is still recorded after a
            // crash.
            self.store.sync()?;
            return Err(LoadError::Differs(differs.at).into());
        }
        self.publish(position, entries, answers);
        Ok(())
    }

    fn publish(&self, position: Position, entries: Vec<EntryEvents>, answers: Answers) {
        let through = position.last.map_or(0, |last| last.index);
        *self.published.position.write() = position;
        self.published.publish(Revision(through), entries);
        for (responder, reply) in answers {
            responder.send(reply);
        }
    }

    /// For a `CompareState` command, returns `Some` if this node's state digest at that revision
    /// differs from the majority's. `None` for other commands, or if this node lacks the digest.
    fn compare(&self, command: &Command) -> Option<Differs> {
        let Command::CompareState { at, digest } = command else {
            return None;
        };
        let own = self.published.marks.at(*at)?;
        (own != *digest).then_some(Differs { at: *at })
    }

    fn carry_out(
        &self,
        state: &mut State,
        stamped: Stamped,
        revision: Revision,
        entries: &mut Vec<EntryEvents>,
        applied: &mut Vec<HistoryEntry>,
    ) -> io::Result<Reply> {
        let previous = state.view_revision();
        let named = named(state, &stamped);
        let applied_events = state.apply(revision, &stamped);
        check_cluster_id(state, self.cluster_id)?;
        let outcome = outcome_of(revision, &applied_events);
        applied.extend(history_entry(
            state,
            revision,
            stamped,
            named,
            &applied_events,
        ));
        if let Ok(events) = applied_events {
            entries.push(EntryEvents {
                previous,
                revision,
                events,
            });
        }
        Ok(Reply::Outcome(outcome))
    }

    /// Returns an error when the log has lost an entry, which must not be skipped.
    fn check_next(&self, position: &Position, revision: Revision) -> io::Result<()> {
        let next = position.last.map_or(0, |last| last.index + 1);
        if self.flushed.is_none() || revision.0 == next {
            return Ok(());
        }
        Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "entry {next} is missing before entry {revision}: this node's Raft log is damaged"
            ),
        ))
    }
}

fn advance(state: &mut State, revision: Revision) -> Reply {
    state.advance(revision);
    Reply::Advanced
}

/// The outcome of a command that was applied at `revision`: the answer is always its last event.
fn outcome_of(revision: Revision, applied: &Result<Vec<Event>, Rejection>) -> Outcome {
    let events = match applied {
        Ok(events) => events,
        Err(rejection) => {
            return Outcome {
                revision,
                verdict: Err(rejection.clone()),
            };
        }
    };
    match events.last() {
        Some(Event::Answer { revision, answer }) => Outcome {
            revision: *revision,
            verdict: Ok(answer.clone()),
        },
        _ => Outcome {
            revision,
            verdict: Ok(Answer::Nothing),
        },
    }
}

/// What the audit log records of a command that was applied at `revision`.
pub(crate) fn history_entry(
    state: &State,
    revision: Revision,
    stamped: Stamped,
    named: Vec<String>,
    applied: &Result<Vec<Event>, Rejection>,
) -> Option<HistoryEntry> {
    if !is_recorded(&stamped.command) {
        return None;
    }
    let outcome = outcome_of(revision, applied);
    Some(HistoryEntry {
        revision,
        log_time_ms: state.log_time_ms(),
        ahead_ms: state.ahead_ms(),
        command: stamped.command.without_ciphertext(),
        named,
        meta: stamped.meta,
        verdict: outcome.verdict,
        decided_at: outcome.revision,
    })
}

fn changed_rows(state: &mut State) -> Vec<RowWrite> {
    let keys = state.take_changed_rows();
    keys.iter()
        .map(|key| RowWrite {
            table: key.table() as u8,
            key: encode_key(key),
            value: state.row(key).map(|row| encode_row(&row)),
        })
        .collect()
}
