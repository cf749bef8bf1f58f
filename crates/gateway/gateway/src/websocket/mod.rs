//! The WebSocket protocol (RFC 6455): handshakes, and the frames that servers send.

pub(crate) mod frames;

use chancery_connection::Refusal;
use http::{HeaderMap, HeaderValue, Method, Version, header, request::Parts};

use crate::{
    hygiene::{has_only, members},
    refusals::{UNSCRUBBABLE, UPGRADE},
};

/// Whether the request opens a WebSocket. Any other upgrade is refused.
pub(crate) fn is_handshake(request: &Parts, has_body: bool) -> Result<bool, Refusal> {
    if !request.headers.contains_key(header::UPGRADE) {
        return Ok(false);
    }
    let mut options = members(&request.headers, &header::CONNECTION);
    let is_valid = is_websocket(&request.headers)
        && options.any(|option| option.eq_ignore_ascii_case(b"upgrade"))
        && (&request.method, request.version) == (&Method::GET, Version::HTTP_11)
        && !has_body;
    match is_valid {
        true => Ok(true),
        false => Err(UPGRADE
            .because("the only upgrade that is forwarded is a WebSocket handshake over HTTP/1.1")),
    }
}

/// Checks the headers of a server's `101`. An extension would hide the secret from the scrubber.
pub(crate) fn check_response(headers: &HeaderMap) -> Result<(), Refusal> {
    match is_websocket(headers) && !headers.contains_key(header::SEC_WEBSOCKET_EXTENSIONS) {
        true => Ok(()),
        false => Err(unrequested()),
    }
}

pub(crate) fn unrequested() -> Refusal {
    UNSCRUBBABLE
        .because("the upstream server switched to a protocol or extension that was not requested")
}

/// Adds the hop-by-hop headers of the handshake.
pub(crate) fn announce(headers: &mut HeaderMap) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
}

fn is_websocket(headers: &HeaderMap) -> bool {
    members(headers, &header::UPGRADE).next().is_some()
        && has_only(headers, &header::UPGRADE, "websocket")
}
