//! What a disk can contain after a power loss.
//!
//! Synced data is certainly there: the bytes of a file, the names of a directory. Of later changes
//! the disk has any part: of each directory the first changes, of each file the first writes, and
//! perhaps a part of the next write. It has zeros where a page did not reach the disk, but the
//! file's size or a later page did. Sectors are never torn.

use std::{
    collections::{BTreeMap, HashMap},
    ffi::{OsStr, OsString},
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use fastrand::Rng;

use super::journal::Call;

const SECTOR: usize = 512;
const PAGE: usize = 4096;

/// The index of a simulated file or directory. Unlike an inode number, it is never reused.
type Id = usize;

/// A change of a file.
#[derive(Debug, Clone)]
enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    Size(usize),
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Write { offset, bytes } => put(content, *offset, bytes),
            Self::Size(size) => content.resize(*size, 0),
        }
    }
}

fn put(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset..end].copy_from_slice(bytes);
}

/// A change of the names in a directory.
#[derive(Debug, Clone)]
enum NameChange {
    Add(OsString, Id),
    Drop(OsString),
    Rename(OsString, OsString, Id),
}

type Names = BTreeMap<OsString, Id>;

impl NameChange {
    fn apply(&self, names: &mut Names) {
        match self {
            Self::Add(name, id) => {
                names.insert(name.clone(), *id);
            }
            Self::Drop(name) => {
                names.remove(name);
            }
            Self::Rename(from, to, id) => {
                names.remove(from);
                names.insert(to.clone(), *id);
            }
        }
    }
}

/// The durable state, and the changes since.
#[derive(Debug)]
struct WriteBack<S, C> {
    durable: S,
    pending: Vec<C>,
    /// How many changes `durable` contains, which came before the pending ones.
    synced: usize,
}

impl<S, C> WriteBack<S, C> {
    const fn of(durable: S) -> Self {
        Self {
            durable,
            pending: Vec::new(),
            synced: 0,
        }
    }

    const fn change_count(&self) -> usize {
        self.synced + self.pending.len()
    }

    fn sync(&mut self, through: usize, apply: impl Fn(&C, &mut S)) {
        let count = through.saturating_sub(self.synced).min(self.pending.len());
        for change in self.pending.drain(..count) {
            apply(&change, &mut self.durable);
        }
        self.synced += count;
    }
}

#[derive(Debug)]
enum Node {
    File(WriteBack<Vec<u8>, Change>),
    Directory {
        names: WriteBack<Names, NameChange>,
        now: Names,
    },
}

/// The files below a directory: their durable state, and the changes since.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
    root: Id,
    nodes: Vec<Node>,
    modes: Vec<u32>,
    by_inode: HashMap<u64, Id>,
    syncing: HashMap<u64, (Id, usize)>,
}

/// What a power loss destroyed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lost {
    /// The number of lost directory entry changes.
    pub names: usize,
    /// Files that lost a write.
    pub files: usize,
    /// The number of writes that were lost, wholly or in part.
    pub writes: usize,
    /// Unsynced pages that were replaced by zeros.
    pub holes: usize,
}

impl Lost {
    /// Adds the counts of another.
    pub const fn add(&mut self, other: &Self) {
        self.names += other.names;
        self.files += other.files;
        self.writes += other.writes;
        self.holes += other.holes;
    }
}

impl Disk {
    /// Loads the files below `path` into a simulated disk, treating all of them as durable.
    #[must_use]
    pub fn synced(path: &Path) -> Self {
        let mut disk = Self {
            path: path.to_owned(),
            root: 0,
            nodes: Vec::new(),
            modes: Vec::new(),
            by_inode: HashMap::new(),
            syncing: HashMap::new(),
        };
        disk.root = disk.load(path);
        disk
    }

    fn load(&mut self, path: &Path) -> Id {
        let found = fs::symlink_metadata(path).unwrap();
        if let Some(id) = self.by_inode.get(&found.ino()) {
            return *id;
        }
        let mode = found.mode() & 0o7777;
        if !found.is_dir() {
            let file = WriteBack::of(fs::read(path).unwrap());
            return self.add(found.ino(), mode, Node::File(file));
        }
        let id = self.make(found.ino(), mode);
        let mut names = Names::new();
        for entry in fs::read_dir(path).unwrap() {
            let entry = entry.unwrap();
            names.insert(entry.file_name(), self.load(&entry.path()));
        }
        self.nodes[id] = Node::Directory {
            now: names.clone(),
            names: WriteBack::of(names),
        };
        id
    }

    fn add(&mut self, ino: u64, mode: u32, node: Node) -> Id {
        self.nodes.push(node);
        self.modes.push(mode);
        self.by_inode.insert(ino, self.nodes.len() - 1);
        self.nodes.len() - 1
    }

    fn make(&mut self, ino: u64, mode: u32) -> Id {
        let directory = Node::Directory {
            names: WriteBack::of(Names::new()),
            now: Names::new(),
        };
        self.add(ino, mode, directory)
    }

    /// Applies a journaled file operation to the simulated disk.
    pub fn follow(&mut self, call: Call) {
        match call {
            Call::Created { ino, mode, path } => {
                let id = self.add(ino, mode, Node::File(WriteBack::of(Vec::new())));
                self.name(&path, |name| NameChange::Add(name, id));
            }
            Call::Made { ino, mode, path } => {
                let id = self.make(ino, mode);
                self.name(&path, |name| NameChange::Add(name, id));
            }
            Call::Written { ino, offset, bytes } => {
                self.change(ino, Change::Write { offset, bytes });
            }
            Call::Sized { ino, size } => self.change(ino, Change::Size(size)),
            Call::Unlinked(path) | Call::Removed(path) => self.name(&path, NameChange::Drop),
            Call::Linked { from, to } => {
                if let Some(id) = self.find(&from) {
                    self.name(&to, |name| NameChange::Add(name, id));
                }
            }
            Call::Renamed { from, to } => self.rename(&from, &to),
            Call::Syncing { ino, number } => self.begin_sync(ino, number),
            Call::Synced { number, .. } => self.end_sync(number),
        }
    }

    fn change(&mut self, ino: u64, change: Change) {
        let id = self.by_inode.get(&ino);
        // Ignore untracked files: the process's log, and anything written through stdio.
        if let Some(Node::File(file)) = id.map(|id| &mut self.nodes[*id]) {
            file.pending.push(change);
        }
    }

    fn rename(&mut self, from: &Path, to: &Path) {
        let Some(id) = self.find(from) else { return };
        if from.parent() == to.parent() {
            let new = to.file_name().unwrap().to_owned();
            self.name(from, |old| NameChange::Rename(old, new, id));
        } else {
            self.name(to, |name| NameChange::Add(name, id));
            self.name(from, NameChange::Drop);
        }
    }

    fn name(&mut self, path: &Path, change: impl FnOnce(OsString) -> NameChange) {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return;
        };
        let Some(id) = self.find(parent) else { return };
        if let Node::Directory { names, now } = &mut self.nodes[id] {
            let change = change(name.to_owned());
            change.apply(now);
            names.pending.push(change);
        }
    }

    /// The file or directory that has this name now.
    fn find(&self, path: &Path) -> Option<Id> {
        let below = path.strip_prefix(&self.path).ok()?;
        below
            .iter()
            .try_fold(self.root, |id, name: &OsStr| match &self.nodes[id] {
                Node::Directory { now, .. } => now.get(name).copied(),
                Node::File(_) => None,
            })
    }

    fn begin_sync(&mut self, ino: u64, number: u64) {
        let Some(id) = self.by_inode.get(&ino).copied() else {
            return;
        };
        let change_count = match &self.nodes[id] {
            Node::File(file) => file.change_count(),
            Node::Directory { names, .. } => names.change_count(),
        };
        self.syncing.insert(number, (id, change_count));
    }

    fn end_sync(&mut self, number: u64) {
        let Some((id, through)) = self.syncing.remove(&number) else {
            return;
        };
        match &mut self.nodes[id] {
            Node::File(file) => file.sync(through, Change::apply),
            Node::Directory { names, .. } => names.sync(through, NameChange::apply),
        }
    }

    /// Writes to `target`, which must not exist, what the disk could contain after a power loss
    /// now.
    pub fn cut(&self, target: &Path, rng: &mut Rng) -> Lost {
        let mut lost = Lost::default();
        let mut files = HashMap::new();
        self.cut_directory(self.root, target, rng, &mut files, &mut lost);
        lost
    }

    fn cut_directory(
        &self,
        id: Id,
        target: &Path,
        rng: &mut Rng,
        files: &mut HashMap<Id, PathBuf>,
        lost: &mut Lost,
    ) {
        let Node::Directory { names, .. } = &self.nodes[id] else {
            unreachable!("only directories have names");
        };
        fs::create_dir(target).unwrap();
        let kept = rng.usize(..=names.pending.len());
        lost.names += names.pending.len() - kept;
        let mut left = names.durable.clone();
        for change in &names.pending[..kept] {
            change.apply(&mut left);
        }
        for (name, id) in left {
            let path = target.join(name);
            match &self.nodes[id] {
                Node::Directory { .. } => self.cut_directory(id, &path, rng, files, lost),
                Node::File(file) => match files.get(&id) {
                    Some(other) => fs::hard_link(other, &path).unwrap(),
                    None => {
                        fs::write(&path, cut_file(file, rng, lost)).unwrap();
                        self.set_mode(id, &path);
                        files.insert(id, path);
                    }
                },
            }
        }
        self.set_mode(id, target);
    }

    fn set_mode(&self, id: Id, path: &Path) {
        fs::set_permissions(path, fs::Permissions::from_mode(self.modes[id])).unwrap();
    }
}

/// The durable bytes, with all, none or some of the later writes.
fn cut_file(file: &WriteBack<Vec<u8>, Change>, rng: &mut Rng, lost: &mut Lost) -> Vec<u8> {
    let mut content = file.durable.clone();
    let pending = &file.pending;
    let kept = match rng.u64(..4) {
        0 => 0,
        1 => pending.len(),
        _ => rng.usize(..=pending.len()),
    };
    for change in &pending[..kept] {
        change.apply(&mut content);
    }
    if kept < pending.len() {
        lost.files += 1;
        lost.writes += pending.len() - kept;
        tear(&pending[kept], &mut content, rng);
        if rng.u8(..100) < 30 {
            extend(&pending[kept..], &mut content, rng);
        }
    }
    if rng.u8(..100) < 30 {
        punch(&file.durable, &mut content, rng, lost);
    }
    content
}

/// Simulates a torn write by applying a random prefix of it that ends at a sector boundary.
fn tear(change: &Change, content: &mut Vec<u8>, rng: &mut Rng) {
    let Change::Write { offset, bytes } = change else {
        return;
    };
    let end = offset + rng.usize(..=bytes.len());
    let end = end / SECTOR * SECTOR;
    if end > *offset {
        put(content, *offset, &bytes[..end - offset]);
    }
}

/// Extends the file with zeros: its size reached the disk, and its bytes did not.
fn extend(missing: &[Change], content: &mut Vec<u8>, rng: &mut Rng) {
    let sizes = missing.iter().map(|change| match change {
        Change::Write { offset, bytes } => offset + bytes.len(),
        Change::Size(size) => *size,
    });
    let most = sizes.max().unwrap_or(0);
    if most > content.len() {
        let size = content.len() + rng.usize(..=most - content.len());
        content.resize(size, 0);
    }
}

/// Replaces some pages after the durable ones by zeros.
fn punch(durable: &[u8], content: &mut [u8], rng: &mut Rng, lost: &mut Lost) {
    let first = durable.len().div_ceil(PAGE);
    for page in first..content.len() / PAGE {
        if rng.u8(..100) < 15 {
            content[page * PAGE..(page + 1) * PAGE].fill(0);
            lost.holes += 1;
        }
    }
}
