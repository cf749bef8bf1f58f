//! Tests of the view and its verdicts through the public interface.

#![cfg(test)]

#[cfg(not(loom))]
mod cluster;
#[cfg(not(loom))]
mod conjuncts;
#[cfg(not(loom))]
mod deltas;
#[cfg(not(loom))]
mod outgrown;
#[cfg(loom)]
mod publication_loom;
#[cfg(not(loom))]
mod publication_threads;
#[cfg(not(loom))]
mod twin;
