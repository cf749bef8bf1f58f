//! The clocks of a machine. Only the simulation knows true time; a machine's CLOCK_BOOTTIME runs at
//! its own rate, and its wall clock is set from outside.

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering},
};

use chancery_machine::{Clocks, SteadyClock};
use chancery_revocation::{BootTime, Clock, Now};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The wall time at which a simulation begins, milliseconds since the Unix epoch.
pub const BEGIN_MS: u64 = 1_800_000_000_000;

/// A machine's clocks. Within the machine's runtime the boot clock follows that runtime; outside it
/// shows the time at which the machine ran last.
pub struct MachineClock {
    /// CLOCK_BOOTTIME when the process started, plus the time for which the machine was stopped
    /// since.
    base_ns: AtomicU64,
    started: Mutex<Option<Instant>>,
    wall_offset_ms: AtomicI64,
    true_us: Arc<AtomicU64>,
    /// The wall clock as the processes of the machine read it.
    steady: Mutex<SteadyClock>,
}

impl MachineClock {
    pub fn new(boot_ns: u64, true_us: Arc<AtomicU64>) -> Self {
        Self {
            base_ns: AtomicU64::new(boot_ns),
            started: Mutex::new(None),
            wall_offset_ms: AtomicI64::new(0),
            true_us,
            steady: Mutex::default(),
        }
    }

    /// Resets the boot clock to `boot_ns` for a new process. Call it within that process's runtime.
    pub fn start(&self, boot_ns: u64) {
        self.base_ns.store(boot_ns, Ordering::Relaxed);
        *self.started.lock() = Some(Instant::now());
        *self.steady.lock() = SteadyClock::new();
    }

    /// Advances the clock by the time for which the machine was stopped.
    pub fn sleep(&self, ns: u64) {
        self.base_ns.fetch_add(ns, Ordering::Relaxed);
    }

    pub fn set_wall(&self, offset_ms: i64) {
        self.wall_offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    /// The boot clock in nanoseconds. Call this within the machine's runtime.
    pub fn boot_ns(&self) -> u64 {
        let started = *self.started.lock();
        let passed = started.map_or(0, |started| started.elapsed().as_nanos() as u64);
        self.base_ns.load(Ordering::Relaxed) + passed
    }

    /// Runs `work` with this as the clock of the running machine.
    pub fn running<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> T {
        chancery_machine::simulated::running(self.clone(), work)
    }
}

impl Clocks for MachineClock {
    fn boot(&self) -> BootTime {
        BootTime(self.boot_ns())
    }

    fn wall_ms(&self) -> u64 {
        let true_ms = BEGIN_MS + self.true_us.load(Ordering::Relaxed) / 1_000;
        let wall_ms = true_ms.saturating_add_signed(self.wall_offset_ms.load(Ordering::Relaxed));
        self.steady.lock().read(wall_ms, self.boot())
    }

    fn step_ms(&self) -> Option<i64> {
        self.steady.lock().step_ms()
    }

    fn compare(&self, log_time_ms: u64) {
        self.steady.lock().compare(log_time_ms, self.boot());
    }
}

impl Clock for MachineClock {
    fn now(&self) -> Now {
        Now {
            wall: self.wall_ms() / 1_000,
            boot: self.boot(),
        }
    }
}
