//! HTTP rules. A rule is a tool limit whose tool is a path or a path prefix, whose actions are
//! methods, and whose locations are origins. Tokens carry rules, and delegation narrows them.

use chancery_client::v1;
use chancery_credential::ToolCalls;

use crate::target::{Authority, Target};

/// The method that rules use for a WebSocket. Its handshake is a `GET`, but it can change data.
pub const WEBSOCKET: &str = "WEBSOCKET";

/// A request to an upstream server.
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
            .find(['*', '"', '\'', '{', '}'])
            .unwrap_or(path.len())
            .min(127);
        let path = match path.get(..usable) {
            Some(start) if usable < path.len() => start.trim_end_matches(|it| it != '/'),
            _ => path,
        };
        let method = self.method.replace('\'', "");
        format!("{audience} {method} {path}")
    }
}

/// One rule of a grant or a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rule {
    pattern: String,
    methods: Vec<String>,
    origins: Vec<String>,
    has_argument_limits: bool,
}

impl Rule {
    /// The path, or the prefix followed by `*`.
    #[must_use]
    pub fn pattern(&self) -> &str {
        &self.pattern
    }

    /// The methods that it allows. If there are none, it allows every method.
    #[must_use]
    pub fn methods(&self) -> &[String] {
        &self.methods
    }

    /// Whether the rule allows the call. `GET` also allows `HEAD`. Paths are compared byte for
    /// byte. A rule with argument limits allows no HTTP call, because the limits cannot be checked.
    #[must_use]
    pub fn allows(&self, call: &HttpCall<'_>) -> bool {
        let path = call.target.path();
        let has_path = match self.pattern.strip_suffix('*') {
            Some(prefix) => path.starts_with(prefix),
            None => path == self.pattern,
        };
        let is_method = |it: &String| it == call.method || it == "GET" && call.method == "HEAD";
        let is_origin = |origin: &String| {
            let authority = origin.strip_prefix("https://").map(str::parse::<Authority>);
            matches!(authority, Some(Ok(authority)) if authority == *call.upstream)
        };
        has_path
            && !self.has_argument_limits
            && (self.methods.is_empty() || self.methods.iter().any(is_method))
            && (self.origins.is_empty() || self.origins.iter().any(is_origin))
    }
}

impl From<&v1::ToolCalls> for Rule {
    fn from(limit: &v1::ToolCalls) -> Self {
        Self {
            pattern: limit.tool.clone(),
            methods: limit.actions.clone(),
            origins: limit.locations.clone(),
            has_argument_limits: !limit.arguments.is_empty(),
        }
    }
}

impl From<&ToolCalls> for Rule {
    fn from(limit: &ToolCalls) -> Self {
        Self {
            pattern: limit.tool.to_string(),
            methods: limit.actions.iter().map(ToString::to_string).collect(),
            origins: limit.locations.iter().map(ToString::to_string).collect(),
            has_argument_limits: !limit.arguments.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_client::ToolLimit;

    use super::*;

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
            let limit: ToolLimit = rule.parse().unwrap();
            let allows = with_call(request, |call| Rule::from(&limit.0).allows(call));
            assert_eq!(allows, expected, "{rule} {request}");
        }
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
