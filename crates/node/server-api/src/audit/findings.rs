//! `FindingService`: the findings of anomaly detection.

use std::{sync::Arc, time::Duration};

use chancery_authority::{Command, FindingRecord, Slowing, State};
use chancery_credential::{Revision, SpiffeId};
use chancery_server_activity::AgentsActivity;
use chancery_server_replica::{Replica, parse};
use chancery_wire::{
    peer::forward_request::Call,
    v1::{self, finding_service_server::FindingService},
};
use tonic::{Request, Response, Status};

use crate::{cluster::core_queries::ask_core, split};

const THROTTLE_DURATION: Duration = Duration::from_secs(3_600);

/// The `FindingService` of a node.
pub(crate) struct Findings {
    pub replica: Replica,
    pub activity: Arc<AgentsActivity>,
}

#[tonic::async_trait]
impl FindingService for Findings {
    async fn list(
        &self,
        request: Request<v1::ListFindingsRequest>,
    ) -> Result<Response<v1::ListFindingsResponse>, Status> {
        let message = request.into_inner();
        let list = |state: &State| {
            let newest = state.findings().rev();
            let wanted = newest.filter(|finding| message.closed || finding.closed.is_none());
            wanted.cloned().collect::<Vec<_>>()
        };
        let (findings, revision) = self.replica.read_after(&message.min_revision, list).await?;
        Ok(Response::new(v1::ListFindingsResponse {
            consistency_token: self.replica.token_for(revision),
            findings: findings.iter().map(|finding| entry(finding)).collect(),
        }))
    }

    async fn close(
        &self,
        request: Request<v1::CloseFindingRequest>,
    ) -> Result<Response<v1::CloseFindingResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::CloseFinding {
            number: Revision(message.number),
            safe: message.safe,
        };
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::CloseFindingResponse { committed }))
    }

    async fn slow(
        &self,
        request: Request<v1::SlowAgentRequest>,
    ) -> Result<Response<v1::SlowAgentResponse>, Status> {
        let (caller, message) = split(request)?;
        let agent: SpiffeId = parse::field("agent", &message.agent)?;
        let lasts = match message.lasts {
            Some(lasts) => {
                Duration::try_from(lasts).map_err(|error| parse::invalid("lasts", error))?
            }
            None => THROTTLE_DURATION,
        };
        let tokens = match message.tokens {
            0 if self.activity.has_table() => self.activity.usual_limit(&agent),
            0 => ask_core(&self.replica, Call::UsualLimit(agent.to_string())).await?,
            tokens => tokens,
        };
        let slow = Slowing {
            tokens,
            lasts_ms: u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX),
        };
        let command = Command::ThrottleAgent { agent, slow };
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::SlowAgentResponse { committed, tokens }))
    }
}

fn entry(finding: &FindingRecord) -> v1::Finding {
    v1::Finding {
        number: finding.number.0,
        agent: (finding.agent.as_ref()).map_or_else(String::new, ToString::to_string),
        signal: finding.signal.to_string(),
        alert: finding.is_alert,
        what: finding.what.to_string(),
        raised_ms: finding.raised_ms,
        slowed_to: finding.throttled.map(|throttled| throttled.tokens),
        slowed_until_ms: finding.throttled.map(|throttled| throttled.until_ms),
        closed_ms: finding.closed.map(|closed| closed.at_ms),
        safe: finding.closed.is_some_and(|closed| closed.safe),
    }
}
