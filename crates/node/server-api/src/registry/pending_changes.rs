//! `ApprovalService`: pending changes that need two-person approval.

use chancery_authority::{Command, PendingRecord, Reason, Rejection, Sensitivity, State};
use chancery_credential::Revision;
use chancery_server_replica::{Replica, command::rejected};
use chancery_wire::v1::{self, approval_service_server::ApprovalService};
use tonic::{Request, Response, Status};

use super::gain_messages::gain_messages;
use crate::split;

/// The `ApprovalService` of a node.
pub(crate) struct PendingChanges {
    pub replica: Replica,
}

#[tonic::async_trait]
impl ApprovalService for PendingChanges {
    async fn list(
        &self,
        request: Request<v1::ListPendingRequest>,
    ) -> Result<Response<v1::ListPendingResponse>, Status> {
        let message = request.into_inner();
        let list = |state: &State| {
            let now_ms = state.wall_clock_ms();
            let sensitivity = state.sensitivity(now_ms);
            let entries = |has_ended: bool| {
                let records = state.all_pending();
                let records = records.filter(|record| record.has_ended(now_ms) == has_ended);
                (records.map(|pending| entry(state, &sensitivity, pending))).collect()
            };
            (entries(false), entries(true))
        };
        let ((commands, expired), revision) =
            self.replica.read_after(&message.min_revision, list).await?;
        Ok(Response::new(v1::ListPendingResponse {
            consistency_token: self.replica.token_for(revision),
            commands,
            expired,
        }))
    }

    async fn approve(
        &self,
        request: Request<v1::ApproveRequest>,
    ) -> Result<Response<v1::ApproveResponse>, Status> {
        let (caller, message) = split(request)?;
        let number = Revision(message.number);
        // A change that was declined after the backup would be pending again.
        let is_inherited =
            |state: &State| state.pending(number).is_some() && state.is_before_restore(number);
        if self.replica.consensus.read_state(is_inherited) {
            return Err(rejected(&Rejection::new(Reason::PendingNodeGone, number)));
        }
        let command = Command::Approve(number);
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::ApproveResponse { committed }))
    }

    async fn decline(
        &self,
        request: Request<v1::DeclineRequest>,
    ) -> Result<Response<v1::DeclineResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::Decline(Revision(message.number));
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::DeclineResponse { committed }))
    }
}

fn entry(
    state: &State,
    sensitivity: &Sensitivity<'_>,
    pending: &PendingRecord,
) -> v1::PendingCommand {
    let effects = state.gains(&pending.meta.actor, &pending.command);
    let (gains, gains_omitted) = gain_messages(state, sensitivity, &effects);
    v1::PendingCommand {
        gains,
        gains_omitted,
        number: pending.number.0,
        actor: pending.meta.actor.to_string(),
        reason: pending.meta.reason.clone(),
        sent_ms: pending.asked_ms,
        command: pending.command.name().to_owned(),
        about: pending.command.about(),
        details: pending.command.details(),
    }
}
