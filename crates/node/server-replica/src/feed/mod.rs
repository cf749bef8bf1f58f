//! The revocation feed: verifiers stream it (`Watch`) or poll it (`ListChanges`).

pub mod ahead;
mod pace;
pub mod polling;
pub mod recent;
mod snapshot;
pub mod subscriptions;
mod updates;
mod verifier_session;
pub mod watch;

use std::sync::Arc;

use chancery_server_listener::scheduler::FairScheduler;

pub use self::pace::SnapshotPace;
use self::{recent::Recent, subscriptions::Subscriptions};
use crate::Replica;

/// The revocation feed of one node.
pub struct RevocationFeed {
    /// The state that snapshots are read from.
    pub replica: Replica,
    /// Shares the time for reading snapshots between callers.
    pub scheduler: FairScheduler,
    /// The latest changes.
    pub recent: Arc<Recent>,
    /// The verifiers that hold a lease from this node.
    pub subscriptions: Arc<Subscriptions>,
    /// Limits the rate at which all snapshots together are sent.
    pub pace: SnapshotPace,
}
