//! Promotes a learner to a voter once it has caught up.

use chancery_client::{Client, reasons, v1};

use super::{
    deadline::{Deadline, RETRY_PAUSE},
    forwarder,
};
use crate::{
    Failure, Kind,
    write::{CommittedView, WriteOptions, WriteRequest},
};

/// Retries the promotion until the learner has caught up. Earlier refusals change nothing, and are
/// not in the audit log.
pub async fn promote(
    client: &Client,
    write: &WriteOptions,
    node: u64,
    deadline: &mut Deadline,
) -> Result<CommittedView, Failure> {
    loop {
        let failure = match once(client, &write.request()?, node).await {
            Ok(committed) => return Ok(committed),
            Err(failure) if failure.reason == reasons::CATCHING_UP => failure,
            Err(failure) => return Err(failure),
        };
        let what = detail(&failure.message).to_owned();
        let given_up = || {
            failure.next(
                "check that the node is running with `chancery node status`; to keep waiting, \
                 run the same command again or use a longer --wait",
            )
        };
        deadline.wait_for(&what, RETRY_PAUSE, given_up).await?;
    }
}

/// Tries once to promote a learner. Returns `None` on success, or the reason if it is still behind.
pub async fn promotion_problem(
    client: &Client,
    write: &WriteRequest,
    node: u64,
) -> Result<Option<String>, Failure> {
    match once(client, write, node).await {
        Ok(_) => Ok(None),
        Err(failure) if failure.reason == reasons::CATCHING_UP => {
            Ok(Some(detail(&failure.message).to_owned()))
        }
        // A promotion can be repeated, so a slow or lost answer is no reason to give up.
        Err(failure) if matches!(failure.kind, Kind::Unknown | Kind::Outage) => {
            Ok(Some(failure.message))
        }
        Err(failure) => Err(failure),
    }
}

/// Returns `None` if the node serves requests, or else whether it is catching up or unreachable.
pub async fn catch_up_problem(client: &Client, number: u64) -> Option<String> {
    let inspected = forwarder(client).send(v1::InspectNodeRequest {
        number,
        ..Default::default()
    });
    match inspected.await.map(|it| it.status.unwrap_or_default()) {
        Ok(status) if status.fresh => None,
        Ok(_) => Some(format!("node {number} is catching up")),
        Err(_) => Some(format!("node {number} does not respond yet")),
    }
}

async fn once(
    client: &Client,
    write: &WriteRequest,
    number: u64,
) -> Result<CommittedView, Failure> {
    let request = v1::PromoteRequest {
        number,
        ..Default::default()
    };
    let promoted = write.send(client.send(request)).await?;
    CommittedView::of(promoted.committed)
}

/// The part of a message after its summary, for a line of progress.
fn detail(message: &str) -> &str {
    message.split_once(": ").map_or(message, |it| it.1)
}
