//! Keeps a core node's [`Ledger`] of spending totals up to date, and answers `ListSpending` from
//! it. A core node that is new, or was down for longer than calls are kept, copies the ledger of a
//! peer. Other nodes forward the query to a core node. They also keep a recent copy of the ledger,
//! in case they become core nodes or all voters are lost.

use std::{
    fs::File,
    io::{self, Read as _, Seek as _, SeekFrom},
    sync::Arc,
    time::Duration,
};

use chancery_authority::State;
use chancery_calls::{Ledger, LedgerRank};
use chancery_consensus::{PeerContext, PeerHandler};
use chancery_credential::{NodeNumber, SpiffeId};
use chancery_machine::SystemClock;
use chancery_server_listener::caller::refuse;
use chancery_server_replica::parse::invalid;
use chancery_wire::{
    peer::{self, forward_request::Call},
    reasons::ReasonCode,
    v1,
};
use prost::Message as _;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};
use tracing::warn;

use super::{Calls, LocalCalls, MAINTAIN_EVERY, list::FIND_TIMEOUT, local::Opened};
use crate::cluster::core_queries::ask_core;

/// What was counted since the last save is read from the logs again after a restart.
const SAVE_EVERY: Duration = Duration::from_secs(60);
const MIRROR_EVERY: Duration = Duration::from_secs(300);
const CHUNK_BYTES: u64 = 1 << 20;
const MAX_FILE_BYTES: usize = 64 << 20;
const GROUPS: [&str; 6] = ["day", "owner", "agent", "person", "connection", "model"];

/// The pause between two passes in which a core node reads new spending from every member's call
/// log. The pause grows with the cluster, because each pass sends one request per member. With up
/// to 15 members, that is at most three requests a second.
fn read_interval(members: usize) -> Duration {
    MAINTAIN_EVERY * members.div_ceil(3).clamp(1, 5) as u32
}

impl Calls {
    pub(super) async fn keep_ledger(&self) {
        let (mut save_at, mut mirror_at) = (Instant::now(), None);
        loop {
            let mut source = self.ledger_files.lock().await;
            if self.is_core() {
                if mirror_at.take().is_some() {
                    // This node has just become a core node. Refresh its copy of the ledger first,
                    // which saves reading several minutes of every node's call log.
                    let _ = self.mirror_ledger(&mut source).await;
                }
                *source = None;
                match self.update_ledger(&mut save_at).await {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(error) => warn!(%error, "cannot update the spending totals"),
                }
            } else {
                (*self.local.ledger.lock(), save_at) = (None, Instant::now());
                let is_due = mirror_at.is_none_or(|at| save_at >= at);
                if is_due && self.replica.read(|| ()).is_ok() && !self.replica.consensus.is_pooled()
                {
                    let mirrored = self.mirror_ledger(&mut source).await;
                    if let Err(error) = &mirrored {
                        warn!(%error, "cannot copy the spending totals to this read replica");
                    }
                    mirror_at = Some(save_at + mirrored.map_or(SAVE_EVERY, |_| MIRROR_EVERY));
                }
            }
            drop(source);
            sleep(read_interval(self.peers.members().len())).await;
        }
    }

    fn is_core(&self) -> bool {
        let consensus = &self.replica.consensus;
        consensus.read_state(|state| state.is_core(consensus.node()))
    }

    async fn open_ledger(&self) -> io::Result<Arc<Ledger>> {
        let open = |it: &Opened| Ledger::open(&it.directory, SystemClock::wall_ms());
        self.local.on_disk(open).await.map(Arc::new)
    }

    /// Returns the ledger to include in a backup. A core node that has not loaded its ledger yet
    /// reads it from disk. Any other node copies it from a core node.
    pub(crate) async fn ledger(&self) -> io::Result<Arc<Ledger>> {
        if let Some(ledger) = self.local.ledger.lock().clone() {
            return Ok(ledger);
        }
        let mut source = self.ledger_files.lock().await;
        match self.is_core() {
            true => self.open_ledger().await,
            false => self.mirror_ledger(&mut source).await,
        }
    }

    /// Replaces this read replica's spending ledger with a copy of a core node's. Skips core nodes
    /// whose totals start later than this replica's. `source` is the node that supplied the
    /// previous copy: it is tried first, and is updated on success.
    async fn mirror_ledger(&self, source: &mut Option<NodeNumber>) -> io::Result<Arc<Ledger>> {
        let ledger = self.open_ledger().await?;
        let rank = (ledger.rank().0, u64::MAX);
        let mut outcome = Err(io::Error::other("no voter sent its spending totals"));
        let mut peers = self.replica.consensus.other_core_nodes();
        peers.sort_by_key(|peer| Some(*peer) != *source);
        for peer in peers {
            // Keep the daily files from the previous copy only if that copy came from this peer.
            // Two nodes can assign a call that was reported late to different days, so their files
            // must not be mixed.
            let is_same = source.take() == Some(peer);
            match self.copy_days(&ledger, peer, rank, is_same).await {
                Ok(Some(state)) => {
                    let mirror = move |_: &Opened| ledger.mirror(&state).map(|()| ledger);
                    let mirrored = self.local.on_disk(mirror).await?;
                    *source = Some(peer);
                    return Ok(mirrored);
                }
                Ok(None) => {}
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Returns whether there is more to read.
    async fn update_ledger(&self, save_at: &mut Instant) -> io::Result<bool> {
        if self.replica.read(|| ()).is_err() {
            return Ok(false);
        }
        let is_due = Instant::now() >= *save_at;
        if is_due {
            *save_at = Instant::now() + SAVE_EVERY;
        }
        let opened = self.local.ledger.lock().clone();
        let ledger = match opened {
            Some(ledger) => ledger,
            None if is_due => self.open_ledger().await?,
            None => return Ok(false),
        };
        if is_due {
            for member in self.peers.members() {
                if member.number != self.replica.consensus.node()
                    && (self.replica.consensus).read_state(|state| state.is_core(member.number))
                    && let Err(error) = self.copy_ledger(&ledger, member.number).await
                {
                    warn!(%error, peer = member.name, "cannot copy a peer's spending totals");
                }
            }
            *self.local.ledger.lock() = Some(ledger.clone());
        }
        // An empty response leaves the cursor in place, so the next round reads the same calls.
        let response = self
            .read_logs(&ledger.request(), FIND_TIMEOUT)
            .await
            .unwrap_or_default();
        let now_ms = self.replica.consensus.read_state(State::wall_clock_ms);
        let people = self.replica.consensus.read_state(State::people_patterns);
        let is_person = move |id: &str| {
            id.parse()
                .is_ok_and(|id: SpiffeId| people.iter().any(|it| id.matches_pattern(it)))
        };
        self.local
            .on_disk(move |_| {
                let has_more = response.has_more;
                ledger.advance(response, is_person);
                if is_due {
                    ledger.save(now_ms)?;
                }
                Ok(has_more)
            })
            .await
    }

    /// Replaces the ledger with a peer's, if that is more complete.
    async fn copy_ledger(&self, ledger: &Arc<Ledger>, peer: NodeNumber) -> io::Result<()> {
        let Some(state) = self.copy_days(ledger, peer, ledger.rank(), false).await? else {
            return Ok(());
        };
        let ledger = ledger.clone();
        self.local
            .on_disk(move |_| ledger.adopt(Ledger::STATE_FILE, &state))
            .await
    }

    /// Downloads the peer's spending ledger if it is more complete than a ledger of rank `rank`,
    /// and otherwise returns `None`. Stores the files of finished days, and returns the peer's
    /// state file.
    ///
    /// Set `is_copy` if `ledger` was copied from the same peer before. Only new days are then
    /// fetched.
    async fn copy_days(
        &self,
        ledger: &Arc<Ledger>,
        peer: NodeNumber,
        rank: LedgerRank,
        is_copy: bool,
    ) -> io::Result<Option<Vec<u8>>> {
        let Some(state) = self.fetch(peer, rank, Ledger::STATE_FILE).await else {
            return Ok(None);
        };
        let own = ledger.clone();
        let (days, state) = self
            .local
            .on_disk(move |_| Ok((own.files_to_adopt(&state, is_copy)?, state)))
            .await?;
        for day in days {
            let bytes = self
                .fetch(peer, rank, day)
                .await
                .ok_or_else(|| io::Error::other(format!("it did not send `{day}.totals`")))?;
            let ledger = ledger.clone();
            self.local
                .on_disk(move |_| ledger.adopt(day, &bytes))
                .await?;
        }
        Ok(Some(state))
    }

    async fn fetch(
        &self,
        node: NodeNumber,
        (since_ms, missed_ms): LedgerRank,
        file: u64,
    ) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        while bytes.len() < MAX_FILE_BYTES {
            let request = peer::ReadSpendingRequest {
                from: 0,
                since_ms,
                missed_ms,
                file,
                offset: bytes.len() as u64,
            };
            let chunk = self.peers.ask(node, request, FIND_TIMEOUT).await?.chunk;
            bytes.extend_from_slice(&chunk);
            if (chunk.len() as u64) < CHUNK_BYTES {
                break;
            }
        }
        (!bytes.is_empty()).then_some(bytes)
    }

    pub(super) async fn spending(
        &self,
        request: v1::ListSpendingRequest,
    ) -> Result<v1::ListSpendingResponse, Status> {
        if request.group_by.len() > GROUPS.len()
            || request
                .group_by
                .iter()
                .any(|it| !GROUPS.contains(&it.as_str()))
        {
            return Err(invalid(
                "group_by",
                "expected day, owner, agent, person, connection or model, each at most once",
            ));
        }
        if self.local.ledger.lock().is_none() && !self.is_core() {
            let call = Call::ListSpending(request.encode_to_vec().into());
            return ask_core(&self.replica, call).await;
        }
        self.local_spending(request).await
    }

    pub(crate) async fn local_spending(
        &self,
        request: v1::ListSpendingRequest,
    ) -> Result<v1::ListSpendingResponse, Status> {
        self.replica.read(|| ())?;
        let unavailable = || {
            refuse(
                Code::Unavailable,
                ReasonCode::OVERLOADED,
                "this node has not loaded its spending totals",
                "try again, or ask another node",
            )
        };
        let ledger = self.local.ledger.lock().clone().ok_or_else(unavailable)?;
        self.local
            .on_disk(move |_| Ok(ledger.spending(&request)))
            .await
            .map_err(|_| unavailable())
    }
}

#[tonic::async_trait]
impl PeerHandler<peer::ReadSpendingRequest> for LocalCalls {
    async fn handle(
        &self,
        _: PeerContext<'_>,
        request: peer::ReadSpendingRequest,
    ) -> Result<peer::ReadSpendingResponse, Status> {
        let ledger = self.ledger.lock().clone();
        let reading = self.on_disk(move |_| {
            let (mut chunk, rank) = (Vec::new(), (request.since_ms, request.missed_ms));
            if let Some(ledger) = ledger.filter(|it| it.supersedes(rank, SystemClock::wall_ms())) {
                let mut file = File::open(ledger.path(request.file))?;
                file.seek(SeekFrom::Start(request.offset))?;
                file.take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            }
            Ok(peer::ReadSpendingResponse {
                chunk: chunk.into(),
            })
        });
        reading
            .await
            .map_err(|error| Status::unavailable(error.to_string()))
    }
}
