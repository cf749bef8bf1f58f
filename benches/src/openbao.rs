//! `OpenBao`, or Vault, from which it was forked, on this machine: a comparison for signing tokens.

use std::{
    fs,
    process::{Command, Stdio},
};

use chancery_client::Identity;
use chancery_testing::Process;
use chancery_tests::{
    tls::{self, HTTP2},
    until::until,
};
use http::{Method, Request};
use http_body_util::{BodyExt, Full};
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::{body::Body, transport::Channel};
use tower::ServiceExt;

use crate::{closed_loop::CONNECTIONS, foreign::connect};

/// Each server's executable and product name, in the order in which they are tried.
const PROGRAMS: [(&str, &str); 2] = [("bao", "OpenBao"), ("vault", "Vault")];
const HOST: &str = "127.7.7.11";
const API: &str = "127.7.7.11:8200";
const CLUSTER: &str = "127.7.7.11:8201";
/// The API path that issues a workload's token.
const TOKEN: &str = "identity/oidc/token/billing";

/// A server with one workload. Stopped when this is dropped.
pub struct OpenBao {
    name: &'static str,
    server: Process,
    certificate: String,
    _home: TempDir,
}

/// A connection, and the token that the workload sends with each request.
#[derive(Clone)]
pub struct Session {
    connection: Channel,
    token: String,
}

impl OpenBao {
    /// Starts a single server with the documented set-up: integrated storage and no audit device.
    /// Returns `None` if neither program is installed.
    #[must_use]
    pub fn start() -> Option<Self> {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().display();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = CertificateParams::new([HOST.to_owned()]).unwrap();
        let certificate = certificate.self_signed(&key).unwrap().pem();
        let settings = format!(
            r#"
storage "raft" {{
    path = "{path}"
    node_id = "n1"
}}
listener "tcp" {{
    address = "{API}"
    cluster_address = "{CLUSTER}"
    tls_cert_file = "{path}/server.pem"
    tls_key_file = "{path}/server.key"
}}
api_addr = "https://{API}"
cluster_addr = "https://{CLUSTER}"
disable_mlock = true
"#
        );
        let file = home.path().join("server.hcl");
        fs::write(&file, settings).unwrap();
        fs::write(home.path().join("server.pem"), &certificate).unwrap();
        fs::write(home.path().join("server.key"), key.serialize_pem()).unwrap();
        let (name, server) = PROGRAMS.into_iter().find_map(|(program, name)| {
            let mut command = Command::new(program);
            command.arg("server").arg("-config").arg(&file);
            command.stdout(Stdio::null()).stderr(Stdio::null());
            Some((name, command.spawn().map(Process).ok()?))
        })?;
        Some(Self {
            name,
            server,
            certificate,
            _home: home,
        })
    }

    /// The name of the product that is running.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The server's process ID.
    #[must_use]
    pub fn process(&self) -> u32 {
        self.server.id()
    }

    /// Initializes and configures the server, logs a workload in with its certificate, and returns
    /// that workload's sessions.
    ///
    /// # Panics
    /// When the server refuses something.
    pub async fn connections(&self) -> Vec<Session> {
        let identity = Identity::generate().unwrap();
        let tls = tls::config(&self.certificate, Some(&identity), &[HTTP2]);
        let first = until("the server listened", || async {
            connect(API, tls.clone()).await.ok()
        });
        let mut session = Session {
            connection: first.await,
            token: String::new(),
        };
        let shares = json!({"secret_shares": 1, "secret_threshold": 1});
        let secrets = until("the server was initialized", || async {
            session.ask(Method::POST, "sys/init", &shares).await
        });
        let secrets = secrets.await;
        let key = json!({"key": secrets["keys"][0]});
        session.ask(Method::POST, "sys/unseal", &key).await.unwrap();
        secrets["root_token"]
            .as_str()
            .unwrap()
            .clone_into(&mut session.token);
        until("the server was active", || async {
            session.ask(Method::GET, "sys/health", &Value::Null).await
        })
        .await;

        let policy = format!("path \"{TOKEN}\" {{ capabilities = [\"read\"] }}");
        let certificate = identity.certificate_pem();
        for (path, settings) in [
            ("sys/policies/acl/billing", json!({"policy": policy})),
            ("sys/auth/cert", json!({"type": "cert"})),
            (
                "auth/cert/certs/billing",
                json!({"certificate": certificate, "token_policies": ["billing"]}),
            ),
            (
                "identity/oidc/key/bench",
                json!({"algorithm": "ES256", "allowed_client_ids": ["*"]}),
            ),
            (
                "identity/oidc/role/billing",
                json!({"key": "bench", "ttl": "5m"}),
            ),
        ] {
            session.ask(Method::POST, path, &settings).await.unwrap();
        }
        let login = json!({"name": "billing"});
        let login = session.ask(Method::POST, "auth/cert/login", &login).await;
        let token = login.unwrap()["auth"]["client_token"].clone();
        token.as_str().unwrap().clone_into(&mut session.token);

        let mut sessions = Vec::new();
        for _ in 0..CONNECTIONS {
            sessions.push(Session {
                connection: connect(API, tls.clone()).await.unwrap(),
                token: session.token.clone(),
            });
        }
        sessions
    }
}

impl Session {
    /// Calls the API, and returns the JSON response (`Null` if empty), or `None` on any failure.
    async fn ask(&self, method: Method, path: &str, message: &Value) -> Option<Value> {
        let body = match message {
            Value::Null => Body::empty(),
            message => Body::new(Full::from(message.to_string())),
        };
        let request = Request::builder()
            .method(method)
            .uri(format!("/v1/{path}"))
            .header("x-vault-token", &self.token)
            .body(body);
        let answer = self.connection.clone().oneshot(request.unwrap()).await;
        let answer = answer.ok()?;
        let is_success = answer.status().is_success();
        let body = answer.into_body().collect().await.ok()?.to_bytes();
        let body = if body.is_empty() {
            Value::Null
        } else {
            serde_json::from_slice(&body).unwrap()
        };
        is_success.then_some(body)
    }
}

/// Requests a signed token for the workload.
///
/// # Panics
/// When the server refuses.
pub async fn mint(workload: Session) {
    let answer = workload.ask(Method::GET, TOKEN, &Value::Null).await;
    assert!(answer.unwrap()["data"]["token"].is_string());
}
