//! Commits the head of this node's call log to the Raft log, for `records verify --calls --log`.

use std::time::Duration;

use chancery_authority::{Actor, CallLogHead, Command, Evidence};
use chancery_calls::Head;
use chancery_consensus::Proposal;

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
        if Some(head) == last || !self.has_details() || consensus.status().leader.is_none() {
            return None;
        }
        let proposal = Proposal {
            command: Command::NoteCalls(CallLogHead {
                node: consensus.node(),
                segment: head.segment,
                length: head.length,
                hash: head.hash,
            }),
            actor: Actor::Node(consensus.node()),
            evidence: Evidence::Nothing,
            authorised_at: consensus.view().revision(),
            reason: "periodic checkpoint of the call log".to_owned(),
            request: consensus.new_request().ok()?,
            retried: false,
            awaited: false,
        };
        let why = match consensus
            .propose(proposal, TIMEOUT)
            .await
            .map(|it| it.verdict)
        {
            Ok(Ok(_)) => return Some(head),
            Ok(Err(rejection)) => rejection.to_string(),
            Err(error) => error.to_string(),
        };
        tracing::warn!(
            why,
            "could not commit the head of the call log to the Raft log"
        );
        None
    }
}
