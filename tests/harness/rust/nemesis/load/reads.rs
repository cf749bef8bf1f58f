//! The load's read requests, sent continuously and again at the end: token checks, node status and
//! registrations.

use std::{sync::Arc, time::Duration};

use chancery_client::{Error, v1};
use fastrand::Rng;
use v1::{
    agent_service_client::AgentServiceClient, cluster_service_client::ClusterServiceClient,
    revocation_service_client::RevocationServiceClient, token_service_client::TokenServiceClient,
};

use super::{Load, MintedToken, PATIENT};
use crate::{
    agent::AUDIENCE,
    history::{OperationKind, Registration, Report, Seen},
    nemesis::recorder::{Session, revision},
};

impl Load {
    pub(super) async fn check_on(self: Arc<Self>, position: usize, seed: u64) {
        let session = self.operator_at(position);
        let mut rng = Rng::with_seed(seed);
        let mut intervals = Self::intervals(self.intervals.check);
        while !self.recorder.is_over() {
            intervals.tick().await;
            if let Some(token) = self.choose(&mut rng) {
                self.check(&session, token, rng.bool()).await;
            }
        }
    }

    /// Picks a random token to check, favouring recent ones. 60 % of the picks are revoked tokens.
    pub(super) fn choose(&self, rng: &mut Rng) -> Option<MintedToken> {
        let pools = [&self.revoked, &self.in_force];
        let pool = pools[usize::from(rng.u8(..100) < 40)].lock().unwrap();
        let last = pool.len().checked_sub(1)?;
        // The tokens revoked last are checked most often.
        let back = rng.usize(..pool.len()).min(rng.usize(..pool.len()));
        pool.get(last - back).cloned()
    }

    /// Checks a token, with `Verify` or with `Check`.
    async fn check(&self, session: &Session, token: MintedToken, by_verify: bool) {
        let accepted = OperationKind::Accepted {
            token: token.id.clone(),
        };
        let rejected = OperationKind::Rejected {
            token: token.id.clone(),
        };
        let note = |accepts: bool, token: &str, age_ms: u64| {
            let seen = revision(token).map(|revision| Seen {
                revision,
                age: Some(Duration::from_millis(age_ms)),
            });
            (if accepts { accepted } else { rejected }, seen)
        };
        if by_verify {
            let request = v1::VerifyRequest {
                token: token.token,
                audience: AUDIENCE.to_owned(),
                certificate_sha256: token.certificate,
                min_revision: String::new(),
            };
            let tried = session
                .call(|channel| {
                    let request = request.clone();
                    async move { TokenServiceClient::new(channel).verify(request).await }
                })
                .await;
            if let Ok(answer) = &tried.answer {
                let accepts = answer.verdict() == v1::verify_response::Verdict::Valid;
                let (deed, seen) = note(accepts, &answer.consistency_token, answer.age_ms);
                self.recorder.note(session.operation(&tried, seen, deed));
            }
        } else {
            let request = v1::CheckRequest {
                credential: Some(v1::check_request::Credential::Token(token.token)),
                min_revision: String::new(),
            };
            let tried = session
                .call(|channel| {
                    let request = request.clone();
                    async move { RevocationServiceClient::new(channel).check(request).await }
                })
                .await;
            if let Ok(answer) = &tried.answer {
                let (deed, seen) = note(answer.in_force, &answer.consistency_token, answer.age_ms);
                self.recorder.note(session.operation(&tried, seen, deed));
            }
        }
    }

    /// Records a node's status, often enough to notice every leader.
    pub(super) async fn observe(self: Arc<Self>, position: usize) {
        let session = self.operator_at(position);
        let mut intervals = Self::intervals(Duration::from_millis(100));
        while !self.recorder.is_over() {
            intervals.tick().await;
            self.record_status(&session).await;
        }
    }

    async fn record_status(&self, session: &Session) -> Option<v1::StatusResponse> {
        let tried = session
            .call(|channel| async move {
                let mut cluster = ClusterServiceClient::new(channel);
                cluster.status(v1::StatusRequest::default()).await
            })
            .await;
        let status = tried.answer.ok()?;
        self.recorder.report(Report {
            node: status.node,
            asked: tried.asked,
            seen: tried.ended,
            term: status.term,
            leader: status.leader,
            revision: status.revision,
            digest: status.state_digest.clone(),
        });
        Some(status)
    }

    /// Checks that a node reports the latest registration as enforced. If not, returns the node's
    /// response as the error.
    pub async fn newest_is_enforced(&self, position: usize) -> Result<(), String> {
        let client = self.client(&[position], self.operator(), PATIENT);
        let newest = self.newest.lock().unwrap().clone();
        let enforcement = client
            .await_enforced(&newest, v1::Wait::Nodes, Duration::from_secs(8))
            .await;
        match enforcement {
            Ok(enforcement) if enforcement.state() == v1::EnforcementState::Enforced => Ok(()),
            other => Err(format!("node {}: {other:?}", position + 1)),
        }
    }

    /// After the load, reads the registrations of `agents` and verifies the most recently revoked
    /// tokens at one node. Records the responses.
    pub async fn read_back(&self, position: usize, agents: &[String]) {
        let session = self.operator_at(position);
        for agent in agents {
            while !self.read(&session, agent).await {}
        }
        let ended: Vec<MintedToken> = self.revoked.lock().unwrap().iter().cloned().collect();
        for token in ended {
            self.check(&session, token, true).await;
        }
    }

    /// Reads an agent's registration and records the result. Returns `false` if the call failed.
    async fn read(&self, session: &Session, agent: &str) -> bool {
        let request = v1::GetRequest {
            id: agent.to_owned(),
            min_revision: self.newest.lock().unwrap().clone(),
        };
        let tried = session
            .call(|channel| {
                let request = request.clone();
                async move { AgentServiceClient::new(channel).get(request).await }
            })
            .await;
        let (found, seen) = match &tried.answer {
            Ok(answer) => {
                let found = answer.agent.as_ref();
                let found = found.map(|agent| Registration {
                    suspended: agent.suspended,
                });
                (found, revision(&answer.consistency_token))
            }
            // The refusal does not name its state, which is at least the requested one.
            Err(Error::Refused(refusal)) if refusal.reason == "AGENT_UNKNOWN" => {
                (None, revision(&request.min_revision))
            }
            Err(_) => return false,
        };
        let seen = seen.map(|revision| Seen {
            revision,
            age: None,
        });
        let deed = OperationKind::Read {
            agent: agent.to_owned(),
            found,
        };
        self.recorder.note(session.operation(&tried, seen, deed));
        true
    }
}
