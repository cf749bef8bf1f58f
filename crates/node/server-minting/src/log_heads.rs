//! Commits the head of this node's issuance log (its length and Merkle root) to the Raft log.
//! `chancery records verify --log` then detects files that were rewritten or truncated, and each
//! mint can be proved.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};

use chancery_authority::{Command, RecordsHead};
use chancery_consensus::Consensus;
use chancery_records::{HeadPosition, Recorder, next_head};
use tokio::{
    sync::{Mutex, oneshot},
    time::Instant,
};
use tracing::warn;

const EVERY: Duration = Duration::from_secs(60);
/// How often new issuance records are hashed into the Merkle tree whose root is committed each
/// minute. Hashing a minute's records in one burst would exhaust a CPU quota, and the kernel would
/// then throttle the whole node.
const HASH_EVERY: Duration = Duration::from_secs(1);
/// The delay after startup before the first head of the issuance log is committed.
const FIRST: Duration = Duration::from_secs(5);
/// The timeout for committing one head to the Raft log.
const WAIT: Duration = Duration::from_secs(2);

/// Whether a caller waits for the head. If not, it is computed at a lower thread priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    None,
    Awaited,
}

/// Commits the heads of this node's issuance log to the Raft log.
pub struct LogHeads {
    consensus: Consensus,
    recorder: Arc<Recorder>,
    /// The directory of the issuance log.
    directory: PathBuf,
    /// The segment and record count of the last committed head; `None` if unknown.
    noted: Mutex<Option<(u64, u64)>>,
    position: Arc<parking_lot::Mutex<HeadPosition>>,
}

impl LogHeads {
    pub fn of(consensus: Consensus, recorder: Arc<Recorder>, directory: PathBuf) -> Self {
        Self {
            consensus,
            recorder,
            directory,
            noted: Mutex::new(None),
            position: Arc::default(),
        }
    }

    /// The directory of the issuance log.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Commits heads periodically until the node stops.
    pub async fn run(self: Arc<Self>) {
        tokio::time::sleep(FIRST).await;
        loop {
            let due = Instant::now() + EVERY;
            if let Err(why) = self.note(Urgency::None).await {
                warn!(
                    why,
                    "could not commit the head of the issuance log to the Raft log; trying again \
                     in a minute"
                );
            }
            self.hash_until(due).await;
        }
    }

    /// Hashes new issuance records as they reach the disk. Returns at `due`, when the log's next
    /// head (its length and Merkle root) must be committed, or earlier if a segment of the log has
    /// ended.
    async fn hash_until(&self, due: Instant) {
        let mut hashed = None;
        while Instant::now() + HASH_EVERY < due {
            tokio::time::sleep(HASH_EVERY).await;
            let noted = self.noted.lock().await;
            let Some(present) = self.recorder.head().filter(|_| noted.is_some()) else {
                continue;
            };
            let end = Some((present.segment, present.records));
            if std::mem::replace(&mut hashed, end) == end || *noted == end {
                continue;
            }
            match self.next(*noted, present, Urgency::None).await {
                // The records could not be read back. Stop hashing, because each retry would read
                // the whole segment. The problem is logged when the log's head is next committed.
                Ok(Some(RecordsHead { tree: None, .. })) | Err(_) => break,
                Ok(Some(head)) if head.segment < present.segment => return,
                Ok(_) => {}
            }
        }
        tokio::time::sleep_until(due).await;
    }

    /// Commits the head of the synced records, unless nothing was minted since the last head. Each
    /// segment with new records gets its own head.
    ///
    /// # Errors
    /// The Raft log is unavailable, or the records cannot be read.
    pub async fn note(&self, urgency: Urgency) -> Result<(), String> {
        let mut noted = self.noted.lock().await;
        let Some(present) = self.recorder.head() else {
            return Ok(());
        };
        // Forget the last head until the commit succeeds, because its response may be lost.
        let mut last = match noted.take() {
            Some(last) => Some(last),
            None => Some(self.last().await.map_err(|error| error.to_string())?),
        };
        while last != Some((present.segment, present.records)) {
            let head = self.next(last, present, urgency).await;
            let Some(head) = head.map_err(|error| error.to_string())? else {
                break;
            };
            if head.tree.is_none() {
                warn!(
                    segment = head.segment,
                    "the issuance log has changed since it was written: run `chancery records \
                     verify`"
                );
            }
            if self.consensus.status().leader.is_none() {
                return Err("the cluster has no leader".to_owned());
            }
            self.propose(head).await?;
            last = Some((head.segment, head.records));
        }
        *noted = last;
        Ok(())
    }

    /// Returns the segment and record count of this node's last committed head, according to its
    /// local state. Returns `(0, 0)` if there is none.
    async fn last(&self) -> io::Result<(u64, u64)> {
        let node = self.consensus.node();
        let read = self.consensus.transparency_log(move |tree, _| {
            let mut last = (0, 0);
            tree.heads_of(node, |_, head| {
                last = (head.segment, head.records);
                false
            })?;
            Ok(last)
        });
        read.await
    }

    /// Computes the next head of the issuance log after `last`, on a separate thread.
    async fn next(
        &self,
        last: Option<(u64, u64)>,
        present: RecordsHead,
        urgency: Urgency,
    ) -> io::Result<Option<RecordsHead>> {
        let directory = self.directory.clone();
        let position = self.position.clone();
        let (answer, answered) = oneshot::channel();
        let reading = move || {
            if urgency == Urgency::None {
                chancery_machine::lower_thread_priority();
            }
            let is_awaited = || !answer.is_closed();
            let read = next_head(
                &directory,
                last,
                &present,
                &mut position.lock(),
                &is_awaited,
            );
            let _ = answer.send(read);
        };
        thread::Builder::new()
            .name("records-heads".to_owned())
            .spawn(reading)?;
        answered.await.map_err(io::Error::other)?
    }

    async fn propose(&self, head: RecordsHead) -> Result<(), String> {
        let command = Command::NoteRecords(head);
        let reason = "periodic checkpoint of the issuance log";
        self.consensus.propose_own(command, reason, WAIT).await
    }
}
