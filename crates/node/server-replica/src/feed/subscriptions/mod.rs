//! Tracks the verifiers that hold a lease from this node, and the changes that they have applied,
//! for callers that wait until verifiers enforce a change.
//!
//! A subscription counts as a verifier from its first answered ping. The answer lets the verifier
//! serve for its max age (V), by its own clock, from when it *sent* the ping. By this node's clock,
//! that is at most V·κ after the ping was received. The verifier's row stays until then, even if
//! its stream has ended.
//!
//! The order matters: the row is created first, and then the state for the answer is read. So for
//! any revision, either a reader of the rows finds the row, or the verifier is sent that revision
//! before its answer.
//!
//! Gateways are verifiers with a table of their own, so that a change can wait for them alone.
//! Services that reuse verdicts have no rows: see `leases`.

mod gateways;
mod leases;
mod table;

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_authority::{Event, Settings, State};
use chancery_consensus::{Consumer, VerifierLevel, Verifiers};
use chancery_credential::{ClusterId, PrincipalName, Revision};
use chancery_revocation::{BootTime, View};
use chancery_server_listener::caller::QuotaKey;
use chancery_wire::{peer::RefusedPositions, v1};
use gateways::Gateways;
use leases::GrantedLeases;
use parking_lot::Mutex;
use table::{Entry, VerifierList};
use tokio::sync::watch;

use super::ahead::ServicesAhead;

pub use leases::VerdictChanges;
pub(crate) use table::RowId;
pub use table::VerifierLimitReached;

/// The maximum number of verifiers in one table. Each takes a few hundred bytes.
const MAX_ROWS: usize = 64 * 1024;
/// The most rows of one principal, so that no principal keeps the others out.
const MAX_PER_PRINCIPAL: usize = MAX_ROWS / 4;

/// The verifiers of this process.
pub struct Subscriptions {
    /// The services that may not resume the feed, because they have seen a revision that this
    /// cluster had not committed.
    pub ahead: ServicesAhead,
    /// What services that reuse verdicts must learn.
    pub verdict_changes: VerdictChanges,
    /// How long after startup verifiers may still hold leases from this node's previous process, in
    /// milliseconds. 0 until the settings are known.
    horizon_ms: AtomicU64,
    /// How long after startup gateways may hold leases from the previous process, in milliseconds.
    gateway_horizon_ms: AtomicU64,
    /// No throttle has changed after this revision.
    throttles_at: AtomicU64,
    /// No connection or budget has changed after this revision.
    connections_at: AtomicU64,
    serving: OnceLock<Serving>,
    lists: Mutex<Lists>,
    /// Notified when the settings or a service change, after the directory has been updated.
    settings: watch::Sender<()>,
    /// Notified when the lowest revision applied by verifiers or by gateways changes.
    least: watch::Sender<()>,
}

struct Lists {
    /// The verifiers that are not gateways.
    others: VerifierList,
    gateways: Gateways,
    leases: GrantedLeases,
    /// The lowest applied revision among other verifiers and among gateways, as last computed.
    least: [Option<Revision>; 2],
}

/// The principal behind a subscription, and whether it is a gateway.
#[derive(Clone, Debug)]
pub(crate) struct Watcher {
    pub key: QuotaKey,
    pub is_gateway: bool,
}

impl Lists {
    const fn of(&mut self, watcher: &Watcher) -> &mut VerifierList {
        if watcher.is_gateway {
            &mut self.gateways.list
        } else {
            &mut self.others
        }
    }
}

/// The parts that exist once this process answers verifiers.
struct Serving {
    view: Arc<View>,
    /// The time by which the node's previous processes had ended.
    since: BootTime,
}

impl Default for Subscriptions {
    fn default() -> Self {
        Self {
            ahead: ServicesAhead::default(),
            verdict_changes: VerdictChanges::default(),
            horizon_ms: AtomicU64::new(0),
            gateway_horizon_ms: AtomicU64::new(0),
            throttles_at: AtomicU64::new(0),
            connections_at: AtomicU64::new(0),
            serving: OnceLock::new(),
            lists: Mutex::new(Lists {
                others: VerifierList::with_limits(MAX_ROWS, MAX_PER_PRINCIPAL),
                gateways: Gateways::new(VerifierList::with_limits(MAX_ROWS, MAX_PER_PRINCIPAL)),
                leases: GrantedLeases::default(),
                least: [None; 2],
            }),
            settings: watch::Sender::new(()),
            least: watch::Sender::new(()),
        }
    }
}

impl Subscriptions {
    /// Sets the view that verifiers are answered from; nothing is known before. `since` is read
    /// when this process has the data directory to itself, so no previous process answers verifiers
    /// any more.
    pub fn serve(&self, view: Arc<View>, since: BootTime) {
        let _ = self.serving.set(Serving { view, since });
    }

    /// The revision up to which every verifier that this node answered has applied the changes, or
    /// can serve no more by `now`. It covers the verifiers of previous processes too, and is `None`
    /// while these may still serve.
    ///
    /// Without verifiers it is the published revision: a new verifier is sent everything up to it
    /// before its first answer.
    pub fn known(&self, now: BootTime) -> Option<Revision> {
        self.known_at(VerifierLevel::All, now)
    }

    fn known_at(&self, level: VerifierLevel, now: BootTime) -> Option<Revision> {
        let serving = self.serving.get()?;
        let mut lists = self.lists.lock();
        // Read while the list is locked, so a row that is made later sees at least this revision.
        let published = serving.view.revision();
        // Read after the revision, so that the settings are at least those of that revision.
        let horizon = match self.horizon_ms(level).load(Ordering::Acquire) {
            0 => return None,
            horizon => Duration::from_millis(horizon),
        };
        let is_young = now < serving.since.plus(horizon);
        if is_young {
            return None;
        }
        let [others, gateways] = self.publish_least(&mut lists, now);
        let least = match level {
            VerifierLevel::All => [others, gateways],
            // A gateway reports revisions that do not affect it only with its regular pings, and no
            // command should wait for those. Read after `published`, these revisions include
            // the last change up to there.
            VerifierLevel::Gateways => {
                let policy = self.policy_revisions();
                let policy = Revision(policy.throttles.max(policy.connections));
                let last_change = serving.view.view_revision().max(policy);
                [None, gateways.filter(|least| *least < last_change)]
            }
        };
        let limits = least
            .into_iter()
            .chain([lists.gateways.before_removal(now)]);
        Some(limits.flatten().fold(published, Revision::min))
    }

    /// The revisions at which throttles and connections (with budgets) last changed.
    pub(crate) fn policy_revisions(&self) -> v1::PolicyRevisions {
        v1::PolicyRevisions {
            throttles: self.throttles_at.load(Ordering::Acquire),
            connections: self.connections_at.load(Ordering::Acquire),
        }
    }

    const fn horizon_ms(&self, level: VerifierLevel) -> &AtomicU64 {
        match level {
            VerifierLevel::All => &self.horizon_ms,
            VerifierLevel::Gateways => &self.gateway_horizon_ms,
        }
    }

    /// Changes when the revision that all verifiers have applied does. Rows that expire do not
    /// change it by themselves: call [`known`](Self::known) for these.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.least.subscribe()
    }

    /// Returns a receiver that is notified when the settings or a service change.
    pub(crate) fn settings_changed(&self) -> watch::Receiver<()> {
        self.settings.subscribe()
    }

    /// Records that a verifier has applied everything up to `revision`.
    pub(crate) fn set_applied(
        &self,
        row: RowId,
        watcher: &Watcher,
        revision: Revision,
        now: BootTime,
    ) {
        let mut lists = self.lists.lock();
        lists.of(watcher).set_applied(row, revision);
        self.publish_least(&mut lists, now);
    }

    /// Records or extends a verifier's lease until `until`. Call it before reading the state for
    /// the pong. Returns the verifier's row, or `None` for an unregistered gateway, which must get
    /// no pong.
    ///
    /// # Errors
    /// [`VerifierLimitReached`]: the verifier must not be answered.
    pub(crate) fn begin_answer(
        &self,
        row: Option<RowId>,
        watcher: &Watcher,
        revision: Revision,
        until: BootTime,
        now: BootTime,
    ) -> Result<Option<RowId>, VerifierLimitReached> {
        let mut lists = self.lists.lock();
        if watcher.is_gateway && !lists.gateways.is_registered(&watcher.key) {
            return Ok(None);
        }
        let entry = Entry {
            holder: watcher.key.clone(),
            revision,
            until,
        };
        let row = lists.of(watcher).insert_or_extend(row, entry, now)?;
        self.publish_least(&mut lists, now);
        Ok(Some(row))
    }

    /// Records a lease on reused verdicts that lasts until `until`. Call it before reading the state
    /// for the answer. Returns false, and records nothing, before this process answers verifiers.
    #[must_use]
    pub fn begin_lease(&self, until: BootTime, now: BootTime) -> bool {
        let Some(serving) = self.serving.get() else {
            return false;
        };
        let mut lists = self.lists.lock();
        lists.leases.add(serving.view.revision(), until);
        self.publish_least(&mut lists, now);
        true
    }

    /// How many verifiers hold an unexpired lease from this node.
    pub fn count(&self, now: BootTime) -> usize {
        let mut lists = self.lists.lock();
        self.publish_least(&mut lists, now);
        lists.others.count() + lists.gateways.list.count()
    }

    /// Reads the lowest revisions, and wakes those who wait if they have changed.
    fn publish_least(&self, lists: &mut Lists, now: BootTime) -> [Option<Revision>; 2] {
        let others = [lists.others.least(now), lists.leases.least(now)];
        let others = others.into_iter().flatten().min();
        let least = [others, lists.gateways.list.least(now)];
        if std::mem::replace(&mut lists.least, least) != least {
            self.least.send_replace(());
        }
        least
    }

    /// Sets the registered gateways, before the revision that changed them is published.
    fn use_gateways(&self, registered: impl Iterator<Item = QuotaKey>) {
        let before = self.serving.get().map(|serving| serving.view.revision());
        let gateways = &mut self.lists.lock().gateways;
        gateways.register(registered.collect(), before.unwrap_or_default());
    }

    fn use_settings(&self, settings: &Settings) {
        for level in [VerifierLevel::All, VerifierLevel::Gateways] {
            let horizon = level.outlive_ms(settings).max(1);
            self.horizon_ms(level).store(horizon, Ordering::Release);
        }
        self.settings.send_replace(());
    }
}

/// What enforcement waits for when it waits for verifiers.
impl Verifiers for Subscriptions {
    fn known(&self, level: VerifierLevel, now: BootTime) -> Option<Revision> {
        self.known_at(level, now)
    }

    fn changes(&self) -> watch::Receiver<()> {
        Self::changes(self)
    }

    fn ahead(&self) -> Vec<PrincipalName> {
        self.ahead.services()
    }

    fn refused_positions(&self, known: u64) -> Option<RefusedPositions> {
        self.ahead.for_peer(known)
    }

    fn refuse_positions(&self, refused: &RefusedPositions, cluster_id: ClusterId) {
        self.ahead.merge(&refused.lines, cluster_id);
    }
}

/// Gets new settings, policies and gateways before their revision is published.
impl Consumer for Subscriptions {
    fn publish(&self, state: &State, revision: Revision, events: &[Event]) {
        self.verdict_changes.publish(state, revision, events);
        if events.contains(&Event::FindingsChanged) {
            self.throttles_at.store(revision.0, Ordering::Release);
        }
        if events.contains(&Event::ConnectionsChanged) {
            self.connections_at.store(revision.0, Ordering::Release);
        }
        let changed = |event: &Event| matches!(event, Event::SettingsChanged);
        if events.iter().any(changed)
            && let Some(settings) = state.settings()
        {
            self.use_settings(settings);
        }
        if (events.iter()).any(|event| matches!(event, Event::ServiceChanged(_))) {
            self.use_gateways(gateways_of(state));
            self.settings.send_replace(());
        }
    }

    fn replace(&self, state: &State) {
        self.verdict_changes.replace(state);
        for changed_at in [&self.throttles_at, &self.connections_at] {
            changed_at.store(state.revision().0, Ordering::Release);
        }
        if let Some(settings) = state.settings() {
            self.use_settings(settings);
        }
        self.use_gateways(gateways_of(state));
    }
}

fn gateways_of(state: &State) -> impl Iterator<Item = QuotaKey> {
    (state.gateways()).map(|gateway| QuotaKey::Service(gateway.name.clone()))
}

#[cfg(test)]
mod tests;
