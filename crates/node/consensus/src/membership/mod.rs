//! The membership: which nodes hold the log, and which of them vote. Changes are made on the
//! leader, one at a time, and each request can be repeated.
//!
//! ```text
//! request ─► leader ─► membership as it is ─► plan ─┬─ refusal, with the number of voters
//!                                                   └─ asked for by a command? ─► one step of Raft
//! ```
//!
//! Any holder of a peer key can send a request. The leader carries it out only if a command,
//! which is part of the applied state, asked for the change.
//!
//! - `plan`: whether a change is allowed, and which step it takes; pure;
//! - `requested`: whether a command asked for it; pure;
//! - `joint`: completes changes that a previous leader began;
//! - `fitness`: whether a leader should hand over, and to whom;
//! - `stepping_down`: how a leader stops leading by itself;
//! - `warnings`: logs silent nodes and jumps of the clock;
//! - `transfer`: makes another voter the leader;
//! - `messages`: the requests and answers between nodes;
//! - `change`: carries the step out;
//! - `departure`: how long a node that leaves may still serve;
//! - `forgetting`: frees what is held for departed nodes.

mod change;
pub(crate) mod departure;
mod fitness;
mod forgetting;
mod joint;
mod messages;
mod plan;
mod reach;
mod requested;
mod stepping_down;
mod transfer;
mod warnings;

use std::{sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use chancery_storage::FlushedIndex;
use chancery_wire::peer as pb;

pub use plan::{Departure, MembershipChange};

use crate::{
    clock::Clocks,
    heartbeats::Heartbeats,
    leadership::Leadership,
    peers::{
        book::PeerBook,
        dialer::{Dialer, Lane},
        voters::VoterConnections,
    },
    published::Published,
    raft::{Raft, Vote},
    skew::Skew,
    status::leader_of,
};
use departure::Departures;
pub(crate) use messages::{ChangeRequest, answered};

/// How long to wait before the next attempt.
const PAUSE: Duration = Duration::from_millis(50);

/// How far a change of the membership has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The membership is as requested, and that is committed.
    Done,
    /// The answer to a request that only checks: the change is possible. It names the node that
    /// the change is about or, if the leader was to choose its successor, that successor.
    Possible(NodeNumber),
    /// The change has begun, and has to be requested again after this time: until then a node that
    /// leaves may still serve on an earlier read lease.
    Waits(Duration),
}

/// The membership did not change, or it is not known whether it did.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// No leader accepted the change in time.
    #[error("no leader accepted the membership change in time: try again")]
    NotLeader(Option<NodeNumber>),
    /// The change was refused. The text gives the reason and the remedy.
    #[error("{0}")]
    Refused(String),
    /// Nothing changed. The change may become possible without further action: the text says what
    /// to wait for.
    #[error("{0}")]
    NotYet(String),
    /// The membership change may or may not have been appended to the log. Retrying is safe.
    #[error("the outcome of the membership change is unknown ({0}): try again")]
    Unknown(String),
}

pub(crate) struct Members {
    pub(crate) own: NodeNumber,
    pub(crate) raft: Raft,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) published: Arc<Published>,
    pub(crate) book: Arc<PeerBook>,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) clocks: Arc<dyn Clocks>,
    /// Held during a change, so that changes made by this node wait for each other, both steps of
    /// each included.
    pub(crate) turn: tokio::sync::Mutex<()>,
    /// The last term in which this node began to transfer its leadership.
    pub(crate) transferred: parking_lot::Mutex<Option<Vote>>,
    pub(crate) departures: Departures,
    pub(crate) skew: Arc<Skew>,
    /// The index through which this node's log is on its disk.
    pub(crate) flushed: Arc<FlushedIndex>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) connections: VoterConnections,
}

impl Members {
    /// Makes the change, through the leader if another node leads.
    pub(crate) async fn change(
        &self,
        asked: ChangeRequest,
        within: Duration,
    ) -> Result<Progress, ChangeError> {
        let attempts = async {
            loop {
                let attempt = match leader_of(&self.raft) {
                    Some(leader) if leader == self.own => self.change_here(asked).await,
                    Some(leader) => self.forward(leader, asked, within).await,
                    None => Err(ChangeError::NotLeader(None)),
                };
                match attempt {
                    Err(ChangeError::NotLeader(_)) => tokio::time::sleep(PAUSE).await,
                    last => return last,
                }
            }
        };
        match tokio::time::timeout(within, attempts).await {
            Ok(done) => done,
            Err(_) => Err(ChangeError::Unknown("the request timed out".into())),
        }
    }

    async fn forward(
        &self,
        leader: NodeNumber,
        asked: ChangeRequest,
        within: Duration,
    ) -> Result<Progress, ChangeError> {
        use pb::change_membership_response::Outcome;
        let elsewhere = || ChangeError::NotLeader(Some(leader));
        let record = self.book.record_of(leader).ok_or_else(elsewhere)?;
        let mut client = self
            .dialer
            .client(leader, &record, Lane::Control)
            .map_err(|_| elsewhere())?;
        let mut request = tonic::Request::new(asked.request(self.own));
        request.set_timeout(within);
        let response = client
            .change_membership(request)
            .await
            .map_err(|status| ChangeError::Unknown(status.message().to_owned()))?;
        match response.into_inner().outcome {
            Some(Outcome::Done(_)) => Ok(Progress::Done),
            Some(Outcome::Possible(node)) => Ok(Progress::Possible(NodeNumber(node))),
            Some(Outcome::WaitMs(wait_ms)) => Ok(Progress::Waits(Duration::from_millis(wait_ms))),
            Some(Outcome::NotLeader(_)) => Err(elsewhere()),
            Some(Outcome::Refused(why)) => Err(ChangeError::Refused(why)),
            Some(Outcome::NotYet(why)) => Err(ChangeError::NotYet(why)),
            Some(Outcome::Unknown(why)) => Err(ChangeError::Unknown(why)),
            None => Err(ChangeError::Unknown(
                "this build does not understand the response".into(),
            )),
        }
    }
}
