//! A program behind an HTTP proxy, such as that of `agent run`. The program only reports its
//! environment, and the test makes the requests in its place.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use chancery_testing::Process;
use tempfile::NamedTempFile;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::{Caller, Deployment};

/// A process that has reported its proxy environment, so that a test can send requests with it.
pub struct Program {
    /// Its environment.
    pub environment: BTreeMap<String, String>,
    process: Process,
    errors: NamedTempFile,
}

impl Program {
    /// A shell script that runs `first`, prints its environment, and waits until its input ends.
    #[must_use]
    pub fn script(first: &str) -> String {
        format!("{first}\nenv; echo; exec cat")
    }

    /// Runs [`Self::script`] as an agent.
    #[must_use]
    pub fn of_agent(deployment: &Deployment, agent: &str) -> Self {
        Self::start(&mut deployment.agent_run(agent, &["sh", "-c", &Self::script("")]))
    }

    /// Starts a command that prints lines of `NAME=VALUE`, and then an empty line.
    #[must_use]
    pub fn start(command: &mut Command) -> Self {
        let errors = NamedTempFile::new().unwrap();
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process(command.stderr(errors.reopen().unwrap()).spawn().unwrap());
        let lines = BufReader::new(process.0.stdout.as_mut().unwrap()).lines();
        let variables = lines.map_while(|line| {
            let line = line.unwrap();
            let (name, value) = line.split_once('=')?;
            Some((name.to_owned(), value.to_owned()))
        });
        let environment = variables.collect();
        let program = Self {
            environment,
            process,
            errors,
        };
        let has_proxy = program.environment.contains_key("HTTPS_PROXY");
        assert!(has_proxy, "{}", program.errors());
        program
    }

    /// The id of the command's process.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.0.id()
    }

    /// The command's standard error so far.
    #[must_use]
    pub fn errors(&self) -> String {
        fs::read_to_string(self.errors.path()).unwrap()
    }

    /// The `user:password` and the address in `HTTPS_PROXY`.
    #[must_use]
    pub fn proxy(&self) -> (&str, &str) {
        let url = self.environment["HTTPS_PROXY"].trim_end_matches('/');
        let url = url.strip_prefix("http://").unwrap();
        url.rsplit_once('@').unwrap_or(("", url))
    }

    /// Sends `CONNECT` to the proxy, with `credentials` unless they are empty.
    ///
    /// # Errors
    /// The status, if it is not 200.
    pub async fn tunnel(&self, authority: &str, credentials: &str) -> Result<TcpStream, u16> {
        let mut tcp = TcpStream::connect(self.proxy().1).await.unwrap();
        let mut request = format!("CONNECT {authority} HTTP/1.1\r\nhost: {authority}\r\n");
        if !credentials.is_empty() {
            let encoded = STANDARD.encode(credentials);
            request += &format!("proxy-authorization: Basic {encoded}\r\n");
        }
        request += "\r\n";
        tcp.write_all(request.as_bytes()).await.unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(tcp.read_u8().await.unwrap().into());
        }
        match head.split(' ').nth(1).unwrap().parse().unwrap() {
            200 => Ok(tcp),
            status => Err(status),
        }
    }

    /// The certificates in `SSL_CERT_FILE`.
    #[must_use]
    pub fn roots(&self) -> String {
        fs::read_to_string(&self.environment["SSL_CERT_FILE"]).unwrap()
    }

    /// Connects to `host` or `host:port` through the proxy, as an HTTPS client does.
    pub async fn connect(&self, host: &str) -> Caller {
        let (name, port) = host.split_once(':').unwrap_or((host, "443"));
        let tcp = self.tunnel(&format!("{name}:{port}"), self.proxy().0).await;
        let caller = Caller::over_tls(tcp.unwrap(), name, &self.roots()).await;
        caller.unwrap().with_host(host)
    }

    /// A command with the program's environment, as if the program had started it.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(arguments[0]);
        command.args(&arguments[1..]).stdin(Stdio::null());
        command.env_clear().envs(&self.environment);
        command.current_dir(&self.environment["PWD"]);
        command
    }

    /// Waits until the command exits by itself, and returns its exit code.
    pub async fn exit_code(&mut self) -> Option<i32> {
        let exited = || std::future::ready(self.process.0.try_wait().unwrap());
        crate::until::until("the run had ended", exited)
            .await
            .code()
    }

    /// Ends the program's input, and asserts that the command then succeeds.
    pub fn finish(mut self) {
        drop(self.process.0.stdin.take());
        let status = self.process.0.wait().unwrap();
        assert!(status.success(), "{}", self.errors());
    }
}
