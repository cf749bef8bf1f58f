//! Calls that a gateway holds until a person approves them.

mod command_line;
mod grants;
mod kills;
mod lifecycle;
mod protocols;
mod retries;

use chancery_tests::gateway::{Answer, Caller, Deployment, text_body};
use tokio::task::JoinHandle;

const REFUNDS: &str = "connection:api POST /refunds/ approval=required";
/// A gateway that refuses an unanswered call at once, so that the agent has to retry.
const NO_WAIT: &[&str] = &["--approval-wait=0s"];
/// A gateway that holds a call for longer than any test takes.
const LONG_WAIT: &[&str] = &["--approval-wait=10m"];

async fn post(caller: &Caller, target: &str, body: &str) -> Answer {
    let request = caller
        .request("POST", target)
        .header("content-type", "application/json");
    caller.fetch(request.body(text_body(body)).unwrap()).await
}

fn post_in_background(caller: &Caller, target: &str, body: &str) -> JoinHandle<Answer> {
    let (caller, target, body) = (caller.clone(), target.to_owned(), body.to_owned());
    tokio::spawn(async move { post(&caller, &target, &body).await })
}

/// Sends a call that must be refused as unanswered, and returns the number of its request.
async fn request_approval(caller: &Caller, target: &str, body: &str) -> u64 {
    let answer = post(caller, target, body).await;
    answer.assert_refused(403, "CALL_NEEDS_APPROVAL");
    let (_, rest) = answer.body.split_once("`chancery held show ").unwrap();
    rest.split('`').next().unwrap().parse().unwrap()
}

/// The bodies that have reached the upstream server.
fn executed(deployment: &Deployment) -> Vec<String> {
    let requests = deployment.upstream.requests().into_iter();
    requests
        .map(|it| String::from_utf8(it.body.to_vec()).unwrap())
        .collect()
}
