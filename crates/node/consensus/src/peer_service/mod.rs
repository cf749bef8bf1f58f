//! The service that a node offers to its peers, on a separate listener that accepts only known
//! keys.

pub(crate) mod listener;
mod proposals;
pub(crate) mod serve;
pub(crate) mod service;
