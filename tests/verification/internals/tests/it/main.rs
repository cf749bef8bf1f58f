//! Tests on real nodes that need more than the SDK and the binary: a node whose signing keys the
//! test knows, or the tables of a node's database. All others are in `tests/e2e`, which a
//! change to the server does not rebuild.

#![cfg(test)]

mod forged_tokens;
mod interop;
mod memory;
mod memory_search;
mod migrated_state;
mod released_tables;
mod secrets;
mod seeds;
mod shared_key;
mod suspensions;
