//! The replay caches for client assertions and for `DPoP` proofs.
//!
//! A background thread copies the used assertions to files, which the next process reads. A restarted node therefore
//! need not refuse assertions that are older than its process. The files are not synced: an assertion
//! that was used in the last moment before a crash can be used once more, as it can at any other node.

use std::{
    fs::{self, File},
    hash::BuildHasher as _,
    io::{self, Write as _},
    mem::{replace, take},
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use chancery_credential::{DpopProof, KeyThumbprint};
use chancery_files::durable::if_present;
use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use chancery_transparency::sha256;
use parking_lot::Mutex;

use super::assertion::MAX_AGE;

/// How often the replay cache starts a new window of entries. An assertion is remembered for the
/// window in which it was used, and for the next one. A window is at least as long as an assertion
/// can be valid, so no valid assertion is forgotten.
const WINDOW: Duration = Duration::from_secs(2 * MAX_AGE + 1);
/// The maximum number of assertions in one window. That many take about 40 MB of memory.
const CAPACITY: usize = 1 << 21;
const SHARDS: usize = 32;
/// The pause between two writes, so that a busy node writes many assertions at once.
const WRITE_PAUSE: Duration = Duration::from_millis(10);
/// The files of the current window, and of the previous one.
const FILES: [&str; 2] = ["ASSERTIONS", "ASSERTIONS.old"];

/// Identifies an assertion in the cache: the first 8 bytes of its SHA-256 hash.
type Id = [u8; 8];

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NotTaken {
    Replayed,
    OverShare,
}

pub(super) struct UsedAssertions {
    tables: Arc<Tables>,
    /// Wakes the thread that writes the files, which exits when this is dropped.
    wake: mpsc::SyncSender<()>,
    /// When the assertions in a file that could not be read have all expired.
    incomplete_until: Option<BootTime>,
}

/// The `DPoP` proofs that services' callers have used. A restart forgets them.
pub(crate) struct UsedProofs(Tables);

impl Default for UsedProofs {
    fn default() -> Self {
        Self(Tables::new(2 * CAPACITY))
    }
}

impl UsedProofs {
    /// Records a proof as used. It counts against the share of the cache that belongs to `service`,
    /// which received the proof.
    pub(crate) fn take(&self, service: &str, proof: &DpopProof) -> Result<(), NotTaken> {
        let hash = sha256(&[proof.key.as_bytes(), proof.id.as_bytes()]);
        let id = hash.first_chunk().copied().unwrap_or_default();
        let share = KeyThumbprint::of_spki(service.as_bytes());
        let mut table = self.0.shard(id).lock();
        table.unwritten.clear();
        table.take(&share, id, self.0.window_at(SystemClock::boot()))
    }
}

/// A replay cache, in shards, so that two requests rarely need the same lock.
struct Tables {
    shards: [Mutex<Table>; SHARDS],
    /// Random, so that no client can choose its shard.
    sharding: foldhash::quality::RandomState,
    began: BootTime,
}

impl Tables {
    fn new(capacity: usize) -> Self {
        Self {
            shards: std::array::from_fn(|_| Mutex::new(Table::new(capacity / SHARDS))),
            sharding: Default::default(),
            began: SystemClock::boot(),
        }
    }

    #[expect(clippy::indexing_slicing, reason = "the index is a remainder")]
    fn shard(&self, id: Id) -> &Mutex<Table> {
        let [byte, ..] = self.sharding.hash_one(id).to_le_bytes();
        &self.shards[usize::from(byte) % SHARDS]
    }

    /// The number of the window that contains `now`.
    fn window_at(&self, now: BootTime) -> u64 {
        now.since(self.began).unwrap_or_default().as_secs() / WINDOW.as_secs()
    }
}

struct Table {
    capacity: usize,
    /// The number of the window that `current` belongs to.
    window: u64,
    current: foldhash::HashSet<Id>,
    previous: foldhash::HashSet<Id>,
    /// For each client, the number of its entries in `current`.
    shares: foldhash::HashMap<KeyThumbprint, usize>,
    unwritten: Vec<Id>,
}

impl UsedAssertions {
    /// Loads the used assertions that this node's earlier processes saved in `directory`.
    pub(super) fn open(directory: &Path) -> Self {
        let paths = FILES.map(|name| directory.join(name));
        let tables = Arc::new(Tables::new(CAPACITY));
        let mut incomplete_until = None;
        for path in &paths {
            match if_present(fs::read(path)) {
                Ok(bytes) => {
                    for &id in bytes.unwrap_or_default().as_chunks().0 {
                        tables.shard(id).lock().previous.insert(id);
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, path = %path.display(), "cannot read the used client \
                    assertions, so this node refuses assertions until those have expired");
                    incomplete_until = Some(tables.began.plus(WINDOW));
                }
            }
        }
        let (wake, woken) = mpsc::sync_channel(1);
        let written = tables.clone();
        let writer = thread::Builder::new().name("assertions".to_owned());
        if let Err(error) = writer.spawn(move || keep_files(&written, &paths, &woken)) {
            tracing::warn!(%error, "used client assertions will be forgotten at a restart");
        }
        Self {
            tables,
            wake,
            incomplete_until,
        }
    }

    /// Whether every used assertion that is still valid is known.
    pub(super) fn is_complete(&self, now: BootTime) -> bool {
        self.incomplete_until.is_none_or(|until| now >= until)
    }

    /// Records an assertion as used. `signed` is its header and payload. `key` identifies the
    /// client whose share of the cache it counts against.
    pub(super) fn take(
        &self,
        key: &KeyThumbprint,
        signed: &str,
        now: BootTime,
    ) -> Result<(), NotTaken> {
        let hash = sha256(&[signed.as_bytes()]);
        let id = hash.first_chunk().copied().unwrap_or_default();
        let window = self.tables.window_at(now);
        self.tables.shard(id).lock().take(key, id, window)?;
        // If the channel is full, the writer is about to wake up anyway.
        let _ = self.wake.try_send(());
        Ok(())
    }
}

impl Table {
    fn new(capacity: usize) -> Self {
        Self {
            capacity,
            window: 0,
            current: foldhash::HashSet::default(),
            previous: foldhash::HashSet::default(),
            shares: foldhash::HashMap::default(),
            unwritten: Vec::new(),
        }
    }

    fn take(&mut self, key: &KeyThumbprint, id: Id, window: u64) -> Result<(), NotTaken> {
        if window > self.window {
            self.previous = take(&mut self.current);
            self.window = window;
            self.shares.clear();
        }
        if self.current.contains(&id) || self.previous.contains(&id) {
            return Err(NotTaken::Replayed);
        }
        // Refuse a client once its entries are as many as the free slots left in the cache. This
        // keeps busy clients from filling the cache for the others.
        let share = self.shares.entry(*key).or_default();
        if *share >= self.capacity.saturating_sub(self.current.len()) {
            return Err(NotTaken::OverShare);
        }
        *share += 1;
        self.current.insert(id);
        // Bound the queue of IDs that wait to be written. It fills up only if the disk hangs.
        if self.unwritten.len() < self.capacity {
            self.unwritten.push(id);
        }
        Ok(())
    }
}

fn keep_files(tables: &Tables, paths: &[PathBuf; 2], woken: &mpsc::Receiver<()>) {
    let (mut has_failed, mut last_window) = (false, 0);
    while woken.recv().is_ok() {
        let shards = tables.shards.iter();
        let ids = Vec::from_iter(shards.flat_map(|shard| take(&mut shard.lock().unwritten)));
        let window = tables.window_at(SystemClock::boot());
        let has_rotated = replace(&mut last_window, window) < window;
        let written = append(paths, &ids, has_rotated);
        if let Err(error) = &written
            && !has_failed
        {
            tracing::warn!(%error, "cannot write used client assertions, so a restart would forget them");
        }
        has_failed = written.is_err();
        thread::sleep(WRITE_PAUSE);
    }
}

fn append([current, previous]: &[PathBuf; 2], ids: &[Id], has_rotated: bool) -> io::Result<()> {
    if has_rotated {
        if_present(fs::rename(current, previous))?;
    }
    let mut file = File::options().create(true).append(true).open(current)?;
    // A full disk may have left a partial ID at the end of the file. Remove it, so that new IDs
    // stay aligned.
    let length = file.metadata()?.len();
    if let cut @ 1.. = length % size_of::<Id>() as u64 {
        file.set_len(length - cut)?;
    }
    file.write_all(ids.as_flattened())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u8) -> KeyThumbprint {
        KeyThumbprint::of_spki(&[number])
    }

    #[test]
    fn busy_clients_cannot_fill_the_replay_cache_for_other_clients() {
        let (mut table, mut ids) = (Table::new(1_024), 0_u64..);
        let mut flood = |client, window| {
            let ids = ids.by_ref().take(2_000);
            ids.filter(|id| table.take(&key(client), id.to_be_bytes(), window).is_ok())
                .count()
        };
        assert_eq!([1, 2, 3, 1].map(|it| flood(it, 0)), [512, 256, 128, 0]);
        assert_eq!(flood(1, 1), 512);
    }

    #[test]
    fn an_assertion_is_remembered_for_as_long_as_it_can_be_valid() {
        let tables = Tables::new(1_024);
        let take = |id, at_s| {
            let window = tables.window_at(tables.began.plus(Duration::from_secs(at_s)));
            tables.shard([id; 8]).lock().take(&key(1), [id; 8], window)
        };
        assert_eq!(take(1, 120), Ok(()));
        for at_s in [120, 121, 240, 241] {
            assert_eq!(take(1, at_s), Err(NotTaken::Replayed), "{at_s}");
        }
        assert_eq!(take(1, 242), Ok(()));
    }

    #[test]
    fn used_assertions_are_reloaded_from_both_files_even_after_a_partial_write() {
        let directory = tempfile::tempdir().unwrap();
        let paths = FILES.map(|name| directory.path().join(name));
        append(&paths, &[[1; 8]], true).unwrap();
        append(&paths, &[[2; 8]], true).unwrap();
        fs::write(&paths[0], [2; 11]).unwrap();
        append(&paths, &[[3; 8]], false).unwrap();
        let next = UsedAssertions::open(directory.path());
        let is_new = |id| {
            let mut table = next.tables.shard([id; 8]).lock();
            table.take(&key(1), [id; 8], 0).is_ok()
        };
        assert_eq!([1, 2, 3, 4].map(is_new), [false, false, false, true]);
        assert!(next.is_complete(SystemClock::boot()));
    }

    #[test]
    fn the_cache_is_incomplete_until_the_assertions_in_an_unreadable_file_have_expired() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join(FILES[1])).unwrap();
        let before = SystemClock::boot();
        let used = UsedAssertions::open(directory.path());
        assert!(!used.is_complete(before));
        assert!(used.is_complete(SystemClock::boot().plus(WINDOW)));
    }
}
