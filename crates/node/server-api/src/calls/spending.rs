//! Keeps this node's [`Ledger`] up to date, and answers `ListSpending` from it. A node that is new, or
//! was down for longer than calls are kept, copies the ledger of a peer.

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
use chancery_wire::{api, peer};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};
use tracing::warn;

use super::{Calls, LocalCalls, MAINTAIN_EVERY, list::FIND_TIMEOUT};

/// What was counted since the last save is read from the logs again after a restart.
const SAVE_EVERY: Duration = Duration::from_secs(60);
const CHUNK_BYTES: u64 = 1 << 20;
const MAX_FILE_BYTES: usize = 64 << 20;
const GROUPS: [&str; 6] = ["day", "owner", "agent", "person", "connection", "model"];

/// The pause between two reads of all logs. Every member asks every other, so a larger cluster reads
/// less often: up to 15 members, each sends and answers at most three reads a second.
fn read_interval(members: usize) -> Duration {
    MAINTAIN_EVERY * members.div_ceil(3).clamp(1, 5) as u32
}

impl Calls {
    pub(super) async fn keep_ledger(&self) {
        let mut save_at = Instant::now();
        loop {
            match self.update_ledger(&mut save_at).await {
                Ok(true) => continue,
                Ok(false) => {}
                Err(error) => warn!(%error, "cannot update the spending totals"),
            }
            sleep(read_interval(self.peers.members().len())).await;
        }
    }

    /// The ledger for a backup. A node that has just started reads it from its disk.
    pub(crate) fn ledger(&self) -> io::Result<Arc<Ledger>> {
        if let Some(ledger) = self.local.ledger.get() {
            return Ok(ledger.clone());
        }
        let opened = self.local.opened.get().ok_or(io::ErrorKind::NotConnected)?;
        Ledger::open(&opened.directory, SystemClock::wall_ms()).map(Arc::new)
    }

    /// Returns whether there is more to read.
    async fn update_ledger(&self, save_at: &mut Instant) -> io::Result<bool> {
        if !self.has_details() || self.replica.read(|| ()).is_err() {
            return Ok(false);
        }
        let is_due = Instant::now() >= *save_at;
        if is_due {
            *save_at = Instant::now() + SAVE_EVERY;
        }
        let ledger = match self.local.ledger.get() {
            Some(ledger) => ledger.clone(),
            None if is_due => Arc::new(
                self.local
                    .on_disk(|it| Ledger::open(&it.directory, SystemClock::wall_ms()))
                    .await?,
            ),
            None => return Ok(false),
        };
        if is_due {
            for member in self.peers.members() {
                if member.number != self.replica.consensus.node()
                    && let Err(error) = self.copy_ledger(&ledger, member.number).await
                {
                    warn!(%error, peer = member.name, "cannot copy a peer's spending totals");
                }
            }
            self.local.ledger.get_or_init(|| ledger.clone());
        }
        let response = self
            .read_logs(&ledger.request(), FIND_TIMEOUT)
            .await
            .unwrap_or_default();
        let now_ms = self.replica.consensus.read_state(State::calendar_ms);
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
        let rank = ledger.rank();
        let Some(state) = self.fetch(peer, rank, Ledger::STATE_FILE).await else {
            return Ok(());
        };
        let (days, state) = self
            .local
            .on_disk(move |_| Ok((Ledger::files_of(&state)?, state)))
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
        let ledger = ledger.clone();
        self.local
            .on_disk(move |_| ledger.adopt(Ledger::STATE_FILE, &state))
            .await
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
        request: api::ListSpendingRequest,
    ) -> Result<api::ListSpendingResponse, Status> {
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
        self.require_details()?;
        self.replica.read(|| ())?;
        let unavailable = || {
            refuse(
                Code::Unavailable,
                "OVERLOADED",
                "this node has not loaded its spending totals",
                "try again, or ask another node",
            )
        };
        let ledger = self.local.ledger.get().cloned().ok_or_else(unavailable)?;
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
        let ledger = self.ledger.get().cloned();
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
