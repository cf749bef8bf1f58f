//! Which clients get through the handshake, and which identity they have then.

use chancery_authority::Role;
use chancery_credential::CertificateThumbprint;
use chancery_server_listener::listener::Limits;
use futures::FutureExt;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{ClientConfig, HandshakeKind};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{Client, Credentials, Node, Settings, call, registry, root, soon};

const HEALTH: &str = "/grpc.health.v1.Health/Check";
const WHO_AM_I: &str = "/chancery.v1.PrincipalService/WhoAmI";
const STATUS: &str = "/chancery.v1.ClusterService/Status";

#[tokio::test]
async fn health_and_the_jwks_need_no_client_certificate() {
    let mut node = Node::start().await;
    let nobody = node.connect_as_nobody().await;

    let answer = nobody.call(HEALTH).await;
    assert_eq!(answer.header("x-caller"), "anyone");
    assert_eq!(answer.status().await.code(), tonic::Code::Ok);
    node.reached("anyone", HEALTH).await;
    node.next().await;

    let jwks = nobody
        .send(http::Request::get(
            "https://localhost/.well-known/jwks.json",
        ))
        .await
        .unwrap();
    assert_eq!(jwks.code, 200);
    node.reached("anyone", "/.well-known/jwks.json").await;
    node.next().await;

    for path in [WHO_AM_I, STATUS, "/chancery.v1.TokenService/Mint"] {
        let status = nobody.call(path).await.status().await;
        assert_eq!(status.code(), tonic::Code::Unauthenticated);
        assert_eq!(call::reason(&status), "NO_CERTIFICATE");
    }
    assert!(node.is_quiet(), "a refused request reached the service");
}

#[tokio::test]
async fn the_jwks_is_served_over_http_1_1_and_grpc_is_not() {
    let node = Node::start().await;
    let ask = async |request: &str| {
        let mut tls = call::shake_hands(node.address, call::client_config(None, b"http/1.1"))
            .await
            .unwrap();
        tls.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        // The server may close without a close_notify after it has answered.
        drop(soon("an answer", tls.read_to_end(&mut answer)).await);
        String::from_utf8(answer).unwrap()
    };
    let get = "GET /.well-known/jwks.json HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n";
    assert!(ask(get).await.starts_with("HTTP/1.1 200"));
    let post = format!(
        "POST {HEALTH} HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/grpc\r\n\
         content-length: 0\r\nconnection: close\r\n\r\n"
    );
    assert!(ask(&post).await.starts_with("HTTP/1.1 505"));
}

#[tokio::test]
async fn a_key_of_any_kind_identifies_the_caller_whatever_its_certificate_says() {
    let node = Node::start().await;
    for (name, algorithm) in [
        ("p256", &rcgen::PKCS_ECDSA_P256_SHA256),
        ("p384", &rcgen::PKCS_ECDSA_P384_SHA384),
        ("ed25519", &rcgen::PKCS_ED25519),
        ("rsa", &rcgen::PKCS_RSA_SHA256),
    ] {
        let credentials = Credentials::with(algorithm);
        node.registry
            .register(&credentials, registry::operator(name, &[Role::Auditor]));
        let answer = node.connect(&credentials).await.call(WHO_AM_I).await;
        assert_eq!(answer.header("x-caller"), format!("operator:{name}"));
        assert_eq!(
            answer.header("x-certificate"),
            CertificateThumbprint::of_certificate(credentials.certificate()).to_string(),
        );
    }
}

/// A node that is behind cannot know that a key is not registered: the refusal is not final, and
/// the SDK asks another node.
#[tokio::test]
async fn a_stale_node_reports_staleness_instead_of_an_unknown_key() {
    let node = Node::start().await;
    node.registry.go_stale();
    let newcomer = Credentials::new();
    let answer = node.connect(&newcomer).await.call(WHO_AM_I).await;
    let status = answer.status().await;
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert_eq!(call::reason(&status), "STALE");
}

/// An earlier copy of the request may still be on its way: the log decides which one counts.
#[tokio::test]
async fn a_request_that_was_sent_before_is_recognized_as_a_retry() {
    let node = Node::start().await;
    let agent = node.registry.register_agent("one");
    let client = node.connect(&agent).await;
    let first = client.call(WHO_AM_I).await;
    assert_eq!(first.header("x-retried"), "no");
    let retry = http::Request::post(format!("https://localhost{WHO_AM_I}"))
        .header("content-type", "application/grpc")
        .header("grpc-previous-rpc-attempts", "1");
    let retried = client.send(retry).await.unwrap();
    assert_eq!(retried.header("x-retried"), "yes");
}

/// The agent was registered at another node a moment before, and this node has still to apply it.
#[tokio::test]
async fn an_agent_that_was_just_registered_elsewhere_is_accepted_at_the_first_try() {
    let node = Node::start().await;
    let newcomer = Credentials::new();
    let identity = registry::agent("newcomer");
    node.registry.registered_elsewhere(&newcomer, identity);
    let answer = node.connect(&newcomer).await.call(WHO_AM_I).await;
    assert_eq!(
        answer.header("x-caller"),
        "agent:spiffe://example.org/newcomer"
    );
}

/// The response of a node that may be behind is not final.
#[tokio::test]
async fn an_agent_that_was_just_resumed_elsewhere_is_accepted_or_sent_to_another_node() {
    let node = Node::start().await;
    let agent = node.registry.register_agent("one");
    let client = node.connect(&agent).await;
    node.registry.suspend(&agent);
    let status = client.call(WHO_AM_I).await.status().await;
    assert_eq!(call::reason(&status), "AGENT_SUSPENDED");

    let resumed = registry::agent("one");
    node.registry.registered_elsewhere(&agent, resumed);
    let answer = client.call(WHO_AM_I).await;
    assert_eq!(answer.header("x-caller"), "agent:spiffe://example.org/one");

    node.registry.suspend(&agent);
    node.registry.go_stale();
    let status = client.call(WHO_AM_I).await.status().await;
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert_eq!(call::reason(&status), "STALE");
}

#[tokio::test]
async fn the_refusal_of_an_unknown_key_says_which_key_to_register() {
    let mut node = Node::start().await;
    let stranger = Credentials::new();
    let status = node
        .connect(&stranger)
        .await
        .call(WHO_AM_I)
        .await
        .status()
        .await;
    assert_eq!(status.code(), tonic::Code::Unauthenticated);
    assert_eq!(call::reason(&status), "UNKNOWN_KEY");
    let details = tonic_types::StatusExt::get_error_details(&status);
    let remedy = &details.localized_message().unwrap().message;
    assert!(
        remedy.contains(&stranger.thumbprint().to_string()),
        "{remedy}"
    );
    assert!(node.is_quiet(), "a refused request reached the service");

    // The refusal is not remembered: once the key is registered, the same connection works.
    let client = node.connect(&stranger).await;
    node.registry.register(&stranger, registry::agent("late"));
    assert_eq!(
        client.call(WHO_AM_I).await.header("x-caller"),
        "agent:spiffe://example.org/late"
    );
}

#[tokio::test]
async fn a_certificate_copied_without_its_key_fails_the_handshake() {
    let mut node = Node::start().await;
    let admin = node.registry.register_operator("admin", &[Role::Admin]);
    let thief = Credentials::impersonating(&admin);
    // In TLS 1.3 the client has finished the handshake before it learns that it was refused.
    let refused = async {
        let tls = call::shake_hands(node.address, call::client_config(Some(&thief), b"h2")).await;
        let mut tls = tls?;
        tls.read_u8().await.map(drop)
    };
    let error = soon("the handshake to fail", refused).await.unwrap_err();
    assert!(error.to_string().contains("DecryptError"), "{error}");
    assert!(node.is_quiet());
}

#[tokio::test]
async fn tls_1_2_is_answered_and_1_1_is_refused() {
    let node = Node::start().await;
    // The type of the record, and the first bytes in it.
    let answer = async |version| {
        let mut tcp = TcpStream::connect(node.address).await.unwrap();
        tcp.write_all(&client_hello(version)).await.unwrap();
        let mut record = [0; 7];
        soon("an answer", tcp.read_exact(&mut record))
            .await
            .unwrap();
        (record[0], record[5], record[6])
    };
    let (handshake, server_hello, _) = answer(3).await;
    assert_eq!((handshake, server_hello), (22, 2));
    // RFC 8446 §6: alert record, fatal, protocol_version.
    assert_eq!(answer(2).await, (21, 2, 70));
}

/// RFC 5246 §7.4.1.2: a hello of TLS 1.1 (`version` 2) or 1.2 (3).
fn client_hello(version: u8) -> Vec<u8> {
    let mut body = vec![3, version];
    body.extend([7; 32]);
    body.push(0);
    body.extend([0, 4, 0xc0, 0x2b, 0xc0, 0x2f]); // ECDHE with ECDSA or RSA, AES-128-GCM
    body.extend([1, 0]);
    let extensions = [
        &[0, 10, 0, 4, 0, 2, 0, 23][..],  // supported_groups: secp256r1
        &[0, 11, 0, 2, 1, 0],             // ec_point_formats: uncompressed
        &[0, 13, 0, 6, 0, 4, 4, 3, 8, 4], // signature_algorithms
    ]
    .concat();
    body.extend((extensions.len() as u16).to_be_bytes());
    body.extend(extensions);
    let mut record = vec![22, 3, 1];
    record.extend((body.len() as u16 + 4).to_be_bytes());
    record.extend([1, 0]);
    record.extend((body.len() as u16).to_be_bytes());
    record.extend(body);
    record
}

#[tokio::test]
async fn tls_sessions_are_never_resumed() {
    let node = Node::start().await;
    let agent = node.registry.register_agent("one");
    // One configuration, so that the client would resume if it could.
    let config = call::client_config(Some(&agent), b"http/1.1");
    for _ in 0..2 {
        let mut tls = call::shake_hands(node.address, config.clone())
            .await
            .unwrap();
        tls.write_all(
            b"GET /.well-known/jwks.json HTTP/1.1\r\nhost: l\r\nconnection: close\r\n\r\n",
        )
        .await
        .unwrap();
        drop(soon("an answer", tls.read_to_end(&mut Vec::new())).await);
        let session = tls.get_ref().1;
        assert_eq!(session.handshake_kind(), Some(rustls::HandshakeKind::Full));
        assert_eq!(session.tls13_tickets_received(), 0);
    }
}

#[tokio::test]
async fn a_stalled_handshake_ends_when_its_time_is_up() {
    let node = limited(Limits {
        handshake_time: Duration::from_millis(300),
        ..Limits::default()
    })
    .await;
    let mut silent = TcpStream::connect(node.address).await.unwrap();
    assert_eq!(soon("the end", silent.read(&mut [0; 1])).await.unwrap(), 0);
}

/// A handshake timeout too long to expire in a test, so that only eviction frees a slot.
const NEVER: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn handshakes_that_are_never_finished_do_not_keep_others_out() {
    let node = limited(Limits {
        handshakes: 8,
        handshake_time: NEVER,
        ..Limits::default()
    })
    .await;
    let agent = node.registry.register_agent("one");
    let mut silent = Vec::new();
    for number in 0..32 {
        let from = [127, 0, 0, 1 + number % 4].into();
        silent.push(call::connect_from(from, node.address).await.unwrap());
    }
    let client = soon("a slot", Client::connect(node.address, Some(&agent)))
        .await
        .unwrap();
    assert_eq!(
        client.call(WHO_AM_I).await.header("x-caller"),
        "agent:spiffe://example.org/one"
    );
    let oldest = &mut silent[0];
    let ended = soon("the end", oldest.read(&mut [0; 1])).await;
    assert!(matches!(ended, Ok(0) | Err(_)));
}

#[tokio::test]
async fn one_address_cannot_take_every_handshake() {
    let node = limited(Limits {
        handshakes: 2,
        handshake_time: NEVER,
        ..Limits::default()
    })
    .await;
    let mut silent = TcpStream::connect(node.address).await.unwrap();
    // At the handshake limit, a new connection replaces the oldest pending handshake of the address
    // that has the most.
    let other = call::connect_from([127, 0, 0, 9].into(), node.address);
    let mut other = other.await.unwrap();
    let client = soon("a slot", Client::connect(node.address, None)).await;
    assert!(client.is_ok());
    let ended = soon("the end", silent.read(&mut [0; 1])).await;
    assert!(matches!(ended, Ok(0) | Err(_)));
    assert!(other.read(&mut [0; 1]).now_or_never().is_none());
}

async fn limited(limits: Limits) -> Node {
    Node::with(Settings {
        limits,
        ..Settings::default()
    })
    .await
}

/// A client sends a key share only for the first group that it lists.
#[tokio::test]
async fn a_client_gets_its_preferred_key_exchange_in_one_round_trip() {
    use aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
    let node = Node::start().await;
    for kx_groups in [
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1, X25519],
        vec![SECP384R1, X25519],
        vec![X25519MLKEM768, X25519, SECP384R1],
    ] {
        let preferred = kx_groups[0].name();
        let provider = CryptoProvider {
            kx_groups,
            ..aws_lc_rs::default_provider()
        };
        let config = ClientConfig::builder_with_provider(Arc::new(provider))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(root().store.clone())
            .with_no_client_auth();
        let tls = call::shake_hands(node.address, Arc::new(config))
            .await
            .unwrap();
        let (_, tls) = tls.get_ref();
        assert_eq!(
            tls.negotiated_key_exchange_group().unwrap().name(),
            preferred
        );
        assert_eq!(
            tls.handshake_kind(),
            Some(HandshakeKind::Full),
            "{preferred:?}"
        );
    }
}
