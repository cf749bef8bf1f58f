//! `ReadCallLogs`: reads every member's log, and the copies of removed nodes' logs.

use std::{collections::BTreeSet, io, time::Duration};

use chancery_calls::{merge_reads, read_log, read_log_with};
use chancery_consensus::{PeerContext, PeerHandler};
use chancery_credential::NodeNumber;
use chancery_machine::SystemClock;
use chancery_records::inherited_directory;
use chancery_wire::{peer, v1};
use futures::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use prost::Message as _;
use tonic::Status;

use super::{Calls, LocalCalls};

/// Remembers the members whose last read failed, so that one that hangs does not delay every page.
#[derive(Default)]
pub(super) struct Stragglers(Mutex<BTreeSet<NodeNumber>>);

impl Stragglers {
    /// Returns the members' reads, and the members that did not answer. It waits for a straggler
    /// only if the others have nothing more to read.
    async fn gather<F>(
        &self,
        members: Vec<(NodeNumber, F)>,
    ) -> (Vec<v1::ReadCallLogsResponse>, BTreeSet<NodeNumber>)
    where
        F: Future<Output = Option<Vec<v1::ReadCallLogsResponse>>>,
    {
        let (mut reading, mut unanswered) = (FuturesUnordered::new(), BTreeSet::new());
        for (node, read) in members {
            unanswered.insert(node);
            reading.push(async move { (node, read.await) });
        }
        let mut reads: Vec<v1::ReadCallLogsResponse> = Vec::new();
        while let Some((node, read)) = reading.next().await {
            let mut stragglers = self.0.lock();
            if let Some(logs) = read {
                reads.extend(logs);
                unanswered.remove(&node);
                stragglers.remove(&node);
            } else {
                stragglers.insert(node);
            }
            if unanswered.is_subset(&stragglers) && reads.iter().any(|it| it.has_more) {
                break;
            }
        }
        (reads, unanswered)
    }
}

impl Calls {
    pub(super) async fn read_logs(
        &self,
        request: &v1::ReadCallLogsRequest,
        timeout: Duration,
    ) -> Result<v1::ReadCallLogsResponse, Status> {
        self.replica.read(|| ())?;
        let (now_ms, members) = (SystemClock::wall_ms(), self.peers.members());
        let message = peer::ReadCallsRequest {
            from: 0,
            request: request.encode_to_vec().into(),
            members: members.iter().map(|it| it.number.0).collect(),
        };
        let mut reading = Vec::new();
        for member in &members {
            reading.push((
                member.number,
                self.read_at(member.number, message.clone(), timeout),
            ));
        }
        let (reads, unanswered) = self.stragglers.gather(reading).await;
        let mut response = merge_reads(reads, now_ms);
        let voters = members.iter().filter(|it| it.is_voter).count();
        let missing = members.iter().filter(|it| unanswered.contains(&it.number));
        // A majority can have batches that no other node has.
        if missing.clone().filter(|it| it.is_voter).count() > voters / 2 {
            response.read_until_ms = 0;
        }
        response.unanswered_nodes = missing.map(|it| it.name.clone()).collect();
        if let Some(opened) = self.local.opened.get() {
            response.gaps.extend(opened.lost_nodes(request.since_ms));
        }
        Ok(response)
    }

    async fn read_at(
        &self,
        node: NodeNumber,
        message: peer::ReadCallsRequest,
        timeout: Duration,
    ) -> Option<Vec<v1::ReadCallLogsResponse>> {
        if node == self.replica.consensus.node() {
            return tokio::time::timeout(timeout, self.local.read(message))
                .await
                .ok()?
                .ok();
        }
        let response = self.peers.ask(node, message, timeout).await?;
        response
            .logs
            .into_iter()
            .map(|it| v1::ReadCallLogsResponse::decode(it).ok())
            .collect()
    }
}

impl LocalCalls {
    /// Reads this node's log, and its copies up to the first that has anything new.
    async fn read(
        &self,
        message: peer::ReadCallsRequest,
    ) -> io::Result<Vec<v1::ReadCallLogsResponse>> {
        self.on_disk(move |opened| {
            let request =
                v1::ReadCallLogsRequest::decode(message.request).map_err(io::Error::other)?;
            let own = read_log_with(&opened.usage, &opened.directory, &request, true)?;
            let mut reads = vec![own];
            for node in opened
                .copies
                .call_logs()
                .into_keys()
                .filter(|it| !message.members.contains(&it.0))
            {
                let mut read = read_log(
                    &inherited_directory(&opened.directory, node),
                    &request,
                    false,
                )?;
                let has_more = read.has_more || !read.reports.is_empty();
                read.has_more = has_more;
                reads.push(read);
                if has_more {
                    break;
                }
            }
            Ok(reads)
        })
        .await
    }
}

#[tonic::async_trait]
impl PeerHandler<peer::ReadCallsRequest> for LocalCalls {
    async fn handle(
        &self,
        _: PeerContext<'_>,
        request: peer::ReadCallsRequest,
    ) -> Result<peer::ReadCallsResponse, Status> {
        let reads = self
            .read(request)
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(peer::ReadCallsResponse {
            logs: reads.iter().map(|it| it.encode_to_vec().into()).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::{
        FutureExt as _,
        future::{pending, ready},
    };

    use super::*;

    #[test]
    fn a_member_that_keeps_hanging_delays_only_the_last_page() {
        let stragglers = Stragglers::default();
        // The number of unanswered members, or `None` if the page waits.
        let gather = |has_more: bool, other| {
            let read = v1::ReadCallLogsResponse {
                has_more,
                ..Default::default()
            };
            let members = vec![
                (NodeNumber(1), ready(Some(vec![read])).boxed()),
                (NodeNumber(2), other),
            ];
            stragglers
                .gather(members)
                .now_or_never()
                .map(|it| it.1.len())
        };
        assert_eq!(gather(true, pending().boxed()), None);
        assert_eq!(gather(true, ready(None).boxed()), Some(1));
        assert_eq!(gather(true, pending().boxed()), Some(1));
        assert_eq!(gather(false, ready(Some(Vec::new())).boxed()), Some(0));
        assert_eq!(gather(true, pending().boxed()), None);
    }
}
