//! The two clocks of a node: CLOCK_BOOTTIME for everything that safety depends on, the wall
//! clock for `iat` and `exp`.

use chancery_revocation::{BootTime, Clock, Now};

use crate::{Clocks as _, SystemClocks};

/// The machine's clocks.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl SystemClock {
    /// Milliseconds since the Unix epoch; 0 before it. A step of the clock takes effect
    /// once the clock has kept its new time for a minute.
    #[must_use]
    pub fn wall_ms() -> u64 {
        SystemClocks.wall_ms()
    }

    /// CLOCK_BOOTTIME: never stepped, and it counts while the machine sleeps.
    #[must_use]
    pub fn boot() -> BootTime {
        SystemClocks.boot()
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Now {
        let (wall_ms, boot) = SystemClocks.both();
        Now {
            wall: wall_ms / 1000,
            boot,
        }
    }
}
