//! Runs `bench-minimal`, the minimal token server.

use std::{
    env,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use chancery_client::{Client, Config};
use chancery_testing::Process;
use chancery_tests::{cluster::long_retries, node::LaunchOptions};

/// A running minimal server.
pub struct Minimal {
    process: Process,
    address: String,
    root: String,
}

impl Minimal {
    /// Starts the server with the command prefix and the environment of `options`.
    ///
    /// # Panics
    /// If `bench-minimal` is not beside this executable.
    #[must_use]
    pub fn start(options: &LaunchOptions) -> Self {
        let program = env::current_exe().unwrap().with_file_name("bench-minimal");
        assert!(program.is_file(), "build {} first", program.display());
        let mut words = options.enter.clone();
        words.push(program.display().to_string());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).envs(&options.environment);
        let mut process = Process::start(command.stdout(Stdio::piped()));
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let line = lines.next().expect("the minimal server exited").unwrap();
        let (address, root) = serde_json::from_str(&line).unwrap();
        Self {
            process,
            address,
            root,
        }
    }

    /// The server's process id.
    #[must_use]
    pub fn process(&self) -> u32 {
        self.process.id()
    }

    /// An SDK client with a connection of its own.
    #[must_use]
    pub fn client(&self) -> Client {
        let config = Config {
            endpoints: vec![self.address.clone()],
            root: self.root.clone(),
            identity: None,
            retry: long_retries(),
        };
        Client::new(config).unwrap().with_fixed_endpoints()
    }
}
