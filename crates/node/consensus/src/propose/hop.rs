//! Forwards a command to the leader, and determines what is known when that fails.

use std::time::Duration;

use chancery_credential::NodeNumber;
use chancery_wire::peer as pb;

use super::{AttemptError, FORWARDING, Proposer, RequestFlags, request::Encoded, unknown};
use crate::{
    codec,
    outcome::{Outcome, ProposeError},
    peers::{dialer::Lane, limits::MAX_GROUPED_BYTES},
    precedence::is_urgent,
    spans,
};

impl Proposer {
    /// Forwards a command to the leader.
    pub(super) async fn forward(
        &self,
        leader: NodeNumber,
        encoded: &Encoded,
        flags: RequestFlags,
        within: Duration,
    ) -> Result<Outcome, AttemptError> {
        if let Some(outcome) = self.unsupported_by_leader(leader, &encoded.command) {
            return Ok(outcome);
        }
        let retry = |reason: String| AttemptError::Retry(reason);
        let record = self
            .book
            .record_of(leader)
            .ok_or_else(|| retry(format!("the address and key of node {leader} are unknown")))?;
        let lane = if is_urgent(&encoded.command, &encoded.meta.actor) {
            Lane::Control
        } else {
            Lane::Changes
        };
        let mut client = self
            .dialer
            .client(leader, &record, lane)
            .map_err(|error| retry(error.to_string()))?;
        let command = pb::ProposeRequest {
            from: self.own.0,
            proposal: encoded.proposal.clone(),
            retried: flags.retried,
            awaited: flags.awaited,
            knows_no_room: true,
            within_ms: u32::try_from(within.as_millis()).unwrap_or(u32::MAX),
        };
        // A trace is passed on in the metadata of a call, so a traced command needs its own.
        let joins_a_group = lane == Lane::Changes
            && command.proposal.len() <= MAX_GROUPED_BYTES
            && !spans::is_traced();
        if joins_a_group {
            let response = self.forwarder.forward(leader, client, command).await?;
            return read_response(leader, response);
        }
        let mut request = tonic::Request::new(command);
        request.set_timeout(within);
        let _span = spans::calling(FORWARDING, request.metadata_mut());
        let response = Box::pin(client.propose(request))
            .await
            .map_err(|status| lost(leader, &status))?;
        read_response(leader, response.into_inner())
    }
}

fn read_response(
    leader: NodeNumber,
    response: pb::ProposeResponse,
) -> Result<Outcome, AttemptError> {
    use pb::propose_response::Outcome as Answer;
    match response.outcome {
        Some(Answer::Decided(bytes)) => codec::decode_outcome(bytes).map_err(unknown),
        Some(Answer::NotLeader(_)) => Err(AttemptError::Retry(format!(
            "node {leader} is not accepting commands at the moment"
        ))),
        Some(Answer::Unknown(why)) => Err(unknown(why)),
        Some(Answer::NoRoom(_)) => Err(AttemptError::Failed(ProposeError::NoRoom)),
        Some(Answer::Refused(why)) => Err(AttemptError::Failed(ProposeError::Refused(why))),
        None => Err(unknown(
            "this build does not understand the leader's response",
        )),
    }
}

/// Classifies a failed call to the leader: retryable if it was never sent, refused if the leader
/// rejected it, and otherwise of unknown outcome.
pub(super) fn lost(leader: NodeNumber, status: &tonic::Status) -> AttemptError {
    let reason = format!("node {leader}: {}", status.message());
    match status.code() {
        _ if never_connected(status) => AttemptError::Retry(reason),
        tonic::Code::PermissionDenied | tonic::Code::InvalidArgument => {
            AttemptError::Failed(ProposeError::Refused(reason))
        }
        _ => unknown(reason),
    }
}

/// Whether the call was not sent because there was no connection.
fn never_connected(status: &tonic::Status) -> bool {
    let first = std::error::Error::source(status);
    let mut causes = std::iter::successors(first, |&cause| cause.source());
    causes.any(|cause| cause.is::<tonic::ConnectError>())
}
