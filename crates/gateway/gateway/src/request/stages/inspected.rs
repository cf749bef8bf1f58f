//! Stage 2: finds out which call a request makes, according to the connection's kind.

use chancery_connection::{
    ApiKind, Call, Refusal, Target,
    mcp::Message,
    operations::{Inspection, Operation},
};
use http::Method;

use super::{
    admitted::Admitted,
    classify::{self, ResolveIds},
    state::{BodyNeed, State},
};
use crate::{mcp, recording::Summary, refusals::INVALID_MCP};

/// A request whose [`Call`] is known. Its body has been read only if the rules need it.
pub(super) struct Inspected<'a> {
    state: Box<State<'a>>,
    content: Content,
}

/// What was parsed from the body.
enum Content {
    /// The request's operations, unless a path rule allows it.
    Http(Option<Inspection>),
    /// The JSON-RPC message of a `POST`. A `GET` or `DELETE` has none.
    Mcp(Option<Message>),
}

impl<'a> Admitted<'a> {
    pub(super) async fn inspect(
        self,
        ids: &dyn ResolveIds,
        summary: &mut Summary,
    ) -> Result<Inspected<'a>, Refusal> {
        let mut state = self.into_state();
        let connection = state.context.connection;
        let content = match connection.kind {
            ApiKind::Mcp => {
                Content::Mcp(read_mcp(&mut state, &connection.spec.mcp_path, summary).await?)
            }
            _ if state.is_allowed_by_handshake() => Content::Http(None),
            _ => Content::Http(classify::inspect(&mut state, ids).await?),
        };
        Ok(Inspected { state, content })
    }
}

impl<'a> Inspected<'a> {
    pub(super) fn call(&self) -> Call<'_> {
        let state = &self.state;
        match &self.content {
            Content::Http(None) => Call::Http(state.http()),
            Content::Http(Some(inspection)) => state.call(inspection),
            Content::Mcp(Some(message)) => message.call(),
            Content::Mcp(None) => Call::McpSession,
        }
    }

    pub(super) fn state(&self) -> &State<'a> {
        &self.state
    }

    pub(super) fn into_parts(self) -> (Box<State<'a>>, Vec<Operation>) {
        match self.content {
            Content::Http(Some(inspection)) => {
                // A request that a path rule allows need not have operations.
                (self.state, inspection.operations.unwrap_or_default())
            }
            _ => (self.state, Vec::new()),
        }
    }
}

/// Checks a request to the MCP endpoint at `path`, and parses its message. The body is unchanged.
async fn read_mcp<'a>(
    state: &mut State<'a>,
    path: &'a str,
    summary: &mut Summary,
) -> Result<Option<Message>, Refusal> {
    mcp::check_endpoint(path, state.route.target, &state.head, state.is_handshake())?;
    if state.route.target.as_str() != path {
        // The server might read the client's spelling of the query differently.
        state.route.target =
            Target::parse(path).map_err(|why| INVALID_MCP.because(why.to_string()))?;
    }
    if state.head.method != Method::POST {
        mcp::check_headers(&state.head.headers, None)?;
        state.read_body(BodyNeed::Empty).await?;
        return Ok(None);
    }
    mcp::check_content(&mut state.head.headers)?;
    state.read_body(BodyNeed::Whole("an MCP message")).await?;
    let message = Message::parse(state.body.buffered());
    let message = message.map_err(|why| INVALID_MCP.because(why.to_string()))?;
    summary.request_id = message.request_id().cloned().map(Box::new);
    if let Some(method) = message.method() {
        method.clone_into(&mut summary.method);
    }
    summary.tool = message.tool().unwrap_or_default().to_owned();
    mcp::check_headers(&state.head.headers, Some(&message))?;
    let cancellations = &state.agent.cancellations;
    if let Some(id) = message.cancelled_id() {
        cancellations.cancel(&session_name(state), id);
    } else if let Some(id) = message
        .request_id()
        .filter(|_| state.approved_rules().is_some())
    {
        state.cancellation = Some(cancellations.watch(session_name(state), id));
    }
    Ok(Some(message))
}

/// What makes the ids of an agent's MCP requests unique. A server without sessions leaves only the run.
fn session_name(state: &State<'_>) -> String {
    let token = state.context.token;
    let instance = token.instance();
    let session = state.head.headers.get("mcp-session-id");
    format!(
        "{} {} {instance:?} {session:?}",
        state.route.connection, token.sub
    )
}
