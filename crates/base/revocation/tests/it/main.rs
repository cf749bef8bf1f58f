//! Tests of the view and its verdicts through the public interface.

#![cfg(test)]

#[cfg(not(loom))]
mod cluster;
#[cfg(not(loom))]
mod deltas;
#[cfg(not(loom))]
mod memory_use;
#[cfg(loom)]
mod publication_loom;
#[cfg(not(loom))]
mod publication_threads;
#[cfg(not(loom))]
mod reference_model;
#[cfg(not(loom))]
mod validation_rules;
