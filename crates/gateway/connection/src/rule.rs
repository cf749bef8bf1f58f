//! Decides whether rules allow a call. Tokens carry rules, and delegation narrows them.
//!
//! A rule is a tool limit ([`ToolCalls`]). In a path rule, the tool is a path or a path prefix, the
//! actions are methods, and the locations are origins. In an operation rule, the tool is an operation.

use std::borrow::Cow;

use chancery_client::v1;
use chancery_credential::{
    ArgumentLimit, ArgumentValues, ToolCall, ToolCallRefusal, ToolCalls, check_tool_call,
};
use serde_json::{Map, Value};

use crate::{
    operations::{Api, Inspection, Operation, Unclassified, matching},
    target::{Authority, Target},
};

/// The method that rules use for a WebSocket. Its handshake is a `GET`, but it can change data.
pub const WEBSOCKET: &str = "WEBSOCKET";

/// The parts of a request that rules are matched against.
#[derive(Clone, Copy, Debug)]
pub enum Call<'a> {
    /// A request to an HTTP API, for path rules alone.
    Http(HttpCall<'a>),
    /// An inspected request to an HTTP API, for path rules and operation rules.
    Request {
        /// The method and URL.
        http: HttpCall<'a>,
        /// The connection's operations.
        api: &'a Api,
        /// What the request does.
        inspection: &'a Inspection,
    },
    /// Operations that a user has typed, or that were recorded.
    Operations {
        /// The method and URL, if they are known.
        http: Option<HttpCall<'a>>,
        /// The connection's operations.
        api: &'a Api,
        /// Each of these must be allowed.
        operations: &'a [Operation],
    },
    /// A call of an MCP tool, or of another MCP method that needs a rule.
    Tool {
        /// The tool's name, or the JSON-RPC method if that is not `tools/call`.
        name: &'a str,
        /// The tool's arguments, or the method's parameters.
        arguments: Option<&'a Map<String, Value>>,
    },
    /// MCP traffic that every session needs, such as `initialize`, `tools/list`, notifications and
    /// responses. Any rule allows it.
    McpSession,
}

/// The result of [`decide`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Decision<'a> {
    /// The call is allowed. This is the first rule that allows it.
    Allow(&'a ToolCalls),
    /// The call is allowed only if it is sent without the connection's credential.
    AllowAnonymously(&'a ToolCalls),
    /// No rule allows the call.
    Deny(Denial),
}

/// Why no rule allows a call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denial {
    /// There are no rules, or none matches the HTTP request.
    #[error("no rule of the token allows this request")]
    NoRule,
    /// The part of a tool call that the closest rule does not allow.
    #[error(transparent)]
    Tool(ToolCallRefusal),
    /// The request's operations could not be determined.
    #[error("no rule of the token allows this request: {0}")]
    Unclassified(Unclassified),
    /// A path rule allows the request, but not what it does outside that path.
    #[error(
        "no rule of the token allows the copy's source or the bucket's settings that this request names"
    )]
    OutsidePath,
    /// No rule names this operation.
    #[error("no rule of the token allows the operation `{0}`")]
    Operation(String),
    /// An argument is outside the closest rule's limit.
    #[error("no rule of the token allows the operation `{operation}` with this `{argument}`")]
    Argument {
        /// The operation's name.
        operation: String,
        /// The argument's name.
        argument: String,
    },
    /// The request lacks an argument that the closest rule limits.
    #[error("no rule of the token allows the operation `{operation}` without `{argument}`")]
    MissingArgument {
        /// The operation's name.
        operation: String,
        /// The argument's name.
        argument: String,
    },
    /// An argument that the closest rule limits could not be read.
    #[error(
        "the operation `{operation}` has a limit on `{argument}`, which cannot be checked: {why}"
    )]
    UnknownArgument {
        /// The operation's name.
        operation: String,
        /// The argument's name.
        argument: String,
        /// The cause.
        why: Unclassified,
    },
}

impl Denial {
    /// The operation that is not allowed, if the request was classified.
    #[must_use]
    pub fn operation(&self) -> Option<&str> {
        match self {
            Self::Operation(operation)
            | Self::Argument { operation, .. }
            | Self::MissingArgument { operation, .. }
            | Self::UnknownArgument { operation, .. } => Some(operation),
            Self::NoRule | Self::Tool(_) | Self::Unclassified(_) | Self::OutsidePath => None,
        }
    }
}

/// Decides whether one of `rules` allows `call`. An empty list allows nothing. The gateway enforces
/// the decision, and the proxy uses it to choose a grant.
pub fn decide<'a>(rules: &'a [ToolCalls], call: &Call<'_>) -> Decision<'a> {
    let allowing = match *call {
        Call::Http(http) => rules.iter().find(|rule| http.is_allowed_by(rule)),
        Call::Request {
            http,
            api,
            inspection,
        } => return decide_request(rules, http, api, inspection),
        Call::Operations {
            http,
            api,
            operations,
        } => {
            let by_path = http.and_then(|http| rules.iter().find(|rule| http.is_allowed_by(rule)));
            let by_operations =
                || matching::decide(rules, api, http.map(|it| it.upstream), operations);
            return by_path.map_or_else(by_operations, Decision::Allow);
        }
        Call::McpSession => rules.first(),
        Call::Tool { name, arguments } => {
            let no_arguments = Map::new();
            let call = ToolCall {
                tool: name,
                action: None,
                location: None,
                arguments: arguments.unwrap_or(&no_arguments),
            };
            let allowing = rules
                .iter()
                .find(|&rule| check_tool_call(std::slice::from_ref(rule), &call).is_ok());
            if allowing.is_none()
                && let Err(why) = check_tool_call(rules, &call)
            {
                return Decision::Deny(Denial::Tool(why));
            }
            allowing
        }
    };
    allowing.map_or(Decision::Deny(Denial::NoRule), Decision::Allow)
}

/// The rules as they apply to a call that a person has approved. They are borrowed if none needs approval.
#[must_use]
pub fn once_approved(rules: &[ToolCalls]) -> Cow<'_, [ToolCalls]> {
    match rules.iter().any(ToolCalls::needs_approval) {
        true => rules
            .iter()
            .map(|it| it.clone().with_approval(false))
            .collect(),
        false => Cow::Borrowed(rules),
    }
}

fn decide_request<'a>(
    rules: &'a [ToolCalls],
    http: HttpCall<'_>,
    api: &Api,
    inspection: &Inspection,
) -> Decision<'a> {
    let by_path = rules.iter().find(|rule| http.is_allowed_by(rule));
    let mut prerequisites = inspection.prerequisites.iter();
    if let Some(rule) = by_path
        && prerequisites.all(|it| rules.iter().any(|rule| it.is_allowed_by(rule)))
    {
        return Decision::Allow(rule);
    }
    let decision = match &inspection.operations {
        Ok(operations) => matching::decide(rules, api, Some(http.upstream), operations),
        Err(why @ Unclassified::Invalid(_)) => Decision::Deny(Denial::Unclassified(why.clone())),
        Err(_) => Decision::Deny(Denial::NoRule),
    };
    match decision {
        Decision::Deny(_) if by_path.is_some() => Decision::Deny(Denial::OutsidePath),
        decision => decision,
    }
}

/// Whether one of a rule's locations is this server.
pub(crate) fn has_origin(rule: &ToolCalls, upstream: &Authority) -> bool {
    let mut hosts = rule
        .locations
        .iter()
        .filter_map(|it| it.as_str().strip_prefix("https://"));
    hosts.any(|it| it.parse::<Authority>().as_ref() == Ok(upstream))
}

/// An HTTP request to an upstream server.
#[derive(Clone, Copy, Debug)]
pub struct HttpCall<'a> {
    /// The HTTP method, or [`WEBSOCKET`].
    pub method: &'a str,
    /// The server.
    pub upstream: &'a Authority,
    /// The path and query. Rules ignore the query.
    pub target: Target<'a>,
}

impl HttpCall<'_> {
    /// Whether the rule allows this call. `GET` also allows `HEAD`. Paths are compared byte for
    /// byte. A rule with argument limits allows no HTTP call, because the limits cannot be checked.
    pub(crate) fn is_allowed_by(&self, rule: &ToolCalls) -> bool {
        let is_method =
            |method: &str| method == self.method || method == "GET" && self.method == "HEAD";
        let is_path = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => self.target.path().starts_with(prefix),
            None => self.target.path() == pattern,
        };
        let (methods, origins) = (&rule.actions, &rule.locations);
        rule.arguments.is_empty()
            && (methods.is_empty() || methods.iter().any(|method| is_method(method.as_str())))
            && is_path(&rule.tool.to_string())
            && (origins.is_empty() || has_origin(rule, self.upstream))
    }
}

/// Converts a grant's rule from its protobuf message. Returns `None` if the rule is malformed.
#[must_use]
pub fn rule_from_message(limit: &v1::ToolCalls) -> Option<ToolCalls> {
    let argument = |it: &v1::ArgumentLimit| ArgumentLimit {
        name: it.name.clone(),
        values: match it.one_of.is_empty() {
            true => ArgumentValues::Between(it.minimum, it.maximum),
            false => ArgumentValues::OneOf(it.one_of.clone()),
        },
    };
    let actions = limit.actions.iter().map(|it| it.parse().ok());
    let locations = limit.locations.iter().map(|it| it.parse().ok());
    Some(ToolCalls {
        tool: limit.tool.parse().ok()?,
        actions: actions.collect::<Option<_>>()?,
        locations: locations.collect::<Option<_>>()?,
        arguments: limit.arguments.iter().map(argument).collect(),
    })
}

#[cfg(test)]
mod tests {
    use chancery_client::ToolLimit;

    use super::*;

    fn rules(text: &str) -> Vec<ToolCalls> {
        let rule = |text: &str| rule_from_message(&text.parse::<ToolLimit>().unwrap().0).unwrap();
        text.split(' ').map(rule).collect()
    }

    fn with_call<T>(request: &str, f: impl FnOnce(&HttpCall<'_>) -> T) -> T {
        let (method, target) = request.split_once(' ').unwrap();
        f(&HttpCall {
            method,
            upstream: &"api.example".parse().unwrap(),
            target: Target::parse(target).unwrap(),
        })
    }

    #[test]
    fn a_rule_limits_path_method_and_origin() {
        for (rule, request, expected) in [
            ("/repos/acme/*(action:GET)", "GET /repos/acme/a?x=1", true),
            ("/repos/acme/*(action:GET)", "HEAD /repos/acme/", true),
            ("/repos/acme/*(action:GET)", "POST /repos/acme/a", false),
            ("/repos/acme/*(action:GET)", "WEBSOCKET /repos/acme/", false),
            ("/repos/acme/*", "GET /repos/acme-other/a", false),
            ("/repos/acme/*", "GET /repos/%61cme/a", false),
            ("/user", "DELETE /user?x", true),
            ("/user", "GET /user/keys", false),
            ("*", "PUT /", true),
            ("/*(location:https://api.example)", "GET /a", true),
            ("/*(location:https://api.example:8443)", "GET /a", false),
            ("/*(amount<=5)", "GET /a", false),
        ] {
            let rules = rules(rule);
            let decision = with_call(request, |call| decide(&rules, &Call::Http(*call)));
            let allows = matches!(decision, Decision::Allow(_));
            assert_eq!(allows, expected, "{rule} {request}");
        }
    }

    #[test]
    fn a_tool_call_is_allowed_by_the_matching_rule_or_denied_with_the_cause() {
        let rules = rules("fetch search(limit<=10)");
        let deny = |why| Decision::Deny(Denial::Tool(why));
        for (name, limit, expected) in [
            ("search", 10, Decision::Allow(&rules[1])),
            (
                "search",
                11,
                deny(ToolCallRefusal::Argument("limit".into())),
            ),
            ("drop", 1, deny(ToolCallRefusal::Tool("drop".into()))),
        ] {
            let arguments = serde_json::json!({ "limit": limit });
            let arguments = arguments.as_object();
            assert_eq!(decide(&rules, &Call::Tool { name, arguments }), expected);
        }
    }

    #[test]
    fn an_empty_list_of_rules_allows_nothing() {
        with_call("GET /", |http| {
            let tool = Call::Tool {
                name: "search",
                arguments: None,
            };
            for call in [Call::Http(*http), tool, Call::McpSession] {
                assert_eq!(decide(&[], &call), Decision::Deny(Denial::NoRule));
            }
        });
    }
}
