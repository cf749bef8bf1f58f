//! Applies the entries of a stopped node's log that its state lacks, under today's rules.

use std::{collections::VecDeque, io};

use chancery_authority::{Actor, Answer, Class, Command, Event, Stamped, State};
use chancery_credential::{NodeNumber, Revision};
use chancery_storage::ReadOnlyStores;
use openraft::{EntryPayload, entry::RaftEntry as _};

use crate::{
    codec::{decode_entry, decode_stamped},
    history::{self, HistoryEntry},
    peers::limits::MAX_APPEND_BYTES,
    raft::Entry,
    state_machine::history_entry,
};

/// A state that is changed outside of Raft, and the audit log entries of those changes.
#[derive(Default)]
pub(crate) struct Replay {
    pub(crate) state: State,
    pub(crate) entries: Vec<HistoryEntry>,
    /// What the operator should know about the effects of a migration.
    pub(crate) warnings: Vec<String>,
    /// The first refused command that may have removed access under its own release's rules.
    pub(super) refused_removal: Option<Revision>,
}

impl Replay {
    /// Rewrites the rows if they are those of an earlier cluster version.
    pub(crate) fn migrate_rows(&mut self) {
        self.warnings.extend(self.state.migrate_rows());
    }

    /// Applies a log entry, whether or not the node knew it to be committed: a client may have been
    /// told that it was.
    pub(crate) fn follow(&mut self, entry: &Entry) -> io::Result<()> {
        self.migrate_rows();
        let revision = Revision(entry.index());
        let EntryPayload::Normal(command) = &entry.payload else {
            self.state.advance(revision);
            return Ok(());
        };
        let stamped = decode_stamped(command.0.clone())?;
        let named = history::named(&self.state, &stamped);
        let applied = self.state.apply(revision, &stamped);
        let has_no_effect = applied.as_ref().map_or(true, |events| {
            matches!(
                events.last(),
                Some(Event::Answer {
                    answer: Answer::Pending(_),
                    ..
                })
            ) && removes_access(&stamped.command)
        });
        if has_no_effect && may_remove_access(&stamped) {
            self.refused_removal.get_or_insert(revision);
        }
        let entry = history_entry(&self.state, revision, stamped, named, &applied);
        self.entries.extend(entry);
        Ok(())
    }

    /// Adds a warning if a command was refused that may have removed access, and returns whether one
    /// was. The caller must then suspend everything.
    pub(crate) fn warn_of_refused_removal(&mut self) -> bool {
        let warning = self.refused_removal.map(|revision| {
            format!(
                "everything is suspended, and this release has refused the command at revision \
                 {revision}, which may have removed access. Read `chancery history` from there, \
                 repeat what is missing, and then run `chancery resume everything`"
            )
        });
        self.warnings.extend(warning);
        self.refused_removal.is_some()
    }

    /// Carries out a command of the migration itself, on the node `via`.
    pub(super) fn carry_out(
        &mut self,
        via: NodeNumber,
        command: Command,
        reason: &str,
    ) -> io::Result<()> {
        let stamped = self.state.offline(via, command, reason);
        let named = history::named(&self.state, &stamped);
        let applied = Ok(self
            .state
            .apply_offline(&stamped)
            .map_err(io::Error::other)?);
        let entry = history_entry(&self.state, self.state.revision(), stamped, named, &applied);
        self.entries.extend(entry);
        Ok(())
    }
}

fn removes_access(command: &Command) -> bool {
    matches!(command.properties().class, Class::Stop | Class::Removal)
}

/// An operator's other commands count too, because an update can narrow a grant or drop a key.
fn may_remove_access(stamped: &Stamped) -> bool {
    removes_access(&stamped.command) || matches!(stamped.meta.actor, Actor::Operator(_))
}

/// The entries of a stopped node's log that follow its state.
pub(crate) fn unapplied(stores: &ReadOnlyStores) -> impl Iterator<Item = io::Result<Entry>> {
    let first = stores.applied().map_or(0, |applied| applied.index + 1);
    let end = stores.last_index().map_or(0, |last| last + 1);
    let mut chunk = VecDeque::new();
    (first..end).map(move |index| {
        if chunk.is_empty() {
            chunk = stores.entries(index..end, MAX_APPEND_BYTES)?.into();
        }
        let (_, entry) = chunk.pop_front().ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(decode_entry(entry)?)
    })
}
