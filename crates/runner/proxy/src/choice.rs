//! Chooses the connection and the grant for a call.

use std::cmp::Reverse;

use chancery_client::reasons::ReasonCode;
use chancery_connection::{
    ApiKind, Call, Decision, Denial, HttpCall, Refusal, decide, mcp::Message,
};
use chancery_credential::{ScopePattern, ToolCalls};
use http::StatusCode;

use crate::{
    catalog::{Connection, Grant, Table},
    credentials::Presented,
    inspections::Inspections,
};

/// A JSON-RPC message to an MCP server that needs a rule, lists the tools, or cancels a call.
pub(crate) enum ToolRequest {
    Parsed(Message),
    /// The tool in the `Mcp-Name` header, for a body that is too large to buffer.
    Named(String),
    List,
    /// A notification that cancels the request with this id.
    Cancel(serde_json::Value),
}

impl ToolRequest {
    /// Returns `None` if the choice of a grant does not matter: every grant allows the message, or
    /// the gateway will refuse it as invalid.
    pub(crate) fn parse(body: &[u8]) -> Option<Self> {
        let message = Message::parse(body).ok()?;
        if message.method() == Some("tools/list") {
            return Some(Self::List);
        }
        if let Some(id) = message.cancelled_id() {
            return Some(Self::Cancel(id.clone()));
        }
        let needs_rule = matches!(message.call(), Call::Tool { .. });
        needs_rule.then_some(Self::Parsed(message))
    }

    pub(crate) fn call(&self) -> Call<'_> {
        match self {
            Self::Parsed(message) => message.call(),
            Self::List | Self::Cancel(_) => Call::McpSession,
            Self::Named(name) => Call::Tool {
                name,
                arguments: None,
            },
        }
    }

    /// The tool's name, or the JSON-RPC method if that is not `tools/call`.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Parsed(message) => message.tool().or(message.method()).unwrap_or_default(),
            Self::Named(name) => name,
            Self::List | Self::Cancel(_) => "",
        }
    }
}

/// The program's request, with the placeholder key or delegated token that it carried.
#[derive(Clone, Copy)]
pub(crate) struct ProgramCall<'a> {
    pub(crate) http: HttpCall<'a>,
    pub(crate) tool: Option<&'a ToolRequest>,
    pub(crate) presented: &'a Presented,
    pub(crate) inspections: &'a Inspections,
}

/// The grant that allows a call. Failing that, the nearest one: the gateway refuses its token, and
/// records the refusal.
pub(crate) struct Choice<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) grant: Option<&'a Grant>,
    /// Grants without which `grant` may not allow the call.
    pub(crate) further: Vec<&'a Grant>,
    pub(crate) is_allowed: bool,
}

impl ProgramCall<'_> {
    /// Whether a gateway may hold the call for approval if it is sent with this choice.
    pub(crate) fn may_be_held(&self, choice: &Choice<'_>) -> bool {
        match &self.presented.delegated {
            Some(delegated) => delegated.rules.iter().any(ToolCalls::needs_approval),
            None => choice.grant.is_some_and(Grant::needs_approval),
        }
    }

    /// `None` if no connection has the host, or the delegated token's connection does not have it.
    /// `now` is in seconds since the Unix epoch.
    pub(crate) fn choose<'a>(&self, table: &'a Table, now: u64) -> Option<Choice<'a>> {
        let mut serving = table.serving(self.http.upstream);
        let without_grant = |connection, is_allowed| Choice {
            connection,
            grant: None,
            further: Vec::new(),
            is_allowed,
        };
        if let Some(delegated) = &self.presented.delegated {
            let connection =
                serving.find(|connection| connection.spec.name == delegated.connection)?;
            return Some(without_grant(connection, true));
        }
        let is_named =
            |connection: &&Connection| self.presented.tag.as_ref() == Some(&connection.tag);
        let has_named = serving.clone().any(|connection| is_named(&connection));
        let mut candidates = serving.filter(|connection| !has_named || is_named(connection));
        let choices = candidates.clone().flat_map(|connection| {
            let valid = connection.grants.iter().filter(|it| it.is_valid_at(now));
            valid.map(move |grant| Choice {
                connection,
                grant: Some(grant),
                further: Vec::new(),
                is_allowed: !matches!(self.decide(connection, grant), Decision::Deny(_)),
            })
        });
        let mut allowing = choices.clone().filter(|choice| choice.is_allowed);
        let has_credential = |choice: &Choice<'_>| {
            self.inspections.at(choice.connection).is_none()
                || choice.grant.is_some_and(|it| {
                    matches!(self.decide(choice.connection, it), Decision::Allow(_))
                })
        };
        let preferred = allowing.clone().find(has_credential);
        preferred
            .or_else(|| allowing.next())
            .or_else(|| {
                choices.min_by_key(|choice| {
                    let is_endpoint = choice.connection.has_mcp_endpoint(self.http.target);
                    Reverse((
                        is_endpoint,
                        choice
                            .grant
                            .map(|grant| self.closeness(choice.connection, grant)),
                        choice.grant.map(|grant| self.shared_prefix_length(grant)),
                    ))
                })
            })
            .or_else(|| Some(without_grant(candidates.next()?, false)))
    }

    /// The connection's other grants that allow the call.
    pub(crate) fn alternatives<'a>(&self, chosen: &Choice<'a>, now: u64) -> Vec<Choice<'a>> {
        let connection = chosen.connection;
        let others = connection.grants.iter().filter(|it| {
            chosen.grant.is_some_and(|chosen| chosen.grant != it.grant)
                && it.is_valid_at(now)
                && matches!(self.decide(connection, it), Decision::Allow(_))
        });
        others
            .map(|it| Choice {
                connection,
                grant: Some(&**it),
                further: Vec::new(),
                is_allowed: true,
            })
            .collect()
    }

    /// Two grants that allow the call together, for an S3 copy that no single grant allows. A path
    /// rule for the destination comes first.
    pub(crate) fn pair<'a>(&self, connection: &'a Connection, now: u64) -> Option<[&'a Grant; 2]> {
        let call = self.call(connection);
        let valid = connection.grants.iter().filter(|it| it.is_valid_at(now));
        let pairs = valid.clone().enumerate().flat_map(|(index, first)| {
            valid
                .clone()
                .skip(index + 1)
                .map(move |second| [&**first, &**second])
        });
        let allowing = pairs.filter(|pair| {
            let rules = pair.map(Grant::possible_rules).concat();
            matches!(decide(&rules, &call), Decision::Allow(_))
        });
        let mut pair = allowing.min_by_key(|pair| pair.iter().any(|it| it.needs_approval()))?;
        let by_path = Call::Http(self.http);
        pair.sort_by_key(|grant| !matches!(decide(&grant.rules, &by_path), Decision::Allow(_)));
        Some(pair)
    }

    /// The tools that the program may call, with any of its grants.
    pub(crate) fn visible_tools(&self, connection: &Connection, now: u64) -> Vec<ScopePattern> {
        let tool = |rule: &ToolCalls| rule.tool.clone();
        let grants = connection.grants.iter().filter(|it| it.is_valid_at(now));
        match &self.presented.delegated {
            Some(delegated) => delegated.rules.iter().map(tool).collect(),
            None => grants.flat_map(|it| &it.rules).map(tool).collect(),
        }
    }

    fn call<'a>(&'a self, connection: &'a Connection) -> Call<'a> {
        match (connection.kind, self.inspections.at(connection)) {
            (ApiKind::Mcp, _) => self.tool.map_or(Call::McpSession, ToolRequest::call),
            (_, Some(inspection)) => Call::Request {
                http: self.http,
                api: &connection.api,
                inspection,
            },
            (_, None) => Call::Http(self.http),
        }
    }

    fn decide<'a>(&self, connection: &Connection, grant: &'a Grant) -> Decision<'a> {
        match connection.kind != ApiKind::Mcp || connection.has_mcp_endpoint(self.http.target) {
            true => decide(grant.possible_rules(), &self.call(connection)),
            false => Decision::Deny(Denial::NoRule),
        }
    }

    /// How much the gateway's refusal of this grant would tell the user.
    fn closeness(&self, connection: &Connection, grant: &Grant) -> u8 {
        match self.decide(connection, grant) {
            Decision::Deny(Denial::UnknownArgument { .. }) => 3,
            Decision::Deny(
                Denial::Argument { .. } | Denial::MissingArgument { .. } | Denial::OutsidePath,
            ) => 2,
            _ => grant.rules.iter().any(ToolCalls::is_operation_rule).into(),
        }
    }

    /// The length of the longest prefix that a rule of the grant shares with the requested path or
    /// tool.
    fn shared_prefix_length(&self, grant: &Grant) -> usize {
        let requested = self.tool.map_or(self.http.target.path(), ToolRequest::name);
        let shared = |pattern: &str| {
            let pairs = pattern.bytes().zip(requested.bytes());
            pairs.take_while(|(one, other)| one == other).count()
        };
        let lengths = grant.grant.tool_calls.iter().map(|rule| shared(&rule.tool));
        lengths.max().unwrap_or_default()
    }

    /// The proxy's own refusal of a call that no grant allows, for when no gateway's refusal can be
    /// shown.
    pub(crate) fn not_granted(&self, table: &Table, connection: &Connection) -> Refusal {
        let name = &connection.spec.name;
        if connection.is_removed {
            let message = format!("the connection `{name}` was removed: ask an admin for another");
            return Refusal::new(
                StatusCode::NOT_FOUND,
                ReasonCode::UNKNOWN_CONNECTION,
                message,
            );
        }
        let (reason, call) = match self.call(connection) {
            Call::McpSession => (
                ReasonCode::TOOL_CALL_NOT_ALLOWED,
                Call::Tool {
                    name: "NAME",
                    arguments: None,
                },
            ),
            call @ Call::Tool { .. } => (ReasonCode::TOOL_CALL_NOT_ALLOWED, call),
            call => (ReasonCode::CALL_NOT_GRANTED, call),
        };
        let rules: Vec<_> = connection
            .grants
            .iter()
            .flat_map(|it| it.rules.clone())
            .collect();
        let message = format!(
            "no grant allows this call. {}",
            table.advice(name, &rules, &call)
        );
        Refusal {
            request_id: self.request_id(),
            ..Refusal::new(StatusCode::FORBIDDEN, reason, message)
        }
    }

    /// Returns the narrowest grant that would allow the call. `None` if that grant needs a value
    /// that only the user can supply.
    pub(crate) fn missing_grant(&self, connection: &Connection) -> Option<String> {
        let rules = Vec::from_iter(connection.grants.iter().flat_map(|it| it.rules.clone()));
        chancery_connection::exact_grant(&connection.spec.name, &rules, &self.call(connection))
    }

    /// The answer to an MCP call that the program has cancelled.
    pub(crate) fn cancelled(&self) -> Refusal {
        let message =
            "the client cancelled the call. It is not sent unless it had already been approved";
        Refusal {
            request_id: self.request_id(),
            ..Refusal::new(StatusCode::FORBIDDEN, ReasonCode::CALL_CANCELLED, message)
        }
    }

    fn request_id(&self) -> Option<Box<serde_json::Value>> {
        match self.tool {
            Some(ToolRequest::Parsed(message)) => message.request_id().cloned().map(Box::new),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_client::v1;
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
        let call = ProgramCall {
            http: HttpCall {
                method: "POST",
                upstream: &"api.test".parse().unwrap(),
                target: Target::parse(path).unwrap(),
            },
            tool,
            inspections: &Inspections::default(),
            presented: &Presented {
                tag: Some(tag.to_owned()),
                delegated: None,
            },
        };
        let choice = call.choose(table, 100).unwrap();
        let rule = choice
            .grant
            .map_or("-", |grant| grant.grant.tool_calls[0].tool.as_str());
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
