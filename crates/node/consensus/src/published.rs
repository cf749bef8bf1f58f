//! The state in memory, and the order in which changes to it are published: the view's changes,
//! the directory and other consumers, then the revision (the view keeps that order), and then the
//! tasks that wait for the revision are woken.

use std::{sync::Arc, time::Duration};

use chancery_authority::{Directory, Event, State};
use chancery_credential::Revision;
use chancery_revocation::{Change, View};
use parking_lot::RwLock;
use tokio::sync::{broadcast, watch};

use crate::{
    comparison::StateDigests,
    consumer::Consumer,
    events::{Events, Step},
    raft::{LogId, StoredMembership},
};

/// What one entry changed, and its revision.
pub(crate) struct EntryEvents {
    /// The last revision before this entry that changed the revocation view.
    pub(crate) previous: Revision,
    pub(crate) revision: Revision,
    pub(crate) events: Vec<Event>,
}

/// The position of the state in the log, membership included.
#[derive(Clone, Debug, Default)]
pub(crate) struct Position {
    pub(crate) last: Option<LogId>,
    pub(crate) membership: StoredMembership,
    /// The first entry of the newest term, or the first one of it that this process has seen:
    /// that may be later, never earlier. Every leader begins its term with an entry.
    pub(crate) term_began: Option<LogId>,
}

impl Position {
    /// Moves the position to an entry that was applied.
    pub(crate) fn pass(&mut self, entry: LogId) {
        let term = |id: &LogId| id.committed_leader_id().term;
        if self.term_began.as_ref().map(term) != Some(term(&entry)) {
            self.term_began = Some(entry);
        }
        self.last = Some(entry);
    }
}

/// Everything about the state that can be read while it changes. It refers to no storage, so
/// readers that outlive a shutdown keep no directory open.
pub(crate) struct Published {
    pub(crate) directory: Arc<Directory>,
    pub(crate) view: Arc<View>,
    pub(crate) state: RwLock<State>,
    pub(crate) position: RwLock<Position>,
    pub(crate) marks: StateDigests,
    consumers: Vec<Arc<dyn Consumer>>,
    applied: watch::Sender<Revision>,
    steps: broadcast::Sender<Step>,
    /// Notified after each batch of `steps`.
    steps_sent: watch::Sender<()>,
    /// Notified when the settings have changed.
    settings: watch::Sender<()>,
}

impl Published {
    pub(crate) fn new(view: Arc<View>, consumers: Vec<Arc<dyn Consumer>>, steps: usize) -> Self {
        Self {
            directory: Arc::new(Directory::new()),
            view,
            state: RwLock::new(State::default()),
            position: RwLock::new(Position::default()),
            marks: StateDigests::default(),
            consumers,
            applied: watch::Sender::new(Revision(0)),
            steps: broadcast::Sender::new(steps),
            steps_sent: watch::Sender::new(()),
            settings: watch::Sender::new(()),
        }
    }

    pub(crate) fn events(&self) -> Events {
        Events {
            steps: self.steps.subscribe(),
            sent: self.steps_sent.subscribe(),
        }
    }

    /// Notifies each time that the settings have changed.
    pub(crate) fn settings_changed(&self) -> watch::Receiver<()> {
        self.settings.subscribe()
    }

    /// The revision that readers see.
    pub(crate) fn revision(&self) -> Revision {
        *self.applied.borrow()
    }

    /// Follows the revision that readers see.
    pub(crate) fn applied(&self) -> watch::Receiver<Revision> {
        self.applied.subscribe()
    }

    /// Publishes the changes of a batch of entries, which is on disk already.
    pub(crate) fn publish(&self, through: Revision, entries: Vec<EntryEvents>) {
        let changes: Vec<(Revision, Vec<Change>)> = entries
            .iter()
            .map(|entry| {
                let changes = entry.events.iter().filter_map(view_change);
                (entry.revision, changes.collect())
            })
            .collect();
        let changes = changes
            .iter()
            .map(|(revision, changes)| (*revision, changes.as_slice()));
        self.view
            .publish_entries(changes, through, || self.publish_consumers(&entries));
        self.applied.send_replace(through);
        let mut events = entries.iter().flat_map(|entry| &entry.events);
        if events.any(|event| matches!(event, Event::SettingsChanged)) {
            self.settings.send_replace(());
        }
        for entry in entries {
            // An error only means that there are no subscribers.
            let _ = self.steps.send(Step::Applied {
                previous: entry.previous,
                revision: entry.revision,
                events: entry.events.into(),
            });
        }
        self.steps_sent.send_replace(());
    }

    fn publish_consumers(&self, entries: &[EntryEvents]) {
        let state = self.state.read();
        let mut events = entries.iter().flat_map(|entry| &entry.events);
        if events.any(|event| matches!(event, Event::TimeWentBack)) {
            self.view.set_wall_clock(state.announced_time_s());
        }
        for entry in entries {
            self.directory.publish(&state, &entry.events);
            for consumer in &self.consumers {
                consumer.publish(&state, entry.revision, &entry.events);
            }
        }
    }

    /// Publishes a state that was loaded or installed whole.
    pub(crate) fn replace(
        &self,
        state: State,
        position: Position,
    ) -> Result<(), chancery_revocation::InstallError> {
        let revision = Revision(position.last.map_or(0, |id| id.index));
        let snapshot = state.view();
        self.marks.record(revision, state.digest());
        *self.state.write() = state;
        *self.position.write() = position;
        let consumers = || {
            let state = self.state.read();
            self.directory.replace(&state);
            for consumer in &self.consumers {
                consumer.replace(&state);
            }
        };
        match snapshot {
            Some(snapshot) => self.view.install_with(&snapshot, consumers)?,
            None => consumers(),
        }
        // Installing a snapshot only moves the view's wall clock forward, so set the time
        // explicitly.
        self.view
            .set_wall_clock(self.state.read().announced_time_s());
        self.view.publish_revision(revision);
        self.applied.send_replace(revision);
        self.settings.send_replace(());
        let _ = self.steps.send(Step::Replaced { revision });
        self.steps_sent.send_replace(());
        Ok(())
    }

    /// Resolves when readers see `revision`; `false` when `within` passed first.
    pub(crate) async fn reach(&self, revision: Revision, within: Duration) -> bool {
        if self.revision() >= revision {
            return true;
        }
        let mut applied = self.applied.subscribe();
        let reached = applied.wait_for(|applied| *applied >= revision);
        matches!(tokio::time::timeout(within, reached).await, Ok(Ok(_)))
    }

    /// Waits until this node has published a revision later than `revision`.
    pub(crate) async fn pass(&self, revision: Revision) {
        let mut applied = self.applied.subscribe();
        // An error is impossible: `self` owns the sender.
        let _ = applied.wait_for(|applied| *applied > revision).await;
    }
}

fn view_change(event: &Event) -> Option<Change> {
    match event {
        Event::View(change) => Some(change.clone()),
        _ => None,
    }
}
