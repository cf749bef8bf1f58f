//! Gets an ID token from the identity provider, by the authorization code flow with PKCE (RFC 8252)
//! or by the device flow (RFC 8628).

use std::{fmt, io};

use chancery_admin::Failure;
use chancery_client::api;
use chancery_outbound::fetch::Fetcher;
use oauth2::{
    AuthType, AuthUrl, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    DeviceAuthorizationUrl, ErrorResponse, ExtraTokenFields, HttpRequest, HttpResponse,
    PkceCodeChallenge, RedirectUrl, RefreshToken, RequestTokenError, Scope,
    StandardDeviceAuthorizationResponse, StandardRevocableToken, StandardTokenResponse,
    TokenResponse, TokenUrl,
    basic::{
        BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse,
        BasicTokenType,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{redirect::Redirect, refresh::TokenEndpoint};
use crate::{command::token::inspect::decode, output::Output};

/// The scopes that are requested if the provider supports them, with the claims that rules commonly use.
const SCOPES: [(&str, &[&str]); 3] = [
    ("email", &["email", "email_verified"]),
    ("profile", &["preferred_username"]),
    ("groups", &["groups"]),
];

/// The part of a token response that OpenID Connect adds (Core 1.0 §3.1.3.3).
#[derive(Clone, Serialize, Deserialize)]
struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

impl fmt::Debug for IdToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("IdToken(..)")
    }
}

type Tokens = StandardTokenResponse<IdToken, BasicTokenType>;
type OidcClient = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;

/// The identity provider's metadata (OpenID Connect Discovery 1.0 §3, RFC 8628 §4).
#[derive(Debug, Deserialize)]
struct Metadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    device_authorization_endpoint: Option<String>,
    revocation_endpoint: Option<String>,
    #[serde(default)]
    scopes_supported: Vec<String>,
    #[serde(default)]
    token_endpoint_auth_methods_supported: Vec<String>,
    #[serde(default)]
    claims_parameter_supported: bool,
    #[serde(default)]
    authorization_response_iss_parameter_supported: bool,
}

impl Metadata {
    /// How to send a client secret. HTTP Basic is the default (RFC 6749 §2.3.1).
    fn auth_type(&self) -> AuthType {
        let methods = &self.token_endpoint_auth_methods_supported;
        let has = |method: &str| methods.iter().any(|it| it == method);
        match has("client_secret_post") && !has("client_secret_basic") {
            true => AuthType::RequestBody,
            false => AuthType::BasicAuth,
        }
    }
}

/// An OIDC provider, and the parameters of the authorization request.
pub struct Provider {
    fetcher: Fetcher,
    metadata: Metadata,
    client_id: String,
    secret: Option<ClientSecret>,
    scopes: Vec<Scope>,
    /// The session key's thumbprint, sent as the OIDC nonce to bind the ID token to that key.
    nonce: String,
    /// Further parameters of the authorization request.
    extra: Vec<(&'static str, String)>,
}

/// What a sign-in returns.
pub struct SignedIn {
    pub id_token: String,
    pub refresh_token: Option<RefreshToken>,
}

impl Provider {
    pub async fn find(
        place: &api::SignInPlace,
        secret: Option<ClientSecret>,
        more_scopes: &[String],
        nonce: String,
    ) -> Result<Self, Failure> {
        let fetcher = Fetcher::new(&place.roots).map_err(Failure::local)?;
        let base = place.issuer.trim_end_matches('/');
        let url = format!("{base}/.well-known/openid-configuration");
        let wrong = |why: &dyn fmt::Display| {
            Failure::refused(format_args!(
                "cannot use the identity provider's discovery document `{url}`: {why}"
            ))
            .next(match why.to_string().contains("UnknownIssuer") {
                true => "ask a Chancery admin to give the provider's root certificate, with the option --roots of `chancery platform`",
                false => "try again; if the problem persists, contact the identity provider's administrator",
            })
        };
        let request = oauth2::http::Request::get(&url).body(Vec::new());
        let request = request.map_err(|error| wrong(&error))?;
        let answer = fetcher.exchange(request).await.map_err(|why| wrong(&why))?;
        if !answer.status().is_success() {
            return Err(wrong(&answer.status()));
        }
        let metadata: Metadata =
            serde_json::from_slice(answer.body()).map_err(|error| wrong(&error))?;
        if metadata.issuer != place.issuer {
            return Err(wrong(&format_args!(
                "the document names a different issuer, `{}`",
                metadata.issuer
            )));
        }
        let known = &metadata.scopes_supported;
        // If the provider lists no supported scopes, assume the standard ones, which exclude
        // `groups`.
        let is_known = |scope: &&str| {
            known.iter().any(|it| it == scope) || known.is_empty() && *scope != "groups"
        };
        let scopes = SCOPES.into_iter().map(|(scope, _)| scope);
        let scopes = scopes.filter(is_known).map(str::to_owned);
        let scopes = std::iter::once("openid".to_owned()).chain(scopes);
        Ok(Self {
            scopes: scopes
                .chain(more_scopes.iter().cloned())
                .map(Scope::new)
                .collect(),
            fetcher,
            metadata,
            client_id: place.client_id.clone(),
            secret,
            nonce,
            extra: Vec::new(),
        })
    }

    /// Asks for a refresh token that outlasts the browser's session (OpenID Connect Core 1.0 §11).
    pub fn request_offline_access(&mut self) {
        let Metadata {
            issuer,
            scopes_supported,
            ..
        } = &self.metadata;
        if issuer == "https://accounts.google.com" {
            self.extra.push(("access_type", "offline".to_owned()));
        } else if scopes_supported.iter().any(|it| it == "offline_access") {
            self.scopes.push(Scope::new("offline_access".to_owned()));
        } else {
            return;
        }
        // Entra ID does not need it, and would fail in a tenant whose users may not consent.
        if !["https://login.microsoftonline.", "https://sts.windows.net/"]
            .iter()
            .any(|it| issuer.starts_with(it))
        {
            self.extra.push(("prompt", "consent".to_owned()));
        }
    }

    pub fn token_endpoint(&self, roots: &str) -> TokenEndpoint {
        TokenEndpoint {
            url: self.metadata.token_endpoint.clone(),
            revocation_url: self.metadata.revocation_endpoint.clone(),
            roots: roots.to_owned(),
            client_id: self.client_id.clone(),
            secret: self.secret.clone(),
            has_secret_in_body: matches!(self.metadata.auth_type(), AuthType::RequestBody),
        }
    }

    fn client(&self) -> OidcClient {
        let client = OidcClient::new(ClientId::new(self.client_id.clone()));
        match self.secret.clone() {
            Some(secret) => client
                .set_client_secret(secret)
                .set_auth_type(self.metadata.auth_type()),
            None => client,
        }
    }

    /// The parameters that OpenID Connect adds to an authorization request. `claims` (Core 1.0 §5.5)
    /// moves claims that a provider serves only at its userinfo endpoint into the signed ID token,
    /// which is all that a node sees.
    fn parameters(&self) -> Vec<(&'static str, String)> {
        let mut parameters = vec![("nonce", self.nonce.clone())];
        parameters.extend_from_slice(&self.extra);
        let requested =
            (SCOPES.iter()).filter(|(scope, _)| self.scopes.iter().any(|it| **it == *scope));
        let claims = requested.flat_map(|(_, claims)| *claims);
        let claims: Map<_, _> = claims.map(|&name| (name.to_owned(), Value::Null)).collect();
        if self.metadata.claims_parameter_supported && !claims.is_empty() {
            parameters.push(("claims", json!({ "id_token": claims }).to_string()));
        }
        parameters
    }

    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, io::Error> {
        let response = self.fetcher.exchange(request).await;
        Ok(response
            .map_err(io::Error::other)?
            .map(with_numeric_durations))
    }

    /// Gets an ID token by the authorization code flow.
    pub async fn sign_in_by_redirect(
        &self,
        redirect: Redirect,
        output: Output,
    ) -> Result<SignedIn, Failure> {
        let authorize = AuthUrl::new(self.metadata.authorization_endpoint.clone());
        let token = TokenUrl::new(self.metadata.token_endpoint.clone());
        let back = RedirectUrl::new(redirect.url.clone()).map_err(Failure::local)?;
        let client = (self.client())
            .set_auth_uri(authorize.map_err(Failure::refused)?)
            .set_token_uri(token.map_err(Failure::refused)?)
            .set_redirect_uri(back);
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let mut request = client
            .authorize_url(CsrfToken::new_random)
            .add_scopes(self.scopes.iter().cloned())
            .set_pkce_challenge(challenge);
        for (name, value) in self.parameters() {
            request = request.add_extra_param(name, value);
        }
        let (url, state) = request.url();
        let response = redirect.response(url.as_str(), state.into_secret(), output);
        let needs_issuer = self.metadata.authorization_response_iss_parameter_supported;
        let code = (response.await?).code(|it| it == self.metadata.issuer, needs_issuer)?;
        let send = |request| self.send(request);
        let tokens = client
            .exchange_code(AuthorizationCode::new(code))
            .set_pkce_verifier(verifier)
            .request_async(&send)
            .await;
        self.id_token(tokens.map_err(|error| refused(&error, self.secret.as_ref()))?)
    }

    /// Gets an ID token by the device flow.
    pub async fn sign_in_by_device(&self, output: Output) -> Result<SignedIn, Failure> {
        let endpoint = self.metadata.device_authorization_endpoint.clone();
        let endpoint = endpoint.ok_or_else(|| {
            Failure::refused("the identity provider does not support the device flow (RFC 8628)")
                .next("run `chancery login --paste` instead")
        })?;
        let endpoint = DeviceAuthorizationUrl::new(endpoint).map_err(Failure::refused)?;
        let token = TokenUrl::new(self.metadata.token_endpoint.clone());
        let client = (self.client())
            .set_device_authorization_url(endpoint)
            .set_token_uri(token.map_err(Failure::refused)?);
        let send = |request| self.send(request);
        let mut request = (client.exchange_device_code()).add_scopes(self.scopes.iter().cloned());
        for (name, value) in self.parameters() {
            request = request.add_extra_param(name, value);
        }
        let device = request.request_async(&send).await;
        let device: StandardDeviceAuthorizationResponse =
            device.map_err(|error| refused(&error, self.secret.as_ref()))?;
        let text = format!(
            "to sign in, open this URL in a browser on any machine:\n  {}\nand enter the \
             code\n  {}",
            &**device.verification_uri(),
            device.user_code().secret(),
        );
        tell(output, &text);
        let tokens = client
            .exchange_device_access_token(&device)
            .request_async(&send, tokio::time::sleep, None)
            .await;
        self.id_token(tokens.map_err(|error| refused(&error, self.secret.as_ref()))?)
    }

    /// Returns the ID token if its nonce matches this session's key. The cluster checks that too,
    /// but gives a less helpful error.
    fn id_token(&self, tokens: Tokens) -> Result<SignedIn, Failure> {
        let token = tokens.extra_fields().id_token.clone();
        let token = token.ok_or_else(|| {
            Failure::refused("the identity provider returned no ID token").next(
                "ask the identity provider's administrator to enable OpenID Connect for \
                 Chancery's OAuth client",
            )
        })?;
        if claims(&token)?.get("nonce").and_then(|it| it.as_str()) != Some(&self.nonce) {
            return Err(Failure::refused(
                "the identity provider's ID token lacks the nonce that binds the token to your key",
            )
            .next(
                "many identity providers omit the nonce in the device flow: use `chancery login \
                 --paste` instead of --device",
            ));
        }
        Ok(SignedIn {
            id_token: token,
            refresh_token: tokens.refresh_token().cloned(),
        })
    }
}

/// Converts durations that a provider sends as strings, as Entra ID's v1 endpoints do, to the
/// numbers that RFC 6749 §5.1 and RFC 8628 §3.2 require.
fn with_numeric_durations(body: Vec<u8>) -> Vec<u8> {
    let Ok(mut json) = serde_json::from_slice::<Value>(&body) else {
        return body;
    };
    for name in ["expires_in", "interval"] {
        if let Some(value) = json.get_mut(name)
            && let Some(Ok(seconds)) = value.as_str().map(str::parse::<u64>)
        {
            *value = seconds.into();
        }
    }
    json.to_string().into_bytes()
}

/// The claims of an ID token, unverified.
pub fn claims(token: &str) -> Result<Value, Failure> {
    decode("payload", token.split('.').nth(1).unwrap_or_default())
}

/// Prints an instruction for the user, even if the output format is JSON.
pub fn tell(output: Output, text: &str) {
    match output.is_json() {
        true => output.note_always(text),
        false => output.note(text),
    }
}

/// Converts an OAuth error to a `Failure` with a remedy, omitting the response body and the secret.
fn refused<RE: std::error::Error, T: ErrorResponse>(
    error: &RequestTokenError<RE, T>,
    secret: Option<&ClientSecret>,
) -> Failure {
    let why = match error {
        RequestTokenError::ServerResponse(said) => said.to_string(),
        RequestTokenError::Request(error) => error.to_string(),
        RequestTokenError::Parse(error, _) => {
            format!("the identity provider's response cannot be parsed: {error}")
        }
        RequestTokenError::Other(why) => why.clone(),
    };
    let is_about_client = ["invalid_client", "unauthorized_client", "secret"]
        .iter()
        .any(|it| why.contains(it));
    let next = match (is_about_client, secret) {
        _ if why.to_ascii_lowercase().contains("offline") => {
            "run `chancery login --no-offline-access`, or ask the identity provider's administrator to \
             allow offline access"
        }
        (true, None) => {
            "if the OAuth client has a secret, give it with --client-secret-file FILE; otherwise ask \
             the identity provider's administrator to check the client"
        }
        (true, Some(_)) => {
            "give the OAuth client's current secret with --client-secret-file FILE; if the client \
             has no secret, delete `login.json` from your profile"
        }
        (false, _) => {
            "run `chancery login` again; if the problem persists, contact the identity provider's \
             administrator"
        }
    };
    let why = secret.map_or_else(|| why.clone(), |it| why.replace(it.secret(), "[redacted]"));
    Failure::refused(format_args!(
        "the identity provider returned no ID token: {why}"
    ))
    .next(next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oauth_responses_may_give_expires_in_and_interval_as_strings() {
        let response = json!({
            "access_token": "a", "token_type": "Bearer", "expires_in": "3599", "interval": "7",
            "device_code": "1", "user_code": "2", "verification_uri": "https://sso.example",
        });
        let body = response.to_string().into_bytes();
        assert!(serde_json::from_slice::<Tokens>(&body).is_err());
        let body = with_numeric_durations(body);
        serde_json::from_slice::<Tokens>(&body).unwrap();
        let device: StandardDeviceAuthorizationResponse = serde_json::from_slice(&body).unwrap();
        assert_eq!(device.interval().as_secs(), 7);
        assert_eq!(with_numeric_durations(b"<html>".to_vec()), b"<html>");
    }

    #[test]
    fn an_oauth_error_shows_the_providers_message_without_the_client_secret() {
        let failure = |description: &str, secret| {
            let said = json!({ "error": "invalid_request", "error_description": description });
            let said: BasicErrorResponse = serde_json::from_value(said).unwrap();
            refused(
                &RequestTokenError::<io::Error, _>::ServerResponse(said),
                secret,
            )
        };
        let missing = failure("client_secret is missing.", None);
        let expected = "token: invalid_request: client_secret is missing.";
        assert!(missing.message.ends_with(expected), "{missing:?}");
        assert!(missing.next.contains("--client-secret-file"));
        let secret = ClientSecret::new("hunter2".to_owned());
        assert!(
            !failure("hunter2 is wrong", Some(&secret))
                .to_text()
                .contains("hunter2")
        );
    }

    #[test]
    fn the_secret_goes_into_the_body_only_if_the_provider_requires_it() {
        for (methods, in_body) in [
            (json!([]), false),
            (json!(["client_secret_post", "client_secret_basic"]), false),
            (json!(["client_secret_post"]), true),
        ] {
            let metadata = json!({
                "issuer": "", "authorization_endpoint": "", "token_endpoint": "",
                "token_endpoint_auth_methods_supported": methods,
            });
            let metadata: Metadata = serde_json::from_value(metadata).unwrap();
            assert_eq!(
                matches!(metadata.auth_type(), AuthType::RequestBody),
                in_body
            );
        }
    }
}
