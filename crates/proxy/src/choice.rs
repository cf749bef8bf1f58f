//! Chooses the connection and the grant for a call.

use std::cmp::Reverse;

use chancery_client::v1;
use chancery_connection::{HttpCall, Refusal, audience};
use chancery_credential::{ArgumentLimit, ArgumentValues, ToolCall, ToolCalls, check_tool_call};
use http::StatusCode;
use serde_json::{Map, Value};

use crate::{
    catalog::{Connection, Grant, Table},
    credentials::Presented,
};

/// The MCP methods that every grant allows, beside notifications.
const SESSION_METHODS: [&str; 4] = ["initialize", "ping", "server/discover", "tools/list"];

/// A JSON-RPC request to an MCP server that needs a rule. For a method other than `tools/call`, the
/// method takes the place of the tool.
pub(crate) struct ToolRequest {
    id: Option<Value>,
    tool: String,
    arguments: Map<String, Value>,
}

impl ToolRequest {
    /// `None` for any other message.
    pub(crate) fn parse(body: &[u8]) -> Option<Self> {
        let mut message: Map<String, Value> = serde_json::from_slice(body).ok()?;
        let mut params = message.remove("params").unwrap_or_default();
        let (tool, arguments) = match message.get("method")?.as_str()? {
            "tools/call" => (
                params.get("name")?.as_str()?.to_owned(),
                params.get_mut("arguments").map(Value::take),
            ),
            it if SESSION_METHODS.contains(&it) || it.starts_with("notifications/") => return None,
            method => (method.to_owned(), Some(params)),
        };
        Some(Self {
            id: message.remove("id"),
            tool,
            arguments: match arguments {
                Some(Value::Object(arguments)) => arguments,
                _ => Map::new(),
            },
        })
    }

    /// A request of which only the tool is known.
    pub(crate) fn named(tool: &str) -> Self {
        Self {
            id: None,
            tool: tool.to_owned(),
            arguments: Map::new(),
        }
    }

    /// The tool's name, if it is safe in a command that an operator pastes.
    pub(crate) fn printable_tool(&self) -> &str {
        let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:".contains(&byte);
        match (1..=128).contains(&self.tool.len()) && self.tool.bytes().all(is_safe) {
            true => &self.tool,
            false => "NAME",
        }
    }

    fn is_allowed_by(&self, limit: &v1::ToolCalls) -> bool {
        let call = ToolCall {
            tool: &self.tool,
            action: None,
            location: None,
            arguments: &self.arguments,
        };
        tool_limit(limit).is_some_and(|limit| check_tool_call(&[limit], &call).is_ok())
    }
}

fn tool_limit(limit: &v1::ToolCalls) -> Option<ToolCalls> {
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

/// What the program asks for.
pub(crate) struct Call<'a> {
    pub(crate) http: HttpCall<'a>,
    pub(crate) tool: Option<&'a ToolRequest>,
    pub(crate) presented: &'a Presented,
}

/// The grant that allows a call. Failing that, the nearest one: the gateway refuses its token, and
/// records the refusal.
pub(crate) struct Choice<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) grant: Option<&'a Grant>,
    pub(crate) is_allowed: bool,
}

impl Call<'_> {
    /// `None` if no connection has the host, or the delegated token's connection does not have it.
    /// `now` is in seconds since the Unix epoch.
    pub(crate) fn choose<'a>(&self, table: &'a Table, now: u64) -> Option<Choice<'a>> {
        let mut serving = table.serving(self.http.upstream);
        let without_grant = |connection, is_allowed| Choice {
            connection,
            grant: None,
            is_allowed,
        };
        if let Some(delegated) = &self.presented.delegated {
            let connection = serving.find(|it| it.spec.name == delegated.connection)?;
            return Some(without_grant(connection, true));
        }
        let is_named = |it: &&Connection| self.presented.tag.as_ref() == Some(&it.tag);
        let has_named = serving.clone().any(|it| is_named(&it));
        let mut candidates = serving.filter(|it| !has_named || is_named(it));
        let choices = candidates.clone().flat_map(|connection| {
            let valid = connection.grants.iter().filter(|it| it.is_valid_at(now));
            valid.map(move |grant| Choice {
                connection,
                grant: Some(grant),
                is_allowed: self.is_allowed_by(connection, grant),
            })
        });
        let allowing = choices.clone().find(|choice| choice.is_allowed);
        allowing
            .or_else(|| choices.min_by_key(|it| Reverse(it.grant.map(|it| self.nearness(it)))))
            .or_else(|| Some(without_grant(candidates.next()?, false)))
    }

    fn is_allowed_by(&self, connection: &Connection, grant: &Grant) -> bool {
        match connection.spec.mcp_path.as_str() {
            "" => grant.rules.iter().any(|rule| rule.allows(&self.http)),
            path if path != self.http.target.path() => false,
            _ => self.tool.is_none_or(|request| {
                let mut limits = grant.grant.tool_calls.iter();
                limits.any(|limit| request.is_allowed_by(limit))
            }),
        }
    }

    /// The longest start that a rule of the grant shares with the path or the tool.
    fn nearness(&self, grant: &Grant) -> usize {
        let wanted = self.tool.map_or(self.http.target.path(), |it| &it.tool);
        let shared = |pattern: &str| {
            let pairs = pattern.bytes().zip(wanted.bytes());
            pairs.take_while(|(one, other)| one == other).count()
        };
        let lengths = grant.rules.iter().map(|rule| shared(rule.pattern()));
        lengths.max().unwrap_or_default()
    }

    /// The refusal of a call that no gateway was asked about.
    pub(crate) fn not_granted(&self, agent: &str, connection: &Connection) -> Refusal {
        let name = &connection.spec.name;
        if connection.is_removed {
            let message = format!("the connection `{name}` was removed: ask an admin for another");
            return Refusal::new(StatusCode::NOT_FOUND, "UNKNOWN_CONNECTION", message);
        }
        let (reason, grant) = match (connection.spec.mcp_path.is_empty(), self.tool) {
            (true, _) => ("CALL_NOT_GRANTED", self.http.missing_grant(name)),
            (false, tool) => {
                let tool = tool.map_or("NAME", ToolRequest::printable_tool);
                (
                    "TOOL_CALL_NOT_ALLOWED",
                    format!("{} tool={tool}", audience(name)),
                )
            }
        };
        let message = format!(
            "no grant allows this call. Ask a registrar to run: chancery allow {agent} '{grant}'"
        );
        Refusal {
            request_id: self.tool.and_then(|it| it.id.clone().map(Box::new)),
            ..Refusal::new(StatusCode::FORBIDDEN, reason, message)
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_connection::Target;
    use serde_json::json;

    use super::*;
    use crate::{
        catalog::Catalog,
        credentials::{ANY_CONNECTION, tag},
        tests::{caller, listed, spec, who},
    };

    /// The connection, the grant's first rule, and whether it allows the call.
    fn choose(table: &Table, path: &str, tag: &str, tool: Option<&ToolRequest>) -> String {
        let call = Call {
            http: HttpCall {
                method: "POST",
                upstream: &"api.test".parse().unwrap(),
                target: Target::parse(path).unwrap(),
            },
            tool,
            presented: &Presented {
                tag: Some(tag.to_owned()),
                delegated: None,
            },
        };
        let choice = call.choose(table, 100).unwrap();
        let rule = choice.grant.map_or("-", |grant| grant.rules[0].pattern());
        let (name, is_allowed) = (&choice.connection.spec.name, choice.is_allowed);
        format!("{name} {rule} {is_allowed}")
    }

    #[tokio::test]
    async fn a_shared_host_is_resolved_by_placeholder_and_then_by_rule() {
        let specs = ["a", "b", "c"].map(|name| spec(name, "api.test"));
        let mut who = who(&[("a", "/x/*"), ("a", "/y/1"), ("b", "/y/*"), ("c", "/*")]);
        who.grants[3].until = 100;
        let table = Catalog::new(caller(), &who, listed(&specs, &[])).table();
        for (path, tag, expected) in [
            ("/x/1", ANY_CONNECTION, "a /x/* true"),
            ("/y/2", ANY_CONNECTION, "b /y/* true"),
            ("/y/1", &tag("b"), "b /y/* true"),
            ("/y/2", &tag("a"), "a /y/1 false"),
            ("/z", &tag("elsewhere"), "a /x/* false"),
            ("/x/1", &tag("c"), "c - false"),
        ] {
            assert_eq!(choose(&table, path, tag, None), expected, "{path}");
        }
    }

    #[tokio::test]
    async fn a_tool_call_gets_the_grant_that_allows_its_arguments() {
        let docs = v1::ConnectionSpec {
            mcp_path: "/mcp".to_owned(),
            ..spec("docs", "api.test")
        };
        let who = who(&[("docs", "fetch"), ("docs", "search(limit<=10)")]);
        let table = Catalog::new(caller(), &who, listed(&[docs], &[])).table();
        for (method, limit, expected) in [
            ("tools/call", 10, "docs search true"),
            ("tools/call", 11, "docs search false"),
            ("search", 11, "docs search false"),
            ("tools/list", 11, "docs fetch true"),
        ] {
            let params = json!({ "name": "search", "arguments": { "limit": limit } });
            let body = json!({ "id": 1, "method": method, "params": params }).to_string();
            let request = ToolRequest::parse(body.as_bytes());
            assert_eq!(choose(&table, "/mcp", "", request.as_ref()), expected);
        }
        assert_eq!(choose(&table, "/admin", "", None), "docs fetch false");
    }
}
