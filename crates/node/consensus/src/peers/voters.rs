//! Keeps the voters connected with each other. An election and the first entries of the next leader have a
//! few hundred milliseconds, and opening a connection to a distant peer takes two round trips more.

use std::{sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use chancery_wire::peer as pb;
use futures::future::join_all;

use super::{
    book::PeerBook,
    dialer::{Dialer, Lane},
};
use crate::{raft::Raft, status::voters_of};

/// How often this node calls every other voter, to keep the connections open and to reconnect to
/// voters that have restarted.
const EVERY: Duration = Duration::from_secs(10);
const CALL_LIMIT: Duration = Duration::from_secs(5);

/// The connections of this node to the other voters, while it has a vote.
pub(crate) struct VoterConnections {
    pub(crate) own: NodeNumber,
    pub(crate) raft: Raft,
    pub(crate) book: Arc<PeerBook>,
    pub(crate) dialer: Arc<Dialer>,
}

impl VoterConnections {
    /// Periodically calls the other voters to keep the connections open. Never returns.
    pub(crate) async fn run(self) {
        loop {
            let voters: Vec<_> = voters_of(&self.raft).collect();
            if voters.contains(&self.own) {
                let others = voters.into_iter().filter(|voter| *voter != self.own);
                let lanes = [Lane::Control, Lane::Entries];
                join_all(others.flat_map(|voter| lanes.map(|lane| self.call(voter, lane)))).await;
            }
            tokio::time::sleep(EVERY).await;
        }
    }

    async fn call(&self, voter: NodeNumber, lane: Lane) {
        let client = (self.book.record_of(voter))
            .and_then(|record| self.dialer.client(voter, &record, lane).ok());
        if let Some(mut client) = client {
            // The answer does not matter: the connection is open then.
            let calling = client.introduce(pb::IntroduceRequest { from: self.own.0 });
            let _ = tokio::time::timeout(CALL_LIMIT, calling).await;
        }
    }
}
