//! Queries that only a core node can answer, because it keeps the activity table and the spending
//! totals. Other nodes authorize the caller, and forward the query. The core node trusts the
//! forwarding member, which can read every node's call log anyway.

use std::sync::Arc;

use chancery_consensus::SendError;
use chancery_credential::SpiffeId;
use chancery_server_listener::caller::refuse;
use chancery_server_replica::{Replica, parse};
use chancery_wire::{
    peer::{ForwardRequest, forward_request::Call},
    reasons::ReasonCode,
};
use prost::Message;
use tonic::{Code, Status};

use super::forwarding::TIMEOUT;
use crate::{Calls, audit::activity::Activities};

/// The services that answer forwarded queries.
pub(crate) struct CoreQueries {
    pub(crate) activities: Activities,
    pub(crate) calls: Arc<Calls>,
}

impl CoreQueries {
    /// Answers from this node's own tables. A query is never forwarded twice.
    pub(super) async fn answer(&self, call: Call) -> Result<Vec<u8>, Status> {
        let activity = &self.activities.activity;
        Ok(match call {
            Call::ListSpending(request) => {
                let response = self.calls.local_spending(decode(&request)?).await?;
                response.encode_to_vec()
            }
            _ if !activity.has_table() => return Err(Status::unavailable("it is not a core node")),
            Call::ListActivity(request) => {
                let response = self.activities.list_local(None, decode(&request)?).await?;
                response.encode_to_vec()
            }
            Call::UsualLimit(agent) => {
                let agent: SpiffeId = parse::field("agent", &agent)?;
                activity.usual_limit(&agent).encode_to_vec()
            }
            _ => return Err(Status::unimplemented("")),
        })
    }
}

pub(super) fn decode<T: Message + Default>(bytes: &[u8]) -> Result<T, Status> {
    T::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

/// Sends a query to one core node after another, until one answers. The leader comes first, because
/// this node's read lease shows that it is reachable.
pub(crate) async fn ask_core<T: Message + Default>(
    replica: &Replica,
    call: Call,
) -> Result<T, Status> {
    let consensus = &replica.consensus;
    let (mut nodes, _) = replica.read(|| consensus.other_core_nodes())?;
    let leader = consensus.status().leader;
    nodes.sort_by_key(|node| Some(*node) != leader);
    let mut failures = Vec::new();
    for node in nodes {
        let request = ForwardRequest {
            from: 0,
            call: Some(call.clone()),
        };
        match consensus.send(node, request, TIMEOUT).await {
            Ok(answer) => return decode(&answer.response),
            Err(SendError::Status(status))
                if matches!(status.code(), Code::InvalidArgument | Code::OutOfRange) =>
            {
                return Err(status);
            }
            Err(error) => failures.push(format!("node {node}: {error}")),
        }
    }
    Err(refuse(
        Code::Unavailable,
        ReasonCode::MEMBER_UNREACHABLE,
        format!(
            "this node is a read replica, and no voter answered in its place ({})",
            failures.join("; ")
        ),
        "try again, or ask a voter",
    ))
}
