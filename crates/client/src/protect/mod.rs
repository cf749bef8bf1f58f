//! A layer that passes on a request only when its token is accepted: for tonic, axum and every
//! other [`tower::Service`] over [`http::Request`].

mod answer;
mod bearer;
#[cfg(test)]
mod deployment_tests;
#[cfg(test)]
mod dpop_vectors;
mod metadata;
mod public_url;
mod recording;
#[cfg(test)]
mod recording_tests;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tool_call_vectors;

use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use chancery_credential::{Audience, CertificateThumbprint, Scopes};
use http::{Extensions, HeaderMap, Request, Response};
use tower::{Layer, Service};

use answer::Denied;
#[cfg(not(any(test, fuzzing)))]
use bearer::Bearer;
#[cfg(any(test, fuzzing))]
pub(crate) use bearer::Bearer;
pub use metadata::ResourceMetadata;
use public_url::{PublicUrl, requested_url};
use recording::{HANDLER_TIME, Recording, grpc_method};

use crate::verifier::{
    Accepted, Expectations, IncomingCall, KeyProof, Presented, RecordCall, Verifier,
};

/// The certificate with which the client authenticated in the TLS handshake. Your server must
/// insert it into each request's extensions. Otherwise certificate-bound tokens (RFC 8705) are
/// refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientCertificate(pub CertificateThumbprint);

impl ClientCertificate {
    /// Hashes the client's end-entity certificate (DER). Call it only after the TLS handshake.
    #[must_use]
    pub fn of(certificate: &[u8]) -> Self {
        Self(CertificateThumbprint::of_certificate(certificate))
    }
}

/// A tower layer that lets only requests with a valid token reach a service. The layer puts the
/// [`Accepted`] token into each request's extensions, and reports each request to the cluster's
/// call log ([`Verifier::set_call_reporting`]). Layers can be nested, for example to require a further
/// scope on one route. The request is then still verified, counted and recorded once.
///
/// ```no_run
/// # use chancery_client::{Client, Config, Protect, Verifier, VerifierConfig};
/// # use tower::ServiceBuilder;
/// # fn f(client: &Client) -> Result<(), Box<dyn std::error::Error>> {
/// let verifier = Verifier::follow(client, VerifierConfig::default());
/// let protect = Protect::new(verifier, "https://ledger.example/v1".parse()?);
/// let service = ServiceBuilder::new().layer(protect.with_scopes("ledger:read".parse()?));
/// # Ok(()) }
/// ```
///
/// | request | HTTP | gRPC |
/// |---|---|---|
/// | without a token | 401 `Bearer` | `UNAUTHENTICATED` |
/// | with a token that is not accepted | 401 `invalid_token` | `UNAUTHENTICATED` |
/// | with a token that does not allow the scopes | 403 `insufficient_scope` | `PERMISSION_DENIED` |
/// | with tool limits, unless the service is declared to check them | 403 | `PERMISSION_DENIED` |
/// | from a throttled agent | 429 with `Retry-After` | `RESOURCE_EXHAUSTED` |
/// | while the verifier cannot verify tokens | 503 | `UNAVAILABLE` |
#[derive(Clone, Debug)]
pub struct Protect(Arc<Guard>);

#[derive(Clone, Debug)]
struct Guard {
    verifier: Verifier,
    expected: Expectations,
    certificate: fn(&Extensions) -> Option<CertificateThumbprint>,
    /// The audience, and then the URL of `at_origin`.
    public_urls: Vec<PublicUrl>,
    /// The tool that every request calls, without arguments.
    tool: Option<String>,
    /// Extra `WWW-Authenticate` parameters that tell a refused client how to get a token.
    hint: Option<String>,
}

impl Protect {
    /// Creates a layer that requires a token for `audience`.
    #[must_use]
    pub fn new(verifier: Verifier, audience: Audience) -> Self {
        verifier.calls().start();
        Self(Arc::new(Guard {
            public_urls: vec![PublicUrl::of(audience.as_str())],
            tool: None,
            verifier,
            expected: Expectations::of(audience),
            hint: None,
            certificate: |extensions| {
                extensions
                    .get::<ClientCertificate>()
                    .map(|presented| presented.0)
            },
        }))
    }

    /// Sets the URL at which clients call the service, such as `https://api.example/ledger`, if that
    /// is not the audience. A `DPoP` proof must match one of the two. A proxy, or axum's `nest`, may
    /// strip the URL's path from requests.
    #[must_use]
    pub fn at_origin(mut self, url: &str) -> Self {
        let urls = &mut Arc::make_mut(&mut self.0).public_urls;
        urls.truncate(1);
        urls.push(PublicUrl::of(url));
        self
    }

    /// For proxies: treats every request as a call to `tool` without arguments.
    #[doc(hidden)]
    #[must_use]
    pub fn for_tool(mut self, tool: String) -> Self {
        Arc::make_mut(&mut self.0).tool = Some(tool);
        self
    }

    /// Requires tokens that allow all of these scopes.
    #[must_use]
    pub fn with_scopes(mut self, scopes: Scopes) -> Self {
        Arc::make_mut(&mut self.0).expected.scopes = scopes;
        self
    }

    /// Adds the URL of the service's [`metadata`](Self::metadata) to the `WWW-Authenticate` header,
    /// so that clients can discover where to get a token. You must serve the metadata at that URL.
    /// The audience must be the URL at which clients call the service.
    #[must_use]
    pub fn with_metadata(mut self) -> Self {
        let mut hint = format!("resource_metadata=\"{}\"", self.metadata().url());
        let guard = Arc::make_mut(&mut self.0);
        if !guard.expected.scopes.is_empty() {
            hint += &format!(", scope=\"{}\"", guard.expected.scopes);
        }
        guard.hint = Some(hint);
        self
    }

    /// Returns the service's protected resource metadata (RFC 9728).
    #[must_use]
    pub fn metadata(&self) -> ResourceMetadata {
        ResourceMetadata {
            verifier: self.0.verifier.clone(),
            resource: self.0.expected.audience.as_str().to_owned(),
            scopes: self.0.expected.scopes.clone(),
        }
    }

    /// Reads the client's certificate from a source other than [`ClientCertificate`]. It must be
    /// the certificate that authenticated this TLS connection, never one taken from a header.
    #[must_use]
    pub fn with_certificate_from(
        mut self,
        find: fn(&Extensions) -> Option<CertificateThumbprint>,
    ) -> Self {
        Arc::make_mut(&mut self.0).certificate = find;
        self
    }
}

impl<S> Layer<S> for Protect {
    type Service = Protected<S>;

    fn layer(&self, inner: S) -> Protected<S> {
        Protected {
            guard: self.0.clone(),
            inner,
        }
    }
}

/// A service behind [`Protect`].
#[derive(Clone, Debug)]
pub struct Protected<S> {
    guard: Arc<Guard>,
    inner: S,
}

impl<S, A, B> Service<Request<A>> for Protected<S>
where
    S: Service<Request<A>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
    A: Send + 'static,
    B: Default + Send + 'static,
{
    type Response = Response<B>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<B>, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<A>) -> Self::Future {
        let guard = self.guard.clone();
        // Use the service that `poll_ready` was called on, and leave a clone for later requests.
        let waiting = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, waiting);
        Box::pin(async move {
            let tool = (guard.tool.as_deref()).unwrap_or_else(|| grpc_method(&request));
            let tool = tool.to_owned();
            if let Some(decision) = guard.readmit(&request, &tool) {
                return match decision {
                    Ok(()) => inner.call(request).await,
                    Err(denied) => Ok(guard.refuse(&denied, request.headers())),
                };
            }
            match guard.admit(&request, &tool).await {
                Ok(mut accepted) => {
                    let method = request.method().clone();
                    let recording = Recording::begin(&guard.verifier, &mut accepted, method, tool);
                    request.extensions_mut().insert(accepted);
                    let mut response = std::pin::pin!(inner.call(request));
                    let early = tokio::time::timeout(HANDLER_TIME, &mut response).await;
                    drop(recording);
                    match early {
                        Ok(response) => response,
                        Err(_) => response.await,
                    }
                }
                Err(denied) => Ok(guard.refuse(&denied, request.headers())),
            }
        })
    }
}

impl Guard {
    /// Decides a request that an outer layer has admitted with the same verifier and audience.
    /// Returns `None` for any other request.
    fn readmit<A>(&self, request: &Request<A>, tool: &str) -> Option<Result<(), Denied>> {
        let accepted = request.extensions().get::<Accepted>()?;
        let open = accepted.request.as_ref()?;
        if !Arc::ptr_eq(&open.calls, self.verifier.calls())
            || accepted.aud != self.expected.audience
        {
            return None;
        }
        let decision = accepted.clone().allowing(&self.expected.scopes);
        Some(decision.map(drop).map_err(|rejected| {
            open.record(accepted, tool, Some(rejected.code()));
            Denied::Rejected(rejected)
        }))
    }

    fn refuse<B: Default>(&self, denied: &Denied, headers: &HeaderMap) -> Response<B> {
        tracing::debug!(?denied, "a request was rejected");
        denied.answer(headers, self.hint.as_deref())
    }

    fn admit<'a, A>(
        &'a self,
        request: &Request<A>,
        tool: &'a str,
    ) -> impl Future<Output = Result<Accepted, Denied>> + Send + use<'a, A> {
        let headers = request.headers();
        let (token, proof) = match Bearer::of(headers) {
            Bearer::Token(token) => (Ok(token.to_owned()), None),
            Bearer::Bound(token) => {
                let path = request.uri().path();
                let proof = only(headers, "dpop").and_then(|it| {
                    Some((it.to_owned(), requested_url(&self.public_urls, path, it)?))
                });
                let token = proof.is_some().then(|| token.to_owned());
                (token.ok_or(Denied::InvalidRequest), proof)
            }
            Bearer::Absent => (Err(Denied::NoToken), None),
            Bearer::Invalid => (Err(Denied::InvalidRequest), None),
        };
        let certificate = (self.certificate)(request.extensions());
        let method = request.method().clone();
        let (verifier, expected) = (&self.verifier, &self.expected);
        async move {
            let token = token.inspect_err(|denied| {
                let is_absent = matches!(denied, Denied::NoToken);
                verifier.record_unreadable(&expected.audience, method.as_str(), is_absent);
            })?;
            let key_proof = proof.as_ref().map(|(proof, url)| KeyProof {
                proof,
                method: method.as_str(),
                url,
            });
            let presented = Presented {
                certificate,
                key_proof,
                transaction: None,
            };
            let no_arguments = serde_json::Map::new();
            let call = IncomingCall {
                method: method.as_str(),
                tool,
                arguments: self.tool.is_some().then_some(&no_arguments),
                record: RecordCall::IfRefused,
                ..IncomingCall::default()
            };
            let validated = verifier.admit(&token, expected, &presented, &call).await;
            validated.map_err(Denied::Rejected)
        }
    }
}

/// The value of a header, if it occurs exactly once.
fn only<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut values = headers.get_all(name).iter();
    let value = values.next()?;
    values
        .next()
        .is_none()
        .then(|| value.to_str().ok())
        .flatten()
}
