//! The gateway's own reason codes, with their HTTP statuses.

use std::{collections::BTreeSet, time::Duration};

use chancery_client::{Ended, Rejected, reasons::ReasonCode};
use chancery_connection::{
    Call, Denial, Refusal, advice, delegated_advice,
    mcp::{is_optional_method, is_safe_to_paste},
    operations::Api,
};
use chancery_credential::{Alternatives, ArgumentValues, Claims, ToolCalls};
use http::StatusCode;

use crate::scrub::Scrubber;

/// A reason code, and the status of its responses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Code(StatusCode, ReasonCode);

pub(crate) const INVALID_TARGET: Code = Code(StatusCode::BAD_REQUEST, ReasonCode::INVALID_TARGET);
pub(crate) const OVERRIDE: Code = Code(StatusCode::BAD_REQUEST, ReasonCode::OVERRIDE_NOT_ALLOWED);
pub(crate) const UPGRADE: Code = Code(StatusCode::BAD_REQUEST, ReasonCode::UPGRADE_NOT_ALLOWED);
pub(crate) const INVALID_MCP: Code = Code(StatusCode::BAD_REQUEST, ReasonCode::INVALID_MCP_MESSAGE);
pub(crate) const INCOMPLETE: Code = Code(StatusCode::BAD_REQUEST, ReasonCode::INCOMPLETE_REQUEST);
pub(crate) const UNSIGNABLE: Code =
    Code(StatusCode::BAD_REQUEST, ReasonCode::UNSUPPORTED_AWS_REQUEST);
pub(crate) const NOT_METERED: Code = Code(StatusCode::BAD_REQUEST, ReasonCode::USAGE_NOT_COUNTABLE);
pub(crate) const NO_TOKEN: Code = Code(StatusCode::UNAUTHORIZED, ReasonCode::NO_TOKEN);
pub(crate) const MALFORMED: Code = Code(StatusCode::UNAUTHORIZED, ReasonCode::MALFORMED);
pub(crate) const TOKEN_TOO_OLD: Code = Code(
    StatusCode::UNAUTHORIZED,
    ReasonCode::TOKEN_PREDATES_CONNECTION,
);
pub(crate) const NO_RULES: Code = Code(StatusCode::FORBIDDEN, ReasonCode::TOKEN_WITHOUT_RULES);
pub(crate) const NOT_GRANTED: Code = Code(StatusCode::FORBIDDEN, ReasonCode::CALL_NOT_GRANTED);
pub(crate) const NEEDS_APPROVAL: Code =
    Code(StatusCode::FORBIDDEN, ReasonCode::CALL_NEEDS_APPROVAL);
pub(crate) const DECLINED: Code = Code(StatusCode::FORBIDDEN, ReasonCode::CALL_DECLINED);
pub(crate) const ALREADY_SENT: Code = Code(StatusCode::FORBIDDEN, ReasonCode::CALL_ALREADY_SENT);
pub(crate) const APPROVAL_VOIDED: Code =
    Code(StatusCode::FORBIDDEN, ReasonCode::CALL_APPROVAL_VOIDED);
pub(crate) const NOT_APPROVABLE: Code =
    Code(StatusCode::FORBIDDEN, ReasonCode::CALL_NOT_APPROVABLE);
pub(crate) const CANCELLED: Code = Code(StatusCode::FORBIDDEN, ReasonCode::CALL_CANCELLED);
pub(crate) const HELD_CALLS_FULL: Code = Code(StatusCode::FORBIDDEN, ReasonCode::HELD_CALLS_FULL);
pub(crate) const APPROVAL_UNAVAILABLE: Code = Code(
    StatusCode::SERVICE_UNAVAILABLE,
    ReasonCode::CALL_APPROVAL_UNAVAILABLE,
);
pub(crate) const NOT_PRICED: Code = Code(StatusCode::FORBIDDEN, ReasonCode::MODEL_NOT_PRICED);
pub(crate) const TOOL_CALL: Code = Code(StatusCode::FORBIDDEN, ReasonCode::TOOL_CALL_NOT_ALLOWED);
pub(crate) const HOST: Code = Code(StatusCode::FORBIDDEN, ReasonCode::HOST_NOT_IN_CONNECTION);
pub(crate) const NOT_MCP_PATH: Code = Code(StatusCode::FORBIDDEN, ReasonCode::NOT_MCP_PATH);
pub(crate) const FOREIGN_CREDENTIAL: Code =
    Code(StatusCode::FORBIDDEN, ReasonCode::FOREIGN_CREDENTIAL);
pub(crate) const CREDENTIAL_CALL: Code =
    Code(StatusCode::FORBIDDEN, ReasonCode::CREDENTIAL_CALL_REFUSED);
pub(crate) const SIGN_IN_NEEDED: Code =
    Code(StatusCode::FORBIDDEN, ReasonCode::ACCOUNT_SIGN_IN_NEEDED);
pub(crate) const NOTHING_GRANTED: Code = Code(StatusCode::FORBIDDEN, ReasonCode::NO_GITHUB_ACCESS);
pub(crate) const UNKNOWN_CONNECTION: Code =
    Code(StatusCode::NOT_FOUND, ReasonCode::UNKNOWN_CONNECTION);
pub(crate) const UNKNOWN_SESSION: Code =
    Code(StatusCode::NOT_FOUND, ReasonCode::UNKNOWN_MCP_SESSION);
pub(crate) const METHOD: Code = Code(
    StatusCode::METHOD_NOT_ALLOWED,
    ReasonCode::METHOD_NOT_ALLOWED,
);
pub(crate) const BODY_TOO_LARGE: Code =
    Code(StatusCode::PAYLOAD_TOO_LARGE, ReasonCode::BODY_TOO_LARGE);
pub(crate) const ENCODING: Code = Code(
    StatusCode::UNSUPPORTED_MEDIA_TYPE,
    ReasonCode::UNSUPPORTED_ENCODING,
);
pub(crate) const TOO_MANY_STREAMS: Code =
    Code(StatusCode::TOO_MANY_REQUESTS, ReasonCode::TOO_MANY_STREAMS);
pub(crate) const BUFFERS_FULL: Code = Code(StatusCode::TOO_MANY_REQUESTS, ReasonCode::BUFFERS_FULL);
pub(crate) const BUDGET_EXHAUSTED: Code =
    Code(StatusCode::TOO_MANY_REQUESTS, ReasonCode::BUDGET_EXHAUSTED);
pub(crate) const BUDGET_RESERVED: Code =
    Code(StatusCode::TOO_MANY_REQUESTS, ReasonCode::BUDGET_RESERVED);
pub(crate) const HEADERS_TOO_LARGE: Code = Code(
    StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
    ReasonCode::HEADERS_TOO_LARGE,
);
pub(crate) const ADDRESS: Code = Code(StatusCode::BAD_GATEWAY, ReasonCode::ADDRESS_NOT_ALLOWED);
pub(crate) const UNREACHABLE: Code =
    Code(StatusCode::BAD_GATEWAY, ReasonCode::UPSTREAM_UNREACHABLE);
pub(crate) const UPSTREAM_FAILED: Code = Code(StatusCode::BAD_GATEWAY, ReasonCode::UPSTREAM_FAILED);
pub(crate) const UNSCRUBBABLE: Code =
    Code(StatusCode::BAD_GATEWAY, ReasonCode::UNREADABLE_RESPONSE);
pub(crate) const PROVIDER_REFUSED: Code =
    Code(StatusCode::BAD_GATEWAY, ReasonCode::PROVIDER_REFUSED);
pub(crate) const PROVIDER_UNAVAILABLE: Code = Code(
    StatusCode::SERVICE_UNAVAILABLE,
    ReasonCode::PROVIDER_UNAVAILABLE,
);
pub(crate) const BUDGET_UNAVAILABLE: Code = Code(
    StatusCode::SERVICE_UNAVAILABLE,
    ReasonCode::BUDGET_UNAVAILABLE,
);
pub(crate) const NOT_RECORDED: Code = Code(
    StatusCode::SERVICE_UNAVAILABLE,
    ReasonCode::RECORDING_UNAVAILABLE,
);
pub(crate) const NOT_READY: Code = Code(
    StatusCode::SERVICE_UNAVAILABLE,
    ReasonCode::GATEWAY_NOT_READY,
);
pub(crate) const NO_SECRET: Code = Code(
    StatusCode::SERVICE_UNAVAILABLE,
    ReasonCode::SECRET_UNAVAILABLE,
);
pub(crate) const GATEWAY_FULL: Code =
    Code(StatusCode::SERVICE_UNAVAILABLE, ReasonCode::GATEWAY_FULL);
pub(crate) const STREAM_TOO_OLD: Code =
    Code(StatusCode::GATEWAY_TIMEOUT, ReasonCode::STREAM_TOO_OLD);

impl Code {
    pub(crate) const fn as_str(self) -> &'static str {
        self.1.as_str()
    }

    pub(crate) fn because(self, message: impl Into<String>) -> Refusal {
        refusal(self.0, self.as_str(), message.into())
    }
}

fn refusal(status: StatusCode, code: &str, message: String) -> Refusal {
    let is_temporary = matches!(status.as_u16(), 429 | 503);
    Refusal {
        retry_after: is_temporary.then_some(Duration::from_secs(1)),
        ..Refusal::relayed(status, code, message)
    }
}

/// Removes a secret from a refusal that may quote a server.
pub(crate) fn scrubbed(mut refusal: Refusal, scrubber: &Scrubber) -> Refusal {
    let message = scrubber.whole(refusal.message.into());
    refusal.message = String::from_utf8_lossy(&message).into_owned();
    refusal
}

/// Such as `; use a branch like agent/*`. Empty if the rules have no pattern.
fn allowed_branches(rules: &[ToolCalls], operation: &str) -> String {
    let rules = rules.iter().filter(|it| it.names_operation(operation));
    let limits = rules
        .flat_map(|it| &it.arguments)
        .filter(|it| it.name == "branch");
    let patterns = BTreeSet::from_iter(limits.flat_map(|it| match &it.values {
        ArgumentValues::OneOf(entries) => Alternatives::decode(entries).patterns,
        ArgumentValues::Between(..) => Vec::new(),
    }));
    match patterns.is_empty() {
        true => String::new(),
        false => format!(
            "; use a branch like {}",
            Vec::from_iter(patterns).join(" or ")
        ),
    }
}

/// The refusal of a denied call, with the command that would allow it.
pub(crate) fn denied(token: &Claims, connection: &str, call: &Call<'_>, why: &Denial) -> Refusal {
    let chain = std::iter::once(&token.sub).chain(token.act.iter().rev());
    let chain = Vec::from_iter(chain.map(|it| it.path().trim_start_matches('/')));
    let rules = &token.restrictions().tool_calls;
    let remedy = || match chain.as_slice() {
        [agent] => advice(agent, connection, rules, call),
        chain => delegated_advice(chain, connection, rules, call),
    };
    let cause = match Api::advice_for_route(call) {
        Some(how) if rules.iter().any(|it| it.is_operation_rule()) => format!("{why}. {how}"),
        _ => why.to_string(),
    };
    let message = match why {
        // The request has to change, or the limit has to go.
        Denial::UnknownArgument { .. } | Denial::Unclassified(_) => cause,
        // An agent names its branches itself, so it can do without another grant.
        Denial::Argument {
            operation,
            argument,
        } if argument == "branch" => {
            format!(
                "{cause}{}. {}",
                allowed_branches(rules, operation),
                remedy()
            )
        }
        _ => format!("{cause}. {}", remedy()),
    };
    // A cause may quote the request, and is shown on a terminal.
    let message = message.replace(char::is_control, "?");
    match call {
        Call::Tool { name, .. } if is_safe_to_paste(name) => Refusal {
            hides_method: is_optional_method(name),
            ..TOOL_CALL.because(message)
        },
        Call::Tool { .. } | Call::McpSession => {
            TOOL_CALL.because("no rule of the token allows a tool or method of this name")
        }
        _ => NOT_GRANTED.because(message),
    }
}

/// The refusal of a token that was not admitted.
pub(crate) fn rejected(rejected: &Rejected) -> Refusal {
    let (code, message) = (rejected.code(), rejected.to_string());
    match rejected {
        Rejected::Throttled { retry_after } => {
            let seconds = retry_after.as_secs_f64().ceil();
            let message = format!("the agent is throttled: try again in {seconds} s");
            Refusal {
                retry_after: Some(*retry_after),
                ..Refusal::relayed(StatusCode::TOO_MANY_REQUESTS, code, message)
            }
        }
        Rejected::Stale | Rejected::Unsure => {
            refusal(StatusCode::SERVICE_UNAVAILABLE, code, message)
        }
        _ => refusal(StatusCode::UNAUTHORIZED, code, message),
    }
}

/// The refusal of a request whose token stopped being valid before anything was sent.
pub(crate) fn ended(ended: &Ended) -> Refusal {
    let status = match ended {
        Ended::Stale => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::UNAUTHORIZED,
    };
    refusal(status, ended.code(), ended.to_string())
}

/// The refusal of a request whose token stopped being valid while the upstream server may have been
/// executing it. It is never 401 or 503, which a proxy may answer by sending the request again.
pub(crate) fn interrupted(ended: &Ended) -> Refusal {
    let message = format!("the request was cut off, and may have been executed: {ended}");
    refusal(StatusCode::BAD_GATEWAY, ended.code(), message)
}
