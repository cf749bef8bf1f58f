//! Process setup for a node: no core dumps, and enough open files.

pub(crate) mod hardening;
pub(crate) mod open_files;
