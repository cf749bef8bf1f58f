//! Runs several processes at once, each of which simulates one seed or scenario.

use std::{
    collections::BTreeMap,
    process::{Child, Command, Stdio},
    sync::mpsc,
};

use chancery_mutation::Mutation;

/// The result of a process, from its last line of output.
#[derive(Clone, Debug, Default)]
pub struct RunResult {
    pub pace: u64,
    pub simulated_us: u64,
    pub faults: u64,
    pub checks: u64,
    pub verifications: u64,
    pub writes: u64,
    pub budget_calls: u64,
    pub exhaustions: u64,
    pub refreshes: u64,
    pub approved_calls: u64,
    pub replaced: u64,
    pub failed: bool,
    pub sum: String,
    pub text: String,
}

impl RunResult {
    fn of(stdout: &[u8], stderr: &[u8], succeeded: bool) -> Self {
        let text = String::from_utf8_lossy(stdout).into_owned();
        let last = text.lines().last().unwrap_or_default().to_owned();
        let words: Vec<&str> = last.split_whitespace().collect();
        let word = |name: &str| {
            let at = words.iter().position(|word| *word == name)?;
            words.get(at + 1).copied()
        };
        let number = |name: &str| word(name).and_then(|word| word.parse().ok()).unwrap_or(0);
        let mut said = Self {
            pace: number("pace"),
            simulated_us: number("simulated_us"),
            faults: number("faults"),
            checks: number("checks"),
            verifications: number("verifications"),
            writes: number("writes"),
            budget_calls: number("budget_calls"),
            exhaustions: number("exhaustions"),
            refreshes: number("refreshes"),
            approved_calls: number("approved_calls"),
            replaced: number("replaced"),
            failed: !succeeded,
            sum: word("sum").unwrap_or_default().to_owned(),
            text: text.clone(),
        };
        if said.sum.is_empty() {
            said.text += &String::from_utf8_lossy(stderr);
        }
        said
    }

    pub fn first_violation(&self) -> &str {
        self.text.lines().next().unwrap_or_default()
    }
}

/// A child process's sequence number in the pool, its stdout and its stderr.
type Written = (u64, Vec<u8>, Vec<u8>);

/// The running processes.
pub struct ProcessPool {
    jobs: usize,
    begun: u64,
    in_progress: BTreeMap<u64, (u64, Child)>,
    written: (mpsc::Sender<Written>, mpsc::Receiver<Written>),
}

impl ProcessPool {
    pub fn of(jobs: Option<usize>) -> Self {
        let cores = || std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            jobs: jobs.unwrap_or_else(cores).max(1),
            begun: 0,
            in_progress: BTreeMap::new(),
            written: mpsc::channel(),
        }
    }

    pub fn begin(&mut self, seed: u64, seconds: u64, mutation: Option<Mutation>) {
        let (number, seconds) = (seed.to_string(), seconds.to_string());
        let arguments = ["run", "--seed", &number, "--seconds", &seconds];
        self.spawn(seed, &arguments, mutation);
    }

    /// Starts another process of the simulator with `arguments`. `key` identifies the process:
    /// [`Self::end_one`] returns it with the process's result.
    pub fn spawn(&mut self, key: u64, arguments: &[&str], mutation: Option<Mutation>) {
        let this = std::env::current_exe().expect("this program");
        let mut command = Command::new(this);
        command
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        if let Some(mutation) = mutation {
            command.args(["--mutation", mutation.name()]);
        }
        let mut child = command.spawn().expect("a process for a seed");
        self.begun += 1;
        let (turn, written) = (self.begun, self.written.0.clone());
        let stdout = child.stdout.take().expect("a pipe");
        let stderr = child.stderr.take().expect("a pipe");
        let said = std::thread::spawn(|| read_all(stderr));
        std::thread::spawn(move || {
            let stdout = read_all(stdout);
            let stderr = said.join().unwrap_or_default();
            // Sending fails only if the pool was stopped.
            let _ = written.send((turn, stdout, stderr));
        });
        self.in_progress.insert(turn, (key, child));
    }

    /// Waits for the next process to exit, and returns its seed or key with its result. Returns
    /// `None` if no process is running.
    pub fn end_one(&mut self) -> Option<(u64, RunResult)> {
        if self.in_progress.is_empty() {
            return None;
        }
        loop {
            let (turn, stdout, stderr) = self.written.1.recv().ok()?;
            // Skip the output of a process that `stop_all` killed.
            let Some((seed, mut child)) = self.in_progress.remove(&turn) else {
                continue;
            };
            let status = child.wait().expect("how a process ended");
            return Some((seed, RunResult::of(&stdout, &stderr, status.success())));
        }
    }

    pub fn is_full(&self) -> bool {
        self.in_progress.len() >= self.jobs
    }

    pub fn stop_all(&mut self) {
        for (_, child) in self.in_progress.values_mut() {
            // It may have ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
        self.in_progress.clear();
    }
}

fn read_all(mut pipe: impl std::io::Read) -> Vec<u8> {
    let mut written = Vec::new();
    // After a read error, what was read so far counts.
    let _ = pipe.read_to_end(&mut written);
    written
}
