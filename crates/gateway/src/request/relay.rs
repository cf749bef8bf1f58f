//! Turns an upstream server's response into the agent's.

use std::sync::Arc;

use chancery_connection::Refusal;
use http::{Response, StatusCode, header};
use http_body::Body;
use http_body_util::{Either, Full};
use hyper::{body::Incoming, upgrade::OnUpgrade};

use crate::{
    body::{Received, Relayed, ResponseBody, Stream},
    budgets::Charge,
    gateway::Shared,
    hygiene,
    upstream::Lease,
    websocket,
};

/// Builds the agent's response from only the status, the cleaned headers and the scrubbed body.
pub(super) fn relay(
    shared: &Shared,
    response: Response<Incoming>,
    lease: Lease,
    stream: Arc<Stream>,
    upgrade: Option<OnUpgrade>,
    charge: Charge,
) -> Result<Response<ResponseBody>, Refusal> {
    let (mut head, body) = response.into_parts();
    let is_switching = head.status == StatusCode::SWITCHING_PROTOCOLS;
    // S3 returns an object in the encoding in which it was stored. An error may echo the
    // request, so it must be readable for the scrubber.
    let is_signed = stream.secret.provider.as_ref().is_some_and(|it| it.signs());
    let may_be_encoded = is_signed && head.status.is_success();
    if is_switching {
        websocket::check_response(&head.headers)?;
    } else if !body.is_end_stream() && !may_be_encoded {
        hygiene::check_response(&head.headers)?;
    }
    hygiene::clean_response(&mut head.headers);
    stream.scrubber().headers(&mut head.headers);
    let body = if is_switching {
        let both = upgrade.zip(head.extensions.remove::<OnUpgrade>());
        let (agent, server) = both.ok_or_else(websocket::unrequested)?;
        websocket::announce(&mut head.headers);
        let relay = websocket::relay(agent, server, lease, stream);
        shared.tasks.spawn(
            shared
                .closing
                .child_token()
                .run_until_cancelled_owned(Box::pin(relay)),
        );
        Either::Left(Full::default())
    } else {
        let content_type = head.headers.get(header::CONTENT_TYPE);
        let is_events =
            content_type.is_some_and(|it| it.as_bytes().starts_with(b"text/event-stream"));
        let body = Received::new(body, head.version);
        Either::Right(Relayed::new(
            body,
            lease,
            stream,
            charge.awaiting_usage(is_events),
        ))
    };
    let mut response = Response::new(body);
    *response.status_mut() = head.status;
    *response.headers_mut() = head.headers;
    Ok(response)
}
