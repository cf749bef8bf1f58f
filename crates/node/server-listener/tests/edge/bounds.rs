//! No caller uses more than its quota.

use std::time::Duration;

use chancery_authority::Role;
use chancery_server_listener::caller::{Quota, Quotas};
use chancery_server_listener::listener::Limits;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tonic::Code;

use crate::support::{
    Client, Credentials, Http1, Node, ServiceEvent, Settings, call, registry, soon,
};

const WATCH: &str = "/chancery.v1.RevocationService/Watch";
const CHECK: &str = "/chancery.v1.RevocationService/Check";
const LIST_CHANGES: &str = "/chancery.v1.RevocationService/ListChanges";
const CHECK_STREAM: &str = "/chancery.v1.RevocationService/CheckStream";
const LIST_MEMBERS: &str = "/chancery.v1.MembershipService/ListMembers";
const HEALTH: &str = "/grpc.health.v1.Health/Check";
const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";

async fn bounded(bounds: Quotas) -> Node {
    Node::with(Settings {
        bounds,
        ..Settings::default()
    })
    .await
}

async fn limited(limits: Limits) -> Node {
    Node::with(Settings {
        limits,
        ..Settings::default()
    })
    .await
}

#[tokio::test]
async fn too_many_streams_of_one_principal_are_refused_on_whatever_connection() {
    let mut node = bounded(Quotas {
        streams: Quota {
            principal: 2,
            ..Quotas::default().streams
        },
        ..Quotas::default()
    })
    .await;
    let shop = node.registry.register_service("shop");
    let other = node.registry.register_service("other");
    let first = node.connect(&shop).await.call(WATCH).await;
    let _second = node.connect(&shop).await.call(WATCH).await;

    let status = node.connect(&shop).await.call(WATCH).await.status().await;
    assert_eq!(status.code(), Code::ResourceExhausted);
    assert_eq!(call::reason(&status), "TOO_MANY_IN_FLIGHT");
    assert_eq!(node.connect(&other).await.call(WATCH).await.code, 200);

    // A slot is free as soon as the service's own stream is gone.
    drop(first);
    while node.next().await != ServiceEvent::Dropped {}
    soon("the slot", async {
        while node
            .connect(&shop)
            .await
            .call(WATCH)
            .await
            .headers
            .contains_key("grpc-status")
        {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// Each of these streams can hold a large message that has not arrived completely.
#[tokio::test]
async fn batch_streams_have_their_own_quota() {
    let mut node = bounded(Quotas {
        batches: Quota {
            principal: 1,
            ..Quotas::default().batches
        },
        ..Quotas::default()
    })
    .await;
    let shop = node.registry.register_service("shop");
    let first = node.connect(&shop).await.begin(CHECK_STREAM);
    node.reached("service:shop", CHECK_STREAM).await;
    let second = node.connect(&shop).await.call(CHECK_STREAM).await;
    let status = second.status().await;
    assert_eq!(call::reason(&status), "TOO_MANY_IN_FLIGHT");
    assert!(status.message().contains("batch streams"), "{status}");
    assert_eq!(node.connect(&shop).await.call(WATCH).await.code, 200);
    drop(first);
}

/// Each of these requests can hold a large response that nobody reads, over gRPC and over HTTPS.
#[tokio::test]
async fn list_pages_hold_a_separate_quota_until_they_are_read() {
    let mut node = bounded(Quotas {
        pages: Quota {
            principal: 1,
            ..Quotas::default().pages
        },
        ..Quotas::default()
    })
    .await;
    let shop = node.registry.register_service("shop");
    let other = node.registry.register_service("other");
    let first = node.connect(&shop).await.begin(LIST_CHANGES);
    node.reached("service:shop", LIST_CHANGES).await;

    let client = node.connect(&shop).await;
    let status = client.call(LIST_CHANGES).await.status().await;
    assert_eq!(call::reason(&status), "TOO_MANY_IN_FLIGHT");
    assert!(status.message().contains("list pages"), "{status}");
    let request = http::Request::get("https://localhost/v1/revocations");
    assert_eq!(client.send(request).await.unwrap().code, 429);

    // Other requests have slots of their own, and so have other callers.
    let status = client.call(CHECK).await.status().await;
    assert_eq!(status.code(), Code::Ok, "{status}");
    let status = node.connect(&other).await.call(LIST_CHANGES).await;
    assert_eq!(status.status().await.code(), Code::Ok);

    // Its slot is free once the response was read.
    let status = first.half_close().await.status().await;
    assert_eq!(status.code(), Code::Ok);
    soon("the slot", async {
        while client.call(LIST_CHANGES).await.status().await.code() != Code::Ok {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

/// The narrowest quotas for unauthenticated callers that still let some in.
const NARROW: Quota = Quota {
    principal: 1,
    address: 1,
    unauthenticated: 2,
    shared: 2,
};

async fn jwks(client: &Client) -> http::StatusCode {
    let request = http::Request::get("https://localhost/.well-known/jwks.json");
    client.send(request).await.unwrap().code
}

#[tokio::test]
async fn an_address_at_its_limit_of_streams_does_not_block_others() {
    let node = bounded(Quotas {
        streams: NARROW,
        ..Quotas::default()
    })
    .await;
    let shop = node.registry.register_service("shop");
    let greedy = node.connect_as_nobody_from(1).await;
    let _watching = greedy.call(HEALTH_WATCH).await;

    for client in [&greedy, &node.connect_as_nobody_from(1).await] {
        let status = client.call(HEALTH_WATCH).await.status().await;
        assert_eq!(call::reason(&status), "TOO_MANY_IN_FLIGHT");
        assert!(status.message().contains("127.0.0.1"), "{status}");
    }
    let other = node.connect_as_nobody_from(2).await;
    let mut watching_too = other.call(HEALTH_WATCH).await;
    watching_too.next().await.unwrap();

    // Unauthenticated callers have used all their streams: none of them gets another, from any
    // address.
    let third = node.connect_as_nobody_from(3).await;
    let status = third.call(HEALTH_WATCH).await.status().await;
    assert_eq!(call::reason(&status), "TOO_MANY_IN_FLIGHT");
    // Unary requests are counted apart from streams, and known callers apart from unauthenticated
    // callers.
    assert_eq!(third.call(HEALTH).await.status().await.code(), Code::Ok);
    assert_eq!(jwks(&greedy).await, 200);
    let mut known = node.connect(&shop).await.call(HEALTH_WATCH).await;
    known.next().await.unwrap();
}

#[tokio::test]
async fn an_address_at_its_limit_of_requests_does_not_block_others() {
    let mut node = bounded(Quotas {
        requests: NARROW,
        ..Quotas::default()
    })
    .await;
    let shop = node.registry.register_service("shop");
    let greedy = node.connect_as_nobody_from(1).await;
    // A request whose end was not sent is still being served.
    let _unfinished = greedy.begin(LIST_MEMBERS);
    node.reached("anyone", LIST_MEMBERS).await;
    assert_eq!(jwks(&greedy).await, 429);
    let status = greedy.call(LIST_MEMBERS).await.status().await;
    assert_eq!(call::reason(&status), "TOO_MANY_IN_FLIGHT");
    let probe = greedy.call(HEALTH).await.status().await;
    assert_eq!(probe.code(), Code::Ok, "probes have their own quota");

    let other = node.connect_as_nobody_from(2).await;
    assert_eq!(jwks(&other).await, 200);
    assert_eq!(
        other.call(LIST_MEMBERS).await.status().await.code(),
        Code::Ok
    );

    while !node.is_quiet() {}
    let _unfinished_too = other.begin(LIST_MEMBERS);
    node.reached("anyone", LIST_MEMBERS).await;
    assert_eq!(jwks(&node.connect_as_nobody_from(3).await).await, 429);
    let known = node.connect(&shop).await;
    assert_eq!(
        known.call(LIST_MEMBERS).await.status().await.code(),
        Code::Ok
    );
    assert_eq!(jwks(&known).await, 200);
}

#[tokio::test]
async fn authenticated_and_unauthenticated_connections_have_separate_quotas() {
    let bounds = Quotas {
        connections: NARROW,
        evictable_after: Duration::from_secs(3_600),
        ..Quotas::default()
    };
    let node = bounded(bounds).await;
    let shop = node.registry.register_service("shop");
    let kept = node.connect(&shop).await;
    assert_eq!(kept.call(HEALTH).await.code, 200);
    let stranger = node.connect_as_nobody().await;
    assert_eq!(stranger.call(HEALTH).await.code, 200);

    for credentials in [Some(&shop), None] {
        if let Ok(mut refused) = Client::connect(node.address, credentials).await {
            refused.closed().await;
        }
    }
    assert_eq!(kept.call(HEALTH).await.code, 200);
    assert_eq!(stranger.call(HEALTH).await.code, 200);
}

#[tokio::test]
async fn a_service_gets_a_larger_connection_quota_and_a_refusal_names_the_full_quota() {
    const SUSPEND: &str = "/chancery.v1.AgentService/Suspend";
    let node = bounded(Quotas {
        connections: NARROW,
        streams: NARROW,
        service_factor: 2,
        node_connections: 3,
        ..Quotas::default()
    })
    .await;
    let [shop, bank] = ["shop", "bank"].map(|name| node.registry.register_service(name));
    let mut replicas = Vec::new();
    for (service, holder) in [
        (&shop, None),
        (&shop, None),
        (&shop, Some("service:shop")),
        (&bank, None),
        (&bank, Some("all callers")),
    ] {
        let mut replica = node.connect(service).await;
        let mut watching = replica.call(HEALTH_WATCH).await;
        let Some(holder) = holder else {
            watching.next().await.unwrap();
            replicas.push((replica, watching));
            continue;
        };
        let refused = watching.status().await;
        assert_eq!(call::reason(&refused), "TOO_MANY_CONNECTIONS");
        assert!(refused.message().contains(holder), "{refused}");
        replica.closed().await;
    }
    let guard = node.registry.register_operator("guard", &[Role::Responder]);
    let suspended = node
        .connect(&guard)
        .await
        .call(SUSPEND)
        .await
        .status()
        .await;
    assert_eq!(suspended.code(), Code::Ok, "although the node is full");
    let mut signing_in = node.connect_as_nobody().await;
    assert_eq!(
        signing_in.call(HEALTH).await.status().await.code(),
        Code::Ok
    );
    signing_in.closed().await;
}

/// A process enrols on a connection that was opened with an unknown key, and goes on using it.
#[tokio::test]
async fn enrolling_frees_the_connections_unauthenticated_slot() {
    let bounds = Quotas {
        connections: NARROW,
        ..Quotas::default()
    };
    let node = bounded(bounds).await;
    let pods = [Credentials::new(), Credentials::new()];
    let mut connections = Vec::new();
    for (pod, name) in pods.iter().zip(["first", "second"]) {
        let connection = node.connect(pod).await;
        assert_eq!(connection.call(HEALTH).await.code, 200);
        node.registry.register(pod, registry::agent(name));
        assert_eq!(connection.call(HEALTH).await.code, 200);
        connections.push(connection);
    }

    // The connection now counts against the agent's quota of one.
    if let Ok(mut refused) = Client::connect(node.address, pods.first()).await {
        refused.closed().await;
    }
    for connection in connections {
        assert_eq!(connection.call(HEALTH).await.code, 200);
    }
}

/// However many connections an operator has, one more carries suspensions and revocations.
#[tokio::test]
async fn an_operators_over_quota_connection_carries_only_urgent_requests() {
    const SUSPEND: &str = "/chancery.v1.AgentService/Suspend";
    const GET: &str = "/chancery.v1.AgentService/Get";
    let bounds = Quotas {
        connections: NARROW,
        ..Quotas::default()
    };
    let node = bounded(bounds).await;
    let guard = node.registry.register_operator("guard", &[Role::Responder]);
    let first = node.connect(&guard).await;
    assert_eq!(first.call(GET).await.status().await.code(), Code::Ok);

    let mut more = node.connect(&guard).await;
    let refused = more.call(GET).await.status().await;
    assert_eq!(refused.code(), Code::Unavailable, "another node may do it");
    assert_eq!(call::reason(&refused), "TOO_MANY_CONNECTIONS");
    assert_eq!(more.call(SUSPEND).await.status().await.code(), Code::Ok);

    // These connections are limited too: the oldest is closed for a new one.
    let mut newest = Vec::new();
    for _ in 0..8 {
        let client = node.connect(&guard).await;
        assert_eq!(client.call(SUSPEND).await.status().await.code(), Code::Ok);
        newest.push(client);
    }
    more.closed().await;
    assert_eq!(first.call(GET).await.status().await.code(), Code::Ok);
}

#[tokio::test]
async fn a_caller_that_is_refused_too_often_is_rejected_and_others_are_not() {
    const STATUS: &str = "/chancery.v1.ClusterService/Status";
    const WHO_AM_I: &str = "/chancery.v1.PrincipalService/WhoAmI";
    let few = Quota {
        principal: 3,
        address: 3,
        unauthenticated: 100,
        shared: 100,
    };
    let node = bounded(Quotas {
        rejections: few,
        ..Quotas::default()
    })
    .await;
    let (shop, other) = (
        node.registry.register_service("shop"),
        node.registry.register_service("other"),
    );
    // A service may not ask for the status. Once it was refused too often, the refusal says that
    // instead.
    let flood = node.connect(&shop).await;
    for _ in 0..few.principal {
        let status = flood.call(STATUS).await.status().await;
        assert_eq!(call::reason(&status), "METHOD_NOT_PERMITTED");
    }
    for path in [STATUS, WHO_AM_I] {
        let status = flood.call(path).await.status().await;
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(call::reason(&status), "TOO_MANY_REJECTIONS", "{path}");
    }
    // Requests that are open to anyone are answered, and so are other callers.
    assert_eq!(flood.call(HEALTH).await.status().await.code(), Code::Ok);
    let untouched = node.connect(&other).await;
    assert_eq!(
        untouched.call(WHO_AM_I).await.status().await.code(),
        Code::Ok
    );

    // Unauthenticated callers are counted by address.
    let stranger = node.connect_as_nobody_from(7).await;
    for _ in 0..few.address {
        let status = stranger.call(STATUS).await.status().await;
        assert_eq!(call::reason(&status), "NO_CERTIFICATE");
    }
    let status = stranger.call(STATUS).await.status().await;
    assert_eq!(call::reason(&status), "TOO_MANY_REJECTIONS");
    let elsewhere = node.connect_as_nobody_from(8).await;
    let status = elsewhere.call(STATUS).await.status().await;
    assert_eq!(call::reason(&status), "NO_CERTIFICATE");
}

/// A refusal counts against the caller's own quota, even if this node learned of its registration
/// only during the request.
#[tokio::test]
async fn refusals_of_newly_registered_callers_do_not_use_the_unauthenticated_quota() {
    const STATUS: &str = "/chancery.v1.ClusterService/Status";
    let few = Quota {
        principal: 3,
        address: 3,
        unauthenticated: 100,
        shared: 100,
    };
    let node = bounded(Quotas {
        rejections: few,
        ..Quotas::default()
    })
    .await;
    for number in 0..few.address {
        let newcomer = Credentials::new();
        let client = node.connect(&newcomer).await;
        let identity = registry::service(&format!("newcomer-{number}"));
        node.registry.registered_elsewhere(&newcomer, identity);
        let status = client.call(STATUS).await.status().await;
        assert_eq!(call::reason(&status), "METHOD_NOT_PERMITTED");
    }
    let stranger = node.connect_as_nobody().await;
    let status = stranger.call(STATUS).await.status().await;
    assert_eq!(call::reason(&status), "NO_CERTIFICATE");
}

#[tokio::test]
async fn a_connection_over_the_limit_is_closed_immediately() {
    let node = limited(Limits {
        connections: 1,
        ..Limits::default()
    })
    .await;
    let kept = node.connect_as_nobody().await;
    let mut refused = TcpStream::connect(node.address).await.unwrap();
    assert!(matches!(
        soon("the end", refused.read(&mut [0; 1])).await,
        Ok(0) | Err(_)
    ));
    assert_eq!(kept.call(HEALTH).await.code, 200);
}

#[tokio::test]
async fn large_tracing_headers_are_accepted_and_oversized_headers_get_status_431() {
    let mut node = Node::start().await;
    let client = node.connect_as_nobody().await;
    let with = |length: usize| {
        http::Request::post(format!("https://localhost{HEALTH}"))
            .header("content-type", "application/grpc")
            .header("x-long", "a".repeat(length))
    };
    assert_eq!(client.send(with(30 * 1024)).await.unwrap().code, 200);
    node.reached("anyone", HEALTH).await;
    node.next().await;
    assert_eq!(client.send(with(33 * 1024)).await.unwrap().code, 431);
    assert!(node.is_quiet());

    let mut http1 = Http1::connect(&node).await;
    let baggage = format!("baggage: {}\r\n", "a".repeat(8 * 1024));
    let of_proxies = "x-forwarded-for: 192.0.2.1\r\n".repeat(80);
    http1
        .send(&format!(
            "GET /readyz HTTP/1.1\r\n{baggage}{of_proxies}\r\n"
        ))
        .await;
    assert!(http1.head().await.starts_with("HTTP/1.1 200"));
}

#[tokio::test]
async fn an_idle_unauthenticated_client_is_disconnected_unless_it_has_a_stream() {
    let limits = Limits {
        unauthenticated_idle: Duration::from_millis(200),
        ..Limits::default()
    };
    let node = limited(limits).await;
    let listening = node.connect_as_nobody().await;
    let mut health = listening.call(HEALTH_WATCH).await;
    health.next().await.unwrap();
    let shop = node.registry.register_service("shop");
    let principal = node.connect(&shop).await;

    node.connect_as_nobody().await.closed().await;

    assert_eq!(listening.call(HEALTH).await.code, 200);
    assert_eq!(principal.call(HEALTH).await.code, 200);
}

#[tokio::test]
async fn a_client_that_never_speaks_http_is_disconnected() {
    let limits = Limits {
        unauthenticated_idle: Duration::from_millis(200),
        linger: Duration::from_millis(200),
        ..Limits::default()
    };
    let node = limited(limits).await;
    let mut tls = call::shake_hands(node.address, call::client_config(None, b"h2"))
        .await
        .unwrap();
    // The server's own settings may come first.
    drop(soon("the end", tls.read_to_end(&mut Vec::new())).await);
}
