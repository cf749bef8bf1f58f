//! External authorization (`ext_authz` v3): tells Envoy whether to allow a request. Tokens are
//! verified and rejected exactly as in a service that the SDK protects.

use std::convert::Infallible;

use axum::Router;
use chancery_client::{
    Accepted, CertifiedAgent, ClientCertificate, Protect, Rejected, Verifier, WorkloadRoots,
};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use percent_encoding::percent_decode_str;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use tonic::{Code, Request, Response, Status};
use tower::{Layer as _, ServiceExt as _, service_fn};

use super::{
    protocol::authorization::{
        AttributeContext, CheckRequest, CheckResponse, DeniedHttpResponse, HeaderValueOption,
        HttpRequest, HttpStatus, OkHttpResponse, Status as Outcome,
        authorization_server::{Authorization, AuthorizationServer},
        check_response::HttpResponse,
    },
    route::Requirement,
};
use crate::{
    identities::{Identities, VerifierSlot},
    spiffe::{Authorities, Cached, Credentials},
};

/// The maximum size of a check request. Envoy can be configured to include request bodies.
const MAX_REQUEST: usize = 4 * 1024 * 1024;
/// The header that tells the service behind Envoy the caller's identity (the `sub` claim).
const SUBJECT: &str = "x-chancery-subject";
const SCOPE: &str = "x-chancery-scope";
const TENANT: &str = "x-chancery-tenant";

/// `/envoy.service.auth.v3.Authorization/Check`
pub(super) fn routes(identities: &Identities, credentials: &Credentials) -> Router {
    let authorizer = Authorizer {
        verifier: identities.verifier.clone(),
        authorities: credentials.authorities.clone(),
    };
    let server = AuthorizationServer::new(authorizer).max_decoding_message_size(MAX_REQUEST);
    Router::new().route_service("/envoy.service.auth.v3.Authorization/{method}", server)
}

struct Authorizer {
    verifier: VerifierSlot,
    authorities: Cached<Authorities>,
}

#[tonic::async_trait]
impl Authorization for Authorizer {
    /// Returns a denial as a successful RPC. With `failure_mode_allow`, Envoy would let the request
    /// through on an RPC error.
    async fn check(
        &self,
        request: Request<CheckRequest>,
    ) -> Result<Response<CheckResponse>, Status> {
        let attributes = request.into_inner().attributes.unwrap_or_default();
        let validated = self.validate(attributes).await;
        Ok(Response::new(validated.unwrap_or_else(denied)))
    }
}

/// The HTTP response for a client that is denied.
type Denied = http::Response<()>;

impl Authorizer {
    async fn validate(&self, attributes: AttributeContext) -> Result<CheckResponse, Denied> {
        let Some(verifier) = self.verifier.get() else {
            tracing::error!(
                "cannot authorize Envoy's request: the workload agent was started without a \
                 service profile; restart it with one"
            );
            return Err(status(StatusCode::SERVICE_UNAVAILABLE));
        };
        let http = attributes.request.and_then(|request| request.http);
        let http = http.unwrap_or_default();
        let demand = Requirement::of(&attributes.context_extensions, &http).map_err(|why| {
            tracing::error!(why, "invalid `context_extensions` in Envoy's configuration");
            status(StatusCode::INTERNAL_SERVER_ERROR)
        })?;
        let certificate = attributes.source.unwrap_or_default().certificate;
        let certificate = certificate_of(&certificate)?;
        match demand {
            Requirement::Certificate => {
                let agent = self.certified(verifier, certificate).await?;
                let throttled = verifier.throttle_claims(&agent.claims);
                throttled.map_err(|rejected| rejected.to_http())?;
                Ok(allowed(agent.claims.sub.as_str(), "", ""))
            }
            Requirement::Token {
                audience,
                scopes,
                origin,
                tool,
            } => {
                let protect = Protect::new(verifier.clone(), audience).with_scopes(scopes);
                let protect = match origin {
                    Some(origin) => protect.at_origin(&origin),
                    None => protect,
                };
                let protect = match tool {
                    Some(tool) => protect.for_tool(tool),
                    None => protect,
                };
                let mut request = request_of(http)?;
                if let Some(certificate) = &certificate {
                    let certificate = ClientCertificate::of(certificate);
                    request.extensions_mut().insert(certificate);
                }
                validate_token(protect, request).await
            }
        }
    }

    /// Authenticates an agent by the client certificate that it presented to Envoy.
    async fn certified(
        &self,
        verifier: &Verifier,
        certificate: Option<CertificateDer<'static>>,
    ) -> Result<CertifiedAgent, Denied> {
        let Some(certificate) = certificate else {
            tracing::warn!(
                "the request has no client certificate: configure Envoy to require one \
                 (`require_client_certificate`) and to forward it (`include_peer_certificate`)"
            );
            return Err(status(StatusCode::FORBIDDEN));
        };
        let unavailable = |why: Status| {
            tracing::warn!(why = why.message(), "cannot verify client certificates");
            status(StatusCode::SERVICE_UNAVAILABLE)
        };
        let mut authorities = self.authorities.get().await.map_err(unavailable)?;
        if authorities.issuer_of(&certificate).is_none() {
            // Refresh the CAs: a node that has just joined may have issued the certificate.
            authorities = self.authorities.refresh().await.map_err(unavailable)?;
        }
        // Envoy sends the client's certificate without that of the CA.
        let Some(ca) = authorities.issuer_of(&certificate) else {
            tracing::debug!("refused a client certificate that no node's issuing CA signed");
            return Err(status(StatusCode::FORBIDDEN));
        };
        let root = authorities.root_pem().map_err(unavailable)?;
        let roots = WorkloadRoots::from_pem(&root).map_err(|why| {
            tracing::error!(%why, "cannot verify client certificates");
            status(StatusCode::SERVICE_UNAVAILABLE)
        })?;
        let chain = [certificate, CertificateDer::from_slice(ca)];
        let validated = verifier.verify_certificate(&chain, &roots).await;
        validated.map_err(|rejected| {
            tracing::debug!(%rejected, "refused a client certificate");
            match rejected {
                Rejected::Stale | Rejected::Unsure => rejected.to_http(),
                // Respond with 403 rather than 401, because presenting a token would not help.
                _ => status(StatusCode::FORBIDDEN),
            }
        })
    }
}

/// Validates the request's token with [`Protect`], and returns any rejection as the response to the
/// client.
async fn validate_token(
    protect: Protect,
    request: http::Request<()>,
) -> Result<CheckResponse, Denied> {
    let accept = service_fn(|mut request: http::Request<()>| {
        let accepted = request.extensions_mut().remove::<Accepted>();
        let mut response = http::Response::new(());
        response.extensions_mut().insert(accepted);
        std::future::ready(Ok::<_, Infallible>(response))
    });
    let Ok(mut answer) = protect.layer(accept).oneshot(request).await;
    match answer.extensions_mut().remove::<Option<Accepted>>() {
        Some(Some(token)) => Ok(allowed(
            token.sub.as_str(),
            &token.scope.to_string(),
            token.tenant().unwrap_or_default(),
        )),
        _ => Err(answer),
    }
}

/// Rebuilds the parts of the request that token validation depends on. The content type is omitted,
/// because Envoy itself converts HTTP statuses to gRPC statuses.
fn request_of(http: HttpRequest) -> Result<http::Request<()>, Denied> {
    let unreadable = |_| status(StatusCode::BAD_REQUEST);
    let raw = http.header_map.unwrap_or_default().headers.into_iter();
    let raw = raw.map(|header| match header.raw_value.is_empty() {
        true => (header.key, header.value.into_bytes()),
        false => (header.key, header.raw_value),
    });
    let plain = http.headers.into_iter();
    let plain = plain.map(|(name, value)| (name, value.into_bytes()));
    let mut headers = HeaderMap::new();
    for (name, value) in plain.chain(raw) {
        if let "authorization" | "dpop" = name.as_str() {
            let value = HeaderValue::from_bytes(&value);
            let value = value.map_err(|_| status(StatusCode::BAD_REQUEST))?;
            headers.append(
                HeaderName::from_bytes(name.as_bytes())
                    .map_err(|_| status(StatusCode::BAD_REQUEST))?,
                value,
            );
        }
    }
    // Drop the query: it may contain characters that are invalid in a URI, and token validation
    // does not use it.
    let path = http.path.split('?').next().unwrap_or_default();
    let mut request = http::Request::builder()
        .method(http.method.as_str())
        .uri(path)
        .body(())
        .map_err(unreadable)?;
    *request.headers_mut() = headers;
    Ok(request)
}

/// The client's certificate, which Envoy sends as PEM in URL encoding.
fn certificate_of(encoded: &str) -> Result<Option<CertificateDer<'static>>, Denied> {
    if encoded.is_empty() {
        return Ok(None);
    }
    let pem: Vec<u8> = percent_decode_str(encoded).collect();
    let certificate = CertificateDer::from_pem_slice(&pem).map_err(|why| {
        tracing::error!(?why, "Envoy sent a certificate that cannot be read");
        status(StatusCode::INTERNAL_SERVER_ERROR)
    })?;
    Ok(Some(certificate))
}

fn status(status: StatusCode) -> Denied {
    let mut answer = Denied::new(());
    *answer.status_mut() = status;
    answer
}

/// Allows the request. Sets the headers that identify the caller, and removes any values that the
/// client sent for them.
fn allowed(subject: &str, scope: &str, tenant: &str) -> CheckResponse {
    let told = [(SUBJECT, subject), (SCOPE, scope), (TENANT, tenant)];
    let (told, absent): (Vec<_>, Vec<_>) =
        told.into_iter().partition(|(_, value)| !value.is_empty());
    let ok = OkHttpResponse {
        headers: told
            .into_iter()
            .map(|(name, value)| header(name, value))
            .collect(),
        headers_to_remove: absent
            .into_iter()
            .map(|(name, _)| name.to_owned())
            .collect(),
    };
    CheckResponse {
        status: Some(Outcome::default()),
        http_response: Some(HttpResponse::OkResponse(ok)),
    }
}

fn denied(answer: Denied) -> CheckResponse {
    let headers = answer.headers().iter();
    let denied = DeniedHttpResponse {
        status: Some(HttpStatus {
            code: answer.status().as_u16().into(),
        }),
        headers: headers
            .filter_map(|(name, value)| {
                Some(header(
                    name.as_str(),
                    str::from_utf8(value.as_bytes()).ok()?,
                ))
            })
            .collect(),
        body: String::new(),
    };
    CheckResponse {
        status: Some(Outcome {
            code: Code::PermissionDenied.into(),
            message: String::new(),
        }),
        http_response: Some(HttpResponse::DeniedResponse(denied)),
    }
}

/// A header that overwrites any that the client sent under the same name.
fn header(name: &str, value: &str) -> HeaderValueOption {
    use super::protocol::authorization::HeaderValue;
    HeaderValueOption {
        header: Some(HeaderValue {
            key: name.to_owned(),
            value: value.to_owned(),
            raw_value: Vec::new(),
        }),
        append: Some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_uri_characters_in_the_query_do_not_deny_a_request() {
        let http = HttpRequest {
            method: "GET".to_owned(),
            path: r#"/accounts?filter={"owner":"<me>"}"#.to_owned(),
            ..HttpRequest::default()
        };
        let request = request_of(http).unwrap();
        assert_eq!(request.uri(), "/accounts");
    }
}
