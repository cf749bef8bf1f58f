//! Checks an admitted request against the connection and the token's rules.

use bytes::Bytes;
use chancery_connection::{HttpCall, Refusal, Route, Rule};
use chancery_credential::Claims;
use http::{HeaderMap, Method, request::Parts};
use http_body::Body;

use super::record::Record;
use crate::{
    agents::{Agent, Reservation},
    body::{Received, buffer},
    connections::Connection,
    mcp::{self, message::Message},
    refusals::{
        BODY_TOO_LARGE, HEADERS_TOO_LARGE, INVALID_MCP, METHOD, NO_RULES, NOT_GRANTED,
        NOT_MCP_PATH, TOKEN_TOO_OLD, UPGRADE, allow_command,
    },
};

/// Refuses a token that was not minted under a grant for this connection, such as one that a
/// wildcard grant allowed before the connection existed.
pub(super) fn token(token: &Claims, connection: &Connection) -> Result<(), Refusal> {
    if token.rev.0 < connection.created_revision {
        return Err(TOKEN_TOO_OLD.because("the token is older than the connection: mint a new one"));
    }
    if token.restrictions().tool_calls.is_empty() {
        return Err(
            NO_RULES.because("the token has no rules: mint one under a grant that has some")
        );
    }
    Ok(())
}

pub(super) fn header_size(headers: &HeaderMap, limit: usize) -> Result<(), Refusal> {
    let size: usize = headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len())
        .sum();
    match size <= limit {
        true => Ok(()),
        false => Err(HEADERS_TOO_LARGE.because(format!(
            "the headers have {size} bytes, and the limit is {limit}: send less, or raise `--max-header-bytes`"
        ))),
    }
}

/// Finds a rule that allows an HTTP request, and notes it in the record.
pub(super) fn http(
    token: &Claims,
    route: &Route<'_>,
    record: &mut Record<'_>,
) -> Result<(), Refusal> {
    let call = HttpCall {
        method: &record.method,
        upstream: &route.upstream,
        target: route.target,
    };
    let mut rules = token.restrictions().tool_calls.iter().map(Rule::from);
    let Some(rule) = rules.find(|rule| rule.allows(&call)) else {
        let command = allow_command(token, &call.missing_grant(route.connection));
        return Err(NOT_GRANTED.because(format!(
            "no rule of the token allows this request. To allow it, run: {command}"
        )));
    };
    rule.pattern().clone_into(&mut record.tool);
    Ok(())
}

/// The limits on a body that must be read before it is sent.
pub(super) struct Buffering<'a> {
    pub(super) limit: usize,
    pub(super) agent: &'a Agent,
    pub(super) reservation: &'a mut Reservation,
}

impl Buffering<'_> {
    /// Reads the whole body. `what` names it in a refusal.
    pub(super) async fn read(self, body: Received, what: &str) -> Result<Bytes, Refusal> {
        let limit = self.limit;
        let check_size = |bytes: u64| match bytes <= limit as u64 {
            true => Ok(()),
            false => Err(BODY_TOO_LARGE.because(format!(
                "{what} may have at most {limit} bytes: send less, or raise \
                 `--max-buffered-body-bytes`"
            ))),
        };
        check_size(body.size_hint().lower())?;
        let admit = |read: usize, next: usize| {
            check_size((read + next) as u64)?;
            self.agent.reserve(self.reservation, next)
        };
        buffer(body, admit).await
    }
}

/// Checks everything about an MCP request that does not need its body.
pub(super) fn mcp_endpoint(
    connection: &Connection,
    route: &Route<'_>,
    head: &Parts,
    is_websocket: bool,
) -> Result<(), Refusal> {
    let path = &connection.spec.mcp_path;
    if route.target.as_str() != path {
        return Err(NOT_MCP_PATH.because(format!(
            "only `{path}`, without a query, is forwarded to this MCP server"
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
    mcp::check_header_names(&head.headers)
}

/// Reads and checks the message of an MCP request. Returns the body, unchanged.
pub(super) async fn mcp_message(
    token: &Claims,
    head: &mut Parts,
    body: Received,
    buffering: Buffering<'_>,
    record: &mut Record<'_>,
) -> Result<Bytes, Refusal> {
    if head.method != Method::POST {
        mcp::check_headers(&head.headers, None)?;
        let refuse_data = |_, bytes| match bytes {
            0 => Ok(()),
            _ => Err(INVALID_MCP.because("only a POST to an MCP server may have a body")),
        };
        return buffer(body, refuse_data).await;
    }
    mcp::check_content(&mut head.headers)?;
    let body = buffering.read(body, "an MCP message").await?;
    let message = Message::parse(&body)?;
    record.request_id = message.request_id().cloned().map(Box::new);
    if let Some(method) = message.method() {
        method.clone_into(&mut record.method);
    }
    message
        .tool()
        .unwrap_or_default()
        .clone_into(&mut record.tool);
    mcp::check_headers(&head.headers, Some(&message))?;
    mcp::authorize(&message, token)?;
    Ok(body)
}
