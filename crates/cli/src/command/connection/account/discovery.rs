//! Finds an account's endpoints and scopes as MCP specifies: from the server's challenge, its
//! protected resource metadata (RFC 9728), and its authorization server's metadata (RFC 8414).

use std::collections::BTreeMap;

use chancery_admin::{Failure, connection::definition::Definition};
use chancery_server::Fetcher;
use oauth2::{
    http::{Request, StatusCode, header},
    url::Url,
};
use serde::{Deserialize, de::DeserializeOwned};

use super::{ProviderRootsArgs, is_offline, no_response, registration::needs_client};

const GIVE_ENDPOINTS: &str =
    "give --set issuer-url=URL, or --set authorization-url=URL --set token-url=URL";

type Values = BTreeMap<String, String>;

#[derive(Deserialize)]
struct ResourceMetadata {
    resource: String,
    authorization_servers: Vec<String>,
    scopes_supported: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct ServerMetadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    registration_endpoint: Option<String>,
    revocation_endpoint: Option<String>,
    scopes_supported: Option<Vec<String>>,
    code_challenge_methods_supported: Option<Vec<String>>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
}

/// Adds the settings that were not given. A setting that was given as empty is left out.
pub async fn complete(
    api: &mut Definition,
    has_client_secret: bool,
    trust: &ProviderRootsArgs,
) -> Result<(), Failure> {
    let host = api.upstreams.first().map_or("", |it| &it.host);
    let is_discoverable = !api.mcp_path.is_empty() && !host.contains("://");
    let server = Url::parse(&format!("https://{host}{}", api.mcp_path))
        .ok()
        .filter(|_| is_discoverable);
    let settings = &mut api.settings;
    if has_client_secret && !settings.contains_key("client-id") {
        return Err(Failure::usage(
            "with --login, --secret-file is the secret of your own OAuth client",
        )
        .next("add --set client-id=ID, or leave out --secret-file"));
    }
    if !settings.contains_key("authorization-url") || !settings.contains_key("token-url") {
        discover(
            &trust.fetcher()?,
            server.as_ref(),
            settings,
            has_client_secret,
        )
        .await?;
    }
    set_default(settings, "resource", server.as_ref().map(canonical));
    set_default(
        settings,
        "client-auth",
        has_client_secret.then(|| "basic".to_owned()),
    );
    settings.retain(|_, value| !value.is_empty());
    if !settings.contains_key("client-id") && !settings.contains_key("registration-url") {
        return Err(needs_client(
            "no endpoint for registering a client is known",
        ));
    }
    Ok(())
}

async fn discover(
    fetcher: &Fetcher,
    server: Option<&Url>,
    settings: &mut Values,
    has_client_secret: bool,
) -> Result<(), Failure> {
    let (given, is_scope_given) = (
        settings.remove("issuer-url"),
        settings.contains_key("scope"),
    );
    let is_issuer_given = given.is_some();
    let named = match server {
        Some(server) => Some(discover_resource(fetcher, server, settings).await?),
        None => None,
    };
    let issuer = given.or(named).ok_or_else(|| {
        Failure::usage("only an MCP server with an https:// URL names its authorization server")
            .next(GIVE_ENDPOINTS)
    })?;
    let url =
        Url::parse(&issuer).map_err(|_| unusable("the authorization server's URL is invalid"))?;
    let metadata: Option<ServerMetadata> =
        first_document(fetcher, server_metadata_urls(&url)).await?;
    let metadata =
        metadata.ok_or_else(|| unusable(&format!("`{issuer}` publishes no OAuth metadata")))?;
    if metadata.issuer.trim_end_matches('/') != issuer.trim_end_matches('/') {
        return Err(unusable(&format!(
            "the metadata of `{issuer}` names another issuer, `{}`",
            metadata.issuer
        )));
    }
    let has = |list: &Option<Vec<String>>, value: &str| list.iter().flatten().any(|it| it == value);
    if !is_issuer_given && !has(&metadata.code_challenge_methods_supported, "S256") {
        return Err(unusable(&format!(
            "`{issuer}` does not declare support for PKCE with S256"
        )));
    }
    if let Some(scope) = settings
        .get_mut("scope")
        .filter(|it| !is_scope_given && !it.is_empty())
        && has(&metadata.scopes_supported, "offline_access")
        && !is_offline(scope)
    {
        scope.push_str(" offline_access");
    }
    let registers = !settings.contains_key("client-id");
    let methods = &metadata.token_endpoint_auth_methods_supported;
    if has_client_secret || registers && methods.is_some() && !has(methods, "none") {
        // A client that somebody else has registered most likely has the default method.
        let posts = has(methods, "client_secret_post")
            && (registers || !has(methods, "client_secret_basic"));
        set_default(
            settings,
            "client-auth",
            Some(if posts { "post" } else { "basic" }.to_owned()),
        );
    }
    for (name, value) in [
        ("issuer-url", Some(metadata.issuer)),
        ("authorization-url", Some(metadata.authorization_endpoint)),
        ("token-url", Some(metadata.token_endpoint)),
        ("revocation-url", metadata.revocation_endpoint),
        (
            "registration-url",
            metadata.registration_endpoint.filter(|_| registers),
        ),
    ] {
        set_default(settings, name, value);
    }
    Ok(())
}

/// Sets the resource and the scopes of an MCP server, and returns its authorization server.
async fn discover_resource(
    fetcher: &Fetcher,
    server: &Url,
    settings: &mut Values,
) -> Result<String, Failure> {
    let request = Request::post(server.as_str())
        .header(header::CONTENT_TYPE, "application/json")
        .header(header::ACCEPT, "application/json, text/event-stream")
        .body(br#"{"jsonrpc":"2.0","id":1,"method":"ping"}"#.to_vec());
    let response = fetcher
        .exchange(request.map_err(Failure::usage)?)
        .await
        .map_err(no_response)?;
    // Otherwise the host's metadata would let a sign-in for a mistyped path succeed.
    if response.status() == StatusCode::NOT_FOUND && !is_json_rpc(response.body()) {
        return Err(Failure::refused(format_args!(
            "`{server}` answers 404, so it is not an MCP endpoint"
        ))
        .next("check the path in --url, which is often /mcp. To skip discovery, give --set authorization-url=URL --set token-url=URL"));
    }
    let challenge = |name: &str| {
        let mut challenges = response.headers().get_all(header::WWW_AUTHENTICATE).iter();
        challenges.find_map(|it| challenge_parameter(it.to_str().ok()?, name))
    };
    set_default(
        settings,
        "scope",
        challenge("scope").filter(|it| !it.is_empty()),
    );
    let origin = server.origin().ascii_serialization();
    let root = format!("{origin}/.well-known/oauth-protected-resource");
    let mut urls =
        Vec::from_iter(challenge("resource_metadata").filter(|it| it.starts_with("https://")));
    urls.extend([
        format!("{root}{}", server.path().trim_end_matches('/')),
        root,
    ]);
    let Some(metadata) = first_document::<ResourceMetadata>(fetcher, urls).await? else {
        // Under MCP 2025-03-26, a server is its own authorization server.
        return Ok(origin);
    };
    // Otherwise a server could obtain a token that is meant for another (RFC 9728 §7.3).
    if !settings.contains_key("resource") && !covers(&metadata.resource, server) {
        return Err(Failure::refused(format_args!(
            "`{server}` asks for tokens for another resource, `{}`",
            metadata.resource
        ))
        .next(
            "check --url. If you trust the server with those tokens, give --set resource=RESOURCE",
        ));
    }
    set_default(settings, "resource", Some(metadata.resource));
    set_default(
        settings,
        "scope",
        metadata.scopes_supported.map(|it| it.join(" ")),
    );
    Ok(metadata
        .authorization_servers
        .into_iter()
        .next()
        .unwrap_or(origin))
}

/// A server may answer 404 to a request without a session.
fn is_json_rpc(body: &[u8]) -> bool {
    serde_json::from_slice::<serde_json::Value>(body).is_ok_and(|it| it.get("jsonrpc").is_some())
}

/// The first of these URLs that has such a document. An outage is an error, so that it cannot
/// change which endpoints are pinned.
async fn first_document<T: DeserializeOwned>(
    fetcher: &Fetcher,
    mut urls: Vec<String>,
) -> Result<Option<T>, Failure> {
    urls.dedup();
    for url in urls {
        let request = Request::get(&url)
            .header(header::ACCEPT, "application/json")
            .body(Vec::new());
        let response = fetcher
            .exchange(request.map_err(Failure::refused)?)
            .await
            .map_err(no_response)?;
        let status = response.status();
        if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            return Err(Failure::refused(format_args!("`{url}` answers {status}"))
                .next(format_args!("try again, or {GIVE_ENDPOINTS}")));
        }
        if status.is_success()
            && let Ok(document) = serde_json::from_slice(response.body())
        {
            return Ok(Some(document));
        }
    }
    Ok(None)
}

fn server_metadata_urls(issuer: &Url) -> Vec<String> {
    let (origin, path) = (
        issuer.origin().ascii_serialization(),
        issuer.path().trim_end_matches('/'),
    );
    vec![
        format!("{origin}/.well-known/oauth-authorization-server{path}"),
        format!("{origin}/.well-known/openid-configuration{path}"),
        format!("{origin}{path}/.well-known/openid-configuration"),
    ]
}

/// A URL without its query and a trailing slash.
fn canonical(url: &Url) -> String {
    url.origin().ascii_serialization() + url.path().trim_end_matches('/')
}

fn covers(resource: &str, server: &Url) -> bool {
    Url::parse(resource)
        .is_ok_and(|it| (canonical(server) + "/").starts_with(&(canonical(&it) + "/")))
}

/// A parameter of a `WWW-Authenticate` header (RFC 9110 §11.2).
fn challenge_parameter(challenge: &str, name: &str) -> Option<String> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let mut parameters = challenge.split(|it: char| {
        is_quoted ^= it == '"' && !is_escaped;
        is_escaped = it == '\\' && !is_escaped;
        it == ',' && !is_quoted
    });
    parameters.find_map(|parameter| {
        let (key, value) = parameter.split_once('=')?;
        let is_wanted = key
            .split_whitespace()
            .next_back()?
            .eq_ignore_ascii_case(name);
        is_wanted.then(|| value.trim().trim_matches('"').to_owned())
    })
}

fn set_default(settings: &mut Values, name: &str, value: Option<String>) {
    if let Some(value) = value {
        settings.entry(name.to_owned()).or_insert(value);
    }
}

fn unusable(why: &str) -> Failure {
    Failure::refused(why).next(format_args!("check the URL, or {GIVE_ENDPOINTS}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_is_split_only_outside_quotes() {
        let header =
            r#"Bearer error="a \", scope=no", Scope="a,b c", resource_metadata=https://a/?b=c"#;
        assert_eq!(challenge_parameter(header, "scope").unwrap(), "a,b c");
        assert_eq!(
            challenge_parameter(header, "resource_metadata").unwrap(),
            "https://a/?b=c"
        );
        assert_eq!(challenge_parameter(header, "realm"), None);
    }

    #[test]
    fn a_server_may_only_name_itself_as_the_resource() {
        let server = Url::parse("https://a.example/v1/mcp?x=1").unwrap();
        for own in [
            "https://a.example",
            "https://A.example:443/v1/",
            "https://a.example/v1/mcp",
        ] {
            assert!(covers(own, &server), "{own}");
        }
        for other in [
            "https://a.ex",
            "https://a.example:8443",
            "https://a.example/v",
            "urn:a",
            "",
        ] {
            assert!(!covers(other, &server), "{other}");
        }
    }
}
