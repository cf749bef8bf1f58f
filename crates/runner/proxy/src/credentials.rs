//! The run's secret, the placeholder keys that contain it, and the credentials in a request.
//!
//! The secret is compared in variable time. Only processes of this user are answered, and they can
//! read it from the program's environment.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_STANDARD};
use chancery_client::{reasons::ReasonCode, v1::upstream::Credential};
use chancery_connection::{AUDIENCE_PREFIX, Refusal, Target};
use chancery_credential::UnverifiedToken;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use percent_encoding::percent_decode_str;
use sha2::{Digest, Sha256};

/// The header in which a program supplies a delegated token.
const TOKEN_HEADER: HeaderName = HeaderName::from_static("chancery-token");
/// The form fields in which clients send an API key.
const FORM_FIELDS: [&str; 5] = ["token", "access_token", "api_key", "auth_key", "key"];
/// What remains of a credential that the gateway scrubbed from a response. Clients send it back when
/// they follow a link or a Git LFS action.
const MASK: &str = "***";
/// The tag of a placeholder that stands for several connections.
pub(crate) const ANY_CONNECTION: &str = "00000000";

/// The suffix of a placeholder key, which identifies its connection.
pub(crate) fn tag(connection: &str) -> String {
    let mut tag = hex::encode(Sha256::digest(connection));
    tag.truncate(ANY_CONNECTION.len());
    tag
}

/// Proves that a caller is the program, or one of its children.
pub(crate) struct RunSecret(pub(crate) String);

/// The placeholder key and the delegated token that were found in a request.
#[derive(Default)]
pub(crate) struct Presented {
    /// The tag of its placeholder.
    pub(crate) tag: Option<String>,
    pub(crate) delegated: Option<DelegatedToken>,
}

/// A token that the program supplied. The gateway verifies it.
pub(crate) struct DelegatedToken {
    pub(crate) token: String,
    pub(crate) connection: String,
    pub(crate) rules: Vec<chancery_credential::ToolCalls>,
}

impl RunSecret {
    pub(crate) fn generate() -> Result<Self, getrandom::Error> {
        let mut random = [0; 16];
        getrandom::fill(&mut random)?;
        Ok(Self(hex::encode(random)))
    }

    pub(crate) fn placeholder(&self, prefix: &str, tag: &str) -> String {
        // Claude Code asks before it uses a key, and remembers the answer by the last 20 characters.
        let ending = match prefix {
            "sk-ant-" => "chancery-placeholder",
            _ => "",
        };
        format!("{prefix}{}{tag}{ending}", self.0)
    }

    /// The tag of the placeholder in a text. It is empty if the text has only the secret.
    pub(crate) fn tag_in(&self, text: &str) -> Option<String> {
        let (_, rest) = text.split_once(&self.0)?;
        let tag = rest.get(..ANY_CONNECTION.len());
        Some(tag.unwrap_or_default().to_owned())
    }

    /// Whether a header has the secret, as text or in Basic credentials.
    pub(crate) fn is_in(&self, value: &HeaderValue) -> bool {
        decoded(value).contains(&self.0)
    }

    /// Removes a key such as `EMPTY`. OpenAI's SDKs require one even for a server that has none.
    pub(crate) fn remove_dummy_key(&self, headers: &mut HeaderMap) {
        // Placeholders and delegated tokens are longer.
        let is_dummy = |it: &HeaderValue| {
            (it.as_bytes().strip_prefix(b"Bearer ")).is_some_and(|key| key.len() < self.0.len())
        };
        if headers.get_all(header::AUTHORIZATION).iter().all(is_dummy) {
            headers.remove(header::AUTHORIZATION);
        }
    }

    /// Removes placeholders and delegated tokens from a request, and returns them with the
    /// remaining target. `placements` are the headers and query parameters in which the host
    /// expects its API key.
    ///
    /// # Errors
    /// The request has another credential in `Authorization` or in one of `placements`.
    pub(crate) fn take(
        &self,
        headers: &mut HeaderMap,
        target: Target<'_>,
        placements: &[&Credential],
    ) -> Result<(Presented, String), Refusal> {
        let mut presented = Presented::default();
        let mut removed = Vec::new();
        for (name, value) in &*headers {
            let is_named =
                |it: &&Credential| matches!(it, Credential::Header(it) if name == &*it.name);
            let is_placement = name == header::AUTHORIZATION
                || name == TOKEN_HEADER
                || placements.iter().any(is_named);
            let text = decoded(value);
            if let Some(tag) = self.tag_in(&text) {
                presented.tag = Some(tag);
            } else if is_placement {
                presented.delegate(&text, &format!("the header `{name}`"))?;
            } else {
                continue;
            }
            removed.push(name.clone());
        }
        for name in removed {
            headers.remove(name);
        }
        let Some(query) = target.query() else {
            return Ok((presented, target.as_str().to_owned()));
        };
        let mut kept = Vec::new();
        for pair in query.split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = percent_decode_str(name).decode_utf8_lossy();
            let is_named =
                |it: &&Credential| matches!(it, Credential::QueryParameter(it) if *it == name);
            if let Some(tag) = self.tag_in(pair) {
                presented.tag = Some(tag);
            } else if placements.iter().any(is_named) {
                let value = percent_decode_str(value).decode_utf8_lossy();
                presented.delegate(&value, &format!("the query parameter `{name}`"))?;
            } else {
                kept.push(pair);
            }
        }
        let target = match kept.is_empty() {
            true => target.path().to_owned(),
            false => format!("{}?{}", target.path(), kept.join("&")),
        };
        Ok((presented, target))
    }

    /// Removes the credential fields of a URL-encoded form that have a placeholder or the delegated
    /// token. Slack's `token` would override the real key. Returns `None` if there is no such field.
    pub(crate) fn take_from_form(&self, form: &[u8], presented: &mut Presented) -> Option<String> {
        let mut fields: Vec<_> = str::from_utf8(form).ok()?.split('&').collect();
        let count = fields.len();
        fields.retain(|field| {
            let (name, value) = field.split_once('=').unwrap_or_default();
            if !FORM_FIELDS.contains(&name) {
                return true;
            }
            if let Some(tag) = self.tag_in(value) {
                presented.tag.get_or_insert(tag);
                return false;
            }
            presented
                .delegated
                .as_ref()
                .is_none_or(|it| it.token != value)
        });
        (fields.len() < count).then(|| fields.join("&"))
    }
}

impl Presented {
    /// Accepts a credential that is empty, is masked, or is a token for a connection.
    fn delegate(&mut self, text: &str, placement: &str) -> Result<(), Refusal> {
        let mut words = text.split([' ', ':']).filter(|word| !word.is_empty());
        if text.trim_end_matches('=').ends_with(MASK)
            || words.clone().all(|it| it.eq_ignore_ascii_case("bearer"))
        {
            return Ok(());
        }
        let is_only = |new: &DelegatedToken| {
            (self.delegated.as_ref()).is_none_or(|known| known.token == new.token)
        };
        let Some(delegated) = words.find_map(DelegatedToken::parse).filter(is_only) else {
            let message = format!(
                "{placement} has a credential that is neither this run's placeholder key nor one \
                 Chancery token for a connection. Send the placeholder from the environment, or no \
                 credential: the gateway adds the real one. If the program reads a key from its settings or \
                 from `.env`, remove it there"
            );
            let status = StatusCode::FORBIDDEN;
            return Err(Refusal::new(
                status,
                ReasonCode::FOREIGN_CREDENTIAL,
                message,
            ));
        };
        self.delegated = Some(delegated);
        Ok(())
    }
}

impl DelegatedToken {
    fn parse(text: &str) -> Option<Self> {
        let token = UnverifiedToken::parse(text).ok()?;
        let connection = token.claims().aud.as_str().strip_prefix(AUDIENCE_PREFIX)?;
        Some(Self {
            token: text.to_owned(),
            connection: connection.to_owned(),
            rules: token.claims().restrictions().tool_calls.clone(),
        })
    }
}

/// The text of a header, with Basic credentials (RFC 7617) as `user:password`.
fn decoded(value: &HeaderValue) -> Cow<'_, str> {
    let basic = (value.as_bytes().split_at_checked(6))
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case(b"basic "))
        .and_then(|(_, encoded)| BASE64_STANDARD.decode(encoded.trim_ascii()).ok());
    match basic {
        Some(bytes) => String::from_utf8_lossy(&bytes).into_owned().into(),
        None => String::from_utf8_lossy(value.as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use chancery_client::v1;

    use super::*;
    use crate::tests::token_for;

    fn take(headers: &[(&str, &str)], target: &str) -> Result<(Presented, String), Refusal> {
        let header = Credential::Header(v1::HeaderCredential {
            name: "x-key".to_owned(),
            prefix: String::new(),
        });
        let placements = [&header, &Credential::QueryParameter("key".to_owned())];
        let pair = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        let mut headers: HeaderMap = headers
            .iter()
            .chain(&[("accept", "*/*")])
            .map(pair)
            .collect();
        let secret = RunSecret("s3cret".to_owned());
        let taken = secret.take(&mut headers, Target::parse(target).unwrap(), &placements)?;
        assert_eq!(headers.keys().collect::<Vec<_>>(), ["accept"]);
        Ok(taken)
    }

    fn basic(text: &str) -> String {
        format!("Basic {}", BASE64_STANDARD.encode(text))
    }

    #[test]
    fn a_masked_credential_is_removed() {
        for value in [
            "Basic ********",
            "Bearer eyJhbGci********",
            "Basic Ym90********==",
        ] {
            let (presented, _) = take(&[("authorization", value)], "/").unwrap();
            assert!(presented.tag.is_none() && presented.delegated.is_none());
        }
    }

    #[test]
    fn a_form_loses_only_credential_fields_with_the_placeholder() {
        let take = |form: &str| {
            RunSecret("s3cret".to_owned())
                .take_from_form(form.as_bytes(), &mut Presented::default())
        };
        assert_eq!(
            take("a=%2f+&token=xoxb-s3cret12345678&&b").unwrap(),
            "a=%2f+&&b"
        );
        assert_eq!(take("token=next-page&text=s3cret12345678"), None);
    }

    #[test]
    fn a_placeholder_is_removed_wherever_it_is() {
        for header in [
            ("authorization", "Bearer sk-s3cret12345678"),
            ("authorization", "token ghp_s3cret12345678"),
            ("authorization", &basic("git:s3cret12345678")),
            ("authorization", &basic("s3cret12345678:")),
            ("x-other", "s3cret12345678"),
        ] {
            let (presented, _) = take(&[header], "/").unwrap();
            assert_eq!(presented.tag.unwrap(), "12345678");
        }
        for (target, expected) in [
            ("/a?key=s3cret12345678", "/a"),
            ("/a?b=%2f+&&token=s3cret12345678&c", "/a?b=%2f+&&c"),
            ("/a?key=**%2A&page=2", "/a?page=2"),
            ("/a?", "/a?"),
        ] {
            assert_eq!(take(&[], target).unwrap().1, expected);
        }
    }

    #[test]
    fn another_credential_is_refused_even_beside_a_placeholder() {
        let placeholder = ("authorization", "Bearer s3cret12345678");
        let (a, b) = (token_for("connection:a"), token_for("connection:b"));
        for (headers, target) in [
            (&[("authorization", "Bearer sk-real")][..], "/"),
            (&[("authorization", "Bearer sk-real"), placeholder], "/"),
            (&[placeholder, ("x-key", "sk-real")], "/"),
            (&[placeholder], "/?k%65y=sk-real"),
            (&[("chancery-token", "sk-real")], "/"),
            (&[("x-key", &token_for("https://ledger.example"))], "/"),
            (&[("x-key", &a), ("chancery-token", &b)], "/"),
        ] {
            let refusal = take(headers, target).err().unwrap();
            assert_eq!(refusal.reason, "FOREIGN_CREDENTIAL");
            assert!(!refusal.message.contains("sk-real"));
        }
        assert!(take(&[("authorization", "Bearer")], "/?key=").is_ok());
    }

    #[test]
    fn a_delegated_token_may_replace_the_placeholder() {
        let token = token_for("connection:api");
        for (headers, target) in [
            (&[("chancery-token", &*token)][..], "/"),
            (&[("authorization", &format!("Bearer {token}"))], "/"),
            (&[("authorization", &basic(&format!("git:{token}")))], "/"),
            (&[], &format!("/?key={token}")),
        ] {
            let (presented, target) = take(headers, target).unwrap();
            let delegated = presented.delegated.unwrap();
            assert_eq!((&*delegated.connection, &*target), ("api", "/"));
            assert_eq!(delegated.token, token);
        }
    }
}
