//! The syntax of HTTP rules in grants for connections: `GET,POST /repos/acme/`. A rule is stored as
//! a tool limit, which `chancery_connection::decide` evaluates.

use std::str::FromStr;

use chancery_client::v1;
use chancery_connection::{Authority, Target, WEBSOCKET};
use chancery_credential::{ScopeError, ScopePattern};

/// Stands for every method.
const ANY: &str = "ANY";
const METHODS: [&str; 8] = [
    "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", WEBSOCKET,
];

/// An HTTP rule parsed from one argument, `METHODS PATH`.
#[derive(Debug, Clone)]
pub struct HttpRule(pub v1::ToolCalls);

impl FromStr for HttpRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_ascii_whitespace().collect::<Vec<_>>()[..] {
            [methods, path] if is_path(path) => rule(methods, path).map(Self),
            _ => Err("a rule is a method and a path, such as `GET /repos/acme/`".to_owned()),
        }
    }
}

/// Whether a word contains an HTTP method, even in the wrong case or with the wrong separator.
pub fn is_methods(word: &str) -> bool {
    let is_method = |name: &str| {
        let name = name.to_ascii_uppercase();
        name == ANY || METHODS.contains(&name.as_str())
    };
    word.split([',', '|']).any(is_method)
}

/// Whether a word is meant as a path or a URL.
pub fn is_path(word: &str) -> bool {
    ["/", "https://", "http://"]
        .iter()
        .any(|it| word.starts_with(it))
}

/// Removes each list of methods and the paths after it from `words`, and returns them as rules.
pub fn take_rules(words: &mut Vec<&str>) -> Result<Vec<v1::ToolCalls>, String> {
    let mut rules = Vec::new();
    let mut rest = std::mem::take(words).into_iter().peekable();
    while let Some(word) = rest.next() {
        let before = rules.len();
        while let Some(path) = rest.next_if(|next| is_methods(word) && is_path(next)) {
            rules.push(rule(word, path)?);
        }
        if rules.len() == before {
            words.push(word);
        }
    }
    Ok(rules)
}

fn rule(methods: &str, url: &str) -> Result<v1::ToolCalls, String> {
    // A location names only a host and a port. The connection decides whether TLS is used.
    let plain = url.strip_prefix("http://");
    let (host, path) = match plain.or_else(|| url.strip_prefix("https://")) {
        Some(rest) => {
            let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let host = match plain.is_some() && !host.contains(':') {
                true => format!("{host}:80").parse(),
                false => host.parse::<Authority>(),
            };
            (Some(host.map_err(|why| format!("`{url}`: {why}"))?), path)
        }
        None => (None, url),
    };
    Ok(v1::ToolCalls {
        tool: pattern(path).map_err(|why| format!("`{url}`: {why}"))?,
        actions: actions(methods)?,
        locations: host.iter().map(|host| format!("https://{host}")).collect(),
        arguments: Vec::new(),
    })
}

fn actions(methods: &str) -> Result<Vec<String>, String> {
    let upper = methods.to_ascii_uppercase();
    if upper != methods {
        return Err(format!("methods are written in upper case: `{upper}`"));
    }
    let mut actions = Vec::new();
    for method in methods.split(',').filter(|_| methods != ANY) {
        if !METHODS.contains(&method) {
            return Err(format!(
                "`{methods}` is not a list of methods: use {}, separated by commas without spaces, \
                 or {ANY} alone",
                METHODS.join(", ")
            ));
        }
        if !actions.iter().any(|known| known == method) {
            actions.push(method.to_owned());
        }
    }
    Ok(actions)
}

fn pattern(path: &str) -> Result<String, String> {
    if !path.starts_with('/') {
        return Err(
            "a rule needs a path or an `https://` URL with a path; `/` stands for all".to_owned(),
        );
    }
    let target = Target::parse(path.trim_end_matches('*')).map_err(|why| why.to_string())?;
    if target.query().is_some() {
        return Err("a rule cannot limit the query: remove the `?` and what follows".to_owned());
    }
    if path.contains(['{', '}']) {
        return Err(
            "a rule has no `{placeholders}`: write the value, or a prefix that ends in `/`, such \
             as `/repos/`"
                .to_owned(),
        );
    }
    let pattern = match path.ends_with('/') {
        true => format!("{path}*"),
        false => path.to_owned(),
    };
    match pattern.parse::<ScopePattern>() {
        Ok(_) => Ok(pattern),
        Err(ScopeError::Star) => Err(
            "`*` can only end a path, after `/`, `.` or `:`. For other patterns, \
             limit an operation's argument: see `chancery connection routes --help`"
                .to_owned(),
        ),
        Err(ScopeError::TooLong) => Err("a rule's path has at most 128 bytes".to_owned()),
        Err(_) => Err("percent-encode each `\"` in the path".to_owned()),
    }
}

/// A tool limit as an HTTP rule; `None` if that syntax cannot express it.
pub fn text(limit: &v1::ToolCalls) -> Option<String> {
    let methods = match limit.actions.is_empty() {
        true => ANY.to_owned(),
        false => limit.actions.join(","),
    };
    let prefix = limit.tool.strip_suffix('*').filter(|it| it.ends_with('/'));
    let (origin, path) = (limit.locations.concat(), prefix.unwrap_or(&limit.tool));
    let text = format!("{methods} {origin}{path}");
    let is_same = text.parse::<HttpRule>().is_ok_and(|rule| rule.0 == *limit);
    is_same.then_some(text)
}

#[cfg(test)]
mod tests {
    use crate::{
        grant::{Grant, GrantView},
        tool_calls,
    };

    fn grant(rest: &str) -> Result<Grant, String> {
        format!("connection:x {rest}").parse()
    }

    #[test]
    fn rules_become_tool_limits() {
        let typed = "GET,POST /a/ /b=c ttl=1m ANY /d/* WEBSOCKET https://API.example:443/chat.*";
        let grant = grant(typed).unwrap().0;
        let limits: Vec<_> = grant.tool_calls.iter().map(tool_calls::text).collect();
        assert_eq!(
            limits,
            [
                "/a/*(action:GET|POST)",
                "/b=c(action:GET|POST)",
                "/d/*",
                "/chat.*(action:WEBSOCKET,location:https://api.example)"
            ]
        );
        assert!(grant.scopes.is_empty() && !grant.bearer);
        // A reader that ignores conditions must not take it as a grant without limits.
        assert_eq!(
            (&*grant.audience, &*grant.limited_audience),
            ("", "connection:x")
        );
    }

    #[test]
    fn connection_grants_round_trip_through_their_text_form() {
        for typed in [
            "GET /repos/acme/",
            "ANY / GET,POST https://a.example:8443/v1 ttl=60s bearer depth=0",
            "scope=read GET /a",
            "tool=search(limit<=10)",
            "tool=/exact/(action:GET) tool=/b/*(action:PROPFIND)",
            "some-scope",
            "scope=GET /a",
        ] {
            let shown = GrantView::from(grant(typed).unwrap().0).to_string();
            assert_eq!(shown, format!("connection:x {typed}"));
        }
    }

    #[test]
    fn grants_without_rules_keep_their_scopes() {
        assert_eq!(
            grant("get /a").err().unwrap(),
            "methods are written in upper case: `GET`"
        );
        assert_eq!(
            grant("read /a GET").unwrap().0.scopes,
            ["read", "/a", "GET"]
        );
        let other: Grant = "https://a.example GET /a".parse().unwrap();
        assert_eq!(other.0.scopes, ["GET", "/a"]);
    }

    #[test]
    fn mistakes_in_rules_are_explained() {
        for (typed, expected) in [
            ("", "at least one rule"),
            ("GET /a?b=1", "query"),
            ("GET /a/../b", "segment"),
            ("GET /a/%2e%2e/", "segment"),
            ("GET //a", "exactly one"),
            ("GET /a/*/b", "only end"),
            ("GET /a*", "only end"),
            ("GET /repos/{owner}/x", "a prefix"),
            ("GET https://a.example", "with a path"),
            ("GET,FETCH /a", "not a list of methods"),
            ("GET,ANY /a", "not a list of methods"),
            ("GET, POST /a", "`GET,` is not part of a rule"),
            ("GET /a POST", "`POST` is not part of a rule"),
            ("GET /a b/", "`b/` is not part of a rule"),
            (&format!("GET{}", " /a".repeat(17)), "at most 16"),
            ("POST /a model=small", "inside a rule"),
            (&format!("GET /{}", "a".repeat(128)), "128 bytes"),
        ] {
            let error = grant(typed).unwrap_err();
            assert!(error.contains(expected), "{typed}: {error}");
        }
        let wildcard = "connection:* GET /".parse::<Grant>().unwrap_err();
        assert!(wildcard.contains("wildcard"), "{wildcard}");
    }
}
