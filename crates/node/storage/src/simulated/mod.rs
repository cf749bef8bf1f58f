//! Simulated disks: in memory, single-threaded and deterministic. The real log, state and
//! checkpoint code runs on them; only the database and the small files underneath are replaced.
//!
//! ```text
//!  write ──► what a process reads ──sync──► what a power cut leaves
//!                                  └ what was not synced: a part of it, from the beginning
//! ```

pub(crate) mod database;
pub(crate) mod durable;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use database::Content;
use durable::FileContent;

/// How a machine stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// The process dies; the kernel still writes what it was given.
    Process,
    /// The machine dies: what was not synced may be lost, from some write on.
    Power,
}

static DISKS: Mutex<Option<Disks>> = Mutex::new(None);

/// Every disk there is, by path.
pub(crate) struct Disks {
    random: fastrand::Rng,
    pub(crate) directories: BTreeSet<PathBuf>,
    pub(crate) files: BTreeMap<PathBuf, Arc<Mutex<FileContent>>>,
    pub(crate) databases: BTreeMap<PathBuf, Arc<Mutex<Content>>>,
    machines: BTreeMap<PathBuf, Machine>,
    broken: Vec<String>,
}

#[derive(Clone)]
struct Machine {
    flush_us: Range<u64>,
    /// Incremented by each crash, which invalidates the handles that were opened before it.
    life: u64,
    moments: [u64; 3],
}

impl Default for Machine {
    fn default() -> Self {
        Self {
            flush_us: 50..500,
            life: 0,
            moments: [0; 3],
        }
    }
}

/// Resets all disks to empty, and seeds their randomness.
pub fn format(seed: u64) {
    *DISKS.lock() = Some(Disks::of(seed));
}

/// Sets the range of the sync latency of the simulated disk at `root`, in microseconds.
pub fn set_flush(root: &Path, flush_us: Range<u64>) {
    with(|disks| disks.machine(root).flush_us = flush_us);
}

/// Crashes the machine with the directory `root`. Writes through existing handles have no effect
/// from now on, and the next process sees only what survived.
pub fn crash(root: &Path, crash: Crash) {
    with(|disks| disks.crash(root, crash));
}

/// What was on a machine's disk at one moment.
pub struct Image {
    root: PathBuf,
    directories: Vec<PathBuf>,
    files: Vec<(PathBuf, FileContent)>,
    databases: Vec<(PathBuf, Content)>,
}

/// Copies the disk at `root`, as a snapshot of a running machine would.
pub fn image(root: &Path) -> Image {
    with(|disks| {
        let (random, is_here) = (&mut disks.random, |path: &PathBuf| path.starts_with(root));
        let files = disks.files.iter().filter(|(path, _)| is_here(path));
        let databases = disks.databases.iter().filter(|(path, _)| is_here(path));
        Image {
            root: root.to_owned(),
            directories: disks
                .directories
                .iter()
                .filter(|it| is_here(it))
                .cloned()
                .collect(),
            files: files
                .map(|(path, it)| (path.clone(), it.lock().after(Crash::Process, random)))
                .collect(),
            databases: databases
                .filter_map(|(path, it)| {
                    Some((path.clone(), it.lock().after(Crash::Process, random)?))
                })
                .collect(),
        }
    })
}

/// Returns the disk of a machine that is down to an earlier image.
pub fn revert(image: Image) {
    with(|disks| {
        disks
            .directories
            .retain(|path| !path.starts_with(&image.root));
        disks.files.retain(|path, _| !path.starts_with(&image.root));
        disks
            .databases
            .retain(|path, _| !path.starts_with(&image.root));
        disks.directories.extend(image.directories);
        for (path, file) in image.files {
            disks.files.insert(path, Arc::new(Mutex::new(file)));
        }
        for (path, database) in image.databases {
            disks.databases.insert(path, Arc::new(Mutex::new(database)));
        }
    });
}

/// Records that the content of the database at `path` has been acknowledged as durable.
pub(crate) fn acknowledge(path: &Path) {
    let database = with(|disks| disks.databases.get(path).cloned());
    if let Some(database) = database {
        database.lock().acknowledge();
    }
}

/// Returns the losses of acknowledged writes since the last call.
pub fn lost_writes() -> Vec<String> {
    with(|disks| std::mem::take(&mut disks.broken))
}

/// A disk event right after which a crash is most likely to expose a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// A vote was acknowledged as saved.
    Vote,
    /// Log entries were purged.
    Purge,
    /// A snapshot was installed.
    Install,
}

/// How often the event has occurred on the disk at `root`.
pub fn moments(root: &Path, moment: Moment) -> u64 {
    with(|disks| disks.machine(root).moments[moment as usize])
}

pub(crate) fn record_event(path: &Path, moment: Moment) {
    with(|disks| {
        let mut machines = disks.machines.iter_mut();
        if let Some((_, machine)) = machines.find(|(root, _)| path.starts_with(root)) {
            machine.moments[moment as usize] += 1;
        }
    });
}

/// A random sync latency for the disk at `root`.
pub fn moment(root: &Path) -> Duration {
    with(|disks| {
        let range = disks.machine(root).flush_us.clone();
        Duration::from_micros(disks.random.u64(range))
    })
}

pub(crate) fn with<T>(work: impl FnOnce(&mut Disks) -> T) -> T {
    work(DISKS.lock().get_or_insert_with(|| Disks::of(0)))
}

impl Disks {
    fn of(seed: u64) -> Self {
        Self {
            random: fastrand::Rng::with_seed(seed),
            directories: BTreeSet::new(),
            files: BTreeMap::new(),
            databases: BTreeMap::new(),
            machines: BTreeMap::new(),
            broken: Vec::new(),
        }
    }

    fn machine(&mut self, root: &Path) -> &mut Machine {
        let root = root.to_owned();
        self.machines.entry(root).or_default()
    }

    /// The crash count of the machine that a path belongs to.
    pub(crate) fn life_of(&self, path: &Path) -> u64 {
        let machine = self
            .machines
            .iter()
            .find(|(root, _)| path.starts_with(root));
        machine.map_or(0, |(_, machine)| machine.life)
    }

    fn crash(&mut self, root: &Path, crash: Crash) {
        self.machine(root).life += 1;
        let random = &mut self.random;
        for (path, file) in &mut self.files {
            if path.starts_with(root) {
                let left = file.lock().after(crash, random);
                *file = Arc::new(Mutex::new(left));
            }
        }
        self.databases.retain(|path, database| {
            if !path.starts_with(root) {
                return true;
            }
            let left = database.lock().after(crash, random);
            let acknowledged = database.lock().acknowledged();
            if left
                .as_ref()
                .is_some_and(|left| left.survived < acknowledged)
            {
                let what = "was said to be on the disk, and a power cut took it";
                self.broken
                    .push(format!("{}: a write {what}", path.display()));
            }
            let is_left = left.is_some();
            *database = Arc::new(Mutex::new(left.unwrap_or_default()));
            is_left
        });
    }
}
