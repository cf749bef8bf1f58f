//! An authorization server's responses.

use serde_json::Value;
use zeroize::Zeroizing;

/// The code of an error response (RFC 6749 §5.2). Any other text is dropped, because it could
/// quote a token.
#[must_use]
pub fn error_code(body: &[u8]) -> Option<String> {
    let json: Value = serde_json::from_slice(body).ok()?;
    let code = json.get("error")?.as_str()?;
    is_error_code(code).then(|| code.to_owned())
}

pub fn is_error_code(text: &str) -> bool {
    (1..=32).contains(&text.len()) && text.bytes().all(|it| matches!(it, b'a'..=b'z' | b'_'))
}

/// The part of a token response that has the tokens: the whole or, if that has no access token, the
/// object at the dotted `path`. Slack nests them after a sign-in, but not after a refresh.
#[must_use]
pub fn token_object(body: &[u8], path: Option<&str>) -> Zeroizing<Vec<u8>> {
    let nested = |path: &str| {
        let json: Value = serde_json::from_slice(body).ok()?;
        json.get("access_token").is_none().then_some(())?;
        let object = path.split('.').try_fold(&json, |it, key| it.get(key))?;
        serde_json::to_vec(object).ok()
    };
    Zeroizing::new(path.and_then(nested).unwrap_or_else(|| body.to_vec()))
}
