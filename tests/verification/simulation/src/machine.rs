//! A machine: its clock, its disk, and its process, which has a runtime of its own whose time runs
//! at the machine's rate.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use chancery_storage::simulated::{self, Crash};
use tokio::{
    runtime::{Builder, RngSeed, Runtime},
    time::Instant,
};

use crate::clock::MachineClock;

/// The rate of an exact clock; rates are in parts per million.
pub const TRUE_RATE: u64 = 1_000_000;

/// Whether a pause affects only the process or the whole machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// The process, with SIGSTOP. Its timers keep running, and those that are due fire when it
    /// continues.
    Process,
    /// The whole machine. Its timers use CLOCK_MONOTONIC and stop, too.
    Machine,
}

pub struct Machine {
    pub root: PathBuf,
    pub clock: Arc<MachineClock>,
    pub rate: u64,
    /// CLOCK_BOOTTIME at the end of the last step, in nanoseconds.
    boot_ns: u64,
    /// The remainder of the last conversion of true time to local time.
    rest: u64,
    process: Option<Process>,
    stopped: Option<(Stopped, u64)>,
    pub restart_at_us: Option<u64>,
}

struct Process {
    runtime: Runtime,
    started: Instant,
    /// The boot clock when the process began, plus the time for which the machine was stopped
    /// since.
    base_ns: u64,
    /// How far the process's runtime has advanced since it started, in milliseconds.
    ran_ms: u64,
    due_us: u64,
    /// The time for which only the process was stopped, microseconds.
    missed_us: u64,
}

impl Machine {
    pub fn new(number: u64, boot_ns: u64, rate: u64, true_us: Arc<AtomicU64>) -> Self {
        Self {
            root: PathBuf::from(format!("/machine-{number}")),
            clock: Arc::new(MachineClock::new(boot_ns, true_us)),
            rate,
            boot_ns,
            rest: 0,
            process: None,
            stopped: None,
            restart_at_us: None,
        }
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Starts a process. `begin` spawns its tasks.
    pub fn start(&mut self, seed: u64, begin: impl FnOnce()) {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .rng_seed(RngSeed::from_bytes(&seed.to_be_bytes()))
            .build()
            .expect("a runtime");
        let guard = runtime.enter();
        let started = Instant::now();
        self.clock.start(self.boot_ns);
        self.clock.running(begin);
        drop(guard);
        self.process = Some(Process {
            runtime,
            started,
            base_ns: self.boot_ns,
            ran_ms: 0,
            due_us: 0,
            missed_us: 0,
        });
        self.restart_at_us = None;
    }

    /// The time that the boot clock shows to the process; none without a process.
    pub fn shown_ns(&self) -> Option<u64> {
        let process = self.process.as_ref()?;
        let passed_ms = process.ran_ms + process.missed_us / 1_000;
        Some(process.base_ns + passed_ms * 1_000_000)
    }

    pub fn stop(&mut self, what: Stopped, until_us: u64) {
        self.stopped = Some((what, until_us));
    }

    pub fn resume(&mut self) {
        self.stopped = None;
    }

    pub fn is_stopped(&self, now_us: u64) -> bool {
        self.stopped.is_some_and(|(_, until_us)| now_us < until_us)
    }

    /// Advances the machine by a step of true time.
    pub fn step(&mut self, step_us: u64, now_us: u64) {
        let parts = step_us * self.rate + self.rest;
        let local_us = parts / TRUE_RATE;
        self.rest = parts % TRUE_RATE;
        self.boot_ns += local_us * 1_000;
        let Some(process) = &mut self.process else {
            return;
        };
        match self.stopped.filter(|(_, until_us)| now_us < *until_us) {
            Some((Stopped::Machine, _)) => {
                process.base_ns += local_us * 1_000;
                self.clock.sleep(local_us * 1_000);
                return;
            }
            Some((Stopped::Process, _)) => {
                process.missed_us += local_us;
                return;
            }
            None => {}
        }
        self.catch_up();
        self.run(local_us);
    }

    /// Advances the process's time at once to now, so that every timer that became due while it was
    /// stopped fires.
    fn catch_up(&mut self) {
        let Some(process) = self.process.as_mut().filter(|it| it.missed_us > 0) else {
            return;
        };
        let missed_ms = std::mem::take(&mut process.missed_us) / 1_000;
        process.ran_ms += missed_ms;
        process.due_us += missed_ms * 1_000;
        let (runtime, missed) = (&process.runtime, Duration::from_millis(missed_ms));
        self.clock
            .running(|| runtime.block_on(tokio::time::advance(missed)));
    }

    fn run(&mut self, local_us: u64) {
        let Some(process) = &mut self.process else {
            return;
        };
        process.due_us += local_us;
        let due_ms = process.due_us / 1_000;
        if due_ms == process.ran_ms {
            return;
        }
        process.ran_ms = due_ms;
        let until = process.started + Duration::from_millis(due_ms);
        let runtime = &process.runtime;
        self.clock
            .running(|| runtime.block_on(async { tokio::time::sleep_until(until).await }));
    }

    /// Runs `work` with this machine's runtime and clock; `None` if no process is running.
    pub fn within<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let process = self.process.as_ref()?;
        let _guard = process.runtime.enter();
        Some(self.clock.running(work))
    }

    /// Ends the process abruptly.
    pub fn crash(&mut self, crash: Crash, boots_at_ns: u64) {
        simulated::crash(&self.root, crash);
        if let Some(process) = self.process.take() {
            let Process { runtime, .. } = process;
            self.clock.running(|| drop(runtime));
        }
        if crash == Crash::Power {
            self.boot_ns = boots_at_ns;
        }
        self.stopped = None;
    }
}
