//! Runs `bench-minimal`, the minimal server.

use std::{
    env,
    io::{BufRead as _, BufReader},
    process::{Command, Stdio},
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_client::{Client, Config};
use chancery_testing::Process;
use chancery_tests::{cluster::long_retries, node::LaunchOptions};
use serde_json::Value;

use crate::{claims, key, view};

/// A running minimal server.
pub struct Minimal {
    process: Process,
    pub address: String,
    /// Its self-signed certificate, in PEM.
    pub root: String,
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
        let (claims, key) = (claims(), key());
        let token = key.token(&claims).unwrap();
        // A node answers an introspection with the token's payload and two more members.
        let payload = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1).unwrap());
        let mut introspected: Value = serde_json::from_slice(&payload.unwrap()).unwrap();
        (introspected["active"], introspected["token_type"]) = (true.into(), "Bearer".into());
        let position = view(0).consistency_token().to_string();
        command.args([
            token,
            claims.jti.to_string(),
            position,
            introspected.to_string(),
        ]);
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
