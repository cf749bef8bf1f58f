//! The client for the identity provider's token endpoint. It gets a login's tokens, refreshes the
//! ID token (OpenID Connect Core 1.0 §12), and revokes the refresh token (RFC 7009).

use chancery_oauth::{Field, Grant, OAuthClient, Reply};
use chancery_outbound::fetch::Fetcher;
use http::StatusCode;
use serde::{Deserialize, Serialize};

const REDACTED: &str = "[redacted]";
/// The error codes that mean a temporary failure in a 400, 401 or 403 response. Any other code is
/// taken to mean that the session has ended, because providers use many codes for that: Dex sends
/// `invalid_request`, and Auth0 `mfa_required` or `unauthorized`.
const TEMPORARY: [&str; 4] = ["", "server_error", "slow_down", "temporarily_unavailable"];

/// Where and as which OAuth client a refresh token is used.
#[derive(Serialize, Deserialize)]
pub struct TokenEndpoint {
    pub url: String,
    pub revocation_url: Option<String>,
    pub roots: String,
    pub client_id: String,
    pub secret: Option<String>,
    pub has_secret_in_body: bool,
    /// The scopes to repeat at each refresh. Without them, Okta leaves out a person's groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_scope: Option<String>,
}

/// A provider's response, or why there is none.
pub type Response = Result<(StatusCode, Reply), String>;

pub enum RefreshError {
    /// The refresh token is invalid for good.
    Invalid(String),
    /// The provider refused the refresh. A new login is needed, unless a later attempt with the
    /// same token succeeds.
    Refused(String),
    /// Another attempt may succeed.
    Unavailable(String),
}

impl TokenEndpoint {
    pub async fn refresh(&self, token: &str) -> Result<Reply, RefreshError> {
        let mut form = Grant::RefreshToken(token).form();
        form.extend(self.refresh_scope.as_deref().map(|it| ("scope", it)));
        let response = self.post(&self.url, &form).await;
        let (status, reply) = response.map_err(RefreshError::Unavailable)?;
        if status.is_success() {
            let reply = Some(reply).filter(|it| it.has("access_token") || it.has("id_token"));
            return reply
                .ok_or_else(|| RefreshError::Unavailable("its response has no tokens".to_owned()));
        }
        let [code, detail] =
            ["error", "error_description"].map(|it| reply.text(it).unwrap_or_default());
        let why = self.redact(&format!("HTTP {} {code} {detail}", status.as_u16()));
        let why = format!("{:.300}", why.replace(token, REDACTED).trim_end());
        Err(match (status.as_u16(), code) {
            (400 | 401 | 403, "invalid_grant") => RefreshError::Invalid(why),
            (400 | 401 | 403, _) if !TEMPORARY.contains(&code) => RefreshError::Refused(why),
            _ if TEMPORARY.contains(&code) => RefreshError::Unavailable(why),
            // Treat any other error as temporary, but suggest a new login in case it is not. For
            // example, the identity provider Dex sends the same response for a deleted user as for
            // an outage of its user directory.
            _ => {
                RefreshError::Unavailable(format!("{why} (if this persists, run `chancery login`)"))
            }
        })
    }

    /// Does nothing if the provider has no endpoint for it.
    pub async fn revoke(&self, token: &str) -> Result<(), String> {
        let Some(url) = &self.revocation_url else {
            return Ok(());
        };
        let form = [("token_type_hint", "refresh_token"), ("token", token)];
        match self.post(url, &form).await?.0 {
            status if status.is_success() => Ok(()),
            status => Err(status.to_string()),
        }
    }

    /// Copies the client secret from `newer` if both use the same endpoint and client ID, because
    /// the secret may have been rotated.
    pub fn take_newer_secret(&mut self, newer: &Self) {
        if (&self.url, &self.client_id) == (&newer.url, &newer.client_id) {
            self.secret.clone_from(&newer.secret);
        }
    }

    /// Removes the client secret from a provider's message.
    pub fn redact(&self, text: &str) -> String {
        (self.secret.as_ref()).map_or_else(|| text.to_owned(), |it| text.replace(it, REDACTED))
    }

    /// Posts a form as this client to one of the provider's endpoints.
    pub async fn post(&self, url: &str, form: &[Field<'_>]) -> Response {
        let client = OAuthClient {
            id: self.client_id.clone(),
            secret: self.secret.clone().unwrap_or_default(),
            posts_secret: self.has_secret_in_body,
        };
        let request = client.post(url, form).map_err(|it| it.to_string())?;
        let response = Fetcher::new(&self.roots)?.exchange(request).await?;
        Ok((response.status(), Reply::read(response.body())))
    }
}
