//! Access to the machine's resources: the clocks, free disk space, the process's CPU time and
//! memory, TCP ports, and standard error.
//!
//! Read leases and all other durations that safety depends on are measured with CLOCK_BOOTTIME,
//! which cannot be set and keeps counting while the machine sleeps. The wall clock is used for
//! `iat`, `exp` and the timestamps of commands. If the wall clock jumps, [`SteadyClock`] ignores
//! the jump until it is confirmed.

// Only `heap` allows unsafe code, to wrap an allocator.
#![deny(unsafe_code)]

mod clocks;
mod heap;
mod listen;
mod priority;
mod process_usage;
mod rfc3339;
mod room;
#[cfg(simulation)]
pub mod simulated;
pub mod stderr;
mod steady_clock;
#[cfg(not(simulation))]
mod system_clock;

pub use clocks::{Clocks, SystemClocks};
pub use heap::{CountingAllocator, heap_bytes};
pub use listen::listen;
pub use priority::lower_thread_priority;
pub use process_usage::{cpu_time, resident_bytes};
pub use rfc3339::Rfc3339;
pub use room::{Disk, DiskSpace};
#[cfg(simulation)]
pub use simulated::SystemClock;
pub use steady_clock::SteadyClock;
#[cfg(not(simulation))]
pub use system_clock::SystemClock;
