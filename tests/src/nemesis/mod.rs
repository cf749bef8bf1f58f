//! Injects faults into real processes under load, and checks the recorded history.
//!
//! ```text
//! plan(seed) ──► Rig (network, processes, disks, clocks)
//!                    ▲ faults
//! Load ── calls ─────┘
//!   └──► Recorder ──► history::judge
//! ```

pub mod fault;
pub mod load;
pub mod recorder;
pub mod rig;
pub mod round;
mod tally;
mod unfit;

pub use tally::Tally;
