//! Signs in to a connection's OAuth account, by the authorization code flow with PKCE.

mod discovery;
mod registration;

use std::path::PathBuf;

use chancery_admin::{Failure, connection::definition::hosts_of};
use chancery_client::api;
use chancery_connection::{
    account::{OAuthClient, Tokens, error_code, loopback_port, now_ms},
    provider::Settings,
};
use chancery_server::Fetcher;
use clap::Args;
use oauth2::{CsrfToken, PkceCodeChallenge, url::Url};

pub use self::discovery::complete;
use super::secret::SecretArgs;
use crate::{
    command::login::{provider::tell, redirect::Redirect},
    output::Output,
};

/// How this machine reaches the authorization server and the browser.
#[derive(Debug, Args)]
pub struct BrowserArgs {
    /// Sign in with a browser on another machine, for example over SSH, and paste the address that
    /// it is redirected to
    #[arg(long)]
    paste: bool,
    #[command(flatten)]
    pub trust: ProviderRootsArgs,
}

/// The certificates that this machine trusts for a sign-in.
#[derive(Debug, Args)]
pub struct ProviderRootsArgs {
    /// For a sign-in, the root certificates (PEM) of the MCP server and the authorization server
    /// [default: the system's]
    #[arg(long, value_name = "FILE")]
    roots: Option<PathBuf>,
}

impl ProviderRootsArgs {
    fn fetcher(&self) -> Result<Fetcher, Failure> {
        match &self.roots {
            Some(file) => Fetcher::new(&chancery_files::managed::read(file)?),
            None => Fetcher::new(""),
        }
        .map_err(Failure::local)
    }
}

impl BrowserArgs {
    /// Fails if an option is given. Call it when there is no sign-in.
    pub fn refuse(&self) -> Result<(), Failure> {
        match self.paste || self.trust.roots.is_some() {
            true => Err(
                Failure::usage("--paste and --roots apply only to a sign-in").next("add --login"),
            ),
            false => Ok(()),
        }
    }

    /// Signs in at the endpoints that `spec` pins.
    pub async fn sign_in(
        &self,
        spec: &api::ConnectionSpec,
        secret: &SecretArgs,
        output: Output,
    ) -> Result<Tokens, Failure> {
        let provider = spec
            .provider
            .as_ref()
            .ok_or_else(|| Failure::unexpected("provider"))?;
        let settings = Settings::parse(provider).map_err(Failure::usage)?;
        let fetcher = self.trust.fetcher()?;
        tell(output, &summary(spec, provider));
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
        let redirect_uri = redirect.url.clone();
        let client = match (settings.get("client-id"), settings.get("client-auth")) {
            (Some(id), Some(method)) => OAuthClient {
                id: id.to_owned(),
                secret: secret.read(spec)?.as_str().to_owned(),
                posts_secret: method == "post",
            },
            (id, _) => {
                secret.refuse_file()?;
                match id {
                    Some(id) => OAuthClient {
                        id: id.to_owned(),
                        ..OAuthClient::default()
                    },
                    None => registration::register(&fetcher, &settings, &redirect_uri).await?,
                }
            }
        };
        let (challenge, verifier) = PkceCodeChallenge::new_random_sha256();
        let state = CsrfToken::new_random().into_secret();
        let page = authorization_url(
            &settings,
            &[
                ("response_type", "code"),
                ("client_id", client.id.as_str()),
                ("redirect_uri", redirect_uri.as_str()),
                ("state", state.as_str()),
                ("code_challenge", challenge.as_str()),
                ("code_challenge_method", "S256"),
            ],
        )?;
        if port.is_some() {
            tell(
                output,
                "if your browser is on another machine, run the command again with --paste",
            );
        }
        let issuer = settings.get("issuer-url").unwrap_or_default().to_owned();
        let code = redirect.code(page.as_str(), state, issuer, output).await;
        let code = code.map_err(|it| it.next("run the command again; nothing was changed"))?;
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code.as_str()),
            ("redirect_uri", redirect_uri.as_str()),
            ("code_verifier", verifier.secret().as_str()),
        ];
        form.extend(settings.get("resource").map(|it| ("resource", it)));
        let tokens = redeem(&fetcher, &settings.token_url(), &client, &form).await?;
        if tokens.refresh.is_empty() {
            output.note_always(
                "the provider issued no refresh token, so you must sign in again when the access \
                 token expires. Many providers issue one for the scope `offline_access`",
            );
        }
        Ok(tokens)
    }
}

fn summary(spec: &api::ConnectionSpec, provider: &api::Provider) -> String {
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
fn authorization_url(settings: &Settings, parameters: &[(&str, &str)]) -> Result<Url, Failure> {
    let endpoint = settings.get("authorization-url").unwrap_or_default();
    let mut url =
        Url::parse_with_params(endpoint, parameters.iter().copied()).map_err(Failure::usage)?;
    for name in ["scope", "resource"] {
        if let Some(value) = settings.get(name) {
            url.query_pairs_mut().append_pair(name, value);
        }
    }
    // OpenID Connect Core 1.0 §11.
    if is_offline(settings.get("scope").unwrap_or_default())
        && !url.query_pairs().any(|it| it.0 == "prompt")
    {
        url.query_pairs_mut().append_pair("prompt", "consent");
    }
    Ok(url)
}

fn is_offline(scope: &str) -> bool {
    scope.split(' ').any(|it| it == "offline_access")
}

async fn redeem(
    fetcher: &Fetcher,
    url: &str,
    client: &OAuthClient,
    form: &[(&str, &str)],
) -> Result<Tokens, Failure> {
    let issued_ms = now_ms();
    let request = client.post(url, form).map_err(Failure::usage)?;
    let response = fetcher.exchange(request).await.map_err(no_response)?;
    let tokens = Tokens::parse(response.body(), client, issued_ms);
    tokens.filter(|_| response.status().is_success()).ok_or_else(|| {
        let why = error_code(response.body()).unwrap_or_else(|| response.status().to_string());
        Failure::refused(format_args!("`{url}` issued no bearer token ({why}); nothing was changed")).next(
            "check the client's registration. If it has a secret, give --secret-file, and --set \
             client-auth=basic or post",
        )
    })
}

fn no_response(why: String) -> Failure {
    Failure::refused(why)
        .next("check the URL and your network. For a private CA, give --roots FILE")
}
