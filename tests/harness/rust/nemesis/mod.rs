//! Injects faults into real processes under load, and checks the recorded history.
//!
//! ```text
//! plan(seed) ──► Rig (network, processes, disks, clocks)
//!                    ▲ faults
//! Load ── calls ─────┘
//!   └──► Recorder ──► history::judge
//! ```

mod degradation;
pub mod fault;
pub mod load;
pub mod recorder;
pub mod rig;
pub mod round;
mod tally;

pub use tally::Tally;
