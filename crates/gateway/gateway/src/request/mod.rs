//! Serves one request. Nothing carries over from an earlier request on the same connection.

mod authenticate;
mod connection_test;
mod further_tokens;
mod record;
mod relay;
pub(crate) mod stages;

use std::sync::Arc;

use bytes::Bytes;
use chancery_connection::{Received, Refusal};
use chancery_credential::CertificateThumbprint;
use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::{Either, Full};
use hyper::body::Incoming;

use self::record::Record;
use crate::{
    connections::Connection,
    peers::Peer,
    providers::Caller,
    refusals::{self, GATEWAY_FULL},
    response::{LingeringRequest, MustFinish, ResponseBody},
    shared::Shared,
};

/// Serves a request. Dropping the future cancels it, unless a budget needs its usage.
pub(crate) fn handle(
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    certificate: Option<CertificateThumbprint>,
    mut request: Request<Incoming>,
) -> LingeringRequest {
    // Only a `POST` can be a model call.
    let lingering = (request.method() == Method::POST).then(|| {
        let must_finish = MustFinish::default();
        request.extensions_mut().insert(must_finish.clone());
        (must_finish, shared.clone())
    });
    LingeringRequest {
        response: Some(Box::pin(respond(shared, peer, certificate, request))),
        lingering,
    }
}

async fn respond(
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    certificate: Option<CertificateThumbprint>,
    request: Request<Incoming>,
) -> Response<ResponseBody> {
    if request.method() == Method::GET && request.uri().path() == "/" && !peer.is_refused {
        peer.note_anonymous();
        return status(&shared, &peer).await;
    }
    let is_head = request.method() == Method::HEAD;
    let mut connection = shared
        .connections
        .get(authenticate::connection_name(request.uri()));
    let mut refusal = match serve(&shared, &peer, certificate, &mut connection, request).await {
        Ok(response) => return response,
        Err(refusal) => refusal,
    };
    let connection = connection.as_deref();
    // Only 5xx refusals can quote an upstream server, and so contain the secret.
    if refusal.status.is_server_error()
        && let Some(secret) = connection.and_then(|it| it.secret.as_ref())
    {
        refusal = refusals::scrubbed(refusal, &secret.scrubber);
    }
    let spec = connection.map(|it| &it.spec);
    // The message may quote a path, which the log must not keep.
    tracing::debug!(
        connection = spec.map(|it| &it.name),
        reason = refusal.reason,
        "refused a request"
    );
    (connection.map_or(&shared.telemetry.unknown, |it| &it.meters)).count_refusal(&refusal);
    own_response(refusal.response(spec), &peer, is_head)
}

/// Prepares a response that the gateway generated. It drops the body for `HEAD`: on HTTP/2, hyper
/// would send it, which is a protocol error.
fn own_response(response: Response<Bytes>, peer: &Peer, is_head: bool) -> Response<ResponseBody> {
    response.map(|text| {
        let body = peer.count_unread(text).filter(|_| !is_head);
        Either::Left(body.map(Full::new).unwrap_or_default())
    })
}

/// Authenticates, serves and records a request. Sets `known` if the gateway learns of the
/// connection while the request waits for it.
async fn serve(
    shared: &Arc<Shared>,
    peer: &Arc<Peer>,
    certificate: Option<CertificateThumbprint>,
    known: &mut Option<Arc<Connection>>,
    request: Request<Incoming>,
) -> Result<Response<ResponseBody>, Refusal> {
    if peer.is_refused {
        peer.closing.cancel();
        return Err(GATEWAY_FULL.because(
            "the gateway is at its limit of connections: try again, or raise `--max-connections`",
        ));
    }
    let (head, body) = request.into_parts();
    let body = Received::new(body, head.version);
    let admitted =
        authenticate::token(&shared.verifier, known.as_deref(), certificate, &head).await;
    // A refusal that asks for a retry may have been for a valid token.
    let token = admitted.inspect_err(|refusal| {
        if refusal.retry_after.is_none() {
            peer.note_anonymous();
        }
    })?;
    peer.note_admitted();
    let mut record = Record::new(&shared.verifier, &token, &head.method);
    let served = async {
        let connection = match known {
            Some(connection) => connection,
            None => {
                let name = authenticate::connection_name(&head.uri);
                known.insert(shared.connections.wait_for(name, token.rev).await?)
            }
        };
        record.connection = Some(Arc::clone(connection));
        let authorization = head.headers.get(header::AUTHORIZATION).cloned();
        let bearer = authorization.as_ref().and_then(authenticate::bearer);
        let caller = Caller {
            client: &shared.client,
            verifier: &shared.verifier,
            dialer: &shared.dialer,
            spec: &connection.spec,
            meters: &connection.meters,
            token: &token,
            bearer: bearer.unwrap_or_default(),
        };
        if head.method == Method::GET && head.uri.path().get(1..) == Some(&connection.spec.name) {
            let test = Box::pin(connection_test::run(shared, connection, &caller)).await?;
            record.open().accept();
            record.open().set_status(http::StatusCode::OK);
            return Ok(json_response(&test, peer));
        }
        let (response, upgraded) =
            stages::forward(shared, peer, connection, &caller, &mut record, head, body).await?;
        if let Some(upgraded) = upgraded {
            let relay = Box::pin(relay::run(*upgraded));
            let closing = shared.closing.child_token();
            shared.tasks.spawn(closing.run_until_cancelled_owned(relay));
        }
        Ok(response)
    };
    served.await.map_err(|refusal| record.refuse(refusal))
}

async fn status(shared: &Shared, peer: &Peer) -> Response<ResponseBody> {
    shared.connections.reload_keys().await;
    json_response(&shared.status(), peer)
}

fn json_response(value: &impl serde::Serialize, peer: &Peer) -> Response<ResponseBody> {
    let mut response = Response::new(Bytes::from(serde_json::to_vec(value).unwrap_or_default()));
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    own_response(response, peer, false)
}

#[cfg(test)]
mod tests {
    use http_body::Body;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::peers::Peers;

    #[test]
    fn the_refusal_of_a_head_request_has_no_body() {
        let peer = Peers::new(1)
            .admit(CancellationToken::new())
            .unwrap()
            .peer
            .clone();
        for is_head in [false, true] {
            let refusal = GATEWAY_FULL.because("full").response(None);
            let response = own_response(refusal, &peer, is_head);
            assert_eq!(response.body().is_end_stream(), is_head);
        }
    }
}
