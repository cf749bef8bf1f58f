//! Simulates a power loss: a process is killed, and its directory is replaced by one that a disk
//! could have that lost any of the unsynced data.
//!
//! ```text
//! preload/disk.c, in the process ──► journal ──► Disk ──► a directory
//! ```

pub mod disk;
pub mod journal;
pub mod round;

pub use disk::{Disk, Lost};
