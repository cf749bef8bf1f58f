//! Dynamic client registration (RFC 7591). Each sign-in registers its own client, because providers
//! expire such clients, and the redirect URI's port changes.

use chancery_admin::Failure;
use chancery_connection::provider::Settings;
use chancery_oauth::{OAuthClient, Reply};
use chancery_outbound::fetch::Fetcher;
use http::{Request, header};
use serde_json::json;

use super::no_response;

pub(super) fn needs_client(why: &str) -> Failure {
    Failure::refused(why).next(
        "create an OAuth client at the provider with a redirect URI such as \
         http://localhost:8400/callback, and give `connection add` --set client-id=ID --set \
         redirect-uri=URI. If the client has a secret, add --secret-file FILE",
    )
}

/// Registers a client for `redirect_uri`, or for the same URI at `localhost`.
pub(super) async fn register(
    fetcher: &Fetcher,
    settings: &Settings,
    redirect_uri: &mut String,
) -> Result<OAuthClient, Failure> {
    let first = register_for(fetcher, settings, redirect_uri).await;
    // Some firewalls block every request that contains a URL with an IP address.
    if first.is_err() && settings.get("redirect-uri").is_none() {
        let named = redirect_uri.replacen("127.0.0.1", "localhost", 1);
        if let Ok(client) = register_for(fetcher, settings, &named).await {
            *redirect_uri = named;
            return Ok(client);
        }
    }
    first
}

async fn register_for(
    fetcher: &Fetcher,
    settings: &Settings,
    redirect_uri: &str,
) -> Result<OAuthClient, Failure> {
    let url = settings
        .get("registration-url")
        .ok_or_else(|| needs_client("the connection has no OAuth client"))?;
    let method = settings
        .get("client-auth")
        .map_or_else(|| "none".to_owned(), |it| format!("client_secret_{it}"));
    let mut metadata = json!({
        "client_name": "Chancery",
        "application_type": "native",
        "redirect_uris": [redirect_uri],
        "grant_types": ["authorization_code", "refresh_token"],
        "response_types": ["code"],
        "token_endpoint_auth_method": method,
    });
    if let Some((fields, scope)) = metadata.as_object_mut().zip(settings.get("scope")) {
        fields.insert("scope".to_owned(), scope.into());
    }
    let request = Request::post(url)
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::ACCEPT, "application/json")
        .body(metadata.to_string().into_bytes());
    let response = fetcher
        .exchange(request.map_err(Failure::usage)?)
        .await
        .map_err(no_response)?;
    let reply = Reply::read(response.body());
    let text = |name| reply.text(name);
    let Some(id) = text("client_id").filter(|_| response.status().is_success()) else {
        let why = text("error_description")
            .or_else(|| text("error"))
            .unwrap_or("no client ID");
        let failure = needs_client(&format!(
            "`{url}` did not register a client ({}): {why:.200}",
            response.status()
        ));
        // RFC 7591 has no error code for a scope.
        return Err(match why.to_ascii_lowercase().contains("scope") {
            true => failure.next("give `connection add` other scopes with --set 'scope=A B'"),
            false => failure,
        });
    };
    // The server may choose another method, or issue a secret that it does not want back.
    let chosen = text("token_endpoint_auth_method");
    Ok(OAuthClient {
        id: id.to_owned(),
        secret: text("client_secret")
            .filter(|_| chosen != Some("none"))
            .unwrap_or_default()
            .to_owned(),
        posts_secret: chosen.unwrap_or(&method) != "client_secret_basic",
    })
}
