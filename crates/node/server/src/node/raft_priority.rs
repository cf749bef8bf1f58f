//! Gives Raft priority over the API while the node lacks the CPU time for both.
//!
//! A leader whose Raft threads get too little CPU renews the read leases too late. All nodes then
//! refuse requests, and their clients' reconnections add to the load.
//!
//! Thread priorities cannot prevent this. The kernel ignores the priorities of threads on different
//! cores, and splits a CPU quota about equally between a busy API thread and Raft's threads.

use std::{
    cell::Cell,
    fs,
    path::PathBuf,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use chancery_machine::SystemClock;
use tokio::runtime::{Builder, Handle};

/// How long the API runs between two pauses. It is well below the shortest election timeout.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// The longest pause, which leaves the API a share of the CPU even if Raft is never idle.
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// Observes the worker threads of Raft's runtime.
pub(super) struct RaftPriority {
    workers: Mutex<Workers>,
    became_idle: Condvar,
    /// The path of each worker's `schedstat` file, which reports how long it waited for a CPU. If
    /// the kernel lacks these files, the API is never paused.
    statistics: Mutex<Vec<PathBuf>>,
}

struct Workers {
    /// How many workers are not parked.
    busy: usize,
    /// Whether a paused API thread is waiting for all Raft workers to become idle.
    is_awaited: bool,
}

impl RaftPriority {
    /// Observes the runtime that `builder` builds with this many workers.
    pub(super) fn observe(builder: &mut Builder, workers: usize) -> Arc<Self> {
        let this = Arc::new(Self {
            workers: Mutex::new(Workers {
                busy: workers,
                is_awaited: false,
            }),
            became_idle: Condvar::new(),
            statistics: Mutex::default(),
        });
        let (parking, unparking) = (this.clone(), this.clone());
        builder.on_thread_park(move || parking.note_park());
        builder.on_thread_unpark(move || lock(&unparking.workers).busy += 1);
        this
    }

    fn note_park(&self) {
        thread_local!(static IS_KNOWN: Cell<bool> = const { Cell::new(false) });
        if !IS_KNOWN.replace(true) {
            lock(&self.statistics).extend(fs::canonicalize("/proc/thread-self/schedstat"));
        }
        let mut workers = lock(&self.workers);
        workers.busy = workers.busy.saturating_sub(1);
        if workers.busy == 0 && std::mem::take(&mut workers.is_awaited) {
            self.became_idle.notify_all();
        }
    }

    /// Pauses one thread of `api` whenever Raft has work and lacks CPU time. One thread is enough,
    /// because heartbeats and leases need less than a core. Never returns.
    ///
    /// Do not run this on Raft's or the API's runtime, because a saturated runtime fires its timers
    /// late. The pause is spawned onto `api` from outside, and such a task starts promptly even
    /// under load.
    pub(super) async fn run(self: Arc<Self>, api: Handle) {
        let (mut checked_at, mut waited) = (SystemClock::boot(), Duration::ZERO);
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            if lock(&self.workers).busy == 0 {
                continue;
            }
            let (now, before) = (SystemClock::boot(), waited);
            let passed = now.since(checked_at).unwrap_or_default();
            (checked_at, waited) = (now, self.waited_for_cpu());
            // Pause the API only if Raft's workers spent over half of the interval waiting for a
            // CPU. A pause does not help if Raft is only busy, or waits for the disk.
            if waited.saturating_sub(before) > passed / 2 {
                let this = self.clone();
                let pause = async move { this.block_until_idle(LONGEST_PAUSE) };
                let _ = api.spawn(pause).await;
            }
        }
    }

    /// The total time for which the workers were runnable, but did not run.
    fn waited_for_cpu(&self) -> Duration {
        let mut total = Duration::ZERO;
        // Sum the wait times, and forget each file that no longer exists because its thread has
        // exited.
        lock(&self.statistics).retain(|path| {
            let text = fs::read_to_string(path).unwrap_or_default();
            let nanos = text.split(' ').nth(1).and_then(|it| it.parse().ok());
            total += Duration::from_nanos(nanos.unwrap_or(0));
            nanos.is_some() || path.exists()
        });
        total
    }

    fn block_until_idle(&self, limit: Duration) {
        let mut workers = lock(&self.workers);
        workers.is_awaited = workers.busy > 0;
        drop((self.became_idle).wait_timeout_while(workers, limit, |it| it.is_awaited));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, thread};

    use tokio::runtime::Runtime;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Returns a runtime whose only worker is busy, its `RaftPriority`, and a sender. Dropping the
    /// sender lets the worker become idle.
    fn busy_raft() -> (Runtime, Arc<RaftPriority>, mpsc::Sender<()>) {
        let mut builder = Builder::new_multi_thread();
        let priority = RaftPriority::observe(builder.worker_threads(1), 1);
        let raft = builder.build().unwrap();
        wait_until(|| lock(&priority.workers).busy == 0);
        let (finish, finished) = mpsc::channel::<()>();
        raft.spawn(async move { finished.recv().is_err() });
        wait_until(|| lock(&priority.workers).busy == 1);
        (raft, priority, finish)
    }

    fn wait_until(condition: impl Fn() -> bool) {
        let began = SystemClock::boot();
        while !condition() {
            assert!(
                SystemClock::boot() < began.plus(TIMEOUT),
                "the condition never held"
            );
            thread::yield_now();
        }
    }

    #[test]
    fn the_api_is_paused_when_raft_has_work_and_waits_for_the_cpu() {
        let (raft, priority, finish) = busy_raft();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, format!("0 {} 1\n", u64::MAX)).unwrap();
        *lock(&priority.statistics) = vec![file.path().to_owned()];
        let api = Runtime::new().unwrap();
        api.spawn(priority.clone().run(api.handle().clone()));
        wait_until(|| lock(&priority.workers).is_awaited);
        drop(finish);
        drop(raft);
    }

    #[test]
    fn a_pause_ends_at_its_limit_or_when_raft_is_idle() {
        let (_raft, priority, finish) = busy_raft();
        priority.block_until_idle(Duration::ZERO);
        lock(&priority.workers).is_awaited = false;

        let paused = priority.clone();
        let paused = thread::spawn(move || paused.block_until_idle(2 * TIMEOUT));
        wait_until(|| lock(&priority.workers).is_awaited);
        assert!(!paused.is_finished());
        drop(finish);
        wait_until(|| paused.is_finished());
    }
}
