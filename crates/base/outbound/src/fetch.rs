//! The HTTPS client for requests to identity providers, other trust domains, federated clusters and
//! webhooks.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, Uri, header};
use reqwest::Client;
use rustls::{ClientConfig, RootCertStore, client::danger::ServerCertVerifier};
use serde::Deserialize;
use zeroize::Zeroizing;

use crate::{causes, system_roots, tls, trusting, trusting_system};

/// The largest response that is read, in bytes.
const MAX_ANSWER: usize = 256 * 1024;
const JSON: &str = "application/json";
/// The `Accept` header. Kubernetes serves its JWKS only as `application/jwk-set+json`.
const ACCEPT: &str = "application/json, application/jwk-set+json";
const FORM: &str = "application/x-www-form-urlencoded";
/// How long one request may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A client that requires TLS and follows no redirects. It honours `HTTPS_PROXY` and `NO_PROXY`.
#[derive(Debug)]
pub struct Fetcher(Client);

impl Fetcher {
    /// Creates a client that trusts the PEM certificates in `roots`, or the system's roots if it is
    /// empty.
    ///
    /// # Errors
    /// There are no root certificates, or one is invalid.
    pub fn new(roots: &str) -> Result<Self, String> {
        if !roots.is_empty() {
            return Self::with(trusting(add_roots(RootCertStore::empty(), roots)?)?);
        }
        let system = system_roots();
        if system.is_empty() {
            return Err(
                "this system has no root certificates: install `ca-certificates`, or give the \
                 server's root certificates with `--roots`"
                    .to_owned(),
            );
        }
        Self::with(trusting_system(system, None)?)
    }

    /// Trusts these roots (PEM) in addition to the system's, of which there may be none.
    pub fn with_more_roots(roots: &str) -> Result<Self, String> {
        let mut store = system_roots();
        store.add_parsable_certificates(
            chancery_files::certificates(roots).map_err(|error| error.to_string())?,
        );
        Self::with(trusting(store)?)
    }

    /// A client with a custom certificate verifier, for servers that are not identified by host
    /// name.
    pub fn verifying(verifier: Arc<dyn ServerCertVerifier>) -> Result<Self, String> {
        let config = tls()?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        Self::with(config.with_no_client_auth())
    }

    fn with(config: ClientConfig) -> Result<Self, String> {
        let client = crate::client(config).https_only(true).timeout(TIMEOUT);
        client.build().map(Self).map_err(|error| causes(&error))
    }

    /// Sends a GET, with `bearer` as its bearer token. Returns the body of a 2xx response.
    pub async fn get(&self, url: &str, bearer: Option<&str>) -> Result<String, String> {
        let request = request(Method::GET, url, bearer, (JSON, Bytes::new()))?;
        self.send(url, request).await
    }

    /// The body of the response to a POST of JSON.
    pub async fn post(
        &self,
        url: &str,
        bearer: Option<&str>,
        json: Bytes,
    ) -> Result<String, String> {
        let request = request(Method::POST, url, bearer, (JSON, json))?;
        self.send(url, request).await
    }

    /// Posts JSON with further headers, and returns the status. The response's body is not read.
    ///
    /// # Errors
    /// Why there is no response.
    pub async fn deliver(
        &self,
        url: &str,
        headers: [(&'static str, String); 3],
        json: String,
    ) -> Result<StatusCode, String> {
        let mut request = request(Method::POST, url, None, (JSON, json.into()))?;
        for (name, value) in headers {
            let value = header::HeaderValue::try_from(value).map_err(|error| error.to_string())?;
            request.headers_mut().insert(name, value);
        }
        let failed = |error| describe_failure(url, error);
        let sent = self.0.execute(request.try_into().map_err(failed)?);
        Ok(sent.await.map_err(failed)?.status())
    }

    /// The body of the response to a POST of a form, which is encoded already.
    pub async fn post_form(&self, url: &str, form: String) -> Result<String, String> {
        let request = request(Method::POST, url, None, (FORM, form.into()))?;
        self.send(url, request).await
    }

    /// Sends a request as it is. The response may have any status.
    ///
    /// # Errors
    /// Why no response was received.
    pub async fn exchange(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, String> {
        let url = request.uri().to_string();
        let failed = |error| describe_failure(&url, error);
        let sent = self.0.execute(request.try_into().map_err(failed)?);
        let mut received = sent.await.map_err(failed)?;
        let mut response = Response::new(Vec::new());
        *response.status_mut() = received.status();
        *response.headers_mut() = std::mem::take(received.headers_mut());
        while let Some(chunk) = received.chunk().await.map_err(failed)? {
            if response.body().len() + chunk.len() > MAX_ANSWER {
                return Err(format!(
                    "`{url}`: the response has more than {MAX_ANSWER} bytes"
                ));
            }
            response.body_mut().extend_from_slice(&chunk);
        }
        Ok(response)
    }

    async fn send(&self, url: &str, request: Request<Vec<u8>>) -> Result<String, String> {
        let (head, body) = self.exchange(request).await?.into_parts();
        let body =
            String::from_utf8(body).map_err(|_| format!("`{url}`: the response is not UTF-8"))?;
        match head.status {
            taken if taken.is_success() => Ok(body),
            redirected if redirected.is_redirection() => Err(format!(
                "`{url}` answers {redirected}, and redirects are not followed: give the URL that it \
                 redirects to"
            )),
            other => Err(format!("`{url}` answers {other}{}", described(&body))),
        }
    }

    /// The URL of the JWKS that an issuer's metadata name (OpenID Connect Discovery 1.0 §4).
    pub async fn discover(&self, issuer: &str, bearer: Option<&str>) -> Result<String, String> {
        #[derive(Deserialize)]
        struct Metadata {
            issuer: String,
            jwks_uri: String,
        }
        let base = issuer.trim_end_matches('/');
        let url = format!("{base}/.well-known/openid-configuration");
        let metadata: Metadata = serde_json::from_str(&self.get(&url, bearer).await?)
            .map_err(|error| format!("`{url}`: {error}"))?;
        if metadata.issuer != issuer {
            return Err(format!(
                "the discovery document at `{url}` names the issuer `{}` instead of `{issuer}`",
                metadata.issuer
            ));
        }
        Ok(metadata.jwks_uri)
    }
}

/// Adds the certificates in a PEM text to a store.
pub fn add_roots(mut store: RootCertStore, roots: &str) -> Result<RootCertStore, String> {
    for root in chancery_files::certificates(roots).map_err(|error| error.to_string())? {
        store.add(root).map_err(|error| error.to_string())?;
    }
    Ok(store)
}

fn describe_failure(url: &str, error: reqwest::Error) -> String {
    match error.is_timeout() {
        true => format!("`{url}` did not answer within {TIMEOUT:?}"),
        false => format!("`{url}`: {}", causes(&error.without_url())),
    }
}

fn request(
    method: Method,
    url: &str,
    bearer: Option<&str>,
    (kind, body): (&str, Bytes),
) -> Result<Request<Vec<u8>>, String> {
    let mut request = Request::builder()
        .method(method)
        .uri(url)
        .header(header::ACCEPT, ACCEPT)
        .header(header::CONTENT_TYPE, kind);
    if let Some(bearer) = bearer {
        let value = Zeroizing::new(format!("Bearer {bearer}"));
        let mut value = header::HeaderValue::from_str(&value)
            .map_err(|_| "this node's bearer token is not a valid HTTP header value".to_owned())?;
        value.set_sensitive(true);
        request = request.header(header::AUTHORIZATION, value);
    }
    request
        .body(body.into())
        .map_err(|error| format!("`{url}`: {error}"))
}

/// The `error_description` of an OAuth error body (RFC 6749 §5.2), as a suffix for a message; empty
/// if there is none.
fn described(body: &str) -> String {
    #[derive(Deserialize)]
    struct Refusal {
        error_description: String,
    }
    serde_json::from_str(body).map_or_else(
        |_| String::new(),
        |Refusal { error_description }| {
            let text = error_description.chars().take(300).collect::<String>();
            format!(": {}", text.escape_debug())
        },
    )
}

/// Whether two URLs lead to the same server.
pub fn is_same_server(one: &str, other: &str) -> bool {
    let server = |url: &str| {
        let uri: Uri = url.parse().ok()?;
        Some((uri.host()?.to_owned(), uri.port_u16().unwrap_or(443)))
    };
    server(one).is_some_and(|one| Some(one) == server(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_have_the_same_server_if_host_and_port_match() {
        let api = "https://kubernetes.default.svc/apis/x";
        assert!(is_same_server(
            api,
            "https://kubernetes.default.svc:443/openid/v1/jwks"
        ));
        assert!(!is_same_server(
            api,
            "https://kubernetes.default.svc.evil.example/jwks"
        ));
        assert!(!is_same_server(
            api,
            "https://kubernetes.default.svc:6443/jwks"
        ));
        assert!(!is_same_server("", ""));
    }
}
