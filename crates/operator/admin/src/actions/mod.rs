//! The operator actions that the command line, the console, `apply` and `chancery run` share.
//!
//! An action returns a typed result. It reports warnings while it runs, so that they also appear if
//! the change has to wait for two-person approval.

pub mod allow;
pub mod budget;
pub mod connection;
pub mod disallow;
