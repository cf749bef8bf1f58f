//! Messages between members: who reaches a handler, and what the sender gets.

use std::{sync::Arc, time::Duration};

use chancery_authority::Command;
use chancery_credential::{NodeNumber, PeerPublicKey};
use chancery_wire::peer as pb;
use tonic::{Code, Status};

use super::{
    cluster::{Cluster, TIMEOUT, new_peer_key},
    strangers::{connect, refusal},
};
use crate::{PeerContext, PeerHandler, PeerHandlers, PeerIdentity, SendError};

/// The message type for these tests. The choice is arbitrary.
type Message = pb::FindStatusListRequest;

/// The `number` of a message that is never answered.
const HANGS: u32 = 1;

/// A test handler that returns the sender's and receiver's node numbers, if it has a read lease.
struct Echo;

#[tonic::async_trait]
impl PeerHandler<Message> for Echo {
    async fn handle(
        &self,
        context: PeerContext<'_>,
        message: Message,
    ) -> Result<pb::FindStatusListResponse, Status> {
        if message.number == HANGS {
            std::future::pending::<()>().await;
        }
        context.require_read_lease()?;
        let list = pb::StatusList {
            revision: 0,
            compressed: format!("{} to {}", context.from, context.to).into(),
        };
        Ok(pb::FindStatusListResponse { list: Some(list) })
    }
}

/// Node 1 has no handlers. Node 2 has [`Echo`], and a read lease.
async fn two_nodes() -> Cluster {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.handlers = || PeerHandlers::default().with(Arc::new(Echo));
    cluster.join(2).await;
    cluster.nodes[&2].renew_lease_now(TIMEOUT).await.unwrap();
    cluster
}

fn status<T: std::fmt::Debug>(result: Result<T, SendError>) -> Status {
    match result {
        Err(SendError::Status(status)) => status,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_gets_the_sender_and_its_response_or_error_is_returned() {
    let cluster = two_nodes().await;
    let send = || cluster.nodes[&1].send(NodeNumber(2), Message::default(), TIMEOUT);
    assert_eq!(send().await.unwrap().list.unwrap().compressed, "1 to 2");

    cluster.nodes[&2].release_leadership_and_leases().await;
    let error = send().await.unwrap_err();
    assert_eq!(error.to_string(), "the node's state may be stale");
    assert_eq!(status::<()>(Err(error)).code(), Code::Unavailable);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_delivered_even_if_the_runtime_that_sent_the_first_message_is_stalled() {
    let cluster = two_nodes().await;
    let send = || cluster.nodes[&1].send(NodeNumber(2), Message::default(), TIMEOUT);
    // A current-thread runtime runs its tasks only inside `block_on`. After the first send, it
    // therefore simulates an overloaded runtime.
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let stalled = builder.enable_all().build().unwrap();
    let first = tokio::task::block_in_place(|| stalled.block_on(send()));
    let second = send().await;
    stalled.shutdown_background();
    first.unwrap();
    second.unwrap();
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_message_without_a_handler_returns_unimplemented() {
    let cluster = two_nodes().await;
    let other_kind = pb::RedeemRequest::default();
    let sent = cluster.nodes[&1].send(NodeNumber(2), other_kind, TIMEOUT);
    assert_eq!(status(sent.await).code(), Code::Unimplemented);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_sent_to_a_node_that_is_not_a_member() {
    let cluster = Cluster::bootstrapped().await;
    let sent = cluster.nodes[&1].send(NodeNumber(9), Message::default(), TIMEOUT);
    assert_eq!(
        sent.await.unwrap_err().to_string(),
        "the node is not a member of the cluster"
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handler_that_hangs_costs_the_sender_only_its_timeout() {
    let cluster = two_nodes().await;
    let message = Message {
        number: HANGS,
        ..Message::default()
    };
    let sent = cluster.nodes[&1].send(NodeNumber(2), message, Duration::from_millis(100));
    match tokio::time::timeout(TIMEOUT, sent).await.unwrap() {
        Err(SendError::Timeout) => {}
        // gRPC enforces the same deadline, and may be first.
        other => assert_eq!(status(other).code(), Code::Cancelled),
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_peer_key_reaches_no_handler() {
    let mut cluster = two_nodes().await;
    cluster.join(3).await;
    cluster.caught_up(2).await;
    let old_key = connect(&cluster, &cluster.machines[&3].key, 2).await;
    let node = NodeNumber(3);
    let new_key = PeerIdentity::from_pkcs8(&new_peer_key()).unwrap();
    let peer_key = PeerPublicKey::from_spki(new_key.spki()).unwrap();
    for command in [
        Command::RevokeNode(node),
        Command::ReadmitNode { node, peer_key },
    ] {
        cluster.command(2, command).await.unwrap().verdict.unwrap();
    }
    let refused = refusal::<Message>(&old_key, 3).await;
    assert_eq!(refused.code(), Code::PermissionDenied, "{refused}");
    assert!(refused.message().contains("replaced"), "{refused}");
    cluster.end().await;
}
