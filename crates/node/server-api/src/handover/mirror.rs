//! Mirrors every other member's issuance log while this node votes, so that a node which is lost
//! takes only its last seconds of records with it.
//!
//! A mirror has two jobs. One follows the open segment once a second. The other downloads closed
//! segments and rollups, and may wait for slow peers. Neither waits for the other, and minting never
//! waits for a mirror.

use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use chancery_authority::NodeRecord;
use chancery_credential::NodeNumber;
use chancery_machine::SystemClock;
use chancery_records::MirrorEnd;
use chancery_wire::peer::{self, log_file::Kind};
use futures::{StreamExt as _, stream::FuturesUnordered};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::{Instant, MissedTickBehavior},
};
use tracing::{debug, warn};

use super::{Handover, pull::STATUS_TIMEOUT};

const TAIL_EVERY: Duration = Duration::from_secs(1);
/// The bounds of the pause between two listings of a node's files. The pause doubles until the node
/// begins a segment.
const SHORTEST_LISTING_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_LISTING_PAUSE: Duration = Duration::from_secs(60);
/// How many chunks or files a job copies before it lets a handover have the mirror.
const CHUNKS_PER_STEP: usize = 64;
const FILES_PER_STEP: usize = 8;

/// The progress of one mirror. Whoever needs both locks takes `closed` first.
#[derive(Clone, Default)]
pub(super) struct Mirror {
    /// Guards the closed segments and the rollups.
    closed: Arc<Mutex<Listing>>,
    /// Guards the open segment. `None` until the files have been checked.
    end: Arc<Mutex<Option<MirrorEnd>>>,
    /// Whether the last write failed, so that a persistent failure is logged once.
    is_failing: Arc<AtomicBool>,
}

#[derive(Default)]
struct Listing {
    /// The open segment at the last listing, its time, and the pause that follows it.
    last: Option<(u64, Instant, Duration)>,
    /// Whether all other voters have been asked since the node last failed to answer. They may have
    /// segments that the node has deleted.
    has_asked_voters: bool,
}

/// Keeps both jobs of a mirror waiting.
pub(super) struct PausedMirror {
    _closed: OwnedMutexGuard<Listing>,
    _end: OwnedMutexGuard<Option<MirrorEnd>>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Job {
    Tail,
    Backfill,
}

impl Handover {
    /// Advances all mirrors, each independently of the others. Never returns.
    pub(super) async fn keep_mirrors(&self) {
        let (mut busy, mut steps) = (BTreeSet::new(), FuturesUnordered::new());
        let mut ticks = tokio::time::interval(TAIL_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Some(done) = steps.next() => {
                    busy.remove(&done);
                    continue;
                }
                _ = ticks.tick() => {}
            }
            let sources = self.mirror_sources();
            self.mirrors.lock().retain(|node, mirror| {
                Arc::strong_count(&mirror.end) > 1 || sources.iter().any(|it| it.number == *node)
            });
            for job in [Job::Tail, Job::Backfill] {
                let idle = sources.iter().filter(|it| busy.insert((it.number, job)));
                steps.extend(idle.map(|source| self.advance_mirror(source.clone(), job)));
            }
        }
    }

    /// The members that this node mirrors. A quarantined node is not among them.
    fn mirror_sources(&self) -> Vec<Arc<NodeRecord>> {
        let mut nodes = self.nodes();
        let is_voter = nodes.voters.contains(&self.store.own);
        (nodes.members).retain(|member| is_voter && member.number != self.store.own);
        nodes.members
    }

    fn mirror_of(&self, node: NodeNumber) -> Mirror {
        self.mirrors.lock().entry(node).or_default().clone()
    }

    /// Lets the caller change any file of the copy of a node's issuance log.
    pub(super) async fn pause_mirror(&self, node: NodeNumber) -> PausedMirror {
        let mirror = self.mirror_of(node);
        let mut closed = mirror.closed.lock_owned().await;
        let mut end = mirror.end.lock_owned().await;
        (*closed, *end) = Default::default();
        PausedMirror {
            _closed: closed,
            _end: end,
        }
    }

    async fn advance_mirror(&self, source: Arc<NodeRecord>, job: Job) -> (NodeNumber, Job) {
        let (node, mirror) = (source.number, self.mirror_of(source.number));
        let mut advanced = match job {
            Job::Tail => self.tail(node, &mirror).await,
            Job::Backfill => self.backfill(&source, &mirror).await,
        };
        if (advanced.as_ref()).is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
            advanced = self.set_aside(node, &self.pause_mirror(node).await).await;
        }
        match advanced {
            Ok(()) if job == Job::Tail => mirror.is_failing.store(false, Ordering::Relaxed),
            Ok(()) => {}
            // Raft already reports members that are unreachable.
            Err(error)
                if error.kind() == io::ErrorKind::Other
                    || mirror.is_failing.swap(true, Ordering::Relaxed) =>
            {
                debug!(%node, %error, "cannot mirror a node's issuance log");
            }
            Err(error) => warn!(%node, %error, "cannot mirror a node's issuance log"),
        }
        (node, job)
    }

    /// Appends what the node has synced since the last call. Fails with `AlreadyExists` if the node's
    /// log does not continue the mirror.
    async fn tail(&self, node: NodeNumber, mirror: &Mirror) -> io::Result<()> {
        let mut known_end = mirror.end.lock().await;
        if self.store.receipt(node).is_some() {
            return Ok(());
        }
        for _ in 0..CHUNKS_PER_STEP {
            let end = match known_end.clone() {
                Some(end) => end,
                None => self.on_disk(move |store| store.log(node).repair()).await?,
            };
            *known_end = Some(end.clone());
            let request = peer::TailLogRequest {
                from: 0,
                segment: end.segment,
                length: end.length,
                last_bytes: end.last_bytes.clone().into(),
            };
            let sending = self.replica.consensus.send(node, request, STATUS_TIMEOUT);
            let tail = sending.await.map_err(io::Error::other)?;
            if tail.differs {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            let (newest, has_more) = (tail.newest, tail.has_more);
            let has_rotated = newest > end.segment;
            if !has_rotated && tail.chunk.is_empty() {
                break;
            }
            let appending = self.on_disk(move |store| {
                let appended = store.append(node, end, &tail.chunk)?;
                if !has_rotated {
                    return Ok(appended);
                }
                // The rest of the closed segment is downloaded later: the newest records come first.
                store.log(node).sync_segment(appended.segment)?;
                Ok(MirrorEnd {
                    segment: newest,
                    ..MirrorEnd::default()
                })
            });
            let appended = appending.await;
            // A disk that is short of space is refused before any write, so nothing needs a repair.
            if !(appended.as_ref()).is_err_and(|it| it.kind() == io::ErrorKind::StorageFull) {
                *known_end = None;
            }
            *known_end = Some(appended?);
            if !has_rotated && !has_more {
                break;
            }
        }
        Ok(())
    }

    /// Downloads the closed files that the mirror lacks, if that is due.
    async fn backfill(&self, source: &NodeRecord, mirror: &Mirror) -> io::Result<()> {
        let node = source.number;
        let mut listing = mirror.closed.lock().await;
        let open = mirror
            .end
            .lock()
            .await
            .as_ref()
            .map_or(0, |end| end.segment);
        let last = listing.last.filter(|(segment, ..)| *segment == open);
        let is_due = last.is_none_or(|(_, at, pause)| at.elapsed() >= pause);
        if !is_due || open == 0 || self.store.receipt(node).is_some() {
            return Ok(());
        }
        let pause = last.map_or(SHORTEST_LISTING_PAUSE, |(.., pause)| pause * 2);
        listing.last = Some((open, Instant::now(), pause.min(LONGEST_LISTING_PAUSE)));
        let had_asked_voters = std::mem::take(&mut listing.has_asked_voters);
        let mut has_more = self.copy_closed(node, node, open).await?;
        listing.has_asked_voters = true;
        for voter in (self.other_voters()).filter(|voter| *voter != node && !had_asked_voters) {
            // The short request keeps a voter that hangs from delaying a handover.
            let copying = async {
                self.status_of(voter, node).await?;
                self.copy_closed(voter, node, open).await
            };
            let copied = copying.await;
            has_more |= matches!(copied, Ok(true));
            listing.has_asked_voters &= matches!(copied, Ok(false));
        }
        listing.last.take_if(|_| has_more);
        drop(listing);
        // A replica offers the logs that its predecessors left in its directory.
        if source.is_pooled()
            && !source.retiring
            && let Err(error) = self.copy_from(node).await
        {
            debug!(%node, %error, "cannot copy the logs of a replica's predecessors");
        }
        Ok(())
    }

    /// Downloads the newest of the missing files before the segment `open`. Returns whether more are
    /// missing.
    async fn copy_closed(
        &self,
        source: NodeNumber,
        node: NodeNumber,
        open: u64,
    ) -> io::Result<bool> {
        let mut files = self.files_of(source, node).await?;
        files.retain(|file| match file.kind() {
            Kind::Segment | Kind::Compressed => file.number < open,
            Kind::Rollup => true,
            Kind::Expired | Kind::Calls | Kind::Unspecified => false,
        });
        let now_ms = self.now_ms();
        let missing = self.on_disk(move |store| store.missing(node, files, now_ms));
        let mut missing = missing.await?;
        let newest = missing.split_off(missing.len().saturating_sub(FILES_PER_STEP));
        self.copy_files(source, node, newest).await?;
        Ok(!missing.is_empty())
    }

    /// Keeps the mirror of a node that has returned with other files, and begins a new one.
    pub(super) async fn set_aside(&self, node: NodeNumber, _: &PausedMirror) -> io::Result<()> {
        let moving = self.on_disk(move |store| store.log(node).set_aside(SystemClock::wall_ms()));
        let path = moving.await?;
        warn!(
            %node,
            path = %path.display(),
            "a node's issuance log no longer continues its mirror, so the mirror was moved aside"
        );
        Ok(())
    }
}
