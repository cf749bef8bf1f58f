//! Follows the cluster's membership, so that a client outlives the nodes that it was configured with.
//!
//! The configured endpoints are seeds. A background task ([`tracker`]) asks the preferred node for
//! the members, and lets calls use each member that it can reach. The client's streams tell it when
//! to ask again ([`announcements`]). [`list`] keeps the members across restarts.

mod announcements;
mod list;
mod tracker;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::AbortHandle,
};

pub(crate) use self::announcements::Announcements;
pub use self::list::MEMBERS_FILE;
use self::{list::MemberList, tracker::Tracker};
use crate::{client::Client, endpoints::Endpoints, profile::Profile};

/// How long a client's first call or subscription may wait for the tracker.
const START_TIMEOUT: Duration = Duration::from_millis(300);
/// How long `current_endpoints` waits for the members: enough to fail over from the first seed.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The startup progress of the membership tracker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Started,
    /// The tracker has fetched and saved the members, or callers should stop waiting for that.
    Asked,
    /// The tracker has probed the members, and chosen the preferred node.
    Chosen,
}

#[derive(Clone)]
enum Mode {
    Fixed,
    /// Follow the membership, and save it in this directory if one is given.
    Following(Option<PathBuf>),
}

/// Starts and signals a client's tracker.
pub(crate) struct Membership {
    seeds: Vec<String>,
    mode: Mutex<Mode>,
    /// The tracker task, started by the first call; `None` for fixed endpoints.
    tracker: OnceLock<Option<AbortHandle>>,
    refresh: Arc<Notify>,
    progress: watch::Sender<Progress>,
}

impl Membership {
    /// Defaults to following the membership if there are several seeds, and to a fixed endpoint if
    /// there is one.
    pub(crate) fn new(seeds: Vec<String>) -> Self {
        Self {
            mode: Mutex::new(match seeds.len() {
                0 | 1 => Mode::Fixed,
                _ => Mode::Following(None),
            }),
            seeds,
            tracker: OnceLock::new(),
            refresh: Arc::default(),
            progress: watch::Sender::new(Progress::Started),
        }
    }

    /// Makes the tracker look for members before its next regular poll.
    pub(crate) fn refresh(&self) {
        self.refresh.notify_one();
    }

    /// Waits briefly for the first poll, which runs beside the first call. A program that exits
    /// after that call would otherwise never save the members.
    pub(crate) async fn first_poll(&self) {
        if *self.progress.borrow() < Progress::Asked {
            Box::pin(self.reached(Progress::Asked, START_TIMEOUT)).await;
            self.advance(Progress::Asked);
        }
    }

    fn advance(&self, to: Progress) {
        self.progress.send_modify(|stage| *stage = to.max(*stage));
    }

    async fn reached(&self, wanted: Progress, within: Duration) {
        let mut progress = self.progress.subscribe();
        let _ = tokio::time::timeout(within, progress.wait_for(|stage| *stage >= wanted)).await;
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        if let Some(Some(tracker)) = self.tracker.get() {
            tracker.abort();
        }
    }
}

impl Endpoints {
    /// Starts the tracker, once. Returns whether the client follows the membership.
    pub(crate) fn track_membership(self: &Arc<Self>) -> bool {
        let membership = &self.membership;
        let tracker = membership.tracker.get_or_init(|| {
            let Mode::Following(directory) = membership.mode.lock().clone() else {
                return None;
            };
            let tracker = Tracker::new(self, directory);
            let running = tracker.run(Arc::downgrade(self), membership.refresh.clone());
            Some(tokio::spawn(running).abort_handle())
        });
        tracker.is_some()
    }

    /// Waits briefly until the tracker has chosen a node. A subscription stays at its node, so
    /// without this wait all verifiers would use the first seed.
    pub(crate) async fn node_chosen(self: &Arc<Self>) {
        if self.track_membership() {
            self.membership.refresh();
            self.membership
                .reached(Progress::Chosen, START_TIMEOUT)
                .await;
        }
    }
}

impl Client {
    /// Treats the endpoints as seeds: the client learns the cluster's members, and moves to a
    /// nearby one that it chooses at random. With a `directory`, it saves the members there for its
    /// next start, or in `$STATE_DIRECTORY` if it cannot write to the directory.
    ///
    /// All clients follow the membership by default, except those that [`Self::new`] creates with a
    /// single endpoint. The setting applies to all clones, and cannot change after the first call.
    #[must_use]
    pub fn following_membership(self, directory: Option<&Path>) -> Self {
        *self.endpoints().membership.mode.lock() = Mode::Following(directory.map(Path::to_owned));
        self
    }

    /// The endpoints that this client fails over to. A new client that follows the membership
    /// first asks for the members and saves them, for at most two seconds.
    pub async fn current_endpoints(&self) -> Vec<String> {
        let endpoints = self.endpoints();
        if endpoints.track_membership() {
            endpoints
                .membership
                .reached(Progress::Asked, LOOKUP_TIMEOUT)
                .await;
        }
        endpoints.addresses()
    }

    /// Calls only the configured endpoints, in their order. The setting applies to all clones, and
    /// cannot change after the first call.
    #[must_use]
    pub fn with_fixed_endpoints(self) -> Self {
        *self.endpoints().membership.mode.lock() = Mode::Fixed;
        self
    }
}

impl Profile {
    /// The profile's endpoints. If clients of the profile in `directory` have learned that some of
    /// these nodes were removed, the members take their place.
    #[must_use]
    pub fn current_endpoints(&self, directory: &Path) -> Vec<String> {
        let seeds = crate::endpoints::normalized(&self.endpoints).ok();
        let saved = seeds.and_then(|seeds| MemberList::load(directory, &seeds));
        saved.map_or_else(|| self.endpoints.clone(), |list| list.endpoints())
    }
}
