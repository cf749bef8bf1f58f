//! Authorization is checked on every request and on every message, and a stream ends when its
//! caller loses it.

use std::sync::atomic::Ordering;

use chancery_authority::{AccessDenial, CLUSTER_VERSION, MIN_CLUSTER_VERSION, Role, Roles};
use chancery_credential::{InstanceNumber, SecretHash};
use chancery_server_listener::caller::{Identity, Registration};
use tonic::Code;

use crate::support::{Answer, Credentials, Node, ServiceEvent, call, node::NOW, registry, soon};

const WATCH: &str = "/chancery.v1.RevocationService/Watch";
const MINT: &str = "/chancery.v1.TokenService/Mint";
const MINT_STREAM: &str = "/chancery.v1.TokenService/MintStream";
const WHO_AM_I: &str = "/chancery.v1.PrincipalService/WhoAmI";
const LIST: &str = "/chancery.v1.AgentService/List";

/// An open stream of `credentials` that has answered its one message and is silent from then on.
async fn idle_stream(node: &mut Node, credentials: &Credentials, caller: &str) -> Answer {
    let mut stream = node.connect(credentials).await.call(WATCH).await;
    node.reached(caller, WATCH).await;
    stream.next().await.unwrap();
    stream
}

#[tokio::test]
async fn an_idle_stream_ends_immediately_when_its_key_is_removed() {
    let mut node = Node::start().await;
    let service = node.registry.register_service("shop");
    let mut stream = idle_stream(&mut node, &service, "service:shop").await;

    node.registry.remove(&service);
    node.callers.authorization_changed();

    assert_eq!(stream.refusal().await, "UNKNOWN_KEY");
    assert_eq!(node.next().await, ServiceEvent::Dropped);
}

#[tokio::test]
async fn a_gateway_that_does_not_know_the_cluster_version_is_refused_on_every_call() {
    let mut node = Node::start().await;
    let gateway = node.registry.register_service("edge");
    node.registry.raise_version(MIN_CLUSTER_VERSION);
    // This client declares no version, like a gateway of the previous release.
    let mut stream = idle_stream(&mut node, &gateway, "service:edge").await;
    assert_eq!(
        std::sync::Arc::strong_count(&node.registry.gateway_calls),
        2
    );

    node.registry.raise_version(CLUSTER_VERSION);
    node.callers.authorization_changed();
    assert_eq!(stream.refusal().await, "GATEWAY_TOO_OLD");
    let client = node.connect(&gateway).await;
    let status = client.call(WHO_AM_I).await.status().await;
    assert_eq!(call::reason(&status), "GATEWAY_TOO_OLD");

    for (knows, expected) in [
        (MIN_CLUSTER_VERSION, Code::FailedPrecondition),
        (CLUSTER_VERSION, Code::Ok),
    ] {
        let request = http::Request::post(format!("https://localhost{WHO_AM_I}"))
            .header("content-type", "application/grpc")
            .header("user-agent", format!("chancery-cluster/{knows} tonic/0"));
        let status = client.send(request).await.unwrap().status().await;
        assert_eq!(status.code(), expected, "{knows}");
    }
}

#[tokio::test]
async fn a_suspended_agent_is_cut_off_in_the_middle_of_its_stream() {
    let node = Node::start().await;
    let agent = node.registry.register_agent("one");
    let mut stream = node.connect(&agent).await.begin(MINT_STREAM);
    let mut answers = stream.answer().await;
    stream.send_message(b"first");
    assert_eq!(answers.next().await.unwrap(), "first");

    node.registry.suspend(&agent);
    // Streams were not woken yet: the message itself is checked.
    stream.send_message(b"second");
    let status = answers.next().await.unwrap_err();
    assert_eq!(
        (status.code(), call::reason(&status).as_str()),
        (Code::PermissionDenied, "AGENT_SUSPENDED")
    );

    // The agent cannot begin new requests either, until it is resumed.
    let client = node.connect(&agent).await;
    assert_eq!(
        call::reason(&client.call(MINT).await.status().await),
        "AGENT_SUSPENDED"
    );
    node.registry.register(&agent, registry::agent("one"));
    assert_eq!(client.call(MINT).await.status().await.code(), Code::Ok);
}

#[tokio::test]
async fn a_mint_stream_ends_when_another_run_reserves_its_key() {
    let mut node = Node::start().await;
    let key = Credentials::new();
    let identity = Identity::Agent {
        id: "spiffe://example.org/one".parse().unwrap(),
        instance: Some(InstanceNumber(1)),
    };
    node.registry.register(&key, identity.clone());
    let mut stream = node.connect(&key).await.begin(MINT_STREAM);
    node.reached(&identity.to_string(), MINT_STREAM).await;

    let reserved = Registration {
        identity,
        blocked: None,
        expires_at: None,
        exclusive: Some(SecretHash::of_secret("another run")),
    };
    node.registry.put(&key, reserved);
    stream.send_message(b"mint");
    let status = stream.answer().await.status().await;
    assert_eq!(call::reason(&status), "KEY_COPIED");
    soon(
        "the copy is reported",
        node.registry.copy_reported.notified(),
    )
    .await;
}

#[tokio::test]
async fn the_refusal_of_an_agent_names_its_suspended_owner() {
    let node = Node::start().await;
    let agent = node.registry.register_agent("one");
    let owner = AccessDenial::OwnerSuspended("payments".parse().unwrap());
    let identity = registry::agent("one");
    node.registry.put(
        &agent,
        Registration {
            identity,
            blocked: Some(owner),
            expires_at: None,
            exclusive: None,
        },
    );
    let status = node.connect(&agent).await.call(MINT).await.status().await;
    assert_eq!(call::reason(&status), "OWNER_SUSPENDED");
    assert!(status.message().contains("payments"), "{status}");
}

#[tokio::test]
async fn a_stream_is_not_affected_when_another_caller_loses_authorization() {
    let mut node = Node::start().await;
    let service = node.registry.register_service("shop");
    let other = node.registry.register_service("other");
    let mut stream = idle_stream(&mut node, &service, "service:shop").await;

    node.registry.remove(&other);
    node.callers.authorization_changed();
    // The stream continues until its own caller loses authorization.
    node.registry.lose(|keys| {
        keys.get_mut(&service.thumbprint()).unwrap().blocked = Some(AccessDenial::Suspended);
    });
    node.callers.authorization_changed();
    assert_eq!(stream.refusal().await, "AGENT_SUSPENDED");
}

#[tokio::test]
async fn a_stream_ends_when_its_caller_s_role_is_taken() {
    let mut node = Node::start().await;
    let operator = node.registry.register_operator("eve", &[Role::Auditor]);
    let mut stream = idle_stream(&mut node, &operator, "operator:eve").await;
    node.registry.lose(|keys| {
        keys.get_mut(&operator.thumbprint()).unwrap().identity = Identity::Operator {
            name: "eve".parse().unwrap(),
            roles: Roles::NONE,
        };
    });
    node.callers.authorization_changed();
    assert_eq!(stream.refusal().await, "METHOD_NOT_PERMITTED");
}

#[tokio::test]
async fn a_stream_ends_when_its_key_moves_to_another_principal() {
    let mut node = Node::start().await;
    let credentials = node.registry.register_service("shop");
    let mut stream = idle_stream(&mut node, &credentials, "service:shop").await;
    node.registry.lose(|keys| {
        keys.get_mut(&credentials.thumbprint()).unwrap().identity = registry::service("another");
    });
    node.callers.authorization_changed();
    assert_eq!(stream.refusal().await, "KEY_MOVED");
}

#[tokio::test]
async fn a_stream_ends_when_its_callers_registration_expires() {
    let mut node = Node::start().await;
    let operator = Credentials::new();
    node.registry.put(
        &operator,
        Registration {
            identity: registry::operator("temp", &[Role::Auditor]),
            blocked: None,
            expires_at: Some(NOW + 1),
            exclusive: None,
        },
    );
    let mut stream = idle_stream(&mut node, &operator, "operator:temp").await;
    // Streams are not woken here: the stream wakes by itself when the time has come.
    node.clock.set(NOW + 1);
    assert_eq!(stream.refusal().await, "REGISTRATION_EXPIRED");
    let again = node
        .connect(&operator)
        .await
        .call(WATCH)
        .await
        .status()
        .await;
    assert_eq!(call::reason(&again), "REGISTRATION_EXPIRED");
}

#[tokio::test]
async fn an_idle_stream_ends_at_an_expiry_that_was_set_after_it_opened() {
    let mut node = Node::start().await;
    let service = node.registry.register_service("shop");
    let mut stream = idle_stream(&mut node, &service, "service:shop").await;
    node.registry.lose(|keys| {
        keys.get_mut(&service.thumbprint()).unwrap().expires_at = Some(NOW + 1);
    });
    node.callers.authorization_changed();
    // The first stream is woken before this one opens.
    let _second = idle_stream(&mut node, &service, "service:shop").await;
    node.clock.set(NOW + 1);
    assert_eq!(stream.refusal().await, "REGISTRATION_EXPIRED");
}

#[tokio::test]
async fn a_request_is_refused_if_its_agent_is_suspended_before_its_body_arrives() {
    let mut node = Node::start().await;
    let agent = node.registry.register_agent("one");
    let mut request = node.connect(&agent).await.begin(MINT);
    node.reached("agent:spiffe://example.org/one", MINT).await;

    // The service waits for the message. A message that arrives now is checked before the service
    // gets it.
    node.registry.suspend(&agent);
    request.send_message(b"late");
    assert_eq!(
        node.next().await,
        ServiceEvent::Read(Vec::new(), Some(Code::PermissionDenied))
    );
    assert_eq!(
        call::reason(&request.answer().await.status().await),
        "AGENT_SUSPENDED"
    );
}

#[tokio::test]
async fn a_unary_request_in_progress_completes_after_its_caller_is_removed() {
    let mut node = Node::start().await;
    let operator = node.registry.register_operator("ann", &[Role::Admin]);
    let client = node.connect(&operator).await;
    let request = tokio::spawn(async move { client.call(LIST).await.code });
    node.reached("operator:ann", LIST).await;
    // An operator that removes itself still has to get the response.
    node.registry.remove(&operator);
    node.callers.authorization_changed();
    node.answer.notify_one();
    assert_eq!(soon("the answer", request).await.unwrap(), 200);
}

#[tokio::test]
async fn a_request_is_cancelled_at_its_grpc_timeout() {
    let mut node = Node::start().await;
    let operator = node.registry.register_operator("ann", &[Role::Auditor]);
    let request = http::Request::post(format!("https://localhost{LIST}"))
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "50m");
    let answer = node.connect(&operator).await.send(request).await.unwrap();
    let status = soon("the time limit", answer.status()).await;
    assert_eq!(
        (status.code(), call::reason(&status).as_str()),
        (Code::DeadlineExceeded, "TIME_LIMIT")
    );
    node.reached("operator:ann", LIST).await;
}

#[tokio::test]
async fn a_request_has_one_id_in_the_service_and_in_the_answer() {
    let node = Node::start().await;
    let client = node.connect_as_nobody().await;
    let ask = async |id: Option<&'static str>| {
        let mut request = http::Request::post("https://localhost/grpc.health.v1.Health/Check")
            .header("content-type", "application/grpc");
        if let Some(id) = id {
            request = request.header("x-request-id", id);
        }
        let answer = client.send(request).await.unwrap();
        answer.header("x-request-id").to_owned()
    };
    assert_eq!(ask(Some("0189-mine")).await, "0189-mine");
    assert_eq!(ask(Some("not plain")).await, "0000000000000001-0");
    assert_eq!(ask(None).await, "0000000000000001-1");
    // A refusal also has a request id.
    let refused = client.call(MINT).await;
    assert_eq!(refused.header("x-request-id"), "0000000000000001-2");
}

#[tokio::test]
async fn a_connection_looks_its_key_up_again_only_after_a_write() {
    let node = Node::start().await;
    let credentials = node.registry.register_agent("first");
    let client = node.connect(&credentials).await;
    let caller = async || client.call(WHO_AM_I).await.header("x-caller").to_owned();
    let look_ups = || node.registry.look_ups.load(Ordering::Relaxed);
    assert_eq!(caller().await, "agent:spiffe://example.org/first");
    let before = look_ups();
    assert_eq!(caller().await, "agent:spiffe://example.org/first");
    assert_eq!(look_ups(), before);

    // This write does not raise the generation, as if it only added a role.
    node.registry
        .register(&credentials, registry::agent("second"));
    assert_eq!(caller().await, "agent:spiffe://example.org/second");
    node.registry.remove(&credentials);
    let status = client.call(WHO_AM_I).await.status().await;
    assert_eq!(status.code(), Code::Unauthenticated);
}
