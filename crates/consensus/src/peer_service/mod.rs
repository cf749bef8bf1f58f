//! What a node answers to its peers, on a listener of its own that admits known keys only.

pub(crate) mod listener;
mod proposals;
pub(crate) mod serve;
pub(crate) mod service;
