//! A node that is not registered gets nothing, and a registered one acts only in its own name.

use bytes::Bytes;
use chancery_authority::{Actor, Command, Evidence, Meta};
use chancery_credential::{NodeNumber, Revision};
use chancery_wire::peer as pb;
use tonic::{Code, Status};

use super::cluster::{Cluster, TIMEOUT, eventually, new_peer_key, owner};
use crate::{
    Clocks, Departure, MembershipChange, PeerMessage, SystemClocks, codec,
    peer_service::listener::HANDSHAKES,
    peers::limits::HANDSHAKE_LIMIT,
    peers::{
        dialer::{Dialer, Lane, PeerClient},
        limits::MAX_GROUP_COMMANDS,
        tls::PeerIdentity,
    },
};

/// A connection to node `to` with the key `pkcs8`, over links that are never cut.
pub(super) async fn connect(cluster: &Cluster, pkcs8: &[u8], to: u64) -> PeerClient {
    let identity = PeerIdentity::from_pkcs8(pkcs8).unwrap();
    let wire = cluster.board.listen(99, None).await;
    let dialer = Dialer::new(identity, wire);
    dialer
        .client(
            NodeNumber(to),
            &cluster.machines[&to].record(),
            Lane::Control,
        )
        .unwrap()
}

fn question(from: u64) -> pb::ProveFreshRequest {
    let wall_ms = crate::Clocks::wall_ms(&crate::SystemClocks);
    pb::ProveFreshRequest {
        from,
        wall_ms,
        state_digest: None,
        report: Some(report()),
        disk_full: false,
        knows_version: chancery_authority::CLUSTER_VERSION,
        outdated_gateways: Vec::new(),
        heartbeat_wait_ms: 0,
        is_stale: false,
        refused: None,
    }
}

fn report() -> pb::Report {
    let process = pb::Process {
        incarnation: 1,
        start: 99,
        random: 1,
    };
    pb::Report {
        process: Some(process),
        applied: 0,
        verifiers: None,
        gateways: None,
        fingerprint: None,
    }
}

/// The error that an empty message in the name of node `from` gets.
pub(super) async fn refusal<M: PeerMessage + Default>(client: &PeerClient, from: u64) -> Status {
    let mut message = M::default();
    message.set_sender(NodeNumber(from));
    let response = M::call(client.clone(), tonic::Request::new(message)).await;
    response.err().expect("the message is refused")
}

/// Calls a range of peer RPCs in the name of node `from`, and returns each one's name and error.
async fn every_call(client: &mut PeerClient, from: u64) -> Vec<(&'static str, Status)> {
    let vote = pb::VoteRequest {
        from,
        ..Default::default()
    };
    let transfer = pb::TransferLeaderRequest {
        from,
        ..Default::default()
    };
    let append = futures::stream::iter([pb::AppendRequest {
        from,
        ..Default::default()
    }]);
    let chunks = futures::stream::iter([pb::SnapshotChunk {
        from,
        part: Some(pb::snapshot_chunk::Part::Rows(pb::SnapshotRows::default())),
    }]);
    let proposal = pb::ProposeRequest {
        from,
        proposal: Bytes::new(),
        ..Default::default()
    };
    let applied = pb::ReportAppliedRequest {
        from,
        report: Some(report()),
        ended_in: Some(1),
    };
    let awaited = pb::AwaitEnforcedRequest {
        from,
        ..Default::default()
    };
    let change = pb::ChangeMembershipRequest {
        from,
        change: Some(pb::change_membership_request::Change::Promote(from)),
        look_only: false,
    };
    let probe = pb::ProbeVotersRequest {
        from,
        members: Vec::new(),
    };
    let call_back = pb::CallBackRequest { from };
    let append = match client.append(append).await {
        Ok(answers) => match answers.into_inner().message().await {
            Ok(answer) => panic!("an append was answered: {answer:?}"),
            Err(status) => status,
        },
        Err(status) => status,
    };
    vec![
        ("Append", append),
        ("Vote", client.vote(vote).await.unwrap_err()),
        ("PreVote", client.pre_vote(vote).await.unwrap_err()),
        (
            "TransferLeader",
            client.transfer_leader(transfer).await.unwrap_err(),
        ),
        (
            "InstallSnapshot",
            client.install_snapshot(chunks).await.unwrap_err(),
        ),
        (
            "ProveFresh",
            client.prove_fresh(question(from)).await.unwrap_err(),
        ),
        (
            "ReportApplied",
            client.report_applied(applied).await.unwrap_err(),
        ),
        (
            "AwaitEnforced",
            client.await_enforced(awaited).await.unwrap_err(),
        ),
        ("Propose", client.propose(proposal).await.unwrap_err()),
        (
            "ChangeMembership",
            client.change_membership(change).await.unwrap_err(),
        ),
        ("ProbeVoters", client.probe_voters(probe).await.unwrap_err()),
        ("CallBack", client.call_back(call_back).await.unwrap_err()),
        ("Redeem", refusal::<pb::RedeemRequest>(client, from).await),
        (
            "FindStatusList",
            refusal::<pb::FindStatusListRequest>(client, from).await,
        ),
        (
            "ShareActivity",
            refusal::<pb::ShareActivityRequest>(client, from).await,
        ),
        ("Forward", refusal::<pb::ForwardRequest>(client, from).await),
        (
            "StoreCalls",
            refusal::<pb::StoreCallsRequest>(client, from).await,
        ),
        (
            "FindCalls",
            refusal::<pb::FindCallsRequest>(client, from).await,
        ),
        (
            "ReadCalls",
            refusal::<pb::ReadCallsRequest>(client, from).await,
        ),
        (
            "FindPreview",
            refusal::<pb::FindPreviewRequest>(client, from).await,
        ),
        (
            "ReadSpending",
            refusal::<pb::ReadSpendingRequest>(client, from).await,
        ),
        (
            "GetHandovers",
            refusal::<pb::GetHandoversRequest>(client, from).await,
        ),
        (
            "ListLogFiles",
            refusal::<pb::ListLogFilesRequest>(client, from).await,
        ),
        (
            "ReadLogFile",
            refusal::<pb::ReadLogFileRequest>(client, from).await,
        ),
        ("TailLog", refusal::<pb::TailLogRequest>(client, from).await),
        (
            "FetchSharedKeys",
            refusal::<pb::FetchSharedKeysRequest>(client, from).await,
        ),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_with_an_unknown_key_gets_nothing() {
    let cluster = Cluster::bootstrapped().await;
    let before = cluster.nodes[&1].state_digest();
    let mut stranger = connect(&cluster, &new_peer_key(), 1).await;
    for (call, status) in every_call(&mut stranger, 1).await {
        // The connection was closed before any service could answer.
        let hung_up = matches!(
            status.code(),
            Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled
        );
        assert!(hung_up, "{call}: {status}");
    }
    assert_eq!(cluster.nodes[&1].state_digest(), before);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_rpcs_that_claim_another_nodes_number_are_denied() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    let before = cluster.nodes[&1].state_digest();
    let mut liar = connect(&cluster, &cluster.machines[&2].key, 1).await;
    for (call, status) in every_call(&mut liar, 1).await {
        assert_eq!(status.code(), Code::PermissionDenied, "{call}: {status}");
    }
    // The same connection is accepted with its own number.
    liar.prove_fresh(question(2)).await.unwrap();
    assert_eq!(cluster.nodes[&1].state_digest(), before);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connecting_to_a_peer_fails_if_its_key_is_not_the_pinned_key() {
    let cluster = Cluster::bootstrapped().await;
    let identity = PeerIdentity::from_pkcs8(&cluster.machines[&1].key).unwrap();
    let dialer = Dialer::new(identity, cluster.board.listen(99, None).await);
    let mut record = cluster.machines[&1].record();
    record.peer_public_key = PeerIdentity::from_pkcs8(&new_peer_key())
        .unwrap()
        .spki()
        .to_vec();
    let mut client = dialer
        .client(NodeNumber(1), &record, Lane::Control)
        .unwrap();
    let status = client.prove_fresh(question(1)).await.unwrap_err();
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_cannot_forward_commands_as_another_node_or_as_the_bootstrap_actor() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    let mut client = connect(&cluster, &cluster.machines[&2].key, 1).await;
    let command = owner("forwarded");
    let meta = |actor: Actor| Meta {
        actor,
        evidence: Evidence::RegisteredKey(chancery_credential::KeyThumbprint::of_spki(
            b"the root operator's key",
        )),
        via: NodeNumber(1),
        authorised_at: Revision(1),
        reason: String::new(),
        request: cluster.request(),
        digest: codec::command_digest(&command),
        is_from_files: false,
    };
    for actor in [Actor::Node(NodeNumber(1)), Actor::Bootstrap] {
        let proposal = codec::encode_proposal(&command, &meta(actor.clone()));
        let answer = client
            .propose(pb::ProposeRequest {
                from: 2,
                proposal,
                retried: false,
                awaited: false,
                knows_no_room: true,
                within_ms: 0,
            })
            .await
            .unwrap();
        let outcome = answer.into_inner().outcome.unwrap();
        assert!(
            matches!(outcome, pb::propose_response::Outcome::Refused(_)),
            "{actor}"
        );
    }

    // A forwarded command is recorded with the node that forwarded it, whatever the command claims.
    let operator = Actor::Operator("root".parse().unwrap());
    let proposal = codec::encode_proposal(&command, &meta(operator));
    let answer = client
        .propose(pb::ProposeRequest {
            from: 2,
            proposal,
            retried: false,
            awaited: false,
            knows_no_room: true,
            within_ms: 0,
        })
        .await
        .unwrap();
    let Some(pb::propose_response::Outcome::Decided(bytes)) = answer.into_inner().outcome else {
        panic!("it was not taken");
    };
    assert!(codec::decode_outcome(bytes).unwrap().verdict.is_ok());
    assert!(cluster.knows_owner(1, "forwarded"));
    cluster.end().await;
}

/// A committed vote for `node` in a future term.
fn elected(node: u64) -> chancery_wire::log::Vote {
    chancery_wire::log::Vote {
        leader: Some(chancery_wire::log::LeaderId { term: 99, node }),
        committed: true,
    }
}

/// Makes each RPC in which `from` can claim to lead, with a vote for `named`. Returns the errors.
async fn every_claim_to_lead(
    client: &mut PeerClient,
    from: u64,
    named: u64,
) -> Vec<(&'static str, Status)> {
    let append = pb::AppendRequest {
        from,
        vote: Some(elected(named)),
        ..Default::default()
    };
    let vote = pb::VoteRequest {
        from,
        vote: Some(elected(named)),
        ..Default::default()
    };
    let transfer = pb::TransferLeaderRequest {
        from,
        from_leader: Some(elected(named)),
        to: 1,
        ..Default::default()
    };
    let header = pb::SnapshotHeader {
        vote: Some(elected(named)),
        last_log_id: Some(chancery_wire::log::LogId {
            leader: Some(chancery_wire::log::LeaderId { term: 1, node: 1 }),
            index: 1_000,
        }),
        membership: Some(chancery_wire::log::StoredMembership {
            log_id: None,
            membership: Some(chancery_wire::log::Membership::default()),
        }),
        state_digest: Bytes::from_static(&[0; 32]),
        rows: 0,
    };
    let header = pb::SnapshotChunk {
        from,
        part: Some(pb::snapshot_chunk::Part::Header(header)),
    };
    let append = client.append(futures::stream::iter([append])).await;
    let mut answers = append.unwrap().into_inner();
    let header = futures::stream::iter([header]);
    vec![
        ("Append", answers.message().await.unwrap_err()),
        ("Vote", client.vote(vote).await.unwrap_err()),
        ("PreVote", client.pre_vote(vote).await.unwrap_err()),
        (
            "TransferLeader",
            client.transfer_leader(transfer).await.unwrap_err(),
        ),
        (
            "InstallSnapshot",
            client.install_snapshot(header).await.unwrap_err(),
        ),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_claims_from_a_learner_or_in_another_nodes_name_are_refused() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    let term = cluster.nodes[&1].status().term;
    let mut learner = connect(&cluster, &cluster.machines[&2].key, 1).await;
    let claims = [("a learner as itself", 2), ("a learner as the leader", 1)];
    for (claim, named) in claims {
        for (call, status) in every_claim_to_lead(&mut learner, 2, named).await {
            assert_eq!(
                status.code(),
                Code::PermissionDenied,
                "{claim}, {call}: {status}"
            );
        }
    }
    cluster.promote(2).await;
    let mut voter = connect(&cluster, &cluster.machines[&2].key, 1).await;
    for (call, status) in every_claim_to_lead(&mut voter, 2, 1).await {
        assert_eq!(
            status.code(),
            Code::PermissionDenied,
            "a voter, {call}: {status}"
        );
    }
    assert_eq!(
        cluster.nodes[&1].status().term,
        term,
        "no claim was accepted"
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_append_ends_the_stream_with_invalid_argument() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    let mut client = connect(&cluster, &cluster.machines[&2].key, 1).await;
    // An append without a vote.
    let requests = futures::stream::iter([pb::AppendRequest {
        from: 2,
        ..Default::default()
    }]);
    let mut answers = client.append(requests).await.unwrap().into_inner();
    let status = answers.message().await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn half_a_snapshot_is_never_installed() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    let before = cluster.nodes[&2].state_digest();
    let mut client = connect(&cluster, &cluster.machines[&1].key, 2).await;
    let chunk = |part| pb::SnapshotChunk {
        from: 1,
        part: Some(part),
    };
    let log_id = Some(chancery_wire::log::LogId {
        leader: Some(chancery_wire::log::LeaderId { term: 1, node: 1 }),
        index: 1_000,
    });
    let header = pb::SnapshotHeader {
        vote: Some(chancery_wire::log::Vote {
            leader: Some(chancery_wire::log::LeaderId { term: 1, node: 1 }),
            committed: true,
        }),
        last_log_id: log_id,
        membership: Some(chancery_wire::log::StoredMembership {
            log_id: None,
            membership: Some(chancery_wire::log::Membership::default()),
        }),
        state_digest: Bytes::from_static(&[0; 32]),
        rows: 0,
    };
    let header = chunk(pb::snapshot_chunk::Part::Header(header));
    let trailer = chunk(pb::snapshot_chunk::Part::Trailer(pb::SnapshotTrailer {
        rows: 3,
        sha256: Bytes::from_static(&[0; 32]),
    }));
    for chunks in [
        vec![header.clone()],
        vec![header.clone(), trailer.clone()],
        vec![trailer],
    ] {
        let call = client.install_snapshot(futures::stream::iter(chunks));
        let answer = tokio::time::timeout(TIMEOUT, call).await.unwrap();
        assert!(answer.is_err());
    }
    assert_eq!(cluster.nodes[&2].state_digest(), before);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unfinished_handshakes_hold_up_no_other_peer() {
    let cluster = Cluster::bootstrapped().await;
    let address = cluster.machines[&1].address.clone();
    let mut silent = Vec::new();
    for _ in 0..200 {
        silent.push(tokio::net::TcpStream::connect(&address).await.unwrap());
    }
    let mut client = connect(&cluster, &cluster.machines[&1].key, 1).await;
    client.prove_fresh(question(1)).await.unwrap();
    // The oldest connections were closed to make room, and not for being slow.
    let mut oldest = silent.swap_remove(0);
    let mut rest = Vec::new();
    let read = tokio::io::AsyncReadExt::read_to_end(&mut oldest, &mut rest);
    tokio::time::timeout(TIMEOUT, read).await.unwrap().unwrap();
    drop(silent);
    cluster.end().await;
}

/// Closing the connection frees everything that the peer holds: streams, partial messages and the
/// snapshot permit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_peer_is_disconnected() {
    let mut cluster = Cluster::of_three().await;
    let through = cluster.leader_among(3).await;
    cluster.stop(3).await;
    let mut client = connect(&cluster, &cluster.machines[&3].key, through).await;
    let stream = client.append(futures::stream::pending()).await.unwrap();
    let mut held = stream.into_inner();

    let (node, how) = (NodeNumber(3), Departure::Lost);
    cluster
        .command(through, Command::RetireNode(node))
        .await
        .unwrap();
    let remove = MembershipChange::Remove(node, how);
    eventually("out of the membership", async || {
        let leader = &cluster.nodes[&through];
        let _ = leader.change_membership(remove, TIMEOUT).await;
        leader
            .status()
            .members
            .iter()
            .all(|member| member.number != node)
    })
    .await;
    let ended = tokio::time::timeout(TIMEOUT, held.message()).await.unwrap();
    assert!(!matches!(ended, Ok(Some(_))), "{ended:?}");
    cluster.end().await;
}

/// Connects to `to` from the source address `127.0.0.<host>`.
async fn connect_from(host: u8, to: &str) -> tokio::net::TcpStream {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    socket.connect(to.parse().unwrap()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handshake_flood_evicts_no_handshake_from_another_address() {
    let cluster = Cluster::bootstrapped().await;
    let address = cluster.machines[&1].address.clone();
    loop {
        let began = SystemClocks.boot();
        let slow = connect_from(1, &address).await;
        let mut flood = Vec::new();
        for _ in 0..2 * HANDSHAKES {
            flood.push(connect_from(2, &address).await);
        }
        let mut rest = Vec::new();
        let read = tokio::io::AsyncReadExt::read_to_end(&mut flood[0], &mut rest);
        tokio::time::timeout(TIMEOUT, read).await.unwrap().unwrap();
        let slow = slow.into_std().unwrap();
        let read = slow.peek(&mut [0]).map_err(|error| error.kind());
        // On a very slow machine the connection may have been closed for its slowness.
        let taken = SystemClocks.boot().since(began).unwrap();
        if taken < HANDSHAKE_LIMIT {
            assert_eq!(read, Err(std::io::ErrorKind::WouldBlock));
            break;
        }
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_batch_that_is_spoofed_or_too_large_is_refused_entirely() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    let mut client = connect(&cluster, &cluster.machines[&2].key, 1).await;
    let from = |from| pb::ProposeRequest {
        from,
        ..Default::default()
    };
    for (commands, code) in [
        (vec![from(2), from(1)], Code::PermissionDenied),
        (vec![from(2); MAX_GROUP_COMMANDS + 1], Code::InvalidArgument),
    ] {
        let refused = client.propose_group(pb::ProposeGroupRequest { commands });
        assert_eq!(refused.await.unwrap_err().code(), code);
    }
    cluster.end().await;
}
