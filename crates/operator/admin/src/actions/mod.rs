//! The operator actions that the command line, the console, `apply` and `chancery run` share.
//!
//! An action returns a typed result. It reports warnings while it runs, so that they also appear if
//! the change has to wait for two-person approval.

pub mod allow;
pub mod budget;
pub mod connection;
pub mod disallow;

use crate::Failure;

/// The error to return if a change succeeded, but listing the gateways afterwards failed. The
/// original error is discarded, because it would wrongly say that nothing was changed.
fn not_listed(_: Failure) -> Failure {
    Failure::needs_attention("the change was made, but the gateways could not be listed afterwards")
        .next("run `chancery doctor` to check the nodes and the gateways")
}
