//! The HTTP client that replaces the default of `object_store`. The default follows redirects with
//! the session token, and requests an IAM role's credentials through the proxy without TLS.

use std::time::Duration;

use futures::future::BoxFuture;
use http::{Method, StatusCode, Uri, uri::Scheme};
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService},
};
use reqwest::Client;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the server may be silent.
const READ_TIMEOUT: Duration = Duration::from_secs(300);
/// The error codes after which the same request may succeed.
const TRANSIENT: [&str; 4] = [
    "InternalError",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
];

#[derive(Clone, Debug)]
pub(super) struct Transport {
    /// The URL of the S3 endpoint and bucket.
    store: Uri,
    /// The HTTP client that honours `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
    proxied: Client,
    direct: Client,
}

impl Transport {
    pub(super) fn new(store: Uri) -> Result<Self, String> {
        // An empty root store is fine for an object store without TLS.
        let tls = chancery_outbound::trusting_system(chancery_outbound::system_roots(), None)?;
        let client = || {
            chancery_outbound::client(tls.clone())
                .connect_timeout(CONNECT_TIMEOUT)
                .read_timeout(READ_TIMEOUT)
                // Disable connection reuse: a store that answers HEAD with a body corrupts it.
                .pool_max_idle_per_host(0)
        };
        Ok(Self {
            store,
            proxied: client().build().map_err(|error| error.to_string())?,
            direct: (client().no_proxy().build()).map_err(|error| error.to_string())?,
        })
    }
}

/// Whether `url` is HTTPS or on the bucket's server. Any other request fetches an IAM role's
/// credentials from a local address, and must bypass the proxy.
fn may_use_proxy(url: &Uri, store: &Uri) -> bool {
    url.scheme() == Some(&Scheme::HTTPS) || url.authority() == store.authority()
}

impl HttpService for Transport {
    fn call<'a: 'f, 'f>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'f, Result<HttpResponse, HttpError>> {
        let method = request.method().clone();
        let response = match may_use_proxy(request.uri(), &self.store) {
            true => self.proxied.call(request),
            false => self.direct.call(request),
        };
        Box::pin(async move { mark_transient(&method, response.await?).await })
    }
}

/// Gives a transient error the status 503, so that `object_store` retries it. S3 reports a timeout
/// with 400, and a failure to complete an upload with 200.
async fn mark_transient(
    method: &Method,
    response: HttpResponse,
) -> Result<HttpResponse, HttpError> {
    let may_be_error = match response.status() {
        StatusCode::BAD_REQUEST => true,
        StatusCode::OK => method == Method::POST,
        _ => false,
    };
    if !may_be_error {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let body = body.bytes().await?;
    // XML that is not UTF-8 is not one of S3's errors.
    let text = str::from_utf8(&body).unwrap_or_default();
    if TRANSIENT
        .iter()
        .any(|code| text.contains(&format!("<Code>{code}</Code>")))
    {
        head.status = StatusCode::SERVICE_UNAVAILABLE;
    }
    Ok(HttpResponse::from_parts(head, body.into()))
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_transient_errors_get_a_status_that_is_retried() {
        for (method, status, code, expected) in [
            (Method::PUT, 400, "RequestTimeout", 503),
            (Method::POST, 200, "InternalError", 503),
            (Method::PUT, 400, "InvalidDigest", 400),
            // A downloaded object that merely looks like an error is not retried.
            (Method::GET, 200, "InternalError", 200),
        ] {
            let body = format!("<Error><Code>{code}</Code></Error>");
            let response = http::Response::builder()
                .status(status)
                .body(body.clone().into());
            let response = mark_transient(&method, response.unwrap()).await.unwrap();
            assert_eq!(response.status(), expected, "{method} {code}");
            assert_eq!(response.into_body().bytes().await.unwrap(), body);
        }
    }

    #[test]
    fn credentials_are_never_requested_through_a_proxy_without_tls() {
        let store = "http://store.example:9000/backups".parse().unwrap();
        for (url, expected) in [
            ("http://store.example:9000/backups/one", true),
            ("https://sts.example/", true),
            ("http://credentials.example/v1/credentials", false),
        ] {
            assert_eq!(
                may_use_proxy(&url.parse().unwrap(), &store),
                expected,
                "{url}"
            );
        }
    }
}
