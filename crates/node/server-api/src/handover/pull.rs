//! Copies the logs of removed nodes that this node lacks. A pass compares files, and so resumes after any failure.

use std::{
    io::{self, Write as _},
    sync::Arc,
    time::Duration,
};

use chancery_authority::{NodeRecord, State};
use chancery_consensus::PeerMessage;
use chancery_credential::NodeNumber;
use chancery_machine::{Disk, SystemClock};
use chancery_records::Receipt;
use chancery_wire::peer::{self, LogFile, log_file::Kind};
use futures::future::join_all;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::{Handover, POLL, key_of};

pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause between successful rounds of copying the logs of removed nodes.
const PASS_EVERY: Duration = Duration::from_secs(60);
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Sets the minimum pause between two rounds of copying departed nodes' logs: this much for each
/// departed node whose receipt is stored. A round examines every receipt, and a replica pool can
/// add hundreds a day. Without the pause, the rounds would delay copying from replicas that are
/// leaving right now.
const PAUSE_PER_RECEIPT: Duration = Duration::from_millis(5);
/// For how long after the loss of a pool replica the voters compare their copies of its log.
const COMPARE_FOR_MS: u64 = 3_600_000;
/// A download is synced each time this many bytes arrive, so that it never stalls the Raft log.
const SYNC_BYTES: u64 = 16 << 20;

/// The cluster's current and removed nodes, as seen by one round of log copying.
#[derive(Default)]
pub(super) struct Nodes {
    /// The members that are not revoked.
    pub members: Vec<Arc<NodeRecord>>,
    /// The voters that are neither revoked nor being removed.
    pub voters: Vec<NodeNumber>,
    removed: Vec<Arc<NodeRecord>>,
    /// Whether the record of any departed node has been erased. Such a node is missing from
    /// `removed`.
    has_forgotten: bool,
}

impl Nodes {
    fn leaving(&self) -> impl Iterator<Item = &Arc<NodeRecord>> {
        self.members.iter().filter(|member| member.retiring)
    }
}

impl Handover {
    pub(super) fn nodes(&self) -> Nodes {
        let members = self.replica.consensus.status().members;
        let mut nodes = Nodes::default();
        self.replica.consensus.read_state(|state| {
            nodes.has_forgotten = state.has_forgotten_nodes();
            for record in state.nodes() {
                let member = members.iter().find(|member| member.number == record.number);
                if record.removed_at.is_some() {
                    nodes.removed.push(record.clone());
                } else if let Some(member) = member.filter(|_| !record.quarantined) {
                    nodes.members.push(record.clone());
                    (nodes.voters)
                        .extend((member.voter && !record.retiring).then_some(record.number));
                }
            }
        });
        nodes
    }

    pub(super) fn other_voters(&self) -> impl Iterator<Item = NodeNumber> + use<> {
        let own = self.store.own;
        (self.nodes().voters.into_iter()).filter(move |voter| *voter != own)
    }

    /// Copies missing logs of departing and removed nodes and deletes old copies, periodically and
    /// after membership changes. Never returns.
    pub(super) async fn keep_copies(&self) {
        let (mut previous, mut due, mut earliest) =
            (Nodes::default(), Instant::now(), Instant::now());
        loop {
            sleep(POLL).await;
            let nodes = self.nodes();
            let is_voter = nodes.voters.contains(&self.store.own);
            let leaving = nodes
                .leaving()
                .filter(|member| is_voter && self.receipt_of(member).is_none());
            self.copy_from_leaving(&Vec::from_iter(leaving)).await;
            let is_same = nodes.voters == previous.voters && nodes.removed == previous.removed;
            if is_same && Instant::now() < due || Instant::now() < earliest {
                continue;
            }
            let is_done = !is_voter || self.copy_from_members(&nodes).await;
            if let Err(error) = self.delete_old(&nodes).await {
                warn!(%error, "cannot apply retention to the copies of other nodes' logs");
            }
            due = Instant::now() + if is_done { PASS_EVERY } else { RETRY_AFTER };
            let receipts = self.store.receipt_count().try_into().unwrap_or(u32::MAX);
            earliest = Instant::now() + PAUSE_PER_RECEIPT * receipts;
            previous = nodes;
        }
    }

    async fn delete_old(&self, nodes: &Nodes) -> io::Result<()> {
        // The state must be current, or a node that has left could be taken for a readmitted one.
        let is_current = self.replica.read(|| ()).is_ok();
        let receipts = self.store.receipts();
        for member in &nodes.members {
            let node = member.number;
            let is_outdated = receipts
                .get(&node)
                .is_some_and(|receipt| receipt.peer_key != key_of(member));
            if is_current && is_outdated && !member.retiring {
                self.on_disk(move |store| store.reopen(node)).await?;
            }
        }
        let now_ms = self.now_ms();
        for (node, receipt) in receipts {
            if self.is_obsolete(node, receipt.time_ms) {
                self.on_disk(move |store| store.forget(node)).await?;
            }
        }
        self.on_disk(move |store| store.apply_retention(now_ms, Disk::of(&store.records)?))
            .await
    }

    /// Whether the receipt for a departed node's copied logs is no longer needed: all of the copied
    /// files have expired, and the node's record has been erased.
    fn is_obsolete(&self, node: NodeNumber, receipt_ms: u64) -> bool {
        self.store.has_expired(receipt_ms, self.now_ms())
            && self
                .replica
                .consensus
                .read_state(|state| state.is_forgotten(node))
    }

    /// The cluster's wall clock: one node's wrong clock must not make copies expire.
    pub(super) fn now_ms(&self) -> u64 {
        self.replica.consensus.read_state(State::wall_clock_ms)
    }

    async fn copy_from_leaving(&self, leaving: &[&Arc<NodeRecord>]) {
        // Skip pool replicas that do not answer, so that they neither delay the other handovers nor
        // count as a failure of this node.
        let is_present = async |node: &NodeRecord| {
            !node.is_pooled() || self.status_of(node.number, node.number).await.is_ok()
        };
        let present = join_all(Vec::from_iter(leaving.iter().map(|node| is_present(node)))).await;
        let mut failed = None;
        for (node, is_present) in leaving.iter().zip(present) {
            if is_present {
                failed = failed.or(self.copy_from(node.number).await.err());
            }
        }
        let mut failure = self.failure.lock();
        let since = failure.take().map_or_else(Instant::now, |(since, _)| since);
        *failure = failed.map(|error| (since, error));
    }

    /// Copies the logs of removed nodes from all other permanent members. Returns whether all responded.
    async fn copy_from_members(&self, nodes: &Nodes) -> bool {
        let mut others = nodes.members.clone();
        let has_departures = nodes.has_forgotten || !nodes.removed.is_empty();
        others.retain(|member| {
            member.number != self.store.own && !member.is_pooled() && has_departures
        });
        let mut answered = Vec::new();
        for member in &others {
            match self.copy_from(member.number).await {
                Ok(()) => answered.push(member),
                Err(error) => log_failure(member, &error),
            }
        }
        let mut is_done = answered.len() == others.len();
        if is_done {
            for removed in &nodes.removed {
                self.record_gap(removed).await;
            }
            if let Err(error) = self.close_orphaned_mirrors().await {
                warn!(%error, "cannot list the mirrors of other nodes' issuance logs");
            }
        }
        for member in answered {
            if let Err(error) = self.restore_call_copies(member, nodes).await {
                log_failure(member, &error);
                is_done = false;
            }
        }
        is_done
    }

    /// Adds receipts to the mirrors of nodes for which no voter wrote one, because a recovery dropped
    /// them, or their records were erased first.
    async fn close_orphaned_mirrors(&self) -> io::Result<()> {
        for node in self.on_disk(|store| store.mirrored()).await? {
            let receipt = self
                .replica
                .consensus
                .read_state(|state| match state.node(node) {
                    Some(record) => (record.removed_at).map(|_| super::receipt_for(record, false)),
                    None => state.is_forgotten(node).then(|| Receipt {
                        complete: false,
                        time_ms: SystemClock::wall_ms(),
                        peer_key: String::new(),
                        is_pooled: true,
                    }),
                });
            if let Some(receipt) = receipt {
                self.close_mirror(node, receipt).await;
            }
        }
        Ok(())
    }

    /// Copies the missing logs for which `source` has handover receipts.
    pub(super) async fn copy_from(&self, source: NodeNumber) -> io::Result<()> {
        let mut receipts = self.receipts_at(source, 0).await?;
        // Copy the source's own logs last. Their receipt lets it leave, so the logs that it
        // inherited must be copied first.
        receipts.sort_by_key(|receipt| receipt.node == source.0);
        for offered in receipts {
            let node = NodeNumber(offered.node);
            if !self.needs(source, &offered) {
                continue;
            }
            let paused = self.pause_mirror(node).await;
            self.on_disk(move |store| store.log(node).repair()).await?;
            // A listing can miss a segment that is being compressed or created.
            for _ in 0..2 {
                let files = self.files_of(source, node).await?;
                match self.copy_files(source, node, files).await {
                    Err(error)
                        if error.kind() == io::ErrorKind::AlreadyExists && node == source =>
                    {
                        self.set_aside(node, &paused).await?;
                        return Err(error);
                    }
                    // Only a log's own node can replace it.
                    Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                        debug!(%node, %source, "a member's copy of a log differs from this node's");
                    }
                    copied => copied?,
                }
            }
            let receipt = Receipt {
                complete: offered.complete,
                time_ms: offered.time_ms,
                peer_key: offered.peer_key,
                is_pooled: offered.pooled,
            };
            self.on_disk(move |store| store.add_receipt(node, receipt))
                .await?;
            if offered.complete {
                info!(%node, %source, "copied the logs of a removed node");
            }
        }
        Ok(())
    }

    fn needs(&self, source: NodeNumber, offered: &peer::HandoverReceipt) -> bool {
        let node = NodeNumber(offered.node);
        let has_left = self
            .replica
            .consensus
            .read_state(|state| match state.node(node) {
                Some(record) => {
                    // A quarantined replica's files are not trusted, even if its successor offers them.
                    key_of(record) == offered.peer_key
                        && !(record.quarantined && state.is_pooled(source))
                        && (record.removed_at.is_some() || (record.retiring && node == source))
                }
                // There is no record of this node. If its number was ever assigned, the node has
                // left, and its record was erased or dropped by a restore.
                None => node.0 < state.next_node(),
            });
        // Decide whether this node's copy of the logs is as good as the peer's. An incomplete copy
        // is normally fetched again, because the peer may have more of the departed node's call
        // records. A pool replica has none, and thousands may have left, so the copies of its log
        // are compared only for a while. The receipt of an orphaned mirror names no key.
        let is_settled =
            !offered.complete && self.now_ms().saturating_sub(offered.time_ms) > COMPARE_FOR_MS;
        let has_it = self.store.receipt(node).is_some_and(|own| {
            if own.peer_key == offered.peer_key || offered.peer_key.is_empty() {
                return own.complete || offered.pooled && is_settled;
            }
            // A replica is never readmitted, so this is another node, from before a revert.
            own.is_pooled && !own.peer_key.is_empty()
        });
        has_left && !has_it && node != self.store.own && !self.is_obsolete(node, offered.time_ms)
    }

    /// Copies a member's own call log up to the last loss of a node, since the member may have the
    /// only remaining copy of those calls.
    async fn restore_call_copies(&self, member: &NodeRecord, nodes: &Nodes) -> io::Result<()> {
        let keep_ms = self.store.call_limits.keep_seconds * 1_000;
        let lost_ms = (nodes.removed.iter())
            .filter(|removed| !removed.is_pooled() && removed.removed_at > Some(member.admitted_at))
            .filter_map(|removed| self.receipt_of(removed).filter(|receipt| !receipt.complete))
            .map(|gap| gap.time_ms)
            .max();
        let Some(lost_ms) =
            lost_ms.filter(|time_ms| self.now_ms().saturating_sub(*time_ms) < keep_ms)
        else {
            return Ok(());
        };
        let node = member.number;
        let is_later = |file: &LogFile| file.kind() == Kind::Calls && file.modified_ms > lost_ms;
        if self
            .on_disk(move |store| store.list(node))
            .await?
            .iter()
            .any(is_later)
        {
            return Ok(());
        }
        let mut files = self.files_of(node, node).await?;
        files.retain(|file| file.kind() == Kind::Calls);
        if let Some(open_at_the_loss) = files.iter().position(is_later) {
            files.truncate(open_at_the_loss + 1);
        }
        self.copy_files(node, node, files).await
    }

    pub(super) async fn copy_files(
        &self,
        source: NodeNumber,
        node: NodeNumber,
        files: Vec<LogFile>,
    ) -> io::Result<()> {
        let now_ms = self.now_ms();
        for file in self
            .on_disk(move |store| store.missing(node, files, now_ms))
            .await?
        {
            if let Err(error) = self.download(source, node, file).await {
                // Report why the download failed, even if the cleanup fails too.
                let _ = self.on_disk(move |store| store.abandon(node, &file)).await;
                return Err(error);
            }
            *self.failure.lock() = None;
        }
        Ok(())
    }

    async fn download(
        &self,
        source: NodeNumber,
        node: NodeNumber,
        file: LogFile,
    ) -> io::Result<()> {
        let mut staged = self.on_disk(move |store| store.stage(node, &file)).await?;
        let mut offset = 0;
        while offset < file.bytes {
            let request = peer::ReadLogFileRequest {
                from: 0,
                node: node.0,
                file: Some(file),
                offset,
                allow_unfinished: true,
            };
            let chunk = self.ask(source, request).await?.chunk;
            if chunk.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            offset += chunk.len() as u64;
            let writing = self.on_disk(move |_| {
                staged.write_all(&chunk)?;
                if offset.is_multiple_of(SYNC_BYTES) {
                    staged.sync_data()?;
                }
                Ok(staged)
            });
            staged = writing.await?;
        }
        self.on_disk(move |store| store.install(node, &file, &staged))
            .await
    }

    pub(super) async fn files_of(
        &self,
        source: NodeNumber,
        node: NodeNumber,
    ) -> io::Result<Vec<LogFile>> {
        let request = peer::ListLogFilesRequest {
            from: 0,
            node: node.0,
        };
        Ok(self.ask(source, request).await?.files)
    }

    pub(super) async fn ask<M: PeerMessage>(
        &self,
        peer: NodeNumber,
        message: M,
    ) -> io::Result<M::Response> {
        let sending = self.replica.consensus.send(peer, message, READ_TIMEOUT);
        sending.await.map_err(io::Error::other)
    }

    /// The receipts that `member` has for the nodes from `first_node` on.
    pub(super) async fn receipts_at(
        &self,
        member: NodeNumber,
        mut first_node: u64,
    ) -> io::Result<Vec<peer::HandoverReceipt>> {
        let (mut receipts, end) = (
            Vec::new(),
            self.replica.consensus.read_state(State::next_node),
        );
        loop {
            let request = peer::GetHandoversRequest {
                first_node,
                ..Default::default()
            };
            let page = self.handovers_at(member, request).await?;
            receipts.extend(page.receipts);
            match page.next_node {
                Some(next) if first_node < next && next < end => first_node = next,
                _ => return Ok(receipts),
            }
        }
    }

    /// Asks `member` whether it has copied the logs of `node`.
    pub(super) async fn status_of(
        &self,
        member: NodeNumber,
        node: NodeNumber,
    ) -> io::Result<peer::GetHandoversResponse> {
        let request = peer::GetHandoversRequest {
            node: Some(node.0),
            ..Default::default()
        };
        self.handovers_at(member, request).await
    }

    async fn handovers_at(
        &self,
        member: NodeNumber,
        request: peer::GetHandoversRequest,
    ) -> io::Result<peer::GetHandoversResponse> {
        if member == self.store.own {
            return Ok(self.status(&request));
        }
        let status = self.replica.consensus.send(member, request, STATUS_TIMEOUT);
        status.await.map_err(io::Error::other)
    }
}

fn log_failure(source: &NodeRecord, error: &io::Error) {
    let source = source.number;
    match error.kind() {
        // Raft already reports members that are unreachable.
        io::ErrorKind::Other => debug!(%source, %error, "a member did not send its logs"),
        _ => warn!(%source, %error, "this node cannot store the logs of removed nodes"),
    }
}
