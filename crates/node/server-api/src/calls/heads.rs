//! Commits the head of this node's call log to the Raft log, for `records verify --calls --log`.

use std::time::Duration;

use chancery_authority::{CallLogHead, Command};
use chancery_calls::Head;

use super::Calls;

const EVERY: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(2);

impl Calls {
    pub(super) async fn commit_heads(&self) {
        let mut last = None;
        loop {
            tokio::time::sleep(EVERY).await;
            last = self.commit_head(last).await.or(last);
        }
    }

    /// Commits the head unless it is `last`. Returns the head if it was committed.
    pub(super) async fn commit_head(&self, last: Option<Head>) -> Option<Head> {
        let (consensus, head) = (
            &self.replica.consensus,
            self.local.opened.get()?.log.head()?,
        );
        if Some(head) == last || consensus.status().leader.is_none() {
            return None;
        }
        let command = Command::NoteCalls(CallLogHead {
            node: consensus.node(),
            segment: head.segment,
            length: head.length,
            hash: head.hash,
        });
        let reason = "periodic checkpoint of the call log";
        let Err(why) = consensus.propose_own(command, reason, TIMEOUT).await else {
            return Some(head);
        };
        tracing::warn!(
            why,
            "could not commit the head of the call log to the Raft log"
        );
        None
    }
}
