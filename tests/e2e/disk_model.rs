//! The simulated disk that loses unsynced data: what it always keeps, and what it may lose.

use std::{collections::BTreeSet, fs, path::Path};

use chancery_tests::powercut::{Disk, Lost, journal::Call};
use fastrand::Rng;
use tempfile::TempDir;

/// The number of simulated power losses in each test.
const SEEDS: u64 = 300;

/// A disk, the calls of a process, and the directories that a power loss may leave.
struct Rig {
    home: TempDir,
    disk: Disk,
    syncs: u64,
}

impl Rig {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join("root")).unwrap();
        fs::write(home.path().join("root/old"), b"old").unwrap();
        let disk = Disk::synced(&home.path().join("root"));
        Self {
            home,
            disk,
            syncs: 0,
        }
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.home.path().join("root").join(name)
    }

    fn create(&mut self, ino: u64, name: &str) {
        let path = self.path(name);
        self.disk.follow(Call::Created {
            ino,
            mode: 0o600,
            path,
        });
    }

    fn write(&mut self, ino: u64, offset: usize, bytes: &[u8]) {
        self.disk.follow(Call::Written {
            ino,
            offset,
            bytes: bytes.to_vec(),
        });
    }

    fn sync(&mut self, ino: u64) {
        self.syncs += 1;
        let number = self.syncs;
        self.disk.follow(Call::Syncing { ino, number });
        self.disk.follow(Call::Synced { ino, number });
    }

    fn sync_root(&mut self) {
        use std::os::unix::fs::MetadataExt;
        self.sync(fs::metadata(self.path("")).unwrap().ino());
    }

    fn rename(&mut self, from: &str, to: &str) {
        let (from, to) = (self.path(from), self.path(to));
        self.disk.follow(Call::Renamed { from, to });
    }

    /// The results of `inspect` for the directories after many power losses.
    fn cuts<T: Ord>(&self, inspect: impl Fn(&Path, Lost) -> T) -> BTreeSet<T> {
        let mut found = BTreeSet::new();
        for seed in 0..SEEDS {
            let target = self.home.path().join(format!("cut-{seed}"));
            let lost = self.disk.cut(&target, &mut Rng::with_seed(seed));
            found.insert(inspect(&target, lost));
            fs::remove_dir_all(&target).unwrap();
        }
        found
    }

    /// The possible contents of a file after a power loss; `None`: it is missing.
    fn contents(&self, name: &str) -> BTreeSet<Option<Vec<u8>>> {
        self.cuts(|root, _| fs::read(root.join(name)).ok())
    }
}

fn some(bytes: &[u8]) -> Option<Vec<u8>> {
    Some(bytes.to_vec())
}

#[test]
fn existing_files_and_fully_synced_new_files_survive_a_power_loss() {
    let mut rig = Rig::new();
    rig.create(1_000_001, "new");
    rig.write(1_000_001, 0, b"kept");
    rig.sync(1_000_001);
    rig.sync_root();
    assert_eq!(rig.contents("new"), BTreeSet::from([some(b"kept")]));
    assert_eq!(rig.contents("old"), BTreeSet::from([some(b"old")]));
}

#[test]
fn a_file_may_vanish_if_its_directory_was_not_synced() {
    let mut rig = Rig::new();
    rig.create(1_000_001, "new");
    rig.write(1_000_001, 0, b"kept");
    rig.sync(1_000_001);
    assert_eq!(rig.contents("new"), BTreeSet::from([None, some(b"kept")]));
}

#[test]
fn an_unsynced_append_may_be_kept_lost_or_zeroed_by_a_power_loss() {
    let mut rig = Rig::new();
    rig.create(1_000_001, "new");
    rig.sync_root();
    rig.write(1_000_001, 0, b"kept");
    rig.sync(1_000_001);
    rig.write(1_000_001, 4, b"A");
    rig.write(1_000_001, 5, b"B");
    let found = rig.contents("new");
    for may in ["kept", "keptA", "keptAB", "kept\0", "keptA\0"] {
        assert!(found.contains(&some(may.as_bytes())), "{may:?}: {found:?}");
    }
    assert!(
        found
            .iter()
            .all(|content| content.as_ref().unwrap().starts_with(b"kept"))
    );
    assert!(
        !found.contains(&some(b"kept\0B")),
        "within a sector nothing is torn"
    );
}

#[test]
fn a_long_write_is_torn_between_sectors_and_loses_pages() {
    let mut rig = Rig::new();
    rig.create(1_000_001, "new");
    rig.sync_root();
    rig.write(1_000_001, 0, &[7; 40_000]);
    let torn = rig.cuts(|root, lost| {
        let content = fs::read(root.join("new")).unwrap();
        let sevens = content.iter().take_while(|byte| **byte == 7).count();
        (
            sevens == 40_000 || sevens % 512 == 0,
            sevens > 0 && sevens < 40_000,
            lost.holes > 0,
        )
    });
    assert!(torn.iter().all(|(whole_sectors, ..)| *whole_sectors));
    assert!(torn.iter().any(|(_, torn, _)| *torn));
    assert!(torn.iter().any(|(.., holes)| *holes));
}

#[test]
fn writes_during_a_sync_are_not_covered_by_it() {
    let mut rig = Rig::new();
    rig.create(1_000_001, "new");
    rig.sync_root();
    rig.write(1_000_001, 0, b"kept");
    rig.disk.follow(Call::Syncing {
        ino: 1_000_001,
        number: 9,
    });
    rig.write(1_000_001, 4, b"A");
    assert!(
        rig.contents("new").contains(&some(b"")),
        "the sync has not returned"
    );
    rig.disk.follow(Call::Synced {
        ino: 1_000_001,
        number: 9,
    });
    let found = rig.contents("new");
    assert!(found.contains(&some(b"kept")) && found.contains(&some(b"keptA")));
    assert!(
        found
            .iter()
            .all(|content| content.as_ref().unwrap().starts_with(b"kept"))
    );
}

#[test]
fn a_rename_replaces_a_file_as_a_whole_or_not_at_all() {
    let mut rig = Rig::new();
    rig.create(1_000_001, "tmp");
    rig.write(1_000_001, 0, b"new");
    rig.sync(1_000_001);
    rig.rename("tmp", "old");
    assert_eq!(
        rig.contents("old"),
        BTreeSet::from([some(b"old"), some(b"new")])
    );
    rig.sync_root();
    assert_eq!(rig.contents("old"), BTreeSet::from([some(b"new")]));
}

#[test]
fn an_unsynced_file_may_be_empty_after_its_rename() {
    let mut rig = Rig::new();
    rig.create(1_000_001, "tmp");
    rig.write(1_000_001, 0, b"new");
    rig.rename("tmp", "old");
    rig.sync_root();
    assert!(rig.contents("old").contains(&some(b"")));
}

#[test]
fn hard_links_have_the_same_content_after_a_power_loss() {
    let mut rig = Rig::new();
    rig.create(1_000_001, "one");
    let (from, to) = (rig.path("one"), rig.path("two"));
    rig.disk.follow(Call::Linked { from, to });
    rig.sync_root();
    rig.write(1_000_001, 0, b"some");
    let equal = rig
        .cuts(|root, _| fs::read(root.join("one")).unwrap() == fs::read(root.join("two")).unwrap());
    assert_eq!(equal, BTreeSet::from([true]));
}

#[test]
fn a_reused_inode_number_is_another_file() {
    let mut rig = Rig::new();
    rig.create(1_000_001, "one");
    rig.write(1_000_001, 0, b"one");
    rig.sync(1_000_001);
    rig.sync_root();
    rig.disk.follow(Call::Unlinked(rig.path("one")));
    rig.create(1_000_001, "two");
    assert_eq!(rig.contents("two"), BTreeSet::from([None, some(b"")]));
    assert!(
        rig.contents("one").contains(&some(b"one")),
        "its removal may be undone"
    );
}
