//! The nodes of `chancery dev --nodes N`. Each is a child process, so that a user can kill any of them
//! and watch the others continue.

use std::{
    fs, io,
    pin::pin,
    time::{Duration, SystemTime},
};

use chancery_admin::{
    ClusterAccess, Failure, Silent,
    key_file::REQUEST_FILE,
    membership::{deadline::Deadline, promotion::promote},
    shell::shell_word,
    time::DurationArg,
    write::{WriteOptions, WriteRequest},
};
use chancery_provision::{add::add_node, bundle::Draft, node::install};
use futures::{FutureExt as _, future::select_all};
use serde_json::json;
use tokio::{
    process::Child,
    signal::unix::{SignalKind, signal},
};

use crate::{
    DevDirectory, DevGateway, DevOptions, Ports, Startup,
    child::{chancery_with_log, terminate},
    creation::request_node,
    guide::guide,
    ports::loopback,
};

const CALL_TIMEOUT: DurationArg = DurationArg(Duration::from_secs(60));
const CATCH_UP_TIMEOUT: DurationArg = DurationArg(Duration::from_secs(120));

/// A node's process.
struct Node {
    number: u16,
    process: Child,
}

pub(crate) struct Cluster<'a> {
    options: &'a DevOptions,
    directory: &'a DevDirectory,
    startup: &'a Startup,
    running: Vec<Node>,
}

impl<'a> Cluster<'a> {
    pub(crate) const fn new(
        options: &'a DevOptions,
        directory: &'a DevDirectory,
        startup: &'a Startup,
    ) -> Self {
        Self {
            options,
            directory,
            startup,
            running: Vec::new(),
        }
    }

    /// Runs `count` nodes, and returns only on an error. `ports` are those of the first node.
    pub(crate) async fn run(
        &mut self,
        count: u16,
        ports: Ports,
        gateway: &DevGateway,
    ) -> Result<(), Failure> {
        // The nodes that exist need each other for a quorum, so all start before any command is sent.
        let existing = self.directory.node_count();
        for number in 1..=existing {
            self.start(number)?;
        }
        for number in 2..=count {
            if number > existing {
                self.add(number, ports.of_node(number)?).await?;
                self.start(number)?;
            }
            // The bundle stays until the node is a voter, so that an interrupted start continues here.
            let bundle = self.directory.join_bundle(number);
            if bundle.exists() {
                let (client, write) = (self.access().client()?, WriteOptions::step(""));
                let mut deadline = Deadline::ending(Some(CATCH_UP_TIMEOUT), &Silent);
                let promoted = promote(&client, &write, number.into(), &mut deadline).await;
                promoted.map_err(|it| self.not_added(&it))?;
                fs::remove_file(bundle).map_err(Failure::local)?;
            }
        }
        let mut restart = signal(SignalKind::user_defined1()).map_err(Failure::local)?;
        self.show(ports)?;
        let guide = guide(
            self.directory.path.clone(),
            gateway.clone(),
            self.startup.clone(),
            ports,
            count,
        );
        let mut guide = pin!(guide.fuse());
        loop {
            tokio::select! {
                () = &mut guide => {}
                number = self.next_exit() => self.startup.notes.note_always(&format!(
                    "node {number} has exited; its log is {}. To restart it: kill -USR1 {}",
                    shell_word(&self.directory.log(number)),
                    std::process::id(),
                )),
                _ = restart.recv() => {
                    for number in 1..=count {
                        if self.running.iter().all(|node| node.number != number) {
                            self.start(number)?;
                        }
                    }
                    self.show(ports)?;
                }
            }
        }
    }

    /// Prints the process, the address and the log of each running node.
    fn show(&self, ports: Ports) -> Result<(), Failure> {
        let mut nodes = Vec::new();
        for Node { number, process } in &self.running {
            let (pid, log) = (
                process.id().unwrap_or_default(),
                self.directory.log(*number),
            );
            let api = loopback(ports.of_node(*number)?.api);
            self.startup.note(&format!(
                "node {number}: process {pid}, API {api}, log {}",
                shell_word(&log)
            ));
            let log = log.display().to_string();
            nodes.push(json!({ "node": number, "pid": pid, "api_address": api, "log": log }));
        }

        let profile = self.directory.profile().display().to_string();
        self.startup
            .record(&json!({ "profile": profile, "nodes": nodes }))
    }

    /// Asks every node to drain, and waits until all have exited.
    pub(crate) async fn stop(mut self) {
        for node in &self.running {
            terminate(&node.process);
        }
        for node in &mut self.running {
            let _ = node.process.wait().await;
        }
    }

    /// Waits until a node exits, and returns its number.
    async fn next_exit(&mut self) -> u16 {
        if self.running.is_empty() {
            return std::future::pending().await;
        }
        let exits = self
            .running
            .iter_mut()
            .map(|node| Box::pin(node.process.wait()));
        let (_, index, _) = select_all(exits).await;
        self.running.remove(index).number
    }

    fn start(&mut self, number: u16) -> Result<(), Failure> {
        let spawn = || {
            chancery_with_log(&self.directory.log(number))?
                .args(["dev", "--serve-node", &number.to_string()])
                .args(["--parent", &std::process::id().to_string()])
                .args(self.options.log_arguments.clone())
                .arg(&self.directory.path)
                // Ctrl-C reaches only the parent, which stops its children.
                .process_group(0)
                .spawn()
        };
        let process = spawn().map_err(|error: io::Error| {
            Failure::local(format_args!("cannot start node {number}: {error}"))
        })?;
        self.running.push(Node { number, process });
        Ok(())
    }

    /// Adds node `number` as a learner and installs its join bundle, skipping completed steps.
    async fn add(&self, number: u16, ports: Ports) -> Result<(), Failure> {
        let node = self.directory.node(number);
        let (request, bundle) = (node.join(REQUEST_FILE), self.directory.join_bundle(number));
        if !request.exists() {
            request_node(number, ports, self.directory)?;
        }
        if !bundle.exists() {
            let ca = self.directory.path.join("ca");
            let (names, access) = (["127.0.0.1".parse()?, "localhost".parse()?], self.access());
            let (path, client) = (Some(bundle.clone()), access.client()?);
            let draft = Draft::new(&request, &names, &ca, path, (&access, &client), &Silent).await;
            let draft = draft.map_err(|it| self.not_added(&it))?;
            let added = add_node(&access, &draft, &WriteRequest::step("")?, false, &Silent).await;
            added.map_err(|it| self.not_added(&it))?;
        }
        install(&node, &bundle, SystemTime::now()).map(drop)
    }

    fn access(&self) -> ClusterAccess {
        ClusterAccess::for_profile(&self.directory.profile(), CALL_TIMEOUT)
    }

    fn not_added(&self, failure: &Failure) -> Failure {
        Failure::local(format_args!("cannot add a node: {}", failure.to_line())).next(format_args!(
            "read the logs in `{}`, and run the same command again",
            self.directory.path.display()
        ))
    }
}
