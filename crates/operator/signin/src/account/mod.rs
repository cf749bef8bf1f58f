//! Signs in to a connection's OAuth account, by the authorization code flow with PKCE.

mod discovery;
mod provider_file;
mod registration;
mod scopes;
mod settings;
mod storage;

use std::{path::Path, time::Duration};

use chancery_admin::{
    Failure, Notes,
    connection::{definition::hosts_of, secret::SecretInput},
    time::{DurationArg, instant},
};
use chancery_client::v1;
use chancery_connection::{
    account::{Tokens, loopback_port, now_ms},
    provider::Settings,
};
use chancery_oauth::{OAuthClient, Reply, error_code, providers, token_object};
use chancery_outbound::fetch::Fetcher;
use url::Url;

use crate::redirect::Redirect;

pub use self::{scopes::with_scopes, settings::complete, storage::no_account};

const GIVE_SECRET: &str =
    "this provider needs your OAuth client's secret: give it with --secret-file FILE";
const TRY_AGAIN: &str = "nothing was changed. If the provider rejects a scope or another setting \
    above, correct it; `connection add --oauth-provider none` adds no defaults. Then run the command again";

/// A client that trusts the root certificates in a file, or else the system's.
fn fetcher(roots: Option<&Path>) -> Result<Fetcher, Failure> {
    let roots = roots.map(chancery_files::managed::read).transpose()?;
    Fetcher::new(roots.as_ref().map_or("", |it| it)).map_err(Failure::local)
}

/// One sign-in to an account.
pub struct SignIn<'a> {
    /// Whether the user pastes the redirect URL, because their browser is on another machine.
    paste: bool,
    roots: Option<&'a Path>,
    /// The secret of the user's own OAuth client.
    secret: SecretInput,
    notes: Notes,
    tokens: Option<Tokens>,
}

impl<'a> SignIn<'a> {
    pub fn new(paste: bool, roots: Option<&'a Path>, secret: SecretInput, notes: Notes) -> Self {
        Self {
            paste,
            roots,
            secret,
            notes,
            tokens: None,
        }
    }

    /// Signs in at the endpoints that `spec` pins.
    async fn sign_in(&self, spec: &v1::ConnectionSpec) -> Result<Tokens, Failure> {
        let (secret, notes) = (&self.secret, self.notes);
        let provider = spec
            .provider
            .as_ref()
            .ok_or_else(|| Failure::unexpected("provider"))?;
        let settings = Settings::parse(provider).map_err(Failure::usage)?;
        let fetcher = fetcher(self.roots)?;
        notes.tell(&summary(spec, provider));
        let given = settings.get("redirect-uri");
        // Nothing here can receive an https:// redirect, so the user pastes that too.
        let port = given.map_or(Some(0), loopback_port).filter(|_| !self.paste);
        let mut redirect = match port {
            None => Redirect::pasted(0),
            Some(port) => Redirect::listen(port)
                .await
                .map_err(|it| it.next("free the port, or add --paste"))?,
        };
        if let Some(given) = given {
            given.clone_into(&mut redirect.url);
        }
        let client = match (settings.get("client-id"), settings.get("client-auth")) {
            (Some(id), Some(method)) => OAuthClient {
                id: id.to_owned(),
                secret: (secret.read(spec).map_err(|it| it.next(GIVE_SECRET))?)
                    .as_str()
                    .to_owned(),
                posts_secret: method == "post",
            },
            (id, _) => {
                secret.refuse_file()?;
                match id {
                    Some(id) => OAuthClient {
                        id: id.to_owned(),
                        ..OAuthClient::default()
                    },
                    None => registration::register(&fetcher, &settings, &mut redirect.url).await?,
                }
            }
        };
        let page = authorization_url(&settings)?;
        if port.is_some() {
            notes.tell("if your browser is on another machine, run the command again with --paste");
        }
        let authorize = async {
            let response = redirect.authorize(page, &client.id, notes).await?;
            let Some(issuer) = settings.get("issuer-url") else {
                return response.code(|_| true, false);
            };
            let needs_signing_key = match response.has_issuer() {
                true => Some(true),
                false => discovery::announces_issuer(&fetcher, issuer).await?,
            };
            let needs_signing_key = needs_signing_key.unwrap_or_else(|| {
                notes.note_always(&format!(
                    "warning: `{issuer}` publishes no metadata, and the response names no issuer, so \
                     its origin was not checked"
                ));
                false
            });
            let aliases = settings.get("issuer-aliases");
            response.code(
                |it| providers::is_same_issuer(it, issuer, aliases),
                needs_signing_key,
            )
        };
        let code = authorize.await.map_err(|it| it.next(TRY_AGAIN))?;
        let mut form = redirect.grant(&code).form();
        form.extend(settings.get("resource").map(|it| ("resource", it)));
        let (tokens, granted) = redeem(&fetcher, &settings, &client, &form).await?;
        let missing = scopes::not_granted(settings.get("scope").unwrap_or_default(), &granted);
        if !missing.is_empty() {
            notes.note_always(&format!(
                "warning: the provider did not confirm the scopes {}. If calls fail, run `chancery \
                 connection login {}`, and allow them",
                missing.join(" "),
                spec.name
            ));
        }
        if tokens.refresh.is_empty() {
            notes.note_always(&without_refresh_token(&tokens, &spec.name));
        }
        Ok(tokens)
    }
}

fn without_refresh_token(tokens: &Tokens, name: &str) -> String {
    let Some((lifetime_ms, end)) = tokens.lifetime_ms.zip(instant(tokens.expires_ms() / 1_000))
    else {
        return "the provider issued no refresh token and stated no expiry, so this sign-in lasts \
                until the provider rejects its token"
            .to_owned();
    };
    format!(
        "warning: the provider issued no refresh token, so this sign-in expires in {}, at {end}. \
         Then run `chancery connection login {name}`. Many providers issue one if the client \
         allows refresh tokens, and you add --add-scope {} to that command",
        DurationArg(Duration::from_secs(lifetime_ms / 1_000)),
        scopes::OFFLINE
    )
}

fn summary(spec: &v1::ConnectionSpec, provider: &v1::Provider) -> String {
    let mut lines = vec![format!(
        "gateways will send this account's access token to {}",
        hosts_of(spec).join(", ")
    )];
    lines.extend(
        provider
            .settings
            .iter()
            .map(|it| format!("  {:19}{}", it.name, it.value)),
    );
    if !provider.settings.iter().any(|it| it.name == "scope") {
        lines.push(format!("  {:19}the provider's default", "scope"));
    }
    lines.join("\n")
}

/// The endpoint keeps its own query, such as Google's `access_type=offline`.
fn authorization_url(settings: &Settings) -> Result<Url, Failure> {
    let endpoint = settings.get("authorization-url").unwrap_or_default();
    let mut url = Url::parse(endpoint).map_err(Failure::usage)?;
    let scope_parameter = settings.get("scope-parameter").unwrap_or("scope");
    for (name, parameter) in [("scope", scope_parameter), ("resource", "resource")] {
        if let Some(value) = settings.get(name) {
            url.query_pairs_mut().append_pair(parameter, value);
        }
    }
    // OpenID Connect Core 1.0 §11.
    if scopes::contains(settings.get("scope").unwrap_or_default(), scopes::OFFLINE)
        && !url.query_pairs().any(|it| it.0 == "prompt")
    {
        url.query_pairs_mut().append_pair("prompt", "consent");
    }
    Ok(url)
}

/// Returns the tokens, and the scopes that the response lists.
async fn redeem(
    fetcher: &Fetcher,
    settings: &Settings,
    client: &OAuthClient,
    form: &[(&str, &str)],
) -> Result<(Tokens, String), Failure> {
    let (url, issued_ms) = (settings.token_url(), now_ms());
    let request = client.post(&url, form).map_err(Failure::usage)?;
    let response = fetcher.exchange(request).await.map_err(no_response)?;
    let body = token_object(response.body(), settings.get("token-path"));
    let tokens = Tokens::parse(&body, client, issued_ms);
    let Some(tokens) = tokens.filter(|_| response.status().is_success()) else {
        let code = error_code(response.body());
        let next = match code.as_deref() {
            None if response.status().is_success() => {
                "if the response has the token in a nested object, name that with --set token-path=NAME"
            }
            // Keycloak, for a user or client without offline access.
            Some("invalid_scope" | "not_allowed") => TRY_AGAIN,
            _ if response.status().is_server_error() => "try again later",
            _ => {
                "check the client's registration. If it has a secret, give --secret-file, and --set \
                 client-auth=basic or post"
            }
        };
        let why = code.unwrap_or_else(|| response.status().to_string());
        return Err(Failure::refused(format_args!(
            "`{url}` issued no bearer token ({why}); nothing was changed"
        ))
        .next(next));
    };
    let reply = Reply::read(&body);
    let granted = reply.text("scope");
    Ok((tokens, granted.unwrap_or_default().to_owned()))
}

fn no_response(why: String) -> Failure {
    Failure::refused(why)
        .next("check the URL and your network. For a private CA, give --roots FILE")
}
