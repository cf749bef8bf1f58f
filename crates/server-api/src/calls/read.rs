//! `ReadCallLogs`: reads every member's log, and the copies of removed nodes' logs.

use std::{io, time::Duration};

use chancery_calls::{merge_reads, read_log};
use chancery_consensus::{PeerContext, PeerHandler};
use chancery_credential::NodeNumber;
use chancery_machine::SystemClock;
use chancery_records::inherited_directory;
use chancery_wire::{peer, v1};
use futures::future::join_all;
use prost::Message as _;
use tonic::Status;

use super::{Calls, LocalCalls};

impl Calls {
    pub(super) async fn read_logs(
        &self,
        request: &v1::ReadCallLogsRequest,
        timeout: Duration,
    ) -> Result<v1::ReadCallLogsResponse, Status> {
        self.require_details()?;
        self.replica.read(|| ())?;
        let (now_ms, members) = (SystemClock::wall_ms(), self.peers.members());
        let message = peer::ReadCallsRequest {
            from: 0,
            request: request.encode_to_vec().into(),
            members: members.iter().map(|it| it.number.0).collect(),
        };
        let mut reading = Vec::new();
        for member in &members {
            reading.push(self.read_at(member.number, message.clone(), timeout));
        }
        let (mut reads, mut unanswered) = (Vec::new(), Vec::new());
        for (read, member) in join_all(reading).await.into_iter().zip(members) {
            match read {
                Some(logs) => reads.extend(logs),
                None => unanswered.push(member.name),
            }
        }
        let mut response = merge_reads(reads, now_ms);
        response.unanswered_nodes = unanswered;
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
            let mut reads = vec![read_log(&opened.directory, &request, true)?];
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
