//! Requests a node's removal, and waits until it is complete.

use std::time::Duration;

use chancery_client::{
    Client, reasons,
    v1::{self, remove_node_request::Departure},
};

use super::deadline::{Deadline, RETRY_PAUSE};
use crate::{Failure, Kind, stop::Stop, write::CommittedView};

/// Repeats the request to remove `node` until the removal is complete. `begin` creates a new write
/// request for each attempt.
pub async fn remove(
    client: &Client,
    begin: impl Fn() -> Result<Stop, Failure>,
    (node, how): (u64, Departure),
    deadline: &mut Deadline,
) -> Result<CommittedView, Failure> {
    loop {
        let write = begin()?;
        let answer = match once(client, &write, node, how).await {
            // Steps are idempotent, so a new request id is safe.
            Err(failure) if write.is_too_old(&failure) => continue,
            // Another change is in progress, maybe this one, sent before to another node.
            Err(failure) if failure.reason == reasons::CATCHING_UP => {
                let what = failure.message.clone();
                deadline.wait_for(&what, RETRY_PAUSE, || failure).await?;
                continue;
            }
            answer => answer?,
        };
        if answer.done && how == Departure::Compromised {
            // The compromised node's tokens are revoked, so wait until gateways enforce that.
            return write.committed(answer.committed).await;
        }
        if answer.done {
            return write.view(answer.committed);
        }
        let wait = answer
            .again_after
            .and_then(|wait| Duration::try_from(wait).ok());
        let what = match how {
            Departure::Graceful => format!("node {node} is draining, and handing over its logs"),
            _ => format!("node {node} may still serve requests until its read lease expires"),
        };
        let given_up = || {
            Failure::refused(format_args!(
                "the removal of node {node} has started but is not complete"
            ))
            .next("run the same command again to resume, or use a longer --wait")
        };
        let pause = wait.unwrap_or(RETRY_PAUSE).max(RETRY_PAUSE / 5);
        deadline.wait_for(&what, pause, given_up).await?;
    }
}

async fn once(
    client: &Client,
    write: &Stop,
    number: u64,
    how: Departure,
) -> Result<v1::RemoveNodeResponse, Failure> {
    let request = v1::RemoveNodeRequest {
        number,
        how: how.into(),
        ..Default::default()
    };
    write
        .send(client.send(request.clone()))
        .await
        .map_err(|failure: Failure| match failure.kind {
            // The request id is not needed: steps are idempotent.
            Kind::Unknown => {
                failure.next("run the same command again; it resumes where it stopped")
            }
            Kind::Refused if how == Departure::Compromised => {
                let next = format!(
                    "{}. To make sure meanwhile that every token that it signed is revoked, run \
                     `chancery epoch revoke --node {number}`",
                    failure.next
                );
                failure.next(next)
            }
            _ => failure,
        })
}
