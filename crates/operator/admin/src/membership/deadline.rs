//! The deadline and progress messages of commands that take several steps.

use std::time::{Duration, Instant};

use crate::{Failure, Notes, time::DurationArg};

/// The pause between two requests, unless the cluster gives another.
pub const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The time until which a command waits, and the last reason for waiting that it reported.
pub struct Deadline {
    /// When the command gives up waiting, or `None` for no time limit.
    ends: Option<Instant>,
    reported: String,
    pub notes: Notes,
}

impl Deadline {
    /// A deadline that is `wait` from now, or no deadline if `wait` is `None`.
    pub fn ending(wait: Option<DurationArg>, notes: Notes) -> Self {
        Self {
            ends: wait.map(|wait| Instant::now() + wait.0),
            reported: String::new(),
            notes,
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
            self.notes.note(&format!("waiting: {what}"));
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Silent;

    #[tokio::test]
    async fn waiting_past_the_deadline_returns_the_callers_error() {
        let wait = Some(DurationArg(Duration::from_millis(30)));
        let mut deadline = Deadline::ending(wait, &Silent);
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
