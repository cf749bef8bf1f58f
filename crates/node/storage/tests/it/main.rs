//! Tests of the log and the state tables, on real files.

#![cfg(test)]

mod directory;
mod fixture;
mod format;
mod gaps;
mod log;
mod recovery;
mod state;
