//! Blocking plain-HTTP requests to local listeners, such as a node's admin port.

use std::{sync::mpsc, time::Duration};

use reqwest::{Client, ClientBuilder, Method, redirect::Policy};

use crate::background::BACKGROUND;

/// How long a response may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// An HTTP/1.1 client that uses no proxy, follows no redirect and reuses no connection.
pub(crate) fn client() -> ClientBuilder {
    Client::builder()
        .no_proxy()
        .http1_only()
        .redirect(Policy::none())
        .pool_max_idle_per_host(0)
}

/// The status and body of `GET path`, or `None` if the server does not respond.
#[must_use]
pub fn get(address: &str, path: &str) -> Option<(u16, String)> {
    send(address, &format!("GET {path}"), "")
}

/// Like [`get`], for a request such as `POST /path` with a JSON body, which may be empty.
#[must_use]
pub fn send(address: &str, request: &str, body: &str) -> Option<(u16, String)> {
    let (method, path) = request.split_once(' ').unwrap();
    let method: Method = method.parse().unwrap();
    // An empty trust store avoids loading the system's certificates for each request.
    let client = client()
        .tls_certs_only([])
        .timeout(TIMEOUT)
        .build()
        .unwrap();
    let mut request = client.request(method, format!("http://{address}{path}"));
    if !body.is_empty() {
        request = request
            .header("content-type", "application/json")
            .body(body.to_owned());
    }
    // `block_on` would panic when the caller is an async test.
    let (sender, receiver) = mpsc::channel();
    BACKGROUND.spawn(async move {
        let response = request.send().await.ok()?;
        let status = response.status().as_u16();
        let body = response.text().await.ok()?;
        sender.send((status, body)).ok()
    });
    receiver.recv().ok()
}
