//! Runs a server under Callgrind, and collects its counts through `tests/harness/preload/counters.c`.

use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::net::{UnixListener, UnixStream},
    time::{Duration, Instant},
};

use chancery_tests::{node::LaunchOptions, preload};
use tempfile::TempDir;

use super::Profile;

const COMMAND: &str = "valgrind --tool=callgrind --quiet --vgdb=no --fair-sched=yes --instr-atstart=no --separate-callers=10 --collect-bus=yes";
/// Keeps glibc from using `rep` instructions, which Valgrind counts once for each byte.
const TUNABLES: &str =
    "glibc.cpu.x86_rep_movsb_threshold=0x10000000:glibc.cpu.x86_rep_stosb_threshold=0x10000000";
const DUMP_TIMEOUT: Duration = Duration::from_secs(120);
/// The commands of `counters.c`.
const DUMP: u8 = 0;
const RESET: u8 = 1;

/// The counters of one process.
pub(super) struct Callgrind {
    directory: TempDir,
    listener: UnixListener,
    control: Option<UnixStream>,
    dumps: u32,
    began: Instant,
}

impl Callgrind {
    /// Changes `options` so that their process runs under Callgrind.
    pub(super) fn prepare(options: &mut LaunchOptions) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (socket, out) = (
            directory.path().join("socket"),
            directory.path().join("out"),
        );
        let listener = UnixListener::bind(&socket).unwrap();
        listener.set_nonblocking(true).unwrap();
        options.enter.extend(COMMAND.split(' ').map(str::to_owned));
        options
            .enter
            .push(format!("--callgrind-out-file={}", out.display()));
        let library = preload::compile("counters", directory.path());
        let environment = &mut options.environment;
        environment.insert("LD_PRELOAD", library.into());
        environment.insert("CHANCERY_TEST_COUNTERS", socket.into());
        environment.insert("GLIBC_TUNABLES", TUNABLES.into());
        Self {
            directory,
            listener,
            control: None,
            dumps: 0,
            began: Instant::now(),
        }
    }

    /// Starts to count from zero. The process must be running.
    pub(super) fn reset(&mut self) {
        self.send(RESET);
        self.began = Instant::now();
    }

    fn send(&mut self, command: u8) {
        let control = self.control.get_or_insert_with(|| {
            let accepted = self.listener.accept();
            accepted.expect("the server has not loaded counters.so").0
        });
        control.set_read_timeout(Some(DUMP_TIMEOUT)).unwrap();
        control.write_all(&[command]).unwrap();
        control
            .read_exact(&mut [0])
            .expect("Callgrind did not respond");
    }

    /// Returns the work since the reset, and the seconds that it took. This pauses the process,
    /// possibly for long enough that a node loses its read lease.
    pub(super) fn take(&mut self) -> (Profile, f64) {
        let seconds = self.began.elapsed().as_secs_f64();
        self.send(DUMP);
        self.dumps += 1;
        let path = self.directory.path().join(format!("out.{}", self.dumps));
        let dump = fs::read(&path).unwrap();
        fs::remove_file(path).unwrap();
        (Profile::read(&String::from_utf8_lossy(&dump)), seconds)
    }
}
