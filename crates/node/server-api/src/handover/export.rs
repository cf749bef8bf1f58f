//! `ExportService`: serves every node's issuance log, with the peer messages of a handover, and
//! the audit log (decision 0074).

use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

use chancery_authority::State;
use chancery_credential::{NodeNumber, Revision};
use chancery_machine::SystemClock;
use chancery_server_listener::caller::{Caller, refuse};
use chancery_server_replica::parse;
use chancery_wire::{
    peer::{self, log_file::Kind},
    reasons::ReasonCode,
    v1::{self, LogState, export_service_server::ExportService},
};
use futures::{StreamExt as _, stream::FuturesUnordered};
use tonic::{Code, Request, Response, Status};

use super::{Exporters, Handover, has_logs, key_of};
use crate::{
    audit::history::{self, Readers},
    split,
};

const PAGE_SEGMENTS: usize = 1_000;
const TIMEOUT: Duration = Duration::from_secs(3);

/// Which receipts to look for.
#[derive(Clone, Copy)]
enum ReceiptFilter {
    Node(NodeNumber),
    /// Those of this node number and all higher ones.
    From(u64),
}

/// The `ExportService` of a node.
pub(crate) struct Exports {
    pub(crate) handover: Arc<Handover>,
    pub(crate) readers: Readers,
    pub(crate) exporters: Exporters,
}

#[tonic::async_trait]
impl ExportService for Exports {
    async fn report_exporter(
        &self,
        request: Request<v1::ReportExporterRequest>,
    ) -> Result<Response<v1::ReportExporterResponse>, Status> {
        self.exporters
            .report(request.into_inner(), SystemClock::boot())?;
        Ok(Response::new(v1::ReportExporterResponse::default()))
    }

    async fn list_exporters(
        &self,
        _: Request<v1::ListExportersRequest>,
    ) -> Result<Response<v1::ListExportersResponse>, Status> {
        let response = v1::ListExportersResponse {
            exporters: self.exporters.list(SystemClock::boot()),
            ..Default::default()
        };
        Ok(Response::new(response))
    }

    async fn list_log_writers(
        &self,
        request: Request<v1::ListLogWritersRequest>,
    ) -> Result<Response<v1::ListLogWritersResponse>, Status> {
        let (replica, first_node) = (&self.handover.replica, request.get_ref().first_node);
        replica.read(|| ())?;
        let (mut nodes, next_first_node, has_forgotten, now_ms) =
            replica.consensus.read_state(|state| {
                let writers = state.nodes().filter(|record| has_logs(state, record));
                let writers = BTreeSet::from_iter(writers.map(|record| record.number));
                // The record of a permanent node is never erased, so it is always listed.
                let future_writers =
                    (state.nodes().filter(|record| record.is_pooled())).filter(|record| {
                        record.removed_at.is_none() && !writers.contains(&record.number)
                    });
                let lowest = future_writers.map(|record| record.number.0).min();
                let next_first_node = lowest.unwrap_or(state.next_node());
                (
                    writers,
                    next_first_node,
                    state.has_forgotten_nodes(),
                    state.wall_clock_ms(),
                )
            });
        let own = self
            .handover
            .receipts_at(self.handover.store.own, first_node)
            .await;
        let mut receipts = own.map_err(|error| Status::internal(error.to_string()))?;
        if has_forgotten {
            let held = self
                .handover
                .receipts_at_voters(ReceiptFilter::From(first_node))
                .await;
            let held = held.map_err(|why| {
                refuse(
                    Code::Unavailable,
                    ReasonCode::MEMBER_UNREACHABLE,
                    why.to_string(),
                    "try another node",
                )
            })?;
            receipts.extend(held.into_iter().map(|(_, receipt)| receipt));
            // Omit the nodes whose issuance log segments have expired.
            let keep_ms = self.handover.store.record_limits.keep_seconds * 1_000;
            receipts.retain(|it| now_ms.saturating_sub(it.time_ms) <= keep_ms);
        }
        nodes.extend(receipts.iter().map(|it| NodeNumber(it.node)));
        let cluster_id = replica
            .consensus
            .read_state(State::cluster_id)
            .unwrap_or_default();
        let response = v1::ListLogWritersResponse {
            nodes: nodes.into_iter().map(|node| node.0).collect(),
            lineage_generation: cluster_id.generation,
            lineage_random: cluster_id.random,
            next_first_node,
            ..Default::default()
        };
        Ok(Response::new(response))
    }

    async fn list_log_segments(
        &self,
        request: Request<v1::ListLogSegmentsRequest>,
    ) -> Result<Response<v1::ListLogSegmentsResponse>, Status> {
        let (caller, request) = split(request)?;
        let (handover, node) = (&self.handover, NodeNumber(request.node));
        handover.replica.read(|| ())?;
        let (holder, state) = handover
            .in_time(&caller, node, handover.holder_of(node))
            .await?;
        let mut files = handover
            .in_time(&caller, node, handover.list_at(holder, node))
            .await?;
        files.retain(|file| matches!(file.kind(), Kind::Segment | Kind::Compressed));
        let mut response = v1::ListLogSegmentsResponse {
            newest: files.last().map_or(0, |file| file.number),
            holder: holder.0,
            ..Default::default()
        };
        response.set_state(state);
        files.retain(|file| file.number >= request.first);
        for file in files.iter().take(PAGE_SEGMENTS) {
            let mut segment = v1::LogSegment::default();
            (segment.number, segment.bytes) = (file.number, file.bytes);
            segment.compressed = file.kind() == Kind::Compressed;
            response.segments.push(segment);
        }
        Ok(Response::new(response))
    }

    async fn read_log_segment(
        &self,
        request: Request<v1::ReadLogSegmentRequest>,
    ) -> Result<Response<v1::ReadLogSegmentResponse>, Status> {
        let (caller, request) = split(request)?;
        let segment = parse::required("segment", request.segment.as_ref())?;
        let file = peer::LogFile {
            kind: match segment.compressed {
                true => Kind::Compressed.into(),
                false => Kind::Segment.into(),
            },
            number: segment.number,
            bytes: segment.bytes,
            modified_ms: 0,
        };
        self.handover.replica.read(|| ())?;
        let (holder, node) = (NodeNumber(request.holder), NodeNumber(request.node));
        let reading = self.handover.read_at(holder, node, file, request.offset);
        let response = v1::ReadLogSegmentResponse {
            chunk: self.handover.in_time(&caller, node, reading).await?,
            ..Default::default()
        };
        Ok(Response::new(response))
    }

    async fn read_audit_log(
        &self,
        request: Request<v1::ReadAuditLogRequest>,
    ) -> Result<Response<v1::ReadAuditLogResponse>, Status> {
        let (caller, request) = split(request)?;
        let replica = &self.handover.replica;
        replica.read(|| ())?;
        let _slot = self.readers.slot(&caller.identity)?;
        let page = replica
            .consensus
            .history_from(Revision(request.first_revision));
        let page = page.await.map_err(history::unreadable)?;
        let response = v1::ReadAuditLogResponse {
            entries: page.entries.iter().map(history::entry).collect(),
            has_more: page.has_more,
            evicted_before_revision: page.evicted_before.map_or(0, |revision| revision.0),
            retention_ms: u64::try_from(page.retention.as_millis()).unwrap_or(u64::MAX),
            ..Default::default()
        };
        Ok(Response::new(response))
    }
}

impl Handover {
    /// The member that has the most complete copy of a node's logs.
    async fn holder_of(&self, node: NodeNumber) -> io::Result<(NodeNumber, LogState)> {
        let consensus = &self.replica.consensus;
        let record = consensus.read_state(|state| state.node(node).cloned());
        if let Some(record) = record.as_ref().filter(|it| it.removed_at.is_none()) {
            return match record.quarantined {
                true => Err(io::Error::other("the node is revoked")),
                false => Ok((node, LogState::Live)),
            };
        }
        if node.0 >= consensus.read_state(State::next_node) {
            return Err(io::Error::other("there is no such node"));
        }
        // Look for a receipt, which shows that a removed node's logs were copied. It must match the
        // peer key in the node's record. If the record was erased, accept any receipt for this node
        // number. That is safe even for a node that a restore dropped, because such a node never
        // gets a receipt.
        let key = record.as_deref().map(key_of);
        let is_current = |peer_key: &String| key.as_ref().is_none_or(|key| key == peer_key);
        let state_of = |complete| match complete {
            true => LogState::HandedOver,
            false => LogState::Lost,
        };
        let own = self.store.receipt(node);
        if let Some(own) = own.filter(|it| is_current(&it.peer_key)) {
            return Ok((self.store.own, state_of(own.complete)));
        }
        let held = self
            .receipts_at_voters(ReceiptFilter::Node(node))
            .await?
            .into_iter();
        let held = held.filter(|(_, it)| it.node == node.0 && is_current(&it.peer_key));
        if let Some((voter, receipt)) = held.max_by_key(|(_, it)| it.complete) {
            return Ok((voter, state_of(receipt.complete)));
        }
        match record.is_some_and(|it| consensus.read_state(|state| has_logs(state, &it))) {
            true => Err(io::Error::other("no voter has its logs yet")),
            false => Ok((self.store.own, LogState::Lost)),
        }
    }

    /// Asks the voters which removed nodes' logs they have copied. Returns the receipt for each
    /// copy, with the voter that holds it.
    ///
    /// Stops once a majority has answered, because every completed handover of logs has reached a
    /// majority. If one node is wanted and no receipt for it has arrived, waits for the other voters
    /// too.
    async fn receipts_at_voters(
        &self,
        filter: ReceiptFilter,
    ) -> io::Result<Vec<(NodeNumber, peer::HandoverReceipt)>> {
        let voters = self.nodes().voters;
        let mut answers = FuturesUnordered::new();
        for &voter in &voters {
            answers.push(async move {
                let receipts = match filter {
                    ReceiptFilter::Node(node) => {
                        self.status_of(voter, node).await.map(|it| it.receipts)
                    }
                    ReceiptFilter::From(first_node) => self.receipts_at(voter, first_node).await,
                };
                (voter, receipts)
            });
        }
        let (mut held, mut answered) = (Vec::<(_, peer::HandoverReceipt)>::new(), 0);
        while let Some((voter, receipts)) = answers.next().await {
            let Ok(receipts) = receipts else { continue };
            answered += 1;
            held.extend(receipts.into_iter().map(|it| (voter, it)));
            let is_found = match filter {
                ReceiptFilter::Node(node) => held.iter().any(|(_, it)| it.node == node.0),
                ReceiptFilter::From(_) => true,
            };
            if answered * 2 > voters.len() && is_found {
                break;
            }
        }
        match answered * 2 > voters.len() {
            true => Ok(held),
            false => Err(io::Error::other(
                "most voters did not say which logs they hold",
            )),
        }
    }

    async fn list_at(
        &self,
        holder: NodeNumber,
        node: NodeNumber,
    ) -> io::Result<Vec<peer::LogFile>> {
        match holder == self.store.own {
            true => self.on_disk(move |store| store.list(node)).await,
            false => self.files_of(holder, node).await,
        }
    }

    async fn read_at(
        &self,
        holder: NodeNumber,
        node: NodeNumber,
        file: peer::LogFile,
        offset: u64,
    ) -> io::Result<Vec<u8>> {
        if holder == self.store.own {
            return self
                .on_disk(move |store| store.read(node, &file, offset))
                .await;
        }
        let request = peer::ReadLogFileRequest {
            from: 0,
            node: node.0,
            file: Some(file),
            offset,
            allow_unfinished: true,
        };
        Ok(self.ask(holder, request).await?.chunk.into())
    }

    /// Runs `work` with a timeout that ends before the caller's deadline. The caller then learns
    /// that `node` is unresponsive, instead of suspecting this node. The error code is not
    /// `UNAVAILABLE`, because a retry at another node would fail too.
    async fn in_time<T>(
        &self,
        caller: &Caller,
        node: NodeNumber,
        work: impl Future<Output = io::Result<T>>,
    ) -> Result<T, Status> {
        let left = caller.answer_by.since(SystemClock::boot());
        let why =
            match tokio::time::timeout(TIMEOUT.min(left.unwrap_or_default() * 3 / 4), work).await {
                Ok(Ok(done)) => return Ok(done),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the request timed out".to_owned(),
            };
        let is_replica = |state: &State| {
            state
                .node(node)
                .is_some_and(|it| it.is_pooled() && it.removed_at.is_none())
        };
        let (reason, remedy) = match self.replica.consensus.read_state(is_replica) {
            true => (
                ReasonCode::REPLICA_ABSENT,
                "try again later, when the pool replica has returned or the leader has removed it",
            ),
            false => (
                ReasonCode::LOG_UNAVAILABLE,
                "check that the node runs and has been upgraded, or remove it if it is lost",
            ),
        };
        let message = format!("cannot read the logs of node {node}: {why}");
        Err(refuse(Code::FailedPrecondition, reason, message, remedy))
    }
}
