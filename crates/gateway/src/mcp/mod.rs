//! Authorizes requests to MCP servers (Streamable HTTP) by their JSON-RPC messages.

mod json;
pub(crate) mod message;
mod session;

use base64::{Engine, engine::general_purpose::STANDARD};
use chancery_connection::Refusal;
use chancery_credential::{Claims, ToolCall, check_tool_call};
use http::{HeaderMap, HeaderValue, header};

use self::message::Message;
pub(crate) use self::session::{Session, SessionKeys};
use crate::{
    hygiene::{has_only, with_hyphens},
    refusals::{ENCODING, INVALID_MCP, TOOL_CALL, allow_command},
};

/// Refuses a header that some servers would read as an MCP header, although the gateway does not.
pub(crate) fn check_header_names(headers: &HeaderMap) -> Result<(), Refusal> {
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

/// Checks a message against the rules of a token that has at least one.
pub(crate) fn authorize(message: &Message, token: &Claims) -> Result<(), Refusal> {
    let none = serde_json::Map::new();
    let Some((tool, arguments)) = message.guarded_call() else {
        return Ok(());
    };
    let call = ToolCall {
        tool,
        action: None,
        location: None,
        arguments: arguments.unwrap_or(&none),
    };
    check_tool_call(&token.restrictions().tool_calls, &call).map_err(|why| {
        // The name comes from the agent, and an operator will paste the command into a shell.
        let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:".contains(&byte);
        if tool.is_empty() || !tool.bytes().all(is_safe) {
            return TOOL_CALL.because("no rule of the token allows a tool or method of this name");
        }
        let command = allow_command(token, &format!("{} tool={tool}", token.aud));
        TOOL_CALL.because(format!("{why}. To allow every call of it, run: {command}"))
    })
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
