//! Tests the listener when many callers share the address of a load balancer or a NAT gateway.

use std::time::Duration;

use chancery_server_listener::caller::{Quota, Quotas};
use chancery_server_listener::listener::Limits;
use tokio::net::TcpStream;
use tonic::Code;

use crate::support::{Client, Credentials, Http1, Node, ServiceEvent, Settings, call, soon};

const JWKS: &str = "/.well-known/jwks.json";
const HEALTH: &str = "/grpc.health.v1.Health/Check";
const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";
const LIST_MEMBERS: &str = "/chancery.v1.MembershipService/ListMembers";
const OK: &str = "HTTP/1.1 200";
const CLOSE: &str = "connection: close";
const NEVER: Duration = Duration::from_secs(3_600);

const TWO: Quota = Quota {
    principal: 2,
    address: 2,
    unauthenticated: 3,
    shared: 4,
};

/// Starts a node on which any idle connection can be evicted at once. 127.0.0.8 and 127.0.0.9 are
/// configured as shared (load balancer) addresses.
async fn node_with(change: impl FnOnce(&mut Quotas)) -> Node {
    let mut bounds = Quotas {
        evictable_after: Duration::ZERO,
        ..Quotas::default()
    };
    change(&mut bounds);
    Node::with(Settings {
        bounds,
        shared_addresses: vec!["127.0.0.8/31".to_owned()].try_into().unwrap(),
        ..Settings::default()
    })
    .await
}

/// Opens a connection from 127.0.0.`host`, and waits until the node has admitted it.
async fn connect(node: &Node, host: u8) -> Http1 {
    let tcp = call::connect_from([127, 0, 0, host].into(), node.address).await;
    let mut client = Http1::over(tcp.unwrap()).await;
    assert_kept_alive(&mut client).await;
    client
}

async fn assert_kept_alive(client: &mut Http1) {
    let head = client.get(JWKS).await;
    assert!(head.starts_with(OK) && !head.contains(CLOSE), "{head}");
}

#[tokio::test]
async fn an_address_at_its_quota_loses_its_longest_idle_connection_to_a_new_one() {
    let node = node_with(|it| it.connections = TWO).await;
    let mut elsewhere = connect(&node, 2).await;
    let (mut oldest, mut idle) = (connect(&node, 1).await, connect(&node, 1).await);
    assert_kept_alive(&mut oldest).await;

    let mut newest = connect(&node, 1).await;
    idle.closed().await;
    for client in [&mut elsewhere, &mut oldest, &mut newest] {
        assert_kept_alive(client).await;
    }
    // The quota for all unauthenticated callers is full, so a new connection evicts the longest
    // idle one, whatever its address.
    let _another = connect(&node, 3).await;
    elsewhere.closed().await;
}

#[tokio::test]
async fn a_connection_with_half_a_request_head_counts_as_idle() {
    let node = node_with(|it| it.connections = TWO).await;
    let mut slow = connect(&node, 1).await;
    slow.send("GET /readyz HTTP/1.1\r\nhost: loc").await;
    let _others = (connect(&node, 1).await, connect(&node, 1).await);
    slow.closed().await;
}

#[tokio::test]
async fn a_full_node_closes_an_idle_unauthenticated_connection_for_a_principal() {
    let node = node_with(|it| it.node_connections = 1).await;
    let mut idle = connect(&node, 8).await;
    let shop = node.registry.register_service("shop");
    let status = node
        .connect(&shop)
        .await
        .call(LIST_MEMBERS)
        .await
        .status()
        .await;
    assert_eq!(status.code(), Code::Ok, "{status}");
    idle.closed().await;
}

#[tokio::test]
async fn health_probes_are_answered_when_silent_connections_flood_a_full_quota() {
    let node = node_with(|it| {
        it.connections = TWO;
        // The node allows one over-quota connection for every 40 in `node_connections`, so 80
        // allows two.
        it.node_connections = 80;
    })
    .await;
    let mut busy = Vec::new();
    for _ in 0..TWO.address {
        let client = node.connect_as_nobody().await;
        busy.push((client.call(HEALTH_WATCH).await, client));
    }
    let mut silent = Vec::new();
    for _ in 0..20 {
        silent.push(Http1::connect(&node).await);
    }
    for path in ["/readyz", JWKS] {
        let mut client = Http1::connect(&node).await;
        let head = client.get(path).await;
        assert!(head.starts_with(OK) && head.contains(CLOSE), "{head}");
        client.closed().await;
    }
    for (_, client) in &busy {
        assert_eq!(client.call(HEALTH).await.status().await.code(), Code::Ok);
    }
}

#[tokio::test]
async fn a_connection_that_was_just_used_is_not_evicted() {
    let node = node_with(|it| (it.connections, it.evictable_after) = (TWO, NEVER)).await;
    let mut recent = [connect(&node, 1).await, connect(&node, 1).await];
    let head = Http1::connect(&node).await.get(JWKS).await;
    assert!(head.starts_with(OK) && head.contains(CLOSE), "{head}");
    for client in &mut recent {
        assert_kept_alive(client).await;
    }
}

#[tokio::test]
async fn readiness_probes_are_answered_even_when_the_request_quota_is_full() {
    let mut node = node_with(|it| it.requests = TWO).await;
    let client = node.connect_as_nobody().await;
    let mut unfinished = Vec::new();
    for path in [LIST_MEMBERS, HEALTH] {
        for _ in 0..TWO.address {
            unfinished.push(client.begin(path));
            while node.next().await != ServiceEvent::Reached("anyone".into(), path.into()) {}
        }
        let head = Http1::connect(&node).await.get(JWKS).await;
        assert!(head.starts_with("HTTP/1.1 429"), "{head}");
        assert!(
            Http1::connect(&node)
                .await
                .get("/readyz")
                .await
                .starts_with(OK)
        );
    }
}

#[tokio::test]
async fn shared_addresses_have_their_own_quota_and_their_callers_must_still_authenticate() {
    let node = node_with(|it| it.connections = TWO).await;
    let mut elsewhere = connect(&node, 1).await;
    let mut clients = Vec::new();
    for host in [8, 8, 8, 9] {
        clients.push(connect(&node, host).await);
    }
    for client in &mut clients {
        assert_kept_alive(client).await;
    }
    let balancer = node.connect_as_nobody_from(9).await;
    let refused = balancer.call("/chancery.v1.ClusterService/Status").await;
    assert_eq!(call::reason(&refused.status().await), "NO_CERTIFICATE");
    clients[0].closed().await;
    assert_kept_alive(&mut elsewhere).await;
}

#[tokio::test]
async fn an_authenticated_oauth_request_counts_against_its_client_and_not_its_address() {
    const WHO_AM_I: &str = "/chancery.v1.PrincipalService/WhoAmI";
    let mut node = node_with(|it| it.requests = TWO).await;
    let post = async |node: &Node, client: &Credentials| {
        let mut connection = Http1::connect(node).await;
        let key = client.thumbprint();
        let request =
            format!("POST /oauth/revoke HTTP/1.1\r\nhost: localhost\r\nx-key: {key}\r\n\r\n");
        connection.send(&request).await;
        connection
    };
    let mut waiting = Vec::new();
    for name in ["shop", "bank"] {
        let client = node.registry.register_service(name);
        for _ in 0..TWO.principal {
            waiting.push(post(&node, &client).await);
            node.reached("anyone", "/oauth/revoke").await;
            node.reached(&format!("service:{name}"), WHO_AM_I).await;
        }
        let head = post(&node, &client).await.head().await;
        assert!(head.starts_with("HTTP/1.1 429"), "{head}");
        node.reached("anyone", "/oauth/revoke").await;
    }
}

#[tokio::test]
async fn a_failing_client_does_not_keep_others_at_its_address_from_enrolling() {
    const ENROL: &str = "/chancery.v1.InstanceService/EnrolByPlatform";
    let node = node_with(|it| it.rejections = TWO).await;
    let reason =
        async |client: &Client, path| call::reason(&client.call(path).await.status().await);
    let failing = node.connect_as_nobody().await;
    while reason(&failing, "/chancery.v1.ClusterService/Status").await != "TOO_MANY_REJECTIONS" {}

    let other = node.connect(&Credentials::new()).await;
    assert_eq!(reason(&other, ENROL).await, "");
    assert_eq!(
        reason(&other, ENROL).await,
        "TOO_MANY_REJECTIONS",
        "one attempt"
    );
}

#[tokio::test]
async fn a_readiness_probe_is_served_ahead_of_queued_http1_requests() {
    const FORMS: usize = 200;
    let mut node = Node::start().await;
    let mut clients = Vec::new();
    for _ in 0..=FORMS {
        clients.push(connect(&node, 1).await);
    }
    while !node.is_quiet() {}
    // The node runs on this thread, so it reads nothing until all the requests have been sent. The
    // probe is sent last.
    let send = async {
        for client in &mut clients[..FORMS] {
            client.send("POST /oauth/token HTTP/1.1\r\n\r\n").await;
        }
        clients[FORMS].send("GET /readyz HTTP/1.1\r\n\r\n").await;
    };
    tokio::task::unconstrained(send).await;
    let mut served_before = 0;
    loop {
        match node.next().await {
            ServiceEvent::Reached(_, path) if path == "/readyz" => break,
            ServiceEvent::Reached(..) => served_before += 1,
            _ => {}
        }
    }
    assert!(served_before < FORMS / 2, "{served_before}");
}

#[tokio::test]
async fn a_burst_of_connections_waits_in_the_backlog() {
    let node = Node::start().await;
    // These calls block the node's thread, so the connections must wait in the listen backlog.
    let connect = |_| std::net::TcpStream::connect_timeout(&node.address, Duration::from_secs(20));
    let burst: Result<Vec<_>, _> = (0..300).map(connect).collect();
    burst.unwrap();
}

#[tokio::test]
async fn an_idle_http1_connection_outlasts_a_balancers_timeout() {
    let node = Node::start().await;
    let mut client = connect(&node, 1).await;
    tokio::time::pause();
    // Advance the clock in steps, so that a timer that is started by another timer also fires.
    for _ in 0..610 {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    tokio::time::resume();
    assert_kept_alive(&mut client).await;
}

#[tokio::test]
async fn a_stopping_node_answers_one_more_request_on_each_http1_connection() {
    let limits = Limits {
        drain: NEVER,
        drain_grace: NEVER,
        handshake_time: NEVER,
        ..Limits::default()
    };
    let node = Node::with(Settings {
        limits,
        ..Settings::default()
    })
    .await;
    let before_handshake = TcpStream::connect(node.address).await.unwrap();
    let idle = connect(&node, 1).await;
    let mut http2 = node.connect_as_nobody().await;
    node.stop.cancel();
    http2.closed().await;

    for mut client in [idle, Http1::over(before_handshake).await] {
        let head = client.get(JWKS).await;
        assert!(head.starts_with(OK) && head.contains(CLOSE), "{head}");
        client.closed().await;
    }
    assert_eq!(node.drained().await.cut, 0);
}

#[tokio::test]
async fn a_connection_past_its_max_age_takes_no_new_requests_but_keeps_its_stream() {
    let limits = Limits {
        max_age: Some(Duration::from_millis(500)),
        linger: Duration::ZERO,
        ..Limits::default()
    };
    let node = Node::with(Settings {
        limits,
        ..Settings::default()
    })
    .await;
    let client = node.connect(&node.registry.register_agent("a")).await;
    let mut call = client.begin("/chancery.v1.TokenService/MintStream");
    let mut stream = call.answer().await;
    let mut plain = Http1::connect(&node).await;

    soon("Connection: close", async {
        while !plain.get(JWKS).await.contains(CLOSE) {}
    })
    .await;
    soon("GOAWAY", async {
        while client.send(http::Request::post(HEALTH)).await.is_ok() {}
    })
    .await;
    call.send_message(b"still open");
    stream.next().await.unwrap();
}
