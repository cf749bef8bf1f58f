//! Other trust domains, whose bundles the cluster fetches from servers that may be wrong, slow or away.
//! `crates/workload/tests/it/interop/federation.rs` has the programs that use them.

use std::{
    convert::Infallible,
    fs,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use axum::{
    Router,
    body::{Body, Bytes},
    routing::get,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use chancery_tests::{chancery::json, cluster::Cluster, https_server::HttpsServer, until::until};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, SanType};
use serde_json::{Value, json as object};
use tokio::sync::watch;

/// Generates a self-signed CA certificate for a trust domain, as Base64 DER for a JWK's `x5c`.
fn ca(trust_domain: &str) -> String {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let id = format!("spiffe://{trust_domain}");
    params.subject_alt_names = vec![SanType::URI(id.try_into().unwrap())];
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    STANDARD.encode(params.self_signed(&key).unwrap().der())
}

fn bundle(certificates: &[String]) -> String {
    let key = object!({ "use": "x509-svid", "kty": "EC", "x5c": certificates });
    object!({ "keys": [key], "spiffe_refresh_hint": 1 }).to_string()
}

fn operate(cluster: &Cluster, arguments: &[&str]) -> Value {
    let arguments = [arguments, &["--profile", "profile"]].concat();
    json(&cluster.path(), &arguments)
}

fn shown(cluster: &Cluster, name: &str) -> Value {
    operate(cluster, &["trust-domain", "show", name])
}

/// Adds the trust domain `name`, with the bundle URL `{server}/{name}`.
fn put(cluster: &Cluster, server: &str, name: &str) {
    let url = format!("{server}/{name}");
    let put = ["trust-domain", "put", name, "--bundle-url", &url];
    operate(cluster, &[&put[..], &["--roots", "server.pem"]].concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unusable_trust_bundle_is_reported_and_delays_no_other() {
    const PART: usize = 64 * 1024;
    let cluster = Cluster::create(&[]).await;
    let https = HttpsServer::bind().await;
    fs::write(cluster.path().join("server.pem"), &https.root).unwrap();
    let url = https.url.clone();
    let sent = Arc::new(AtomicUsize::new(0));
    let (sending, large) = (sent.clone(), Bytes::from(vec![b' '; PART]));
    let fifty_mebibytes = async move || {
        let parts = (0..800).map(move |_| {
            sending.fetch_add(PART, Ordering::Relaxed);
            Ok::<_, Infallible>(large.clone())
        });
        Body::from_stream(futures::stream::iter(parts))
    };
    let third = bundle(&[ca("third.example")]);
    let two = bundle(&[ca("two.example"), ca("two.example")]);
    let asked = Arc::new(watch::Sender::new(false));
    let asking = asked.clone();
    let of_two = async move || {
        asking.send_replace(true);
        two
    };
    // This bundle is served only after another has been requested, so sequential fetching would
    // hang.
    let patient = bundle(&[ca("patient.example")]);
    let after_another = async move || {
        let _ = asked
            .subscribe()
            .wait_for(|is_asked| *is_asked)
            .await
            .unwrap();
        patient
    };
    let router = Router::new()
        .route("/html.example", get("<html>404</html>"))
        .route("/large.example", get(fifty_mebibytes))
        .route("/other.example", get(third))
        .route("/two.example", get(of_two))
        .route("/patient.example", get(after_another))
        .route("/silent.example", get(std::future::pending::<()>));
    let server = https.serve(router);
    let expected = [
        ("silent.example", "did not answer within 10s"),
        ("html.example", "it is not a SPIFFE bundle"),
        ("large.example", "more than 262144 bytes"),
        ("other.example", "is for `spiffe://third.example`"),
    ];
    for (name, _) in expected {
        put(&cluster, &url, name);
    }
    for name in ["patient.example", "two.example"] {
        put(&cluster, &url, name);
    }
    for name in ["patient.example", "two.example"] {
        until("the bundle was there", || async {
            (shown(&cluster, name)["certificates"] == 1).then_some(())
        })
        .await;
    }
    for (name, why) in expected {
        let problem = until("the problem was named", || async {
            let shown = shown(&cluster, name);
            shown["problem"].as_str().map(str::to_owned)
        });
        let problem = problem.await;
        assert!(problem.contains(why), "{name}: {problem}");
        assert!(problem.ends_with("(node 1)"), "{problem}");
    }
    // Each fetch is aborted after 256 KiB, plus the bytes in flight.
    let sent = sent.load(Ordering::Relaxed);
    assert!(sent < 20 << 20, "{sent} bytes were sent");
    server.abort();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_good_bundle_outlives_its_server_and_a_restart() {
    let mut cluster = Cluster::create(&[]).await;
    let https = HttpsServer::bind().await;
    fs::write(cluster.path().join("server.pem"), &https.root).unwrap();
    let url = https.url.clone();
    let good = bundle(&[ca("other.example")]);
    let server = https.serve(Router::new().route("/other.example", get(good)));
    put(&cluster, &url, "other.example");
    until("its bundle was there", || async {
        (shown(&cluster, "other.example")["certificates"] == 1).then_some(())
    })
    .await;

    server.abort();
    cluster.nodes[0].kill();
    cluster.start(0).await;
    let failing = until("the outage was named", || async {
        let shown = shown(&cluster, "other.example");
        shown["problem"].is_string().then_some(shown)
    });
    let failing = failing.await;
    assert_eq!(failing["certificates"], 1, "{failing}");
    assert!(failing["problem_since"].is_string(), "{failing}");
}
