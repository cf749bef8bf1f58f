//! A request to an OAuth endpoint. These endpoints authenticate the client in their own handlers.

use std::{sync::Arc, time::Duration};

use axum::{
    body::{Body, BodyDataStream, HttpBody as _},
    extract::{FromRequest, Request},
    response::{IntoResponse, Response},
};
use chancery_server_listener::caller::{
    Caller, Connection, oauth_refusal::refusal, reason_of, refuse,
};
use chancery_wire::reasons::{self, ReasonCode};
use futures::StreamExt as _;
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use tonic::{Code, Status};

use super::{
    MAX_FORM_BYTES, OauthContext,
    form::{Form, invalid},
    narrowing::refuse_ignored,
};

/// How long a form may take to arrive.
const BODY_WITHIN: Duration = Duration::from_secs(5);
/// The maximum bytes of an oversized body that are read and discarded before it is refused.
const DISCARD_BYTES: usize = 4 << 20;
const DISCARD_WITHIN: Duration = Duration::from_secs(1);

/// An OAuth request with its parsed form, before the client is authenticated.
pub(crate) struct OauthRequest {
    pub(crate) context: Arc<OauthContext>,
    pub caller: Caller,
    pub(crate) connection: Connection,
    pub(crate) headers: HeaderMap,
    pub(crate) form: Form,
    /// If an identity provider's token authenticated the client, the time at which that token
    /// expires, in Unix seconds. Otherwise 0.
    pub(crate) until: u64,
}

impl FromRequest<Arc<OauthContext>> for OauthRequest {
    type Rejection = Response;

    async fn from_request(
        request: Request,
        context: &Arc<OauthContext>,
    ) -> Result<Self, Self::Rejection> {
        let uri = request.uri().clone();
        let (mut request, body) = Self::with_body(request, context).await?;
        match body.and_then(|body| form_of(&uri, &request.headers, &body)) {
            Ok(form) => request.form = form,
            Err(status) => return Err(request.answer(Err::<(), _>(status))),
        }
        Ok(request)
    }
}

impl OauthRequest {
    /// Reads a request whose body is not a form. Returns the request with an empty form, and the
    /// raw body or the error from reading it.
    pub(crate) async fn with_body(
        mut request: Request,
        context: &Arc<OauthContext>,
    ) -> Result<(Self, Result<Vec<u8>, Status>), Response> {
        let headers = std::mem::take(request.headers_mut());
        let caller = request.extensions_mut().remove::<Caller>();
        let connection = request.extensions_mut().remove::<Connection>();
        let Some((caller, connection)) = caller.zip(connection) else {
            let status = Status::internal("an OAuth endpoint is not behind the caller layer");
            return Err(answer_refusal(&headers, &status));
        };
        let this = Self {
            context: context.clone(),
            caller,
            connection,
            headers,
            form: Form::default(),
            until: 0,
        };
        Ok((this, read(request.into_body()).await))
    }

    /// Builds an uncacheable response. A refusal is counted against the authenticated caller.
    pub(crate) fn answer<T: IntoResponse>(&self, outcome: Result<T, Status>) -> Response {
        let mut response = match outcome {
            Ok(answer) => answer.into_response(),
            Err(status) => {
                // A nonce challenge is the normal first response to a DPoP proof, so it is not
                // counted.
                if reason_of(&status) != reasons::USE_DPOP_NONCE {
                    self.caller.count_refusal_of(&self.connection, &status);
                }
                return answer_refusal(&self.headers, &status);
            }
        };
        let no_store = HeaderValue::from_static("no-store");
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, no_store);
        response
    }
}

async fn read(body: Body) -> Result<Vec<u8>, Status> {
    let body = tokio::time::timeout(BODY_WITHIN, read_body(body));
    body.await.map_err(|_| {
        refuse(
            Code::DeadlineExceeded,
            ReasonCode::SLOW_REQUEST,
            format!(
                "the request body did not arrive within {} s",
                BODY_WITHIN.as_secs()
            ),
            "send the request again, without pauses in the body",
        )
    })?
}

fn form_of(uri: &Uri, headers: &HeaderMap, body: &[u8]) -> Result<Form, Status> {
    let form = Form::parse(headers, body)?;
    // Only the form is read. Some clients repeat its parameters in the query.
    for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        if form.get(&name).unwrap_or_default() != value {
            refuse_ignored([&*name])?;
        }
    }
    Ok(form)
}

async fn read_body(body: Body) -> Result<Vec<u8>, Status> {
    let mut is_too_long = body.size_hint().lower() > MAX_FORM_BYTES as u64;
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    while !is_too_long {
        match chunks.next().await {
            None => return Ok(bytes),
            Some(Err(_)) => return Err(incomplete()),
            Some(Ok(chunk)) if bytes.len() + chunk.len() > MAX_FORM_BYTES => is_too_long = true,
            Some(Ok(chunk)) => bytes.extend_from_slice(&chunk),
        }
    }
    let _ = tokio::time::timeout(DISCARD_WITHIN, discard(chunks)).await;
    Err(too_long())
}

/// Reads and discards the rest of an oversized body, up to a limit. Answering earlier resets the
/// stream, and a client that is still sending, such as curl, then drops the response.
async fn discard(mut chunks: BodyDataStream) {
    let mut discarded = 0;
    while let Some(Ok(chunk)) = chunks.next().await {
        discarded += chunk.len();
        if discarded > DISCARD_BYTES {
            return;
        }
    }
}

fn too_long() -> Status {
    invalid(
        format!("the request body has more than {MAX_FORM_BYTES} bytes"),
        "send only the parameters that the request needs",
    )
}

fn incomplete() -> Status {
    refuse(
        Code::Cancelled,
        ReasonCode::INCOMPLETE_REQUEST,
        "the request body was incomplete",
        "send the request again",
    )
}

/// Builds an OAuth error response. A 401 gets a `WWW-Authenticate` challenge only if the request
/// had an `Authorization` header (RFC 6749 §5.2), because other clients would not read the error.
fn answer_refusal(headers: &HeaderMap, status: &Status) -> Response {
    let mut response = refusal(status).map(Body::new);
    if response.status() == StatusCode::UNAUTHORIZED && headers.contains_key(header::AUTHORIZATION)
    {
        let challenge =
            HeaderValue::from_static(match crate::verify::check_token::bearer(headers) {
                Some(_) => "Bearer realm=\"chancery\", error=\"invalid_token\"",
                None => "Basic realm=\"chancery\"",
            });
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        sync::atomic::{AtomicUsize, Ordering},
    };

    use super::*;

    /// Sends this many KiB. Returns the length that was accepted, and the KiB that were read.
    async fn send(kib: usize) -> (Option<usize>, usize) {
        let read = Arc::new(AtomicUsize::new(0));
        let counter = read.clone();
        let chunks = futures::stream::iter(0..kib).map(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok::<_, Infallible>(vec![b'a'; 1024])
        });
        let body = read_body(Body::from_stream(chunks)).await;
        (body.ok().map(|it| it.len()), read.load(Ordering::Relaxed))
    }

    #[tokio::test]
    async fn an_oversized_form_is_refused_after_a_bounded_amount_is_discarded() {
        assert_eq!(send(64).await, (Some(MAX_FORM_BYTES), 64));
        assert_eq!(send(500).await, (None, 500));
        let (accepted, read) = send(usize::MAX).await;
        assert!(accepted.is_none() && read < 5_000, "{read}");
    }
}
