//! Refreshes an ID token (OpenID Connect Core 1.0 §12), and revokes a refresh token (RFC 7009).

use base64::{Engine, prelude::BASE64_STANDARD};
use chancery_outbound::fetch::Fetcher;
use oauth2::{
    ClientSecret, HttpResponse, RefreshToken,
    http::{Request, header},
};
use serde::{Deserialize, Serialize};

/// The errors which mean that the session or the account has ended. Auth0 answers a blocked user
/// with `unauthorized`.
const REFUSALS: [&str; 5] = [
    "invalid_grant",
    "access_denied",
    "interaction_required",
    "login_required",
    "unauthorized",
];

/// Where and as which OAuth client a refresh token is used.
#[derive(Serialize, Deserialize)]
pub struct TokenEndpoint {
    pub url: String,
    pub revocation_url: Option<String>,
    pub roots: String,
    pub client_id: String,
    pub secret: Option<ClientSecret>,
    pub has_secret_in_body: bool,
}

#[derive(Deserialize)]
pub struct Refreshed {
    pub id_token: Option<String>,
    pub refresh_token: Option<RefreshToken>,
    #[serde(rename = "access_token")]
    _access_token: serde::de::IgnoredAny,
}

pub enum RefreshError {
    /// Only a new login helps.
    Refused(String),
    /// Another attempt may succeed.
    Unavailable(String),
}

/// RFC 6749 §5.2.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorBody {
    error: String,
    error_description: String,
}

impl TokenEndpoint {
    pub async fn refresh(&self, token: &RefreshToken) -> Result<Refreshed, RefreshError> {
        let form = [
            ("grant_type", "refresh_token"),
            ("refresh_token", token.secret()),
        ];
        let response = self.post(&self.url, form).await;
        let response = response.map_err(RefreshError::Unavailable)?;
        let status = response.status();
        if status.is_success() {
            return serde_json::from_slice(response.body())
                .map_err(|_| RefreshError::Unavailable("its response has no tokens".to_owned()));
        }
        let body: ErrorBody = serde_json::from_slice(response.body()).unwrap_or_default();
        let said = format!("{} {}", body.error, body.error_description);
        let secrets = self
            .secret
            .iter()
            .map(ClientSecret::secret)
            .chain([token.secret()]);
        let said = secrets.fold(said, |text, secret| text.replace(secret, "[redacted]"));
        let why = format!(
            "{:.300}",
            format!("HTTP {} {said}", status.as_u16()).trim_end()
        );
        Err(
            match status.is_client_error() && REFUSALS.contains(&&*body.error) {
                true => RefreshError::Refused(why),
                false => RefreshError::Unavailable(why),
            },
        )
    }

    /// Does nothing if the provider has no endpoint for it.
    pub async fn revoke(&self, token: &RefreshToken) -> Result<(), String> {
        let Some(url) = &self.revocation_url else {
            return Ok(());
        };
        let form = [
            ("token_type_hint", "refresh_token"),
            ("token", token.secret()),
        ];
        match self.post(url, form).await?.status() {
            status if status.is_success() => Ok(()),
            status => Err(status.to_string()),
        }
    }

    async fn post(&self, url: &str, form: [(&str, &str); 2]) -> Result<HttpResponse, String> {
        let mut request = Request::post(url)
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut fields = Vec::from(form);
        match self.secret.as_ref().map(ClientSecret::secret) {
            Some(secret) if !self.has_secret_in_body => {
                let [id, secret] = [&self.client_id, secret]
                    .map(|it| String::from_iter(form_urlencoded::byte_serialize(it.as_bytes())));
                let credentials = BASE64_STANDARD.encode(format!("{id}:{secret}"));
                request = request.header(header::AUTHORIZATION, format!("Basic {credentials}"));
            }
            secret => {
                fields.push(("client_id", &self.client_id));
                fields.extend(secret.map(|it| ("client_secret", it.as_str())));
            }
        }
        let body = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(fields)
            .finish();
        let request = request
            .body(body.into_bytes())
            .map_err(|it| it.to_string())?;
        Fetcher::new(&self.roots)?.exchange(request).await
    }
}
