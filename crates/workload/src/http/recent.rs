//! Caches the cluster's answer to one token request for a few seconds.
//!
//! The time is short for two reasons. First, repeating the request is the workload agent's only way
//! to learn that a tenant, a person or a delegating agent was suspended or revoked. Second, a token
//! that is passed to another agent needs most of its lifetime left, because all tokens derived from
//! it expire with it.

use std::{sync::Arc, time::Duration};

use chancery_client::{BootTime, Error, Minted};
use tokio::sync::Mutex;

use super::refusal::is_temporary;

/// The longest time for which a token is served without asking the cluster.
const TOKEN_REUSE: Duration = Duration::from_secs(10);
/// How long an error is cached. A node blocks a caller that is refused too often.
const ERROR_REUSE: Duration = Duration::from_secs(1);
/// How long a program waits for the cluster if an unexpired token is cached.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A margin on a token's expiry, because its lifetime counts from the start of a whole second.
const ROUNDING: Duration = Duration::from_secs(1);

/// The cached result of one token request. It is locked during a fetch, so that concurrent requests
/// share the result.
#[derive(Default)]
pub(super) struct RecentAnswer(Mutex<Option<Answer>>);

struct Answer {
    outcome: Result<Arc<Minted>, Error>,
    /// When `outcome` was requested, which is no later than the mint.
    requested: BootTime,
    /// When the latest attempt to get an answer ended.
    checked: BootTime,
}

impl RecentAnswer {
    /// Returns the cached result, or awaits `issue` for a new one. A cached token that equals
    /// `refused` is discarded first.
    pub(super) async fn get(
        &self,
        refused: Option<&str>,
        now: impl Fn() -> BootTime,
        issue: impl Future<Output = Result<Minted, Error>>,
    ) -> Result<Arc<Minted>, Error> {
        let mut cached = self.0.lock().await;
        cached.take_if(
            |answer| matches!(&answer.outcome, Ok(minted) if refused == Some(&*minted.token)),
        );
        let requested = now();
        let outcome = match cached.as_mut() {
            Some(answer) if answer.is_recent(requested) => return answer.outcome.clone(),
            Some(answer) if answer.is_valid_for(RENEWAL_TIMEOUT, requested) => {
                let renewed = tokio::time::timeout(RENEWAL_TIMEOUT, issue).await.ok();
                let Some(outcome) =
                    renewed.filter(|result| !result.as_ref().is_err_and(is_temporary))
                else {
                    answer.checked = now();
                    return answer.outcome.clone();
                };
                outcome
            }
            _ => issue.await,
        };
        let outcome = outcome.map(Arc::new);
        *cached = Some(Answer {
            outcome: outcome.clone(),
            requested,
            checked: now(),
        });
        outcome
    }
}

impl Answer {
    fn is_recent(&self, now: BootTime) -> bool {
        let age = now.since(self.checked).unwrap_or_default();
        match &self.outcome {
            Ok(minted) => {
                age < TOKEN_REUSE.min(minted.lasts / 2) && self.is_valid_for(Duration::ZERO, now)
            }
            Err(_) => age < ERROR_REUSE,
        }
    }

    /// Whether the cached result is a token that remains valid for at least `duration` from `now`.
    fn is_valid_for(&self, duration: Duration, now: BootTime) -> bool {
        let age = now.since(self.requested).unwrap_or_default();
        matches!(&self.outcome, Ok(minted) if age + duration + ROUNDING < minted.lasts)
    }
}

#[cfg(test)]
mod tests {
    use chancery_client::{Refusal, v1};
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn a_token_is_reused_briefly_and_never_after_its_expiry_or_a_denial() {
        let token = |token: &str, expires_in| {
            Ok(Minted::from(v1::MintResponse {
                token: token.to_owned(),
                expires_in,
                ..v1::MintResponse::default()
            }))
        };
        let error = |code| Err(Error::Refused(Refusal::new(code, "", "")));
        let recent = RecentAnswer::default();
        // Each row has the time in seconds, the refused token, the cluster's answer, and the
        // expected token.
        for (second, refused, answer, served) in [
            (0, None, token("a", 300), Some("a")),
            (9, Some("older"), token("b", 300), Some("a")),
            (9, Some("a"), token("b", 300), Some("b")),
            (19, None, error(Code::PermissionDenied), None),
            (19, None, token("c", 300), None),
            (20, None, token("c", 20), Some("c")),
            (35, None, error(Code::Unavailable), Some("c")),
            (36, None, token("d", 300), Some("c")),
            (39, None, error(Code::Unavailable), None),
        ] {
            let now = || BootTime(0).plus(Duration::from_secs(second));
            let outcome = recent.get(refused, now, async { answer }).await;
            let token = outcome.as_ref().ok().map(|minted| &*minted.token);
            assert_eq!(token, served, "at {second} s");
        }
    }
}
