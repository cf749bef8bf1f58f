//! OAuth client credentials (RFC 6749 §4.4).

use std::time::Duration;

use bytes::Bytes;
use chancery_connection::{
    Refusal,
    provider::{Settings, split_url},
};
use chancery_oauth::{Grant, OAuthClient, Reply};
use http::{Response, request::Builder};
use zeroize::Zeroizing;

use super::{CredentialRequest, FetchedCredential, ProviderError, Source, json_text};
use crate::hygiene::normalized_path;

/// The lifetime assumed if a response omits `expires_in`, which RFC 6749 §5.1 only recommends.
const DEFAULT_SECONDS: f64 = 300.0;

pub(super) struct Client {
    settings: Settings,
    credentials: Zeroizing<OAuthClient>,
    /// The paths at which an account's access token could obtain another grant, or end this one.
    account_paths: Vec<String>,
}

impl Client {
    pub(super) fn new(settings: Settings, secret: &[u8]) -> Result<Self, String> {
        let secret = str::from_utf8(secret).map_err(|_| "the client secret is not valid UTF-8")?;
        let credentials = Zeroizing::new(OAuthClient {
            id: settings.get("client-id").unwrap_or_default().to_owned(),
            secret: secret.to_owned(),
            posts_secret: settings.get("client-auth") == Some("post"),
        });
        let account_paths = ["authorization-url", "revocation-url"]
            .into_iter()
            .filter_map(|name| Some(normalized_path(split_url(settings.get(name)?)?.1)))
            .filter(|it| !it.is_empty())
            .collect();
        Ok(Self {
            settings,
            credentials,
            account_paths,
        })
    }
}

impl Source for Client {
    fn request(
        &self,
        post: Builder,
        _: &CredentialRequest<'_>,
    ) -> Result<(Builder, String), Refusal> {
        let mut form = Grant::ClientCredentials.form();
        let options = ["scope", "audience", "resource"].into_iter();
        form.extend(options.filter_map(|name| Some((name, self.settings.get(name)?))));
        Ok(self.credentials.authenticate(post, &form))
    }

    fn is_credential_path(&self, path: &str) -> bool {
        let mut rests = self
            .account_paths
            .iter()
            .filter_map(|it| path.strip_prefix(it.as_str()));
        rests.any(|it| it.is_empty() || it.starts_with(['/', '.']))
    }

    /// Reads an error response (RFC 6749 §5.2). Its description is left out, because it could quote
    /// part of the client secret.
    fn problem(&self, response: &Response<Bytes>) -> ProviderError {
        let code = json_text(response.body(), &["/error"]);
        let hint = match code.as_str() {
            "invalid_client" => "check the connection's client-id, client-auth and secret",
            "invalid_scope" => "check the connection's scope",
            "invalid_target" => "check the connection's resource and audience",
            "unauthorized_client" | "unsupported_grant_type" => {
                "allow the client credentials grant for this client"
            }
            _ => "check the connection's settings against the client's registration",
        };
        let is_temporary = code == "temporarily_unavailable";
        ProviderError {
            code,
            hint,
            is_temporary,
            default_wait: None,
            ..ProviderError::default()
        }
    }
}

/// Reads a token response (RFC 6749 §5.1).
pub(super) fn answer(body: &[u8]) -> Option<FetchedCredential> {
    let reply = Reply::read(body);
    let seconds = match reply.has("expires_in") {
        true => reply.seconds("expires_in")?,
        false => DEFAULT_SECONDS,
    };
    let (kind, token) = (reply.text("token_type"), reply.text("access_token")?);
    let answer =
        FetchedCredential::new(token.to_owned(), Duration::try_from_secs_f64(seconds).ok()?);
    // Apigee's name for the type is `BearerToken`.
    let is_bearer = |it: &str| matches!(&*it.to_ascii_lowercase(), "bearer" | "bearertoken");
    answer.filter(|_| kind.is_none_or(is_bearer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bearer_tokens_are_accepted_under_either_name() {
        for (kind, expected) in [("bearer", true), ("BearerToken", true), ("DPoP", false)] {
            let body = format!(r#"{{"access_token":"0123456789abcdef","token_type":"{kind}"}}"#);
            assert_eq!(answer(body.as_bytes()).is_some(), expected, "{kind}");
        }
    }
}
