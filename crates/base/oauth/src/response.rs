//! An authorization server's responses.

use serde_json::Value;
use zeroize::Zeroizing;

/// The parsed body of a response. If the body is not a JSON object, every field is absent.
pub struct Reply(Value);

impl Reply {
    pub fn read(body: &[u8]) -> Self {
        Self(serde_json::from_slice(body).unwrap_or_default())
    }

    /// Whether a field is present and not `null`.
    pub fn has(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|value| !value.is_null())
    }

    /// The value of a string field. An empty string counts as absent, because some servers send an
    /// empty `refresh_token` to say that the previous one stays valid.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str().filter(|text| !text.is_empty())
    }

    /// A number of seconds. Some servers, such as Entra ID's v1 endpoints, send it as a string.
    pub fn seconds(&self, name: &str) -> Option<f64> {
        self.0
            .get(name)?
            .as_f64()
            .or_else(|| self.text(name)?.parse().ok())
    }
}

/// The code of an error response (RFC 6749 §5.2). Any other text is dropped, because it could
/// quote a token.
#[must_use]
pub fn error_code(body: &[u8]) -> Option<String> {
    let reply = Reply::read(body);
    let code = reply.text("error")?;
    is_error_code(code).then(|| code.to_owned())
}

/// Whether a text has the shape of an error code, and so is safe to store and to show.
pub fn is_error_code(text: &str) -> bool {
    (1..=32).contains(&text.len()) && text.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'_'))
}

/// The part of a token response that has the tokens: the whole or, if that has no access token, the
/// object at the dotted `path`. Slack nests them after a sign-in, but not after a refresh.
#[must_use]
pub fn token_object(body: &[u8], path: Option<&str>) -> Zeroizing<Vec<u8>> {
    let nested = |path: &str| {
        let json: Value = serde_json::from_slice(body).ok()?;
        if json.get("access_token").is_some() {
            return None;
        }
        let object = path
            .split('.')
            .try_fold(&json, |parent, key| parent.get(key))?;
        serde_json::to_vec(object).ok()
    };
    Zeroizing::new(path.and_then(nested).unwrap_or_else(|| body.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_may_be_strings_and_an_empty_token_is_absent() {
        let reply = Reply::read(br#"{"expires_in": "3599", "interval": 7, "refresh_token": ""}"#);
        assert_eq!(reply.seconds("expires_in"), Some(3599.0));
        assert_eq!(reply.seconds("interval"), Some(7.0));
        assert_eq!(reply.text("refresh_token"), None);
        assert!(!Reply::read(b"<html>").has("access_token"));
    }
}
