//! `ApprovalService`: commands that wait for a second operator.

use chancery_authority::{Command, PendingRecord, State};
use chancery_credential::Revision;
use chancery_server_replica::Replica;
use chancery_wire::v1::{self, approval_service_server::ApprovalService};
use tonic::{Request, Response, Status};

use crate::split;

/// The `ApprovalService` of a node.
pub(crate) struct Approvals {
    pub replica: Replica,
}

#[tonic::async_trait]
impl ApprovalService for Approvals {
    async fn list(
        &self,
        request: Request<v1::ListPendingRequest>,
    ) -> Result<Response<v1::ListPendingResponse>, Status> {
        let message = request.into_inner();
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        let list = |state: &State| {
            let now_ms = state.calendar_ms();
            let waiting = state.all_pending().filter(|it| !it.has_ended(now_ms));
            waiting.cloned().collect::<Vec<_>>()
        };
        let (pending, revision) = self.replica.read_state(list).await?;
        Ok(Response::new(v1::ListPendingResponse {
            consistency_token: self.replica.token_for(revision),
            commands: pending.iter().map(|pending| entry(pending)).collect(),
        }))
    }

    async fn approve(
        &self,
        request: Request<v1::ApproveRequest>,
    ) -> Result<Response<v1::ApproveResponse>, Status> {
        let (caller, mut message) = split(request)?;
        let meta = message.meta.take();
        let command = Command::Approve(Revision(message.number));
        let done = self.replica.command(&caller, meta, command).await?;
        Ok(Response::new(v1::ApproveResponse {
            committed: Some(self.replica.committed(&done)),
        }))
    }

    async fn decline(
        &self,
        request: Request<v1::DeclineRequest>,
    ) -> Result<Response<v1::DeclineResponse>, Status> {
        let (caller, mut message) = split(request)?;
        let meta = message.meta.take();
        let command = Command::Decline(Revision(message.number));
        let done = self.replica.command(&caller, meta, command).await?;
        Ok(Response::new(v1::DeclineResponse {
            committed: Some(self.replica.committed(&done)),
        }))
    }
}

fn entry(pending: &PendingRecord) -> v1::PendingCommand {
    v1::PendingCommand {
        number: pending.number.0,
        actor: pending.meta.actor.to_string(),
        reason: pending.meta.reason.clone(),
        sent_ms: pending.asked_ms,
        command: pending.command.name().to_owned(),
        about: pending.command.about(),
        details: pending.command.details(),
    }
}
