//! The parameters of a request (RFC 6749, appendix B).

use std::{collections::BTreeMap, fmt};

use chancery_server_listener::caller::refuse;
use chancery_wire::reasons::ReasonCode;
use http::{HeaderMap, header};
use tonic::{Code, Status};

/// Parameters that are refused without a value. Taken as missing, they would yield a wider token.
const NEVER_EMPTY: [&str; 4] = ["authorization_details", "subject_token", "tenant", TOOL];
/// The only parameter that may be repeated.
const TOOL: &str = "tool";

/// The parsed parameters of an OAuth form. Handlers remove each one as they consume it.
#[derive(Default)]
pub(crate) struct Form {
    parameters: BTreeMap<String, String>,
    tools: Vec<String>,
}

/// Prints only the parameter names, because the values include tokens and assertions.
impl fmt::Debug for Form {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.parameters.keys()).finish()
    }
}

impl Form {
    /// Reads a body. A parameter without a value counts as missing (RFC 6749 §3.2).
    pub(super) fn parse(headers: &HeaderMap, body: &[u8]) -> Result<Self, Status> {
        let kind = headers.get(header::CONTENT_TYPE);
        let kind = kind.and_then(|kind| kind.to_str().ok()).unwrap_or_default();
        let media_type = kind.split(';').next().unwrap_or_default().trim();
        if !media_type.eq_ignore_ascii_case("application/x-www-form-urlencoded") {
            return Err(invalid(
                format!("the request body has the content type `{media_type}`, but must be a form"),
                "send the parameters as application/x-www-form-urlencoded",
            ));
        }
        let mut parameters = BTreeMap::new();
        let mut tools = Vec::new();
        for (name, value) in form_urlencoded::parse(body) {
            if value.is_empty() && NEVER_EMPTY.contains(&&*name) {
                let message = format!("the parameter `{name}` is empty");
                return Err(invalid(message, "give the parameter a value"));
            }
            if value.is_empty() {
                continue;
            }
            if name == TOOL {
                tools.push(value.to_string());
            } else if parameters.contains_key(&*name) {
                return Err(invalid(
                    format!(
                        "the parameter `{}` appears more than once",
                        name.escape_default()
                    ),
                    "send each parameter once; a token can have only one audience",
                ));
            }
            parameters.insert(name.into_owned(), value.into_owned());
        }
        Ok(Self { parameters, tools })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.parameters.contains_key(name)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str)
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.parameters.keys().map(String::as_str)
    }

    pub(crate) fn take(&mut self, name: &str) -> Option<String> {
        self.parameters.remove(name)
    }

    pub(super) fn take_tools(&mut self) -> Vec<String> {
        self.take(TOOL);
        std::mem::take(&mut self.tools)
    }

    pub(crate) fn required(&mut self, name: &str) -> Result<String, Status> {
        self.take(name).ok_or_else(|| {
            invalid(
                format!("the parameter `{name}` is missing"),
                "add the parameter to the form",
            )
        })
    }
}

/// Builds the `INVALID_REQUEST` error for a malformed OAuth request.
pub(crate) fn invalid(message: impl Into<String>, remedy: &str) -> Status {
    refuse(
        Code::InvalidArgument,
        ReasonCode::INVALID_REQUEST,
        message,
        remedy,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(kind: &'static str, body: &str) -> Result<Form, String> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, http::HeaderValue::from_static(kind));
        Form::parse(&headers, body.as_bytes()).map_err(|status| status.message().to_owned())
    }

    #[test]
    fn common_form_encodings_are_parsed() {
        let kind = "application/x-www-form-urlencoded; charset=UTF-8";
        let mut form = parse(kind, "scope=a+b%20%C3%BC&resource=&x").unwrap();
        assert_eq!(format!("{form:?}"), r#"{"scope"}"#);
        assert_eq!(form.take("scope").as_deref(), Some("a b ü"));
        assert_eq!(form.take("resource"), None);
        let missing = form.required("token").unwrap_err();
        assert!(missing.message().contains("`token` is missing"));
        let twice = parse(kind, "resource=a&resource=b").unwrap_err();
        assert!(twice.contains("`resource` appears more than"), "{twice}");
        let json = parse("application/json", "{}").unwrap_err();
        assert!(json.contains("application/json"), "{json}");
    }
}
