//! Clients that share no code with Chancery: grpcurl, which uses grpc-go, and Python's grpcio,
//! which uses gRPC's C core. With a client certificate they can call the API; without one only the
//! health service and the JWKS.

use std::{
    io::Write,
    path::Path,
    process::{Command, Output, Stdio},
};

use chancery_tests::{
    agent::{AUDIENCE, OWNER, add_owner},
    chancery::succeed,
    cluster::{Cluster, TRUST_DOMAIN},
    https,
    interop::tool,
    method,
    until::until,
};
use serde_json::{Value, json};

/// One node, and a registered agent whose key is in `agent/`.
async fn one_node_and_an_agent() -> Cluster {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    add_owner(&cluster.operator(), OWNER).await;
    succeed(&home, &["agent", "key", "agent", "--profile", "profile"]);
    succeed(
        &home,
        &[
            "agent",
            "register",
            &format!("spiffe://{TRUST_DOMAIN}/agent"),
            "--owner",
            OWNER,
            "--grant",
            "https://ledger.example/* ledger:*",
            "--public-key",
            "agent/identity.pub",
            "--profile",
            "profile",
        ],
    );
    cluster
}

/// A mint request in JSON.
fn mint() -> Value {
    json!({"audience": AUDIENCE, "scopes": ["ledger:read"]})
}

/// The SHA-256 of the certificate in a profile, in base64, the form of bytes in JSON.
fn certificate_sha256(profile: &Path) -> String {
    use base64::Engine;
    use rustls::pki_types::{CertificateDer, pem::PemObject};
    use sha2::Digest;
    let pem = std::fs::read(profile.join("identity.pem")).unwrap();
    let certificate = CertificateDer::from_pem_slice(&pem).unwrap();
    base64::engine::general_purpose::STANDARD.encode(sha2::Sha256::digest(certificate))
}

/// Runs grpcurl with the certificate of `profile`, or without one.
fn grpcurl(cluster: &Cluster, profile: Option<&str>, rest: &[&str], data: &Value) -> Output {
    let home = cluster.path();
    let mut command = Command::new(tool("grpcurl"));
    command
        .current_dir(&home)
        .arg("-cacert")
        .arg("profile/root.pem");
    if let Some(profile) = profile {
        command.arg("-cert").arg(format!("{profile}/identity.pem"));
        command.arg("-key").arg(format!("{profile}/identity.key"));
    }
    // The flags come before the address, the method after it.
    let (flags, call) = rest.split_at(rest.len().saturating_sub(1));
    command
        .args(flags)
        .args(["-max-time", "20", "-d", &data.to_string()]);
    command.arg(cluster.nodes[0].api()).args(call);
    command.output().unwrap()
}

/// The JSON output of a command, which must succeed.
fn json_output(output: &Output) -> Value {
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_slice(&output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn grpcurl_can_call_the_api_and_needs_a_client_certificate_for_protected_methods() {
    let cluster = one_node_and_an_agent().await;
    let home = cluster.path();

    // grpcurl gets the protocol by reflection.
    let nothing = json!({});
    let listed = grpcurl(&cluster, Some("profile"), &["list"], &nothing);
    let listed = String::from_utf8(listed.stdout).unwrap();
    for service in ["chancery.v1.TokenService", "grpc.health.v1.Health"] {
        assert!(listed.contains(service), "{listed}");
    }
    let status = ["chancery.v1.ClusterService/Status"];
    let status = json_output(&grpcurl(&cluster, Some("profile"), &status, &nothing));
    assert_eq!(status["trustDomain"], TRUST_DOMAIN);

    let call = ["chancery.v1.TokenService/Mint"];
    let minted = json_output(&grpcurl(&cluster, Some("agent"), &call, &mint()));
    let verify = json!({
        "token": minted["token"],
        "audience": AUDIENCE,
        "certificateSha256": certificate_sha256(&home.join("agent")),
    });
    let call = ["chancery.v1.TokenService/Verify"];
    let verified = json_output(&grpcurl(&cluster, Some("profile"), &call, &verify));
    assert_eq!(verified["verdict"], "VALID");
    assert_eq!(
        verified["claims"]["subject"],
        format!("spiffe://{TRUST_DOMAIN}/agent")
    );

    let refused = json!({ "audience": "https://other.example" });
    let refused = grpcurl(
        &cluster,
        Some("agent"),
        &["chancery.v1.TokenService/Mint"],
        &refused,
    );
    let details = String::from_utf8_lossy(&refused.stderr);
    assert!(details.contains(r#""reason": "NOT_GRANTED""#), "{details}");

    // Without a certificate, only the health service and the list of sign-in providers are
    // available.
    let health = home.join("health.bin");
    std::fs::write(&health, tonic_health::pb::FILE_DESCRIPTOR_SET).unwrap();
    let call = ["-protoset", "health.bin", "grpc.health.v1.Health/Check"];
    // The health status is updated shortly after the node starts serving.
    until("the node was said to serve", || async {
        let health = json_output(&grpcurl(&cluster, None, &call, &nothing));
        (health["status"] == "SERVING").then_some(())
    })
    .await;
    std::fs::write(home.join("api.bin"), chancery_wire::FILE_DESCRIPTOR_SET).unwrap();
    for method in method::public().into_iter().filter(|it| !it.is_open()) {
        let name = method.path.trim_start_matches('/');
        let output = grpcurl(&cluster, None, &["-protoset", "api.bin", name], &nothing);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            !output.status.success(),
            "{name} was called without a certificate"
        );
        assert!(stderr.contains("Unauthenticated"), "{name}: {stderr}");
    }
    let output = grpcurl(&cluster, None, &["list"], &nothing);
    assert!(
        !output.status.success(),
        "reflection was used without a certificate"
    );
}

/// Runs `interop/caller.py` with the certificate of `profile`, or without one.
fn grpcio(cluster: &Cluster, profile: Option<&str>, calls: &[(&str, Value)]) -> Value {
    let home = cluster.path();
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let file = |name: &str| profile.map(|profile| home.join(profile).join(name));
    let calls: Vec<Value> = calls
        .iter()
        .map(|(method, request)| json!({"method": method, "request": request}))
        .collect();
    let order = json!({
        "endpoint": cluster.nodes[0].api(),
        "root": home.join("profile/root.pem"),
        "certificate": file("identity.pem"),
        "key": file("identity.key"),
        "proto": tests.join("../proto"),
        "calls": calls,
    });
    let mut child = Command::new(tool("python/bin/python"))
        .arg(tests.join("clients/interop/caller.py"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stdin = child.stdin.take().unwrap();
    stdin.write_all(order.to_string().as_bytes()).unwrap();
    drop(stdin);
    json_output(&child.wait_with_output().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn grpcio_can_call_the_api_and_needs_a_client_certificate_for_protected_methods() {
    let cluster = one_node_and_an_agent().await;
    let whoami = ("chancery.v1.PrincipalService.WhoAmI", json!({}));

    let calls = [whoami, ("chancery.v1.TokenService.Mint", mint())];
    let agent = grpcio(&cluster, Some("agent"), &calls);
    assert_eq!(
        agent["calls"][0]["answer"]["principal"],
        format!("agent:spiffe://{TRUST_DOMAIN}/agent")
    );
    let verify = json!({
        "token": agent["calls"][1]["answer"]["token"],
        "audience": AUDIENCE,
        "certificateSha256": certificate_sha256(&cluster.path().join("agent")),
    });
    let calls = [("chancery.v1.TokenService.Verify", verify)];
    let operator = grpcio(&cluster, Some("profile"), &calls);
    assert_eq!(operator["calls"][0]["answer"]["verdict"], "VALID");

    let anonymous = grpcio(&cluster, None, &[]);
    assert_eq!(anonymous["health"], "SERVING");
    assert_eq!(anonymous["jwks"]["status"], 200);
    let keys: Value = serde_json::from_str(anonymous["jwks"]["body"].as_str().unwrap()).unwrap();
    assert!(!keys["keys"].as_array().unwrap().is_empty());
    assert_ne!(anonymous["elsewhere"]["status"], 200, "no other page");
    let every = anonymous["every"].as_object().unwrap();
    assert!(every.len() > 20, "the protocol files list the API");
    for (method, refusal) in every {
        if method.ends_with(".ListSignIns") || method.ends_with(".ListMembers") {
            assert!(refusal["answer"].is_object(), "{method}: {refusal}");
            continue;
        }
        // Like the two methods above, `GetReplica` needs no client certificate. It fails only
        // because the test's request is empty.
        let code = match method.ends_with(".GetReplica") {
            true => "INVALID_ARGUMENT",
            false => "UNAUTHENTICATED",
        };
        assert_eq!(refusal["code"], code, "{method}: {refusal}");
        assert_eq!(refusal["rich"], true, "{method} has no details: {refusal}");
    }
}

#[tokio::test]
#[ignore = "needs third-party programs: make test-extended"]
async fn openapi_tools_accept_the_nodes_openapi_document() {
    let cluster = Cluster::of(1).await;
    let api = cluster.nodes[0].api();
    let answer = https::get(&api, &cluster.root(), None, "/v1/openapi.json").await;
    assert_eq!(answer.status, 200);
    let file = cluster.path().join("openapi.json");
    std::fs::write(&file, &answer.body).unwrap();
    let validator = Command::new(tool("python/bin/openapi-spec-validator"))
        .arg(&file)
        .output();
    let validated = validator.unwrap();
    assert!(
        validated.status.success(),
        "{}",
        String::from_utf8_lossy(&validated.stdout)
    );
}
