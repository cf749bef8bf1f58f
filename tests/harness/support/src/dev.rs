//! Runs a single-node development cluster with `chancery dev`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use crate::{Process, chancery_binary, free_port};

/// The last line that `chancery dev` prints at startup.
const READY: &str = "Ctrl-C ends it.";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// A `chancery dev` process, which is killed when dropped.
#[derive(Debug)]
pub struct Dev {
    process: Process,
    log: PathBuf,
}

impl Dev {
    /// Three free ports, for the API, peer and admin listeners.
    #[must_use]
    pub fn free_ports() -> [u16; 3] {
        [(); 3].map(|()| free_port())
    }

    /// Runs `chancery dev [directory]` in `home`, and waits until it is ready. A new cluster gets
    /// free ports, and an existing one keeps its own.
    #[must_use]
    pub fn start(home: &Path, directory: Option<&str>) -> Self {
        Self::start_with(home, directory, |command| command)
    }

    /// Like [`Self::start`]; `configure` adds arguments or environment variables.
    #[must_use]
    pub fn start_with(
        home: &Path,
        directory: Option<&str>,
        configure: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Self {
        let exists = directory.is_some_and(|directory| home.join(directory).exists());
        let ports = (!exists).then(Self::free_ports);
        Self::launch(home, directory, ports, configure)
    }

    /// Like [`Self::start`], on the given API, peer and admin ports.
    #[must_use]
    pub fn start_on(home: &Path, directory: Option<&str>, ports: [u16; 3]) -> Self {
        Self::launch(home, directory, Some(ports), |command| command)
    }

    fn launch(
        home: &Path,
        directory: Option<&str>,
        ports: Option<[u16; 3]>,
        configure: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Self {
        let mut command = Command::new(chancery_binary());
        command.arg("dev").args(directory);
        let options = ["--api-port", "--peer-port", "--admin-port"];
        for (port, option) in ports.into_iter().flatten().zip(options) {
            command.arg(option).arg(port.to_string());
        }
        let log = home.join("dev.log");
        command
            .current_dir(home)
            .env("TMPDIR", home)
            .env_remove("CHANCERY_PROFILE")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(fs::File::create(&log).unwrap());
        let process = Process::start(configure(&mut command));
        let mut dev = Self { process, log };
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            assert!(!dev.process.has_exited(), "dev exited: {}", dev.log());
            if dev.log().contains(READY) {
                return dev;
            }
            assert!(Instant::now() < deadline, "dev is not ready: {}", dev.log());
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Everything that the process has written to stderr.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    /// The example commands that the process printed at startup.
    #[must_use]
    pub fn guide(&self) -> String {
        let log = self.log();
        let (_, guide) = log.split_once("In another terminal:\n").unwrap();
        guide.split_once(READY).unwrap().0.to_owned()
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn stop(&mut self) -> Option<i32> {
        self.process.terminate().code()
    }
}
