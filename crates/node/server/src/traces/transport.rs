//! Carries gRPC calls to the collector over the outbound HTTP client.

use std::task::{Context, Poll};

use http::{HeaderMap, Request, Response, Uri, uri::Scheme};
use reqwest::Client;
use tonic::{
    body::Body,
    codegen::{BoxFuture, Service, StdError},
};

/// An HTTP/2 client for unary calls.
#[derive(Clone)]
pub(super) struct Transport(Client);

impl Transport {
    /// Creates the HTTP/2 client for `collector`, which sends `headers` with every call.
    pub(super) fn new(collector: &Uri, headers: HeaderMap) -> Result<Self, String> {
        let has_tls = collector.scheme() == Some(&Scheme::HTTPS);
        let roots = chancery_outbound::system_roots();
        if has_tls && roots.is_empty() {
            return Err(
                "this system has no root certificates: install `ca-certificates`, or set \
                 `SSL_CERT_FILE`"
                    .to_owned(),
            );
        }
        let mut tls = chancery_outbound::trusting_system(roots, None)?;
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let client = chancery_outbound::client(tls)
            .http2_prior_knowledge()
            .default_headers(headers);
        // Without TLS there is no CONNECT tunnel, and a proxy cannot forward gRPC.
        let client = if has_tls { client } else { client.no_proxy() };
        let client = client.build();
        client
            .map(Self)
            .map_err(|error| chancery_outbound::causes(&error))
    }
}

impl Service<Request<Body>> for Transport {
    type Response = Response<reqwest::Body>;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let client = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = axum::body::to_bytes(axum::body::Body::new(body), usize::MAX).await?;
            let request = Request::from_parts(head, body).try_into()?;
            Ok(client.execute(request).await?.into())
        })
    }
}
