//! A real Kubernetes API server and etcd on loopback, with the default RBAC rules. There is no kubelet,
//! so pods get tokens but never run.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command},
};

use chancery_testing::free_port;
use rcgen::{KeyPair, PKCS_RSA_SHA256, RsaKeySize};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{interop, until::until};

const ADMIN_TOKEN: &str = "known-to-the-test";

/// A Kubernetes API server and its etcd, which run until this is dropped.
pub struct KubeApiServer {
    /// The server's URL, which stands for `https://kubernetes.default.svc`.
    pub url: String,
    /// The `iss` of its tokens. As in a real cluster, it is another name of the same server.
    pub issuer: String,
    /// The API server's self-signed certificate, which clients must trust, in PEM.
    pub root: String,
    port: u16,
    etcd_url: String,
    /// The public keys of all signing keys so far, in PEM.
    public_keys: String,
    /// etcd, then the API server.
    processes: Vec<Child>,
    home: TempDir,
}

fn program(name: &str) -> PathBuf {
    interop::path("kube-apiserver/bin").join(name)
}

impl KubeApiServer {
    /// Starts the servers. If they are not installed, reports a skipped test and returns `None`.
    pub async fn start() -> Option<Self> {
        if !program("kube-apiserver").exists() {
            chancery_testing::skip("no kube-apiserver: `make setup NAME=interop` needs micromamba");
            return None;
        }
        let (certificate, tls_key) = crate::tls::loopback_certificate();
        let port = free_port();
        let [etcd_url, peer] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
        let mut server = Self {
            url: format!("https://127.0.0.1:{port}"),
            issuer: format!("https://localhost:{port}"),
            root: certificate.pem(),
            port,
            etcd_url: etcd_url.clone(),
            public_keys: String::new(),
            processes: Vec::new(),
            home: tempfile::tempdir().unwrap(),
        };
        server.write("tls.pem", &server.root);
        server.write("tls.key", &tls_key.serialize_pem());
        server.write(
            "users.csv",
            &format!("{ADMIN_TOKEN},admin,1,system:masters\n"),
        );
        server.spawn(
            "etcd",
            &format!(
                "--data-dir=etcd --listen-client-urls={etcd_url} --advertise-client-urls={etcd_url} \
                 --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} \
                 --initial-cluster=default={peer}"
            ),
        );
        server.start_with_new_key().await;
        Some(server)
    }

    /// Restarts the API server with a new signing key. Tokens signed with earlier keys stay valid.
    /// The restart also empties the server's cache of successful token reviews.
    pub async fn rotate_key(&mut self) {
        stop(self.processes.pop().unwrap());
        self.start_with_new_key().await;
    }

    async fn start_with_new_key(&mut self) {
        let key = KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, RsaKeySize::_2048).unwrap();
        self.public_keys += &key.public_key_pem();
        self.write("signing.key", &key.serialize_pem());
        self.write("signing.pub", &self.public_keys);
        let options = format!(
            "--etcd-servers={} --secure-port={} --service-account-issuer={} \
             --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none \
             --tls-cert-file=tls.pem --tls-private-key-file=tls.key --cert-dir=certs \
             --token-auth-file=users.csv --authorization-mode=Node,RBAC \
             --service-account-key-file=signing.pub --service-account-signing-key-file=signing.key \
             --service-cluster-ip-range=10.96.0.0/24",
            self.etcd_url, self.port, self.issuer
        );
        self.spawn("kube-apiserver", &options);
        until("the API server was ready", async || {
            // Polling less often leaves the CPU to the server.
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            self.try_request("GET", "/readyz", None).ok()
        })
        .await;
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.home.path().join(file), text).unwrap();
    }

    fn spawn(&mut self, name: &str, options: &str) {
        let log = File::create(self.home.path().join(format!("{name}.log"))).unwrap();
        let mut command = Command::new(program(name));
        command.args(options.split(' ')).env_clear();
        command.current_dir(&self.home).stderr(log);
        self.processes.push(command.spawn().unwrap());
    }

    fn try_request(&self, method: &str, path: &str, body: Option<Value>) -> Result<String, String> {
        let mut curl = Command::new("curl");
        curl.args([
            "--silent",
            "--show-error",
            "--fail-with-body",
            "--noproxy",
            "*",
        ]);
        curl.args(["--cacert", "tls.pem", "--oauth2-bearer", ADMIN_TOKEN]);
        curl.args(["--request", method, &format!("{}{path}", self.url)]);
        if let Some(body) = body {
            curl.args(["--header", "Content-Type: application/json"]);
            curl.args(["--data-binary", &body.to_string()]);
        }
        let output = curl.current_dir(&self.home).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }

    fn create(&self, path: &str, object: Value) -> Value {
        serde_json::from_str(&self.try_request("POST", path, Some(object)).unwrap()).unwrap()
    }

    /// The JWKS, as `kubectl get --raw /openid/v1/jwks` prints it.
    #[must_use]
    pub fn jwks(&self) -> String {
        self.try_request("GET", "/openid/v1/jwks", None).unwrap()
    }

    /// Creates a namespace with these service accounts.
    pub fn create_namespace(&self, namespace: &str, accounts: &[&str]) {
        let named = |name| json!({ "metadata": { "name": name } });
        self.create("/api/v1/namespaces", named(namespace));
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
        for account in accounts {
            self.create(&path, named(account));
        }
    }

    /// Creates a service account with the role `system:auth-delegator`, and returns its token.
    #[must_use]
    pub fn reviewer_token(&self) -> String {
        self.create_namespace("chancery", &["chancery"]);
        let binding = json!({
            "metadata": { "name": "chancery-token-review" },
            "roleRef": { "kind": "ClusterRole", "name": "system:auth-delegator" },
            "subjects": [{ "kind": "ServiceAccount", "name": "chancery", "namespace": "chancery" }],
        });
        self.create(
            "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
            binding,
        );
        self.token("chancery", "chancery", &json!({}))
    }

    /// Creates a pod, and returns the token that a kubelet would project into it.
    #[must_use]
    pub fn create_pod(&self, namespace: &str, account: &str, pod: &str, audience: &str) -> String {
        let containers = json!([{ "name": "agent", "image": "none" }]);
        let spec = json!({ "serviceAccountName": account, "containers": containers });
        let path = format!("/api/v1/namespaces/{namespace}/pods");
        let created = self.create(&path, json!({ "metadata": { "name": pod }, "spec": spec }));
        let uid = &created["metadata"]["uid"];
        let pod = json!({ "kind": "Pod", "apiVersion": "v1", "name": pod, "uid": uid });
        let spec = json!({ "audiences": [audience], "boundObjectRef": pod });
        self.token(namespace, account, &spec)
    }

    /// Deletes a pod at once.
    pub fn delete_pod(&self, namespace: &str, pod: &str) {
        let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}?gracePeriodSeconds=0");
        self.try_request("DELETE", &path, None).unwrap();
    }

    fn token(&self, namespace: &str, account: &str, spec: &Value) -> String {
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
        let created = self.create(&path, json!({ "spec": spec }));
        created["status"]["token"].as_str().unwrap().to_owned()
    }
}

fn stop(mut process: Child) {
    let _ = process.kill();
    let _ = process.wait();
}

impl Drop for KubeApiServer {
    fn drop(&mut self) {
        self.processes.drain(..).rev().for_each(stop);
        if std::thread::panicking() {
            let log = fs::read_to_string(self.home.path().join("kube-apiserver.log"));
            let log = log.unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            eprintln!("{}", lines[lines.len().saturating_sub(10)..].join("\n"));
        }
    }
}
