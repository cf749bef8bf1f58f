//! Compiles and uses libraries that are loaded before a process's own (ld.so(8), `LD_PRELOAD`),
//! from the C sources beside the tests.

use std::{
    ffi::OsString,
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use crate::node::LaunchOptions;

/// Compiles `tests/harness/preload/<name>.c` to a library in `directory`.
///
/// # Panics
/// Without a C compiler; `make setup` installs one.
#[must_use]
pub fn compile(name: &str, directory: &Path) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("harness/preload")
        .join(name)
        .with_extension("c");
    let library = directory.join(name).with_extension("so");
    let output = Command::new("cc")
        .args(["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-o"])
        .arg(&library)
        .arg(source)
        .arg("-ldl")
        .output()
        .expect("a C compiler: `make setup` installs one");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    library
}

/// The wall clock of a node's processes, which the test can set.
#[derive(Debug)]
pub struct WallClock(File);

impl WallClock {
    /// Gives a node's next processes their own wall clock.
    #[must_use]
    pub fn of(place: &mut LaunchOptions, library: &Path, file: &Path) -> Self {
        add_library(place, library);
        let environment = &mut place.environment;
        environment.insert("CHANCERY_TEST_CLOCK", file.into());
        Self(nanoseconds_in(file))
    }

    /// Offsets the node's wall clock from real time by `off`: forwards if `ahead`, else backwards.
    pub fn set(&self, off: Duration, ahead: bool) {
        let nanoseconds = i64::try_from(off.as_nanos()).unwrap();
        let nanoseconds = if ahead { nanoseconds } else { -nanoseconds };
        self.0.write_all_at(&nanoseconds.to_ne_bytes(), 0).unwrap();
    }
}

/// The disk of a node's processes, whose syncs the test can delay.
#[derive(Debug)]
pub struct SlowDisk(File);

impl SlowDisk {
    /// Preloads the library that delays syncs, from the node's next start. The delay is initially
    /// zero.
    #[must_use]
    pub fn of(place: &mut LaunchOptions, library: &Path, file: &Path) -> Self {
        add_library(place, library);
        let environment = &mut place.environment;
        environment.insert("CHANCERY_TEST_SYNC", file.into());
        Self(nanoseconds_in(file))
    }

    /// Makes each sync take this long, including those that are running.
    pub fn sync_takes(&self, span: Duration) {
        let nanoseconds = i64::try_from(span.as_nanos()).unwrap_or(i64::MAX);
        self.0.write_all_at(&nanoseconds.to_ne_bytes(), 0).unwrap();
    }
}

/// Appends a library to a node's `LD_PRELOAD`.
fn add_library(place: &mut LaunchOptions, library: &Path) {
    let libraries = place.environment.entry("LD_PRELOAD").or_default();
    if !libraries.is_empty() {
        libraries.push(":");
    }
    libraries.push(library);
}

/// Creates the file from which a library reads a number of nanoseconds, 0 at first.
fn nanoseconds_in(path: &Path) -> File {
    let mut file = File::options()
        .create(true)
        .truncate(true)
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    file.write_all(&0_i64.to_ne_bytes()).unwrap();
    file
}

/// Records in `journal` what a node's next processes do to its directory.
pub fn follow_disk(place: &mut LaunchOptions, library: &Path, directory: &Path, journal: &Path) {
    let _ = fs::remove_file(journal);
    let environment = &mut place.environment;
    environment.insert("LD_PRELOAD", library.into());
    environment.insert("CHANCERY_TEST_ROOT", OsString::from(directory));
    environment.insert("CHANCERY_TEST_JOURNAL", OsString::from(journal));
}

/// Clears a node's extra environment, which disables [`follow_disk`] and all preloaded libraries.
pub fn leave(place: &mut LaunchOptions) {
    place.environment.clear();
}
