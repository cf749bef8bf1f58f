//! Envoy, with the configurations in `examples/envoy`, and a service behind it.

use std::{path::Path, process::Command};

use axum::{Router, http::HeaderMap};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Empty};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::TokioExecutor,
};
use serde_json::Value;
use tokio::net::TcpListener;

use chancery_testing::{Process, free_port};

use super::node::{tool, until};

pub const SERVICE: &str = include_str!("../../../../../examples/envoy/service.yaml");
pub const AGENT: &str = include_str!("../../../../../examples/envoy/agent.yaml");

/// A running Envoy.
pub struct Envoy {
    pub port: u16,
    admin: u16,
    _process: Process,
}

impl Envoy {
    /// Starts Envoy against this workload agent, with the configuration's `listens` and `calls`
    /// ports replaced by test ports.
    pub async fn start(
        configuration: &str,
        socket: &Path,
        listens: u16,
        calls: (u16, u16),
    ) -> Self {
        let (port, admin) = (free_port(), free_port());
        let replace = |text: String, from: u16, to: u16| {
            let from = format!("port_value: {from} ");
            assert!(text.contains(&from), "the configuration has no `{from}`");
            text.replace(&from, &format!("port_value: {to} "))
        };
        let configuration = replace(configuration.to_owned(), listens, port);
        let configuration = replace(configuration, calls.0, calls.1);
        let configuration = configuration
            .replace("/run/chancery/workload.sock", &socket.display().to_string())
            + &format!(
                "\nadmin: {{ address: {{ socket_address: {{ address: 127.0.0.1, port_value: {admin} }} }} }}\n"
            );
        let mut command = Command::new(tool("python/bin/envoy"));
        command
            .args(["--concurrency", "1", "--use-dynamic-base-id"])
            .args(["--log-level", "warning", "--config-yaml", &configuration]);
        let process = Process::start(&mut command);
        let envoy = Self {
            port,
            admin,
            _process: process,
        };
        until("Envoy was ready", async || {
            let ready = get(&envoy.admin_url("ready"), &[]).await?;
            (ready.status() == StatusCode::OK).then_some(())
        })
        .await;
        envoy
    }

    fn admin_url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}/{path}", self.admin)
    }

    pub fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.port)
    }

    /// The serial number of this Envoy's current certificate, from its admin API.
    pub async fn serial(&self) -> Option<String> {
        let certificates = get(&self.admin_url("certs"), &[]).await?;
        let certificates: Value = serde_json::from_str(certificates.body()).ok()?;
        let serial = &certificates["certificates"][0]["cert_chain"][0]["serial_number"];
        serial.as_str().map(ToOwned::to_owned)
    }
}

/// Starts a service that echoes the caller's subject and scope headers. Returns its port.
pub async fn service() -> u16 {
    let answer = async |headers: HeaderMap| {
        let told = |name| headers.get_all(name).iter().map(|it| it.to_str().unwrap());
        let subject: Vec<_> = told("x-chancery-subject").collect();
        let scope: Vec<_> = told("x-chancery-scope").collect();
        format!("{} may {}", subject.join("+"), scope.join("+"))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let router = Router::new().fallback(answer);
    tokio::spawn(async move { axum::serve(listener, router).await });
    port
}

/// Sends a GET request; `None` on a connection error.
pub async fn get(url: &str, headers: &[(&str, &str)]) -> Option<Response<String>> {
    let client: Client<HttpConnector, Empty<&[u8]>> =
        Client::builder(TokioExecutor::new()).build_http();
    let mut request = Request::get(url);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Empty::new()).unwrap();
    let (head, body) = client.request(request).await.ok()?.into_parts();
    let body = body.collect().await.ok()?.to_bytes();
    let body = String::from_utf8(body.to_vec()).unwrap();
    Some(Response::from_parts(head, body))
}
