//! The deadline and progress messages of commands that take several steps.

use std::time::{Duration, Instant};

use chancery_admin::{Failure, time::DurationArg};
use clap::Args;

use crate::output::Output;

/// The pause between two requests, unless the cluster gives another.
pub const RETRY_PAUSE: Duration = Duration::from_millis(250);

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

/// The time until which a command waits, and the last reason for waiting that it reported.
pub struct Deadline {
    /// When the command gives up waiting, or `None` for no time limit.
    ends: Option<Instant>,
    reported: String,
    output: Output,
}

impl WaitArgs {
    pub fn begin(&self, output: Output) -> Deadline {
        Deadline::ending(Some(self.wait.unwrap_or(WAIT)), output)
    }

    /// Starts the deadline for a node removal, which has no time limit without `--wait`.
    pub fn begin_stop(&self, output: Output) -> Deadline {
        Deadline::ending(self.wait, output)
    }
}

impl Deadline {
    /// A deadline that is `wait` from now, or no deadline if `wait` is `None`.
    pub fn ending(wait: Option<DurationArg>, output: Output) -> Self {
        Self {
            ends: wait.map(|wait| Instant::now() + wait.0),
            reported: String::new(),
            output,
        }
    }

    /// Whether the wait has a time limit.
    pub const fn is_bounded(&self) -> bool {
        self.ends.is_some()
    }

    /// Reports the reason for waiting, unless it is the same as before, and pauses
    /// before the next request.
    ///
    /// # Errors
    /// `given_up`, when the time is over.
    pub async fn wait_for(
        &mut self,
        what: &str,
        pause: Duration,
        given_up: impl FnOnce() -> Failure,
    ) -> Result<(), Failure> {
        if self.ends.is_some_and(|ends| Instant::now() + pause > ends) {
            return Err(given_up());
        }
        if self.reported != what {
            what.clone_into(&mut self.reported);
            self.output.note(&format!("waiting: {what}"));
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;

    #[tokio::test]
    async fn waiting_past_the_deadline_returns_the_callers_error() {
        let args = WaitArgs {
            wait: Some(DurationArg(Duration::from_millis(30))),
        };
        let mut deadline = args.begin(Output::new(Format::Json));
        let given_up = || Failure::refused("still behind");
        let mut retries = 0;
        let failure = loop {
            let pause = Duration::from_millis(10);
            match deadline.wait_for("it is behind", pause, given_up).await {
                Ok(()) => retries += 1,
                Err(failure) => break failure,
            }
        };
        assert!(retries <= 3, "{retries} times in three pauses");
        assert_eq!(failure.message, "still behind");
    }
}
