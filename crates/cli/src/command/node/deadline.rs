//! The option `--wait` of commands that take several steps.

use std::time::Duration;

use chancery_admin::{membership::deadline::Deadline, time::DurationArg};
use clap::Args;

use crate::output::Output;

/// How long a command that takes several steps waits.
#[derive(Debug, Clone, Args)]
pub struct WaitArgs {
    /// How long to wait for completion, such as 10m. After a timeout, run the same command again to
    /// resume [default: 2m; the removal of a node waits until it is done]
    #[arg(long, value_name = "DURATION")]
    wait: Option<DurationArg>,
}

/// The default of `--wait`.
const WAIT: DurationArg = DurationArg(Duration::from_secs(120));

impl WaitArgs {
    pub fn begin(&self, output: Output) -> Deadline {
        Deadline::ending(Some(self.wait.unwrap_or(WAIT)), output.notes())
    }

    /// Starts the deadline for a node removal, which has no time limit without `--wait`.
    pub fn begin_stop(&self, output: Output) -> Deadline {
        Deadline::ending(self.wait, output.notes())
    }
}
