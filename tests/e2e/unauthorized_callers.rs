//! Unauthorized callers, at every method that the descriptors list: they are refused with a reason,
//! and change nothing in the state.

use chancery_client::{Client, Identity, v1};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint_request},
    cluster::{Cluster, short_retries},
    method::{self, Method, reason, refusal},
    peer,
};
use futures::{StreamExt, stream};
use rustls::{AlertDescription, Error as TlsError};
use tonic::Code;
use v1::token_service_client::TokenServiceClient;

/// Asserts that every method refuses the client with this code and a reason, except for those that
/// are `allowed`.
async fn expect_refusals(
    caller: &str,
    client: &Client,
    code: Code,
    allowed: impl Fn(&Method) -> bool,
) {
    for method in method::public() {
        // Skip `JoinPool`, which any key may call. `membership/pools.rs` tests its refusals.
        if allowed(&method) || method.path.ends_with("PoolService/JoinPool") {
            continue;
        }
        let status = refusal(&client.channel().unwrap(), &method)
            .await
            .unwrap_or_else(|| panic!("{caller} was allowed to call {method:?}"));
        assert_eq!(status.code(), code, "{caller} at {method:?}: {status:?}");
        assert!(
            !reason(&status).is_empty(),
            "{caller} at {method:?} gets a reason"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_protected_grpc_method_refuses_unauthorized_callers() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "curious").await;
    let digest = cluster.status(0).await.unwrap().state_digest;

    let stranger = cluster.client(&[0], Some(Identity::generate().unwrap()), short_retries());
    // Enrolment and sign-in accept unregistered keys, because a secret or an identity provider's
    // token authenticates them.
    let begins = |method: &Method| {
        let with_token = [
            "InstanceService/Enrol",
            "PrincipalService/SignIn",
            "PrincipalService/LogIn",
        ];
        with_token.iter().any(|path| method.path.contains(path))
    };
    let either = |method: &Method| begins(method) || method.is_open();
    expect_refusals("a stranger", &stranger, Code::Unauthenticated, either).await;
    let others = |method: &Method| !begins(method);
    expect_refusals("a stranger", &stranger, Code::PermissionDenied, others).await;
    let anonymous = cluster.client(&[0], None, short_retries());
    expect_refusals(
        "anonymous",
        &anonymous,
        Code::Unauthenticated,
        Method::is_open,
    )
    .await;
    let may = [
        "BudgetService/ListBudgetStatuses",
        "BudgetService/ListBudgets",
        "CertificateService/Authorities",
        "CertificateService/Issue",
        "GatewayService/AwaitGateways",
        "GatewayService/ListAccounts",
        "GatewayService/ListConnections",
        "GatewayService/ListRequirements",
        "InstanceService/ConfirmPerson",
        "TokenService/Exchange",
        "TokenService/Nonce",
        "TokenService/Mint",
        "TokenService/MintStream",
        "RevocationService/AwaitEnforced",
        "RevocationService/Revoke",
        "KeyService/List",
        "MembershipService/ListMembers",
        "PoolService/GetReplica",
        "PrincipalService/ListSignIns",
        "PrincipalService/WhoAmI",
        "TrustDomainService/Bundles",
    ];
    let client = agent.at(&cluster, &[0]);
    expect_refusals("an agent", &client, Code::PermissionDenied, |method| {
        may.iter().any(|may| method.path.ends_with(may))
    })
    .await;

    // After its suspension the agent is refused at every method that needs authentication.
    suspend(&cluster, &agent.id);
    let client = agent.at(&cluster, &[0]);
    let needs_registration = |it: &&Method| !it.is_open() && !it.path.ends_with("/JoinPool");
    for method in method::public().iter().filter(needs_registration) {
        let status = refusal(&client.channel().unwrap(), method).await.unwrap();
        assert_eq!(
            status.code(),
            Code::PermissionDenied,
            "{method:?}: {status}"
        );
        // Enrolment methods check the secret or token first, so their reason codes differ.
        let expected = match method.path.rsplit_once('/') {
            Some((_, "Enrol")) => "ENROLMENT_UNKNOWN",
            Some((_, "EnrolByPlatform" | "SignIn" | "LogIn")) => "PLATFORM_TOKEN_INVALID",
            _ => "AGENT_SUSPENDED",
        };
        assert_eq!(reason(&status), expected, "{method:?}: {status}");
    }
    resume(&cluster, &agent.id);
    let after = cluster.status(0).await.unwrap().state_digest;
    assert_ne!(after, digest, "the suspension is part of the state");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_calls_do_not_change_the_state() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "curious").await;
    let before = cluster.status(0).await.unwrap().state_digest;
    let stranger = cluster.client(&[0], Some(Identity::generate().unwrap()), short_retries());
    let anonymous = cluster.client(&[0], None, short_retries());
    for client in [stranger, anonymous, agent.at(&cluster, &[0])] {
        for method in method::public() {
            let _ = refusal(&client.channel().unwrap(), &method).await;
        }
    }
    assert_eq!(cluster.status(0).await.unwrap().state_digest, before);
}

/// Whether the status comes from a service, not from the transport.
fn is_from_service(status: &tonic::Status) -> bool {
    std::error::Error::source(status).is_none()
}

/// The port for nodes closes the connections of unknown keys before any method is reached.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_peer_key_reaches_no_method_between_nodes() {
    let cluster = Cluster::of(3).await;
    let before = cluster.status(0).await.unwrap().state_digest;
    let strange = Identity::generate().unwrap().private_key_pem().to_string();
    let operator = cluster.operator_identity().private_key_pem().to_string();
    for key in [&strange, &operator] {
        for node in &cluster.nodes {
            let error = peer::handshake(&node.peer(), key).await.unwrap_err();
            assert_eq!(
                error,
                TlsError::AlertReceived(AlertDescription::AccessDenied)
            );
            for method in method::between_nodes() {
                let status = refusal(&peer::channel(&node.peer(), key), &method)
                    .await
                    .unwrap_or_else(|| panic!("an unknown key was allowed to call {method:?}"));
                assert!(!is_from_service(&status), "{method:?}: {status:?}");
            }
        }
    }
    // With a node's key the same calls reach the services.
    let key = cluster.nodes[1].directory().join("peer.key");
    let key = std::fs::read_to_string(key).unwrap();
    peer::handshake(&cluster.nodes[0].peer(), &key)
        .await
        .unwrap();
    for method in method::between_nodes() {
        let channel = peer::channel(&cluster.nodes[0].peer(), &key);
        let status = refusal(&channel, &method).await.unwrap();
        assert!(is_from_service(&status), "{method:?}: {status:?}");
    }
    assert_eq!(cluster.status(0).await.unwrap().state_digest, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_gets_no_token_beyond_its_grant() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "modest").await;
    Agent::register(&cluster, "another").await;
    let client = agent.at(&cluster, &[0]);
    let cases: [(&str, v1::MintRequest); 5] = [
        (
            "OTHER_AGENT",
            v1::MintRequest {
                agent: "spiffe://test.example/another".into(),
                ..mint_request()
            },
        ),
        (
            "NOT_GRANTED",
            v1::MintRequest {
                scopes: vec!["admin:all".into()],
                ..mint_request()
            },
        ),
        (
            "NOT_GRANTED",
            v1::MintRequest {
                audience: "https://other.example/v1".into(),
                ..mint_request()
            },
        ),
        (
            "TTL_OVER_CAP",
            v1::MintRequest {
                ttl_seconds: 3600,
                ..mint_request()
            },
        ),
        (
            "BEARER_NOT_GRANTED",
            v1::MintRequest {
                bearer: true,
                ..mint_request()
            },
        ),
    ];
    let before = cluster.status(0).await.unwrap().state_digest;
    let mut stream = client.mint_stream().await.unwrap();
    for (expected, request) in cases {
        let refused = client.mint(request.clone()).await.unwrap_err();
        assert_eq!(refused.reason(), Some(expected), "{refused}");
        stream.send(request).await.unwrap();
        let (_, refused) = stream.receive().await.unwrap();
        assert_eq!(refused.unwrap_err().reason, expected, "over a stream");
    }
    assert!(client.mint(mint_request()).await.is_ok());
    stream.send(mint_request()).await.unwrap();
    let (_, minted) = stream.receive().await.unwrap();
    assert!(minted.is_ok(), "a refusal does not end the stream");
    assert_eq!(cluster.status(0).await.unwrap().state_digest, before);
}

/// Runs `suspend` or `resume` for an agent, as the operator.
fn verb(cluster: &Cluster, verb: &str, agent: &str) {
    chancery_tests::chancery::succeed(
        &cluster.path(),
        &[
            verb,
            "agent",
            agent,
            "--profile",
            "profile",
            "--reason",
            "a test",
        ],
    );
}

fn suspend(cluster: &Cluster, agent: &str) {
    verb(cluster, "suspend", agent);
}

fn resume(cluster: &Cluster, agent: &str) {
    verb(cluster, "resume", agent);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mint_stream_ends_when_its_agent_is_suspended() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "streaming").await;
    let mut stream = agent.at(&cluster, &[0]).mint_stream().await.unwrap();
    stream.send(mint_request()).await.unwrap();
    let (_, minted) = stream.receive().await.unwrap();
    assert!(minted.is_ok());

    suspend(&cluster, &agent.id);
    // The stream ends although nothing is sent on it.
    let ended = stream.receive().await.unwrap_err();
    assert_eq!(ended.reason(), Some("AGENT_SUSPENDED"), "{ended}");
}

/// Covers every method with a response stream that services may call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_ends_when_its_service_is_removed() {
    let cluster = Cluster::of(1).await;
    let of_others = ["MintStream", "BackupService/Create", "WatchConfiguration"];
    let streams: Vec<Method> = method::public()
        .into_iter()
        .filter(|method| method.streams && !of_others.iter().any(|it| method.path.ends_with(it)))
        .collect();
    assert!(!streams.is_empty());
    for (number, method) in streams.iter().enumerate() {
        let name = format!("watcher-{number}");
        let channel = service(&cluster, &name).channel().unwrap();
        let mut client = tonic::client::Grpc::new(channel);
        client.ready().await.unwrap();
        let path = method.path.parse().unwrap();
        let codec = tonic_prost::ProstCodec::<(), ()>::default();
        let rest = if method.takes_stream {
            stream::pending().left_stream()
        } else {
            stream::empty().right_stream()
        };
        let request = tonic::Request::new(stream::once(async {}).chain(rest));
        let answers = client.streaming(request, path, codec).await;
        let mut stream = answers.unwrap().into_inner();
        assert!(stream.message().await.unwrap().is_some(), "{method:?}");

        let remove = [
            "service",
            "remove",
            &name,
            "--profile",
            "profile",
            "--reason",
            "a test",
        ];
        chancery_tests::chancery::succeed(&cluster.path(), &remove);
        let ended = loop {
            match stream.message().await {
                Ok(Some(())) => {}
                Ok(None) => panic!("{method:?} ended without a reason"),
                Err(status) => break status,
            }
        };
        assert_eq!(reason(&ended), "UNKNOWN_KEY", "{method:?}: {ended}");
    }
}

/// Registers a service for [`AUDIENCE`], and returns its client.
fn service(cluster: &Cluster, name: &str) -> Client {
    let identity = Identity::generate().unwrap();
    let key = cluster.path().join(format!("{name}.pub"));
    let public = base64::Engine::encode(
        &base64::engine::general_purpose::STANDARD,
        identity.public_key(),
    );
    let public = format!("-----BEGIN PUBLIC KEY-----\n{public}\n-----END PUBLIC KEY-----\n");
    std::fs::write(&key, public).unwrap();
    chancery_tests::chancery::succeed(
        &cluster.path(),
        &[
            "service",
            "add",
            name,
            "--audience",
            AUDIENCE,
            "--public-key",
            key.to_str().unwrap(),
            "--profile",
            "profile",
        ],
    );
    cluster.client(&[0], Some(identity), short_retries())
}

/// Operators may verify tokens for every audience, services only for their own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_verifies_for_its_own_audiences_only() {
    let cluster = Cluster::of(1).await;
    let service = service(&cluster, "ledger").channel().unwrap();
    let request = |audience: &str| v1::VerifyRequest {
        token: "no token".to_owned(),
        audience: audience.to_owned(),
        ..v1::VerifyRequest::default()
    };
    let own = TokenServiceClient::new(service.clone())
        .verify(request(AUDIENCE))
        .await
        .unwrap();
    assert_eq!(
        own.into_inner().verdict(),
        v1::verify_response::Verdict::Refused
    );
    let other = TokenServiceClient::new(service)
        .verify(request("https://other.example"))
        .await
        .unwrap_err();
    assert_eq!(reason(&other), "OTHER_AUDIENCE");
}
