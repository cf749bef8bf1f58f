//! Gets an ID token from the identity provider, by the authorization code flow with PKCE (RFC 8252)
//! or by the device flow (RFC 8628).

use std::{fmt, time::Duration};

use chancery_admin::{Failure, Notes, jwt::decode};
use chancery_client::v1;
use chancery_oauth::{Grant, Reply, providers};
use chancery_outbound::fetch::Fetcher;
use serde_json::{Map, Value, json};
use tokio::time::{Instant, sleep};
use url::Url;

use super::token_endpoint::{Response, TokenEndpoint};
use crate::{
    metadata::{ServerMetadata, has},
    redirect::{Redirect, WAIT_TIMEOUT},
};

/// The scopes that are requested if the provider supports them, with the claims that rules commonly use.
const SCOPES: [(&str, &[&str]); 3] = [
    ("email", &["email", "email_verified"]),
    ("profile", &["preferred_username"]),
    ("groups", &["groups"]),
];

/// The default pause between two polls of the device flow, and what `slow_down` adds to it.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// An OIDC provider, and the parameters of the authorization request.
pub struct Provider {
    metadata: ServerMetadata,
    /// The provider's quirks, from the built-in table of providers. An unknown provider gets the
    /// standards' defaults.
    habits: providers::Provider,
    endpoint: TokenEndpoint,
    scopes: Vec<String>,
    /// The session key's thumbprint, sent as the OIDC nonce to bind the ID token to that key.
    nonce: String,
    /// Further parameters of the authorization request.
    extra: providers::Values,
}

/// What a sign-in returns.
pub struct SignedIn {
    pub id_token: String,
    pub refresh_token: Option<String>,
}

impl Provider {
    pub async fn find(
        place: &v1::SignInPlace,
        secret: Option<String>,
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
        let request = http::Request::get(&url).body(Vec::new());
        let request = request.map_err(|error| wrong(&error))?;
        let answer = fetcher.exchange(request).await.map_err(|why| wrong(&why))?;
        if !answer.status().is_success() {
            return Err(wrong(&answer.status()));
        }
        let metadata: ServerMetadata =
            serde_json::from_slice(answer.body()).map_err(|error| wrong(&error))?;
        if metadata.issuer != place.issuer {
            return Err(wrong(&format_args!(
                "the document names a different issuer, `{}`",
                metadata.issuer
            )));
        }
        Self::new(place, metadata, secret, more_scopes, nonce)
    }

    fn new(
        place: &v1::SignInPlace,
        metadata: ServerMetadata,
        secret: Option<String>,
        more_scopes: &[String],
        nonce: String,
    ) -> Result<Self, Failure> {
        let habits = providers::Provider::for_login(&place.issuer).map_err(Failure::local)?;
        let known = metadata.scopes_supported.as_deref().unwrap_or_default();
        // If the provider lists no supported scopes, assume the standard ones, which exclude
        // `groups`.
        let is_known = |scope: &&str| {
            known.iter().any(|it| it == scope) || known.is_empty() && *scope != "groups"
        };
        let scopes = SCOPES.into_iter().map(|(scope, _)| scope);
        let scopes = scopes.filter(is_known).map(str::to_owned);
        let scopes = std::iter::once("openid".to_owned()).chain(scopes);
        let posts_secret = (habits.settings.get("client-auth")).map(|it| it == "post");
        Ok(Self {
            scopes: scopes.chain(more_scopes.iter().cloned()).collect(),
            endpoint: TokenEndpoint {
                url: metadata.token_endpoint.clone(),
                revocation_url: metadata.revocation_endpoint.clone(),
                roots: place.roots.clone(),
                client_id: place.client_id.clone(),
                secret,
                has_secret_in_body: posts_secret.unwrap_or(metadata.needs_posted_secret()),
                refresh_scope: None,
            },
            metadata,
            habits,
            nonce,
            extra: providers::Values::new(),
        })
    }

    /// Asks for a refresh token that outlasts the browser's session (OpenID Connect Core 1.0 §11).
    pub fn request_offline_access(&mut self) {
        if has(self.metadata.scopes_supported.as_deref(), "offline_access") {
            self.scopes.push("offline_access".to_owned());
            self.extra.insert("prompt".to_owned(), "consent".to_owned());
        }
        // Add this provider's own parameters, except those whose value has a `{…}` placeholder. The
        // placeholder stands for the outside API to access, and a login has no such API.
        let parameters = self.habits.parameters.clone().into_iter();
        self.extra
            .extend(parameters.filter(|it| !it.1.contains('{')));
    }

    /// What a session needs to refresh its ID token.
    pub fn into_endpoint(self) -> TokenEndpoint {
        TokenEndpoint {
            refresh_scope: Some(self.scopes.join(" ")),
            ..self.endpoint
        }
    }

    /// Returns the parameters of an authorization request.
    ///
    /// Nodes see only the signed ID token, but some providers serve certain claims only at their
    /// userinfo endpoint. The `claims` parameter asks for those claims in the ID token too (OpenID
    /// Connect Core 1.0 §5.5).
    fn parameters(&self) -> providers::Values {
        let mut parameters = self.extra.clone();
        let mut add = |name: &str, value| parameters.insert(name.to_owned(), value);
        add("scope", self.scopes.join(" "));
        add("nonce", self.nonce.clone());
        let requested = SCOPES.iter().filter(|it| has(Some(&self.scopes), it.0));
        let claims = requested.flat_map(|(_, claims)| *claims);
        let claims: Map<_, _> = claims.map(|&name| (name.to_owned(), Value::Null)).collect();
        if self.metadata.claims_parameter_supported == Some(true) && !claims.is_empty() {
            add("claims", json!({ "id_token": claims }).to_string());
        }
        parameters
    }

    /// Gets an ID token by the authorization code flow.
    pub async fn sign_in_by_redirect(
        &self,
        mut redirect: Redirect,
        notes: Notes,
    ) -> Result<SignedIn, Failure> {
        let (metadata, endpoint) = (&self.metadata, &self.endpoint);
        let page = Url::parse_with_params(&metadata.authorization_endpoint, self.parameters());
        let answer =
            redirect.authorize(page.map_err(Failure::refused)?, &endpoint.client_id, notes);
        let needs_signing_key =
            metadata.authorization_response_iss_parameter_supported == Some(true);
        let code = (answer.await?).code(|it| it == metadata.issuer, needs_signing_key)?;
        let form = redirect.grant(&code).form();
        self.id_token(&self.accepted(endpoint.post(&endpoint.url, &form).await)?)
    }

    /// Gets an ID token by the device flow.
    pub async fn sign_in_by_device(&self, notes: Notes) -> Result<SignedIn, Failure> {
        let url = self.metadata.device_authorization_endpoint.as_ref();
        let url = url.ok_or_else(|| {
            Failure::refused("the identity provider does not support the device flow (RFC 8628)")
                .next("run `chancery login --paste` instead")
        })?;
        let (parameters, endpoint) = (self.parameters(), &self.endpoint);
        let form = Vec::from_iter(parameters.iter().map(|(name, it)| (&**name, &**it)));
        let device = self.accepted(endpoint.post(url, &form).await)?;
        let field = |name| {
            let missing = || refused(&format!("its response has no `{name}`"), endpoint);
            device.text(name).ok_or_else(missing)
        };
        let form = Grant::DeviceCode(field("device_code")?).form();
        // Google and Entra ID's v1 endpoints send `verification_url`, the field's name in an early
        // draft of the standard.
        let page = field("verification_url").or_else(|_| field("verification_uri"))?;
        let text = format!(
            "to sign in, open this URL in a browser on any machine:\n  {page}\nand enter the \
             code\n  {}",
            field("user_code")?
        );
        notes.tell(&text);
        let response = poll(&device, async || endpoint.post(&endpoint.url, &form).await);
        self.id_token(&self.accepted(response.await)?)
    }

    /// Returns the body of a successful response. Converts an error response to a `Failure`.
    fn accepted(&self, response: Response) -> Result<Reply, Failure> {
        let (status, reply) = response.map_err(|why| refused(&why, &self.endpoint))?;
        let why = match (reply.text("error"), reply.text("error_description")) {
            (None, _) if status.is_success() => return Ok(reply),
            (None, _) => status.to_string(),
            (Some(code), None) => code.to_owned(),
            (Some(code), Some(description)) => format!("{code}: {description}"),
        };
        Err(refused(&why, &self.endpoint))
    }

    /// Returns the ID token if its nonce matches this session's key. The cluster checks that too,
    /// but gives a less helpful error.
    fn id_token(&self, reply: &Reply) -> Result<SignedIn, Failure> {
        let token = reply.text("id_token").map(str::to_owned);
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
            refresh_token: reply.text("refresh_token").map(str::to_owned),
        })
    }
}

/// Repeats a token request until the user has answered, or the device code has expired (RFC 8628 §3.5).
async fn poll(device: &Reply, send: impl AsyncFn() -> Response) -> Response {
    let duration = |name| Duration::try_from_secs_f64(device.seconds(name)?).ok();
    let mut interval = duration("interval").unwrap_or(POLL_INTERVAL);
    let (began, lifetime) = (
        Instant::now(),
        duration("expires_in").unwrap_or(WAIT_TIMEOUT),
    );
    loop {
        let response = send().await;
        interval = match response.as_ref().map(|it| it.1.text("error")) {
            Ok(Some("authorization_pending")) => interval,
            Ok(Some("slow_down")) => interval.saturating_add(POLL_INTERVAL),
            Ok(_) => return response,
            Err(_) => interval.max(POLL_INTERVAL * 2),
        };
        if interval >= lifetime.saturating_sub(began.elapsed()) {
            return response.and(Err("the device code has expired".to_owned()));
        }
        sleep(interval).await;
    }
}

/// The claims of an ID token, unverified.
pub fn claims(token: &str) -> Result<Value, Failure> {
    decode("payload", token.split('.').nth(1).unwrap_or_default())
}

/// Adds a remedy to the provider's error.
fn refused(why: &str, endpoint: &TokenEndpoint) -> Failure {
    let is_about_client = ["invalid_client", "unauthorized_client", "secret"]
        .iter()
        .any(|it| why.contains(it));
    let next = match (is_about_client, &endpoint.secret) {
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
    let why = endpoint.redact(why);
    Failure::refused(format_args!(
        "the identity provider returned no ID token: {why}"
    ))
    .next(next)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use http::StatusCode;

    use super::*;

    fn provider(issuer: &str, mut metadata: Value, secret: Option<&str>) -> Provider {
        for name in ["issuer", "authorization_endpoint", "token_endpoint"] {
            metadata[name] = issuer.into();
        }
        let place = v1::SignInPlace {
            issuer: issuer.to_owned(),
            ..Default::default()
        };
        let metadata = serde_json::from_value(metadata).unwrap();
        Provider::new(&place, metadata, secret.map(Into::into), &[], "n".into()).unwrap()
    }

    fn error(code: &str, description: &str) -> Response {
        let body = json!({ "error": code, "error_description": description }).to_string();
        Ok((StatusCode::BAD_REQUEST, Reply::read(body.as_bytes())))
    }

    #[test]
    fn offline_access_is_requested_with_each_known_providers_own_parameters() {
        let offline = "offline_access";
        for (issuer, scope, extra) in [
            ("https://sso.example", offline, "prompt=consent"),
            ("https://sso.example", "openid", ""),
            ("https://acme.auth0.com/", offline, "prompt=consent"),
            (
                "https://accounts.google.com",
                "openid",
                "access_type=offline prompt=consent",
            ),
            (
                "https://login.microsoftonline.com/t/v2.0",
                offline,
                "prompt=select_account",
            ),
            (
                "https://login.microsoftonline.us/t/v2.0",
                offline,
                "prompt=select_account",
            ),
        ] {
            let mut provider = provider(issuer, json!({ "scopes_supported": [scope] }), None);
            provider.request_offline_access();
            let sent = provider
                .extra
                .iter()
                .map(|(name, it)| format!("{name}={it}"));
            assert_eq!(Vec::from_iter(sent).join(" "), extra, "{issuer}");
            let repeated = provider.into_endpoint().refresh_scope.unwrap();
            assert!(repeated.starts_with("openid") && repeated.ends_with(scope));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn device_flow_polling_obeys_slow_down_survives_a_network_error_and_stops_at_expiry() {
        let device = Reply::read(br#"{"interval": "2", "expires_in": "35"}"#);
        let (began, times) = (Instant::now(), RefCell::new(Vec::new()));
        let send = async || {
            times.borrow_mut().push(began.elapsed().as_secs());
            match times.borrow().len() {
                2 => error("slow_down", ""),
                4 => Err("reset".to_owned()),
                _ => error("authorization_pending", ""),
            }
        };
        assert!(poll(&device, send).await.is_err());
        assert_eq!(*times.borrow(), [0, 2, 9, 16, 26]);
        let declined = poll(&device, async || error("access_denied", "")).await;
        assert_eq!(declined.unwrap().1.text("error"), Some("access_denied"));
    }

    #[test]
    fn an_oauth_error_shows_the_providers_message_without_the_client_secret() {
        let failure = |description, secret| {
            let response = error("invalid_request", description);
            provider("", json!({}), secret)
                .accepted(response)
                .err()
                .unwrap()
        };
        let missing = failure("client_secret is missing.", None);
        let expected = "token: invalid_request: client_secret is missing.";
        assert!(missing.message.ends_with(expected), "{missing:?}");
        assert!(missing.next.contains("--client-secret-file"));
        let wrong = failure("hunter2 is wrong", Some("hunter2"));
        assert!(!wrong.to_text().contains("hunter2"));
    }

    #[test]
    fn the_secret_goes_into_the_body_only_if_the_provider_requires_it() {
        for (methods, in_body) in [
            (json!([]), false),
            (json!(null), false),
            (json!(["client_secret_post", "client_secret_basic"]), false),
            (json!(["client_secret_post"]), true),
        ] {
            let metadata = json!({ "token_endpoint_auth_methods_supported": methods });
            assert_eq!(
                provider("", metadata, None).endpoint.has_secret_in_body,
                in_body
            );
        }
    }
}
