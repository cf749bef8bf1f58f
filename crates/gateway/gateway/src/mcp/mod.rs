//! Checks the endpoint, headers and session of requests to MCP servers (Streamable HTTP).

mod session;

use base64::{Engine, engine::general_purpose::STANDARD};
use chancery_connection::{
    Refusal, Target,
    mcp::{Message, is_endpoint},
};
use http::{HeaderMap, HeaderValue, Method, header, request::Parts};

pub(crate) use self::session::{Session, SessionKeys};
use crate::{
    hygiene::{has_only, with_hyphens},
    refusals::{ENCODING, INVALID_MCP, METHOD, NOT_MCP_PATH, UPGRADE},
};

/// Checks everything about an MCP request that does not need its body.
pub(crate) fn check_endpoint(
    path: &str,
    target: Target<'_>,
    head: &Parts,
    is_websocket: bool,
) -> Result<(), Refusal> {
    if !is_endpoint(path, target) {
        return Err(NOT_MCP_PATH.because(format!(
            "only `{path}` is forwarded to this MCP server: use the connection's path and query"
        )));
    }
    if is_websocket {
        return Err(
            UPGRADE.because("a WebSocket to an MCP server is not forwarded: use Streamable HTTP")
        );
    }
    if !matches!(head.method, Method::POST | Method::GET | Method::DELETE) {
        return Err(METHOD.because("an MCP server takes POST, GET and DELETE"));
    }
    check_header_names(&head.headers)
}

/// Refuses a header that some servers would read as an MCP header, although the gateway does not.
fn check_header_names(headers: &HeaderMap) -> Result<(), Refusal> {
    let is_disguised = |name: &&header::HeaderName| {
        with_hyphens(name, |plain| {
            plain != name.as_str()
                && matches!(
                    plain,
                    "mcp-method" | "mcp-name" | "mcp-session-id" | "last-event-id"
                )
        })
    };
    match headers.keys().find(is_disguised) {
        Some(name) => Err(INVALID_MCP.because(format!("write the header `{name}` with hyphens"))),
        None => Ok(()),
    }
}

/// Makes sure that the server reads the body as the gateway does: as JSON in plain UTF-8.
pub(crate) fn check_content(headers: &mut HeaderMap) -> Result<(), Refusal> {
    let is_json = |value: &HeaderValue| {
        let text = value
            .to_str()
            .unwrap_or_default()
            .replace([' ', '"'], "")
            .to_ascii_lowercase();
        matches!(
            &*text,
            "application/json" | "application/json;charset=utf-8"
        )
    };
    if !has_only(headers, &header::CONTENT_ENCODING, "identity")
        || !headers.get_all(header::CONTENT_TYPE).iter().all(is_json)
    {
        return Err(
            ENCODING.because("send an MCP message uncompressed, as `application/json` in UTF-8")
        );
    }
    headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/json"),
    );
    Ok(())
}

/// Refuses `Mcp-Method` and `Mcp-Name` headers that disagree with the message, if there is one.
pub(crate) fn check_headers(headers: &HeaderMap, message: Option<&Message>) -> Result<(), Refusal> {
    let method = message.and_then(Message::method);
    for (name, expected) in [
        ("mcp-method", method),
        ("mcp-name", message.and_then(Message::name)),
    ] {
        let agrees = |value: &HeaderValue| {
            let value = value.as_bytes();
            let encoded = value
                .strip_prefix(b"=?base64?")
                .and_then(|it| it.strip_suffix(b"?="));
            expected.is_some_and(|expected| match encoded {
                Some(encoded) => STANDARD
                    .decode(encoded)
                    .is_ok_and(|it| it == expected.as_bytes()),
                None => value == expected.as_bytes(),
            })
        };
        if !headers.get_all(name).iter().all(agrees) {
            return Err(INVALID_MCP.because(format!("the header `{name}` disagrees with the body")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hygiene::tests::headers;

    #[test]
    fn headers_must_agree_with_the_body() {
        let call = Message::parse(br#"{"id":1,"method":"tools/call","params":{"name":"search"}}"#)
            .unwrap();
        for (lines, expected) in [
            ("", true),
            ("mcp-method: tools/call\nmcp-name: search", true),
            ("mcp-name: =?base64?c2VhcmNo?=", true),
            ("mcp-method: tools/list", false),
            ("mcp-name: search\nmcp-name: delete", false),
            ("mcp-name: =?base64?ZGVsZXRl?=", false),
        ] {
            assert_eq!(
                check_headers(&headers(lines), Some(&call)).is_ok(),
                expected,
                "{lines}"
            );
        }
        assert!(check_headers(&headers("mcp-method: tools/call"), None).is_err());
        assert!(check_header_names(&headers("mcp_session_id: other")).is_err());
    }

    #[test]
    fn only_plain_utf8_json_is_accepted() {
        for (lines, expected) in [
            ("content-type: application/json; charset=\"UTF-8\"", true),
            ("content-type: application/json; charset=utf-7", false),
            ("content-type: application/x-www-form-urlencoded", false),
            ("content-encoding: gzip", false),
        ] {
            assert_eq!(
                check_content(&mut headers(lines)).is_ok(),
                expected,
                "{lines}"
            );
        }
    }
}
