//! Parses a JSON-RPC message from an MCP client, for the gateway and the proxy.

mod json;

use serde_json::{Map, Value};

use crate::Call;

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
            Some(TOOLS_CALL) => (self.name().unwrap_or_default(), self.parameter("arguments")),
            Some(method) => (method, self.0.get("params")),
        };
        let arguments = arguments.and_then(Value::as_object);
        Call::Tool { name, arguments }
    }

    fn parameter(&self, name: &str) -> Option<&Value> {
        self.0.get("params")?.get(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
