//! Decides whether rules allow a call. Tokens carry rules, and delegation narrows them.
//!
//! A rule is a tool limit ([`ToolCalls`]). In a rule for HTTP, the tool is a path or a path prefix,
//! the actions are methods, and the locations are origins.

use chancery_client::v1;
use chancery_credential::{
    ArgumentLimit, ArgumentValues, ToolCall, ToolCallRefusal, ToolCalls, check_tool_call,
};
use serde_json::{Map, Value};

use crate::target::{Authority, Target};

/// The method that rules use for a WebSocket. Its handshake is a `GET`, but it can change data.
pub const WEBSOCKET: &str = "WEBSOCKET";

/// The parts of a request that rules are matched against.
#[derive(Clone, Copy, Debug)]
pub enum Call<'a> {
    /// A request to an HTTP API.
    Http(HttpCall<'a>),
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
}

/// Decides whether one of `rules` allows `call`. An empty list allows nothing. The gateway enforces
/// the decision, and the proxy uses it to choose a grant.
pub fn decide<'a>(rules: &'a [ToolCalls], call: &Call<'_>) -> Decision<'a> {
    let allowing = match *call {
        Call::Http(http) => rules.iter().find(|rule| http.is_allowed_by(rule)),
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
    /// A grant that would allow this call, in the syntax of `chancery allow`.
    #[must_use]
    pub fn missing_grant(&self, connection: &str) -> String {
        let (audience, path) = (crate::audience(connection), self.target.path());
        // A rule has at most 128 bytes, and the text must be safe between single quotes.
        let usable = path
            .find(|it: char| !it.is_ascii() || "*\"'{}\\".contains(it))
            .unwrap_or(path.len())
            .min(127);
        let path = match path.get(..usable) {
            Some(start) if usable < path.len() => start.trim_end_matches(|it| it != '/'),
            _ => path,
        };
        let method = self.method.replace('\'', "");
        format!("{audience} {method} {path}")
    }

    /// Whether the rule allows this call. `GET` also allows `HEAD`. Paths are compared byte for
    /// byte. A rule with argument limits allows no HTTP call, because the limits cannot be checked.
    fn is_allowed_by(&self, rule: &ToolCalls) -> bool {
        let is_method =
            |method: &str| method == self.method || method == "GET" && self.method == "HEAD";
        let is_path = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => self.target.path().starts_with(prefix),
            None => self.target.path() == pattern,
        };
        let is_origin = |origin: &str| {
            let authority = origin.strip_prefix("https://").map(str::parse::<Authority>);
            matches!(authority, Some(Ok(authority)) if authority == *self.upstream)
        };
        let (methods, origins) = (&rule.actions, &rule.locations);
        rule.arguments.is_empty()
            && (methods.is_empty() || methods.iter().any(|method| is_method(method.as_str())))
            && is_path(&rule.tool.to_string())
            && (origins.is_empty() || origins.iter().any(|origin| is_origin(origin.as_str())))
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

    #[test]
    fn the_suggested_grant_is_safe_to_paste_and_has_no_query() {
        let grant = |request: &str| with_call(request, |call| call.missing_grant("x"));
        assert_eq!(grant("GET /a/b?key=1"), "connection:x GET /a/b");
        assert_eq!(grant("GET /a/b';reboot;'/c"), "connection:x GET /a/");
        let long = format!("GET /a/{}", "b".repeat(200));
        assert_eq!(grant(&long), "connection:x GET /a/");
    }
}
