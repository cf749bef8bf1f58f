//! Relays the messages between an operator and a node that waits to join. Nothing is stored.

use chancery_admission::{contact_joining_node, host_of};
use chancery_server_replica::parse;
use chancery_wire::v1;
use tonic::Status;

pub(super) async fn relay(request: v1::RelayJoinRequest) -> Result<v1::RelayJoinResponse, Status> {
    let v1::RelayJoinRequest { address, answer } = request;
    host_of(&address).map_err(|error| parse::invalid("address", error))?;
    let answer = Some(answer.as_str()).filter(|answer| !answer.is_empty());
    let (message, error) = match contact_joining_node(&address, answer).await {
        Ok(message) => (message, String::new()),
        Err(error) => (String::new(), error.to_string()),
    };
    Ok(v1::RelayJoinResponse { message, error })
}
