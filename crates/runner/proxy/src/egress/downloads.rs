//! Lets an isolated program follow the download links in GitHub's responses.
//!
//! GitHub serves archives, release assets, logs, artifacts and LFS files from storage hosts, at signed
//! URLs. Those hosts also serve other repositories and accept uploads, so the program does not get
//! a tunnel. The proxy fetches exactly the URLs that GitHub has returned, without a credential.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use chancery_client::reasons::ReasonCode;
use chancery_connection::{Authority, Refusal};
use chancery_outbound::causes;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::{
    Policy,
    gate::Permit,
    hosts::{authority_of_url, option_for},
};
use crate::{
    BoxError,
    body::{Body, Relayed},
    tunnel::Tunnels,
};

/// The oldest link is dropped beyond this. Git LFS asks for 100 at a time.
const MAX_LINKS: usize = 4096;
const MAX_BATCH_BYTES: usize = 4 << 20;
/// The program's other headers are dropped. Storage rejects a signed URL with `Authorization`.
const PASSED_HEADERS: [&str; 8] = [
    "accept",
    "accept-encoding",
    "if-match",
    "if-modified-since",
    "if-none-match",
    "if-range",
    "range",
    "user-agent",
];

const CONTENT_SERVICES: [&str; 7] = [
    "github-cloud",
    "github-releases",
    "media",
    "objects",
    "objects-origin",
    "raw",
    "release-assets",
];

/// The download links that GitHub has returned during this run.
#[derive(Default)]
pub(crate) struct Links(Mutex<VecDeque<(Authority, Uri)>>);

/// The source is `domains` in GitHub's `GET /meta`, and its list of the hosts that runners need.
fn is_storage(host: &str) -> bool {
    let account = host
        .strip_prefix("productionresultssa")
        .and_then(|it| it.strip_suffix(".blob.core.windows.net"));
    // Anyone can register another Azure name, and `camo` and others fetch from any host.
    let service = host.strip_suffix(".githubusercontent.com");
    account.is_some_and(|it| (0..20).any(|number| it == number.to_string()))
        || service.is_some_and(|it| it.ends_with(".actions") || CONTENT_SERVICES.contains(&it))
        || ["codeload.github.com", "github-cloud.s3.amazonaws.com"].contains(&host)
}

/// Whether a request is for the Git LFS batch API, whose response has links. Any other response may be
/// a file that the program has written.
pub(crate) fn is_lfs_batch(method: &Method, host: &str, target: &str) -> bool {
    let segments = Vec::from_iter(target.split('/'));
    method == Method::POST
        && !host.ends_with(".githubusercontent.com")
        && !target.contains(['?', '%', ';'])
        && matches!(*segments, ["", _, _, "info", "lfs", "objects", "batch"])
}

impl Links {
    pub(crate) fn has_host(&self, host: &Authority) -> bool {
        self.0.lock().iter().any(|it| it.0 == *host)
    }

    fn add(&self, url: &str) -> Option<()> {
        let url: Uri = url.parse().ok()?;
        let host = authority_of_url(&url)?;
        if url.scheme_str() != Some("https") || host.port() != 443 || !is_storage(host.host()) {
            return None;
        }
        let mut links = self.0.lock();
        if links.len() == MAX_LINKS {
            links.pop_front();
        }
        links.push_back((host, url));
        Some(())
    }

    /// Clients differ in which characters they escape, so targets are compared decoded.
    fn find(&self, host: &Authority, target: &str) -> Option<Uri> {
        let links = self.0.lock();
        let found = links.iter().rev().find(|(at, url)| {
            let known = url.path_and_query().map_or("", |it| it.as_str());
            at == host && percent_decode_str(known).eq(percent_decode_str(target))
        });
        found.map(|it| it.1.clone())
    }

    pub(crate) fn add_redirect<B>(&self, response: &Response<B>) {
        let location = response.headers().get(header::LOCATION);
        if response.status().is_redirection()
            && let Some(url) = location.and_then(|it| it.to_str().ok())
        {
            self.add(url);
        }
    }

    /// Adds the downloads of an LFS batch response, before the program receives its last part.
    pub(crate) fn add_batch(self: Arc<Self>, body: Body) -> Body {
        let mut received = Vec::new();
        let inspected = body.map_frame(move |frame| {
            if let Some(data) = frame
                .data_ref()
                .filter(|_| received.len() < MAX_BATCH_BYTES)
            {
                received.extend_from_slice(data);
                if data.trim_ascii_end().ends_with(b"}")
                    && let Ok(batch) = serde_json::from_slice::<Value>(&received)
                {
                    let objects = batch.get("objects").and_then(Value::as_array);
                    for object in objects.into_iter().flatten() {
                        let url = object.pointer("/actions/download/href");
                        url.and_then(Value::as_str).and_then(|it| self.add(it));
                    }
                }
            }
            frame
        });
        inspected.boxed_unsync()
    }
}

impl Policy {
    /// Serves a request to the host of a link.
    pub(crate) async fn download(
        &self,
        tunnels: &Tunnels,
        method: &Method,
        host: &Authority,
        target: &str,
        headers: &HeaderMap,
    ) -> Result<Response<Body>, Refusal> {
        let is_read = matches!(*method, Method::GET | Method::HEAD);
        let Some(url) = self.links.find(host, target).filter(|_| is_read) else {
            self.record_blocked(host);
            let message = format!(
                "at `{host}`, this isolated run may only download from links that GitHub has \
                 returned to it: the user can allow the whole host with {}",
                option_for(host)
            );
            return Err(Refusal::new(
                StatusCode::FORBIDDEN,
                ReasonCode::HOST_BLOCKED,
                message,
            ));
        };
        let permit = self.gate.admit().await?;
        let response = fetch(tunnels, method, &url, headers, permit).await;
        let response = response.map_err(|error| {
            let message = format!("cannot connect to `{host}`: {}", causes(&*error));
            Refusal::new(StatusCode::BAD_GATEWAY, ReasonCode::TUNNEL_FAILED, message)
        })?;
        self.links.add_redirect(&response);
        Ok(response)
    }
}

async fn fetch(
    tunnels: &Tunnels,
    method: &Method,
    url: &Uri,
    headers: &HeaderMap,
    permit: Permit,
) -> Result<Response<Body>, BoxError> {
    let mut request = Request::builder()
        .method(method.clone())
        .uri(url.path_and_query().map_or("/", |it| it.as_str()))
        .header(header::HOST, url.host().unwrap_or_default());
    for name in PASSED_HEADERS {
        if let Some(value) = headers.get(name) {
            request = request.header(name, value.clone());
        }
    }
    let request = request.body(Empty::<Bytes>::new())?;
    let (stream, _) = tunnels.open_url(url, Some(permit)).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let mut response = sender.send_request(request).await?;
    *response.version_mut() = Version::default();
    response.headers_mut().remove(header::CONNECTION);
    Ok(response.map(|body| Relayed::new(body, Version::HTTP_11, None).boxed_unsync()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_in_a_repository_cannot_name_a_host() {
        let batch = "/a/b.git/info/lfs/objects/batch";
        assert!(is_lfs_batch(&Method::POST, "github.com", batch));
        for (method, host, target) in [
            (Method::GET, "github.com", batch),
            (Method::POST, "raw.githubusercontent.com", batch),
            (Method::POST, "github.com", "/a/b?x=/info/lfs/objects/batch"),
            (
                Method::POST,
                "github.com",
                "/a/b/raw/main/info/lfs/objects/batch",
            ),
        ] {
            assert!(
                !is_lfs_batch(&method, host, target),
                "{method} {host}{target}"
            );
        }
        assert!(is_storage("productionresultssa19.blob.core.windows.net"));
        assert!(!is_storage("productionresultssa019.blob.core.windows.net"));
        assert!(!is_storage("camo.githubusercontent.com"));
    }
}
