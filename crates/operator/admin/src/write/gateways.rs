//! Waits until gateways enforce a committed change.

use std::time::{Duration, Instant};

use chancery_client::{Client, Error, Refusal, reasons, v1};
use tonic::Code;

use super::{WriteRequest, at_most, milliseconds};
use crate::{Failure, Kind, Notes};

/// How long a node may wait before it answers: less than the timeout of one attempt.
const ROUND: Duration = Duration::from_secs(1);
/// How long after the time limit a call may still try other nodes.
const FAILOVER: Duration = Duration::from_secs(5);
/// The pause after a call that no node answered.
const PAUSE: Duration = Duration::from_millis(100);

/// Tracks whether the gateways enforce one committed change.
pub struct GatewayWait<'a> {
    client: Option<&'a Client>,
    consistency_token: String,
    may_remove_caller: bool,
    progress: Progress,
}

#[derive(Debug, PartialEq, Eq)]
enum Progress {
    /// The cluster has no gateways, or the command does not wait for them.
    NotNeeded,
    /// No node has reported yet whether the gateways enforce the change.
    Unknown,
    /// A gateway may not enforce the change yet. The value is the longest remaining wait, in
    /// milliseconds.
    Pending(Option<u64>),
    Enforced,
}

impl<'a> GatewayWait<'a> {
    /// Creates a wait for the change with this consistency token. Without a client, the wait is
    /// already complete.
    pub fn new(client: Option<&'a Client>, consistency_token: &str) -> Self {
        Self {
            client,
            consistency_token: consistency_token.to_owned(),
            may_remove_caller: false,
            progress: client.map_or(Progress::NotNeeded, |_| Progress::Unknown),
        }
    }

    /// Makes an initial authentication or permission error end the wait successfully. For commands
    /// that may remove the caller's own key or role.
    pub const fn may_remove_caller(mut self) -> Self {
        self.may_remove_caller = true;
        self
    }

    pub const fn is_over(&self) -> bool {
        matches!(self.progress, Progress::NotNeeded | Progress::Enforced)
    }

    /// Waits up to `limit` until all gateways enforce the change. Calls a node at least once.
    ///
    /// # Errors
    /// Enforcement is still unconfirmed after `limit`, or a node refused the call.
    pub async fn within(&mut self, limit: Duration) -> Result<(), Failure> {
        self.poll_for(limit).await?;
        if self.is_over() {
            Ok(())
        } else {
            Err(self.not_confirmed())
        }
    }

    /// Like [`Self::within`], but reaching the limit is not an error.
    pub async fn poll_for(&mut self, limit: Duration) -> Result<(), Failure> {
        let began = Instant::now();
        let left = || limit.saturating_sub(began.elapsed());
        while let Some(client) = self.client.filter(|_| !self.is_over()) {
            let wait = match self.progress {
                // First learn whether there are gateways at all.
                Progress::Unknown => Duration::ZERO,
                _ => left().min(ROUND),
            };
            let call = client.send(v1::AwaitGatewaysRequest {
                consistency_token: self.consistency_token.clone(),
                wait_at_most: wait.try_into().ok(),
                ..Default::default()
            });
            match tokio::time::timeout(left() + FAILOVER, call).await {
                Ok(Ok(answer)) => self.record(&answer),
                Ok(Err(Error::Refused(refusal))) => self.record_refusal(&refusal)?,
                Ok(Err(_)) | Err(_) => tokio::time::sleep(PAUSE).await,
            }
            if left().is_zero() {
                break;
            }
        }
        Ok(())
    }

    fn record(&mut self, answer: &v1::AwaitGatewaysResponse) {
        // A node stops counting a removed gateway once it has stopped forwarding.
        let has_gateways = answer.has_gateways || self.progress != Progress::Unknown;
        self.progress = match (has_gateways, answer.enforced) {
            (false, _) => Progress::NotNeeded,
            (true, true) => Progress::Enforced,
            (true, false) => Progress::Pending(milliseconds(answer.at_most)),
        };
    }

    fn record_refusal(&mut self, refusal: &Refusal) -> Result<(), Failure> {
        let is_removed = self.may_remove_caller
            && matches!(refusal.code, Code::Unauthenticated | Code::PermissionDenied);
        if self.progress == Progress::Unknown && is_removed {
            self.progress = Progress::NotNeeded;
            return Ok(());
        }
        let mut failure = self.not_confirmed();
        failure.message = format!("{}. The node refused to say: {refusal}", failure.message);
        Err(failure)
    }

    /// The error to report if the command stops waiting before the gateways have confirmed the
    /// change.
    pub fn not_confirmed(&self) -> Failure {
        let state = match self.progress {
            Progress::Pending(ms) => format!(
                "a gateway might not enforce it yet{}",
                ms.map_or_else(String::new, at_most)
            ),
            _ => "no node has confirmed that every gateway enforces it".to_owned(),
        };
        Failure {
            kind: Kind::Unknown,
            reason: reasons::GATEWAYS_NOT_CONFIRMED.to_owned(),
            message: format!(
                "the change is committed (consistency token {}), but {state}",
                self.consistency_token
            ),
            next: "a gateway that misses a change stops forwarding within a few seconds; run \
                   `chancery doctor` to check the nodes and gateways"
                .to_owned(),
        }
    }

    /// Whether the cluster has gateways, and they and all nodes enforce the change.
    pub fn is_enforced(&self) -> bool {
        self.progress == Progress::Enforced
    }
}

/// Waits until gateways enforce all steps that a command has carried out through `client`. If a step
/// has ended access, also waits for subscribed verifiers. `ended` then has the audiences of the
/// tokens that were revoked.
pub async fn await_steps(
    client: &Client,
    ended: Option<Vec<String>>,
    notes: Notes,
) -> Result<(), Failure> {
    let mut present = present_state(client).await?;
    let mut gateways = GatewayWait::new(Some(client), &present.consistency_token);
    gateways.within(WriteRequest::DEFAULT_WAIT).await?;
    if let Some(audiences) = ended {
        present.revoked = present.revoked.filter(|_| !audiences.is_empty());
        present.revoked_audiences = audiences;
        let mut write = WriteRequest::step("")?;
        (write.is_stop, write.client) = (true, client.clone().into());
        let view = write.stage_reached(present, &gateways).await?;
        notes.note(&view.reached);
        for verifiers in view.not_covered.iter().flatten() {
            notes.note(&verifiers.sentence());
        }
    } else if gateways.is_enforced() {
        notes.note("enforced, at all gateways too");
    }
    Ok(())
}

/// Builds a `Committed` from a node's current revision, as a substitute for a lost response.
pub async fn present_state(client: &Client) -> Result<v1::Committed, Failure> {
    let status = client.send(v1::StatusRequest::default()).await?;
    Ok(v1::Committed {
        consistency_token: status.consistency_token,
        enforcement: Some(v1::Enforcement {
            state: v1::EnforcementState::Committed.into(),
            may_have_gateways: true,
            ..v1::Enforcement::default()
        }),
        revoked: Some(v1::Subject {
            subject: Some(v1::subject::Subject::Everything(true)),
        }),
        ..v1::Committed::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unanswered() -> GatewayWait<'static> {
        GatewayWait {
            progress: Progress::Unknown,
            ..GatewayWait::new(None, "token")
        }
    }

    fn answer(has_gateways: bool, enforced: bool) -> v1::AwaitGatewaysResponse {
        v1::AwaitGatewaysResponse {
            enforced,
            has_gateways,
            at_most: Duration::from_millis(3_250).try_into().ok(),
        }
    }

    fn refusal(code: Code, reason: &str) -> Refusal {
        Refusal::new(code, reason, "no")
    }

    #[tokio::test]
    async fn the_wait_fails_until_gateways_confirm_enforcement() {
        let mut wait = unanswered();
        assert!(wait.within(Duration::ZERO).await.is_err(), "no answer");
        wait.record(&answer(true, false));
        let failure = wait.within(Duration::ZERO).await.unwrap_err();
        assert_eq!(
            (failure.kind, &*failure.reason),
            (Kind::Unknown, "GATEWAYS_NOT_CONFIRMED")
        );
        assert!(
            failure.message.ends_with("at most 3.2 s more"),
            "{failure:?}"
        );
        wait.record(&answer(true, true));
        assert!(wait.within(Duration::ZERO).await.is_ok() && wait.is_enforced());
    }

    #[test]
    fn without_gateways_the_wait_ends_and_reports_no_gateway_enforcement() {
        let mut wait = unanswered();
        wait.record(&answer(false, false));
        assert!(wait.is_over() && !wait.is_enforced());
    }

    #[test]
    fn a_refusal_is_a_failure_unless_the_command_may_have_removed_its_caller() {
        let unknown_key = refusal(Code::Unauthenticated, "KEY_UNKNOWN");
        assert!(unanswered().record_refusal(&unknown_key).is_err());
        let mut removal = unanswered().may_remove_caller();
        assert!(removal.record_refusal(&unknown_key).is_ok());
        let mut pending = unanswered().may_remove_caller();
        pending.record(&answer(true, false));
        assert!(pending.record_refusal(&unknown_key).is_err());
    }
}
