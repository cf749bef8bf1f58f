//! Parses a JSON-RPC message from an MCP client, for the gateway and the proxy.

mod cancellations;
pub(crate) mod json;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

pub use self::cancellations::{Cancellation, Cancellations};
use crate::{Call, Target};

const TOOLS_CALL: &str = "tools/call";
/// The members of a message. An unknown one, such as `Method`, could change what a server does.
const MEMBERS: [&str; 6] = ["jsonrpc", "id", "method", "params", "result", "error"];
/// The longest method, tool name or id.
const MAX_NAME_BYTES: usize = 1_024;

/// Why a request's body is not an unambiguous JSON-RPC message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the MCP message is refused: {0}")]
pub struct InvalidMessage(String);

/// Whether a tool's name may appear in a suggested command. The name comes from the agent, and an
/// operator will paste the command into a shell.
#[must_use]
pub fn is_safe_to_paste(tool: &str) -> bool {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"_-./:".contains(&byte);
    !tool.is_empty() && tool.bytes().all(is_safe)
}

/// Whether a request is for `endpoint`, a path with an optional query. Clients may reorder the
/// parameters, and encode them differently.
#[must_use]
pub fn is_endpoint(endpoint: &str, target: Target<'_>) -> bool {
    let parameters = |query: &str| {
        let mut pairs: Vec<Vec<u8>> = query
            .split('&')
            .map(|it| percent_decode_str(it).collect())
            .collect();
        pairs.sort_unstable();
        pairs
    };
    match endpoint.split_once('?').zip(target.query()) {
        Some(((path, query), sent)) => {
            path == target.path() && parameters(query) == parameters(sent)
        }
        None => endpoint == target.as_str(),
    }
}

/// Whether clients call this method on connecting, just because the server announces it. Some drop
/// the whole server at any error other than "method not found".
#[must_use]
pub fn is_optional_method(method: &str) -> bool {
    matches!(
        method,
        "logging/setLevel"
            | "prompts/list"
            | "resources/list"
            | "resources/templates/list"
            | "tasks/list"
    )
}

/// A JSON-RPC request, notification or response.
#[derive(Debug)]
pub struct Message(Map<String, Value>);

impl Message {
    /// Parses a request's body.
    ///
    /// # Errors
    /// The body is not one JSON-RPC message, or servers could read it in different ways.
    pub fn parse(body: &[u8]) -> Result<Self, InvalidMessage> {
        let invalid = |why: &str| InvalidMessage(why.to_owned());
        let message = match json::parse(body).map_err(|error| invalid(&error.to_string()))? {
            Value::Object(members) => Self(members),
            Value::Array(_) => return Err(invalid("send each member of a batch separately")),
            _ => return Err(invalid("it is not a JSON object")),
        };
        message
            .problem()
            .map_or(Ok(message), |why| Err(invalid(why)))
    }

    fn problem(&self) -> Option<&'static str> {
        let has = |name: &&str| self.0.contains_key(*name);
        let is_name = |text: &str| text.len() <= MAX_NAME_BYTES;
        let is_id = |id: &Value| id.is_null() || id.is_number() || id.as_str().is_some_and(is_name);
        let is_object =
            |value: Option<&Value>| value.is_none_or(|it| it.is_object() || it.is_null());
        if !self.0.keys().all(|name| MEMBERS.contains(&name.as_str())) {
            Some("it has a member that JSON-RPC does not define")
        } else if ["method", "result", "error"]
            .into_iter()
            .filter(has)
            .count()
            != 1
        {
            Some("it must have exactly one of `method`, `result` and `error`")
        } else if has(&"method") && !self.method().is_some_and(is_name) {
            Some("`method` must be a short string")
        } else if !self.0.get("id").is_none_or(is_id) {
            Some("`id` must be a number or a short string")
        } else if !is_object(self.0.get("params")) {
            Some("`params` must be an object")
        } else if self.method() != Some(TOOLS_CALL) {
            None
        } else if !self.name().is_some_and(is_name) || !is_object(self.parameter("arguments")) {
            Some("a tool call needs a `name`, and its `arguments` must be an object")
        } else {
            None
        }
    }

    /// The JSON-RPC method, or `None` for a response.
    #[must_use]
    pub fn method(&self) -> Option<&str> {
        self.0.get("method")?.as_str()
    }

    /// The id that the answer to a request must have.
    #[must_use]
    pub fn request_id(&self) -> Option<&Value> {
        self.method().and(self.0.get("id"))
    }

    /// The id of the request that this notification cancels.
    #[must_use]
    pub fn cancelled_id(&self) -> Option<&Value> {
        self.parameter("requestId")
            .filter(|_| self.method() == Some("notifications/cancelled"))
    }

    /// The tool that is called.
    #[must_use]
    pub fn tool(&self) -> Option<&str> {
        self.name().filter(|_| self.method() == Some(TOOLS_CALL))
    }

    /// The name, resource URI or task id that the `Mcp-Name` header must repeat.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        let parameter = match self.method()?.split('/').next()? {
            "resources" => "uri",
            "tasks" => "taskId",
            _ => "name",
        };
        self.parameter(parameter)?.as_str()
    }

    /// The call that rules are matched against.
    #[must_use]
    pub fn call(&self) -> Call<'_> {
        let (name, arguments) = match self.method() {
            None | Some("initialize" | "ping" | "server/discover" | "tools/list") => {
                return Call::McpSession;
            }
            Some(method) if method.starts_with("notifications/") && self.request_id().is_none() => {
                return Call::McpSession;
            }
            Some("subscriptions/listen") if self.listens_only_for_list_changes() => {
                return Call::McpSession;
            }
            Some(TOOLS_CALL) => (self.name().unwrap_or_default(), self.parameter("arguments")),
            Some(method) => (method, self.0.get("params")),
        };
        let arguments = arguments.and_then(Value::as_object);
        Call::Tool { name, arguments }
    }

    /// Such notifications have no content. Earlier protocol versions send them on the `GET` stream.
    fn listens_only_for_list_changes(&self) -> bool {
        let lists = [
            "toolsListChanged",
            "promptsListChanged",
            "resourcesListChanged",
        ];
        let is_empty =
            |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        let filter = self.parameter("notifications").and_then(Value::as_object);
        filter.is_some_and(|filter| {
            (filter.iter()).all(|(name, value)| {
                lists.contains(&name.as_str()) || name == "resourceSubscriptions" && is_empty(value)
            })
        })
    }

    fn parameter(&self, name: &str) -> Option<&Value> {
        self.0.get("params")?.get(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_must_have_exactly_the_endpoints_parameters() {
        for (target, expected) in [
            ("/mcp?a=1,2&b=3", true),
            ("/mcp?b=3&a=1%2C2", true),
            ("/mcp", false),
            ("/mcp?a=1,2", false),
            ("/mcp?a=1,2&b=3&b=4", false),
            ("/mcp?a=1,2%26b=3", false),
            ("/other?a=1,2&b=3", false),
        ] {
            let parsed = Target::parse(target).unwrap();
            assert_eq!(is_endpoint("/mcp?a=1,2&b=3", parsed), expected, "{target}");
            assert_eq!(is_endpoint("/mcp", parsed), target == "/mcp");
        }
    }

    #[test]
    fn an_ambiguous_message_is_refused() {
        for body in [
            r#"{"method":"ping","method":"tools/call"}"#,
            r#"{"method":"ping","m\u0065thod":"tools/call"}"#,
            r#"{"id":1,"result":{},"Method":"tools/call"}"#,
            r#"{"id":1,"result":{},"method":"tools/call"}"#,
            r#"{"method":"tools/call","params":{"name":"a","Name":"b"}}"#,
            r#"{"method":"tools/call","params":{"name":"a","name\u0000":"b"}}"#,
            r#"{"method":"tools/call","params":{"name":"a","arguments":{},"argumentſ":{}}}"#,
            r#"{"method":"tools/call","params":{"name":"a","arguments":{"n":1,"N":9}}}"#,
            r#"{"method":"tools/call","params":{"name":"a","arguments":"{}"}}"#,
            r#"{"method":"tools/call","params":["a"]}"#,
            r#"{"method":["tools/call"]}"#,
            r#"[{"method":"ping"}]"#,
            r#"{"method":"ping"}{"method":"tools/call"}"#,
        ] {
            assert!(Message::parse(body.as_bytes()).is_err(), "{body}");
        }
    }

    #[test]
    fn a_message_that_is_too_deep_or_has_too_many_values_is_refused() {
        for params in ["[".repeat(100_000), format!("[{}0]", "0,".repeat(100_000))] {
            let body = format!(r#"{{"method":"ping","params":{{"a":{params}}}}}"#);
            assert!(Message::parse(body.as_bytes()).is_err());
        }
    }

    #[test]
    fn only_lifecycle_messages_notifications_and_responses_need_no_matching_rule() {
        for (body, expected) in [
            (r#"{"id":1,"method":"initialize","params":{}}"#, None),
            (r#"{"method":"notifications/initialized"}"#, None),
            (r#"{"id":1,"result":{}}"#, None),
            (
                r#"{"method":"subscriptions/listen","params":{"notifications":{"toolsListChanged":true}}}"#,
                None,
            ),
            (
                r#"{"method":"subscriptions/listen","params":{"notifications":{"taskIds":["a"]}}}"#,
                Some("subscriptions/listen"),
            ),
            (
                r#"{"method":"tools/call","params":{"name":"drop"}}"#,
                Some("drop"),
            ),
            (
                r#"{"id":1,"method":"resources/read"}"#,
                Some("resources/read"),
            ),
            (
                r#"{"id":1,"method":"notifications/x"}"#,
                Some("notifications/x"),
            ),
        ] {
            let message = Message::parse(body.as_bytes()).unwrap();
            let tool = match message.call() {
                Call::Tool { name, .. } => Some(name),
                _ => None,
            };
            assert_eq!(tool, expected, "{body}");
        }
    }
}
