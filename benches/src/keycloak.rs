//! Runs a local Keycloak server, as a baseline for the benchmarks of OAuth token requests and
//! introspection.

use std::{env, fs, process::Command, time::Duration};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_client::Identity;
use chancery_testing::{Process, free_port};
use chancery_tests::{oauth::AssertingClient, tls::loopback_certificate};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The path of the token endpoint. Appending `/introspect` gives the introspection endpoint.
pub const TOKEN_PATH: &str = "/realms/bench/protocol/openid-connect/token";

/// A server in production mode, with an in-memory database. Stopped when this is dropped.
pub struct Keycloak {
    /// Its IP address and port.
    pub address: String,
    /// Its self-signed certificate.
    pub certificate: String,
    /// A client that gets ES256 tokens.
    pub agent: AssertingClient,
    /// The client that is the audience of the tokens of `agent`.
    pub service: AssertingClient,
    script: Process,
    _home: TempDir,
}

impl Keycloak {
    /// Starts a copy of the distribution whose `kc.sh` is on the `PATH`; `None` if there is none.
    ///
    /// # Panics
    /// When the server exits.
    pub async fn start() -> Option<Self> {
        let path = env::var_os("PATH")?;
        let installed = env::split_paths(&path).find(|it| it.join("kc.sh").is_file())?;
        let (home, port) = (tempfile::tempdir().unwrap(), free_port());
        let mut copy = Command::new("cp");
        copy.arg("-r").arg(installed.join("../.")).arg(home.path());
        assert!(copy.status().unwrap().success());

        let issuer = format!("https://127.0.0.1:{port}/realms/bench");
        let [(agent, of_agent), (service, of_service)] = ["billing", "ledger"].map(|id| {
            let key = Identity::generate().unwrap();
            (AssertingClient::new(&key, id, &issuer), client(id, &key))
        });
        let realm = json!({
            "realm": "bench", "enabled": true, "defaultSignatureAlgorithm": "ES256",
            "accessTokenLifespan": 900, "clients": [of_agent, of_service],
        });
        let (certificate, key) = loopback_certificate();
        let file = |name: &str| home.path().join(name);
        fs::create_dir_all(file("data/import")).unwrap();
        fs::write(file("data/import/bench-realm.json"), realm.to_string()).unwrap();
        fs::write(file("server.pem"), certificate.pem()).unwrap();
        fs::write(file("server.key"), key.serialize_pem()).unwrap();

        let options = format!(
            "start --import-realm --db=dev-mem --cache=local --hostname-strict=false \
             --http-host=127.0.0.1 --https-port={port} --https-certificate-file=server.pem \
             --https-certificate-key-file=server.key"
        );
        let mut command = Command::new(file("bin/kc.sh"));
        command.args(options.split(' ')).current_dir(home.path());
        let mut script = Process::start_logged(&mut command, &file("log")).unwrap();
        let log = || fs::read_to_string(file("log")).unwrap();
        while !log().contains("Listening on") {
            assert!(!script.has_exited(), "Keycloak exited: {}", log());
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Some(Self {
            address: format!("127.0.0.1:{port}"),
            certificate: certificate.pem(),
            agent,
            service,
            script,
            _home: home,
        })
    }

    /// The ID of the Java process. `kc.sh` either starts Java as a child process, or replaces
    /// itself with Java.
    #[must_use]
    pub fn process(&self) -> u32 {
        let script = self.script.id();
        let children = fs::read_to_string(format!("/proc/{script}/task/{script}/children"));
        children
            .ok()
            .and_then(|it| it.trim().parse().ok())
            .unwrap_or(script)
    }
}

impl Drop for Keycloak {
    fn drop(&mut self) {
        // Send SIGTERM, because `kc.sh` cannot pass SIGKILL on to Java.
        self.script.terminate();
    }
}

/// Builds the JSON definition of a Keycloak client that authenticates with `key`
/// (`private_key_jwt`), and gets tokens for the audience `ledger`.
fn client(id: &str, key: &Identity) -> Value {
    // A P-256 key's SubjectPublicKeyInfo ends with the two coordinates.
    let (x, y) = key.public_key().last_chunk::<64>().unwrap().split_at(32);
    let [x, y] = [x, y].map(|it| BASE64_URL_SAFE_NO_PAD.encode(it));
    let jwk = json!({"kty": "EC", "crv": "P-256", "alg": "ES256", "use": "sig", "kid": id, "x": x, "y": y});
    json!({
        "clientId": id, "serviceAccountsEnabled": true, "clientAuthenticatorType": "client-jwt",
        "attributes": {"use.jwks.string": "true", "jwks.string": json!({"keys": [jwk]}).to_string()},
        "protocolMappers": [{
            "name": "audience", "protocol": "openid-connect", "protocolMapper": "oidc-audience-mapper",
            "config": {"included.client.audience": "ledger", "access.token.claim": "true"},
        }],
    })
}
