//! Calls the Kubernetes API: in a pod as its service account, and elsewhere through `kubectl proxy`.

use std::{
    env, error::Error as _, fs::Permissions, os::unix::fs::PermissionsExt as _, path::Path,
    time::Duration,
};

use chancery_admin::{Failure, Kind};
use reqwest::{
    Certificate, Client, Method, RequestBuilder, Response, StatusCode,
    header::{CONTENT_TYPE, RETRY_AFTER},
    redirect::Policy,
};
use serde_json::Value;
use tempfile::TempDir;

use crate::kubectl::Tunnel;

const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum number of retries after HTTP 429 from the Kubernetes API.
const RETRIES: usize = 10;

/// A Kubernetes API client for one namespace.
pub struct Api {
    pub namespace: String,
    client: Client,
    server: String,
    /// Outside a pod, the proxy and the directory of its socket.
    proxy: Option<(Tunnel, TempDir)>,
}

/// A temporary directory that only this user can enter.
pub fn private_directory() -> Result<TempDir, Failure> {
    let mut builder = tempfile::Builder::new();
    builder.permissions(Permissions::from_mode(0o700));
    builder.tempdir().map_err(Failure::local)
}

impl Api {
    pub async fn connect(namespace: &str) -> Result<Self, Failure> {
        let builder = Client::builder().no_proxy().redirect(Policy::none());
        let builder = builder.timeout(TIMEOUT);
        let (builder, server, proxy) = if let Some(server) = server_of_pod() {
            let roots = chancery_files::managed::read(&Path::new(SERVICE_ACCOUNT).join("ca.crt"))?;
            let roots = Certificate::from_pem_bundle(roots.as_bytes()).map_err(Failure::local)?;
            (builder.tls_certs_only(roots), server, None)
        } else {
            // On a TCP port, the proxy would lend the user's credentials to every local user.
            let directory = private_directory()?;
            let socket = directory.path().join("api");
            let option = format!("--unix-socket={}", socket.display());
            let tunnel = Tunnel::open(&["proxy", "--append-server-path", &option]).await?;
            let builder = builder.tls_certs_only([]).unix_socket(socket);
            let server = "http://localhost".to_owned();
            (builder, server, Some((tunnel, directory)))
        };
        Ok(Self {
            namespace: namespace.to_owned(),
            client: builder.build().map_err(Failure::local)?,
            server,
            proxy,
        })
    }

    /// Whether this process runs in a pod, where it can reach the nodes by name.
    pub const fn is_in_pod(&self) -> bool {
        self.proxy.is_none()
    }

    /// Reads an object or a list, such as `secrets/chancery-ca`. `None` if it does not exist.
    pub async fn get(&self, path: &str) -> Result<Option<Value>, Failure> {
        self.call(Method::GET, path, None, StatusCode::NOT_FOUND)
            .await
    }

    /// Creates an object. Returns `false`, and changes nothing, if it exists.
    pub async fn create(&self, path: &str, object: &Value) -> Result<bool, Failure> {
        let created = self.call(Method::POST, path, Some(object), StatusCode::CONFLICT);
        Ok(created.await?.is_some())
    }

    /// Applies a JSON merge patch (RFC 7386). Returns `false` if the object does not exist.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<bool, Failure> {
        let patched = self.call(Method::PATCH, path, Some(patch), StatusCode::NOT_FOUND);
        Ok(patched.await?.is_some())
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, path: &str) -> Result<(), Failure> {
        let deleted = self.call(Method::DELETE, path, None, StatusCode::NOT_FOUND);
        deleted.await.map(drop)
    }

    /// Sends an API request and returns its JSON body. Returns `None` for the error status
    /// `expected`, and fails for any other.
    async fn call(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        expected: StatusCode,
    ) -> Result<Option<Value>, Failure> {
        let mut outcome = self.request(method, path, body, expected).await;
        // The proxy reports a failed credential plugin or connection only on standard error.
        if let (Err(failure), Some((tunnel, _))) = (&mut outcome, &self.proxy) {
            let printed = tunnel.take_errors().await;
            if !printed.is_empty() {
                failure.message = format!("{}; kubectl: {printed}", failure.message);
            }
        }
        outcome
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        expected: StatusCode,
    ) -> Result<Option<Value>, Failure> {
        let group = match path.starts_with("statefulsets") {
            true => "apis/apps/v1",
            false => "api/v1",
        };
        let url = format!(
            "{}/{group}/namespaces/{}/{path}",
            self.server, self.namespace
        );
        let mut request = self.client.request(method.clone(), url);
        if self.is_in_pod() {
            // The kubelet rotates the token.
            let token = chancery_files::managed::read(&Path::new(SERVICE_ACCOUNT).join("token"))?;
            request = request.bearer_auth(token.trim());
        }
        if let Some(body) = body {
            let content_type = match method {
                Method::PATCH => "application/merge-patch+json",
                _ => "application/json",
            };
            request = request.header(CONTENT_TYPE, content_type);
            request = request.body(body.to_string());
        }
        let response = send(request).await.map_err(|error| outage(&error))?;
        let status = response.status();
        let body = response.bytes().await.map_err(|error| outage(&error))?;
        if status == expected {
            return Ok(None);
        }
        let object = serde_json::from_slice::<Value>(&body);
        if status.is_success() {
            return object.map(Some).map_err(Failure::local);
        }
        let object = object.unwrap_or_default();
        let why = object.get("message").and_then(Value::as_str);
        let why = why.unwrap_or("no reason was given");
        let mut failure =
            Failure::refused(format_args!("Kubernetes: {method} {path}: {status}: {why}"));
        if status == StatusCode::TOO_MANY_REQUESTS {
            failure.kind = Kind::Outage;
            return Err(failure.next("the API server is overloaded; run the command again later"));
        }
        if !status.is_client_error() {
            failure.kind = Kind::Outage;
        }
        Err(failure.next("check your Kubernetes credentials and permissions, and --namespace"))
    }
}

/// Sends a request, and repeats it after a 429, which means that it was not processed.
async fn send(request: RequestBuilder) -> reqwest::Result<Response> {
    for attempt in (0..RETRIES).filter_map(|_| request.try_clone()) {
        let response = attempt.send().await?;
        if response.status() != StatusCode::TOO_MANY_REQUESTS {
            return Ok(response);
        }
        let header = response.headers().get(RETRY_AFTER);
        let seconds = header.and_then(|it| it.to_str().ok()?.parse().ok());
        tokio::time::sleep(TIMEOUT.min(Duration::from_secs(seconds.unwrap_or(1)))).await;
    }
    request.send().await
}

/// The API server's URL, in a pod that has a service account and no kubeconfig.
fn server_of_pod() -> Option<String> {
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty());
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port = variable("KUBERNETES_SERVICE_PORT")?;
    if variable("KUBECONFIG").is_some() || !Path::new(SERVICE_ACCOUNT).exists() {
        return None;
    }
    Some(match host.contains(':') {
        true => format!("https://[{host}]:{port}"),
        false => format!("https://{host}:{port}"),
    })
}

fn outage(error: &reqwest::Error) -> Failure {
    let cause = std::iter::successors(error.source(), |&cause| cause.source()).last();
    let cause = cause.map_or_else(|| error.to_string(), ToString::to_string);
    Failure::new(
        Kind::Outage,
        format_args!("the Kubernetes API is unreachable: {cause}"),
    )
}
