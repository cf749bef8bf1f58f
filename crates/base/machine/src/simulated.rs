//! Under `--cfg simulation` one thread runs many machines in turn, and [`SystemClock`] reads the
//! clocks of the one that is running.

use std::{cell::RefCell, sync::Arc};

use chancery_revocation::{BootTime, Clock, Now};

use crate::Clocks;

thread_local! {
    static RUNNING: RefCell<Option<Arc<dyn Clocks>>> = const { RefCell::new(None) };
}

/// Runs `work` while `SystemClock` reads this simulated machine's `clocks` on this thread.
pub fn running<T>(clocks: Arc<dyn Clocks>, work: impl FnOnce() -> T) -> T {
    RUNNING.set(Some(clocks));
    let done = work();
    RUNNING.set(None);
    done
}

/// Reads the clocks of the simulated machine that is currently running on this thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl SystemClock {
    /// Milliseconds since the Unix epoch.
    #[must_use]
    pub fn wall_ms() -> u64 {
        read(|clocks| clocks.wall_ms())
    }

    /// The running simulated machine's `CLOCK_BOOTTIME`.
    #[must_use]
    pub fn boot() -> BootTime {
        read(|clocks| clocks.boot())
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Now {
        Now {
            wall: Self::wall_ms() / 1_000,
            boot: Self::boot(),
        }
    }
}

#[expect(clippy::expect_used, reason = "a simulator that is wrong has to stop")]
fn read<T>(read: impl FnOnce(&dyn Clocks) -> T) -> T {
    RUNNING.with_borrow(|running| read(running.as_deref().expect("a machine runs")))
}
