//! Stage 3: checks the call against the token's rules, and refuses what no rule may allow: another
//! agent's MCP session, or an AWS call that returns credentials.

use chancery_connection::{
    Call, Decision, Denial, Protocol, Refusal, decide,
    mcp::{is_optional_method, is_safe_to_paste},
};
use chancery_credential::SpiffeId;

use super::{
    aws,
    inspected::Inspected,
    state::{BodyNeed, State},
};
use crate::{
    mcp::Session,
    refusals::{NOT_GRANTED, TOOL_CALL, allow_command},
    request::record::Summary,
};

/// A request that the agent may make. Its body is in memory if a rule, a token budget or a signer
/// needs it.
pub(super) struct Permitted<'a>(Box<State<'a>>);

impl<'a> Inspected<'a> {
    pub(super) async fn permit(self, summary: &mut Summary) -> Result<Permitted<'a>, Refusal> {
        check_rules(self.state(), &self.call(), summary)?;
        let mut state = self.into_state();
        let connection = state.context.connection;
        if state.budgeted_operation().is_some() {
            state.read_body(BodyNeed::ModelRequest).await?;
        }
        if let Protocol::Mcp { .. } = connection.protocol {
            state.session = Some(open_session(&mut state)?);
        }
        match state.aws.is_some() {
            // Boxed, so that other requests do not carry this large future.
            true => Box::pin(aws::check(&mut state)).await?,
            false => state.read_body(BodyNeed::Nothing).await?,
        }
        Ok(Permitted(state))
    }
}

impl<'a> Permitted<'a> {
    pub(super) fn into_state(self) -> Box<State<'a>> {
        self.0
    }
}

fn check_rules(state: &State<'_>, call: &Call<'_>, summary: &mut Summary) -> Result<(), Refusal> {
    match decide(&state.context.token.restrictions().tool_calls, call) {
        Decision::Allow(rule) => {
            // The call log gets the rule instead of the path, which may contain a secret.
            if let Call::Http(_) = call {
                summary.tool = rule.tool.to_string();
            }
            Ok(())
        }
        Decision::Deny(why) => Err(denied(state, call, &why)),
    }
}

/// The refusal of a denied call, with the command that would allow it.
fn denied(state: &State<'_>, call: &Call<'_>, why: &Denial) -> Refusal {
    let token = state.context.token;
    match call {
        Call::Http(http) => {
            let command = allow_command(token, &http.missing_grant(state.route.connection));
            NOT_GRANTED.because(format!("{why}. To allow it, run: {command}"))
        }
        Call::Tool { name, .. } if is_safe_to_paste(name) => {
            let command = allow_command(token, &format!("{} tool={name}", token.aud));
            Refusal {
                hides_method: is_optional_method(name),
                ..TOOL_CALL.because(format!("{why}. To allow every call of it, run: {command}"))
            }
        }
        Call::Tool { .. } | Call::McpSession => {
            TOOL_CALL.because("no rule of the token allows a tool or method of this name")
        }
    }
}

/// Checks that the request's MCP session belongs to this connection and delegation chain.
fn open_session(state: &mut State<'_>) -> Result<Session, Refusal> {
    let token = state.context.token;
    let agents = std::iter::once(&token.sub).chain(&token.act);
    let owner = std::iter::once(state.route.connection).chain(agents.map(SpiffeId::as_str));
    let keys = state.context.connections.session_keys();
    Session::open(keys, owner, &mut state.head.headers)
}
