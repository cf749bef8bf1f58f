//! Completes an account's settings. The user's take precedence over those of the provider's table,
//! and those over discovered ones. An empty value leaves a setting out.

use std::path::Path;

use chancery_admin::{Failure, Notes, connection::definition::Definition};
use chancery_oauth::providers::{Provider, Values};
use url::Url;

use super::{
    discovery::{
        GIVE_ENDPOINTS, canonical, resource_settings, server_metadata, set_default, unusable,
    },
    provider_file,
    registration::needs_client,
    scopes,
};
use crate::metadata::{ServerMetadata, has};

/// Fills in the OAuth settings of `api` that the user did not give, from the provider's description
/// and by discovery. `choice` is the value of `--oauth-provider`.
pub async fn complete(
    api: &mut Definition,
    choice: Option<&str>,
    has_client_secret: bool,
    roots: Option<&Path>,
    notes: Notes,
) -> Result<(), Failure> {
    let host = api.upstreams.first().map_or("", |it| &it.host);
    let is_discoverable = !api.mcp_path.is_empty() && !host.contains("://");
    let server = Url::parse(&format!("https://{host}{}", api.mcp_path))
        .ok()
        .filter(|_| is_discoverable);
    let (fetcher, settings) = (super::fetcher(roots)?, &mut api.settings);

    let chosen = choice.map(provider_file::chosen).transpose()?;
    for (name, value) in chosen.iter().flat_map(|it| &it.settings) {
        // A file may spare the user these options.
        if name == "client-id" || name.ends_with("-url") {
            set_default(settings, name, Some(value.clone()));
        }
    }
    if has_client_secret && !settings.contains_key("client-id") {
        return Err(Failure::usage(
            "with --login, --secret-file is the secret of your own OAuth client",
        )
        .next("add --set client-id=ID, or leave out --secret-file"));
    }
    let mut found = Values::new();
    if let Some(server) = &server {
        match resource_settings(&fetcher, server, settings.contains_key("resource")).await {
            Ok(named) => found = named,
            Err(failure) if !has_endpoints(settings) => return Err(failure),
            Err(_) => {}
        }
        set_default(&mut found, "resource", Some(canonical(server)));
    }
    let own_url = value(settings, "issuer-url").or_else(|| value(settings, "authorization-url"));
    let url = own_url.or_else(|| value(&found, "issuer-url"));
    let mut provider = chosen
        .map_or_else(|| Provider::recognized(url, host), Ok)
        .map_err(Failure::local)?;
    if server.is_none() && provider.serves(host) && !settings.contains_key("authorization-url") {
        provider.use_own_api();
    }
    let resource = value(settings, "resource").or_else(|| value(&found, "resource"));
    let resource = resource.unwrap_or_default().to_owned();
    let fill = |template: &str| fill(template, host, &resource);
    let is_scope_given = settings.contains_key("scope");
    for (name, template) in &provider.settings {
        set_default(settings, name, Some(fill(template)));
    }

    let is_issuer_given = settings.contains_key("issuer-url");
    let named = found.remove("issuer-url");
    let metadata = match settings.get("issuer-url").or(named.as_ref()) {
        Some(issuer) => server_metadata(&fetcher, issuer, value(settings, "issuer-aliases")).await,
        None => Err(Failure::usage(format_args!(
            "the authorization server for {host} is not known"
        ))
        .next(GIVE_ENDPOINTS)),
    };
    let metadata = match has_endpoints(settings) {
        // An MCP server must not choose where another server's tokens are revoked.
        true => metadata.ok().filter(|metadata| {
            let is_at_issuer =
                |name| origin(value(settings, name)) == origin(Some(&metadata.issuer));
            is_issuer_given || is_at_issuer("authorization-url") || is_at_issuer("token-url")
        }),
        false => Some(metadata?),
    };
    if metadata.is_none() {
        found.remove("scope");
    }
    if let Some((scope, server)) = found.get_mut("scope").zip(server.as_ref())
        && provider.scopes_name_resource
        && !is_scope_given
    {
        *scope = scopes::confine(scope, &resource, server)?;
    }
    for (name, value) in found {
        set_default(settings, &name, Some(value));
    }
    if let Some(metadata) = metadata {
        let is_trusted = is_issuer_given || provider.undeclared_pkce || has_endpoints(settings);
        if !is_trusted && !has(metadata.code_challenge_methods_supported.as_deref(), "S256") {
            let issuer = &metadata.issuer;
            return Err(unusable(&format!(
                "`{issuer}` does not declare support for PKCE with S256"
            )));
        }
        if !is_scope_given && has(metadata.scopes_supported.as_deref(), scopes::OFFLINE) {
            provider.extra_scopes.push(scopes::OFFLINE.to_owned());
            // For an MCP server that lists no scopes, request just `offline_access`, to get a
            // refresh token. For other APIs, leave the scope empty: a request that names a scope
            // does not get the provider's default scopes, which the API may need.
            if server.is_some() && provider.default_scope.is_empty() {
                provider.default_scope = scopes::OFFLINE.to_owned();
            }
        }
        add_endpoints(settings, metadata, has_client_secret);
    }

    set_default(settings, "scope", Some(fill(&provider.default_scope)));
    if let Some(scope) = settings.get_mut("scope").filter(|it| !it.is_empty()) {
        *scope = scopes::union(scope, &provider.extra_scopes);
    }
    if let Some(audience) = settings.remove("audience") {
        provider.parameters.insert("audience".to_owned(), audience);
    }
    if let Some(endpoint) = settings.get_mut("authorization-url") {
        for (name, template) in &provider.parameters {
            add_parameter(endpoint, name, &fill(template));
        }
    }
    let method = has_client_secret.then(|| "basic".to_owned());
    set_default(settings, "client-auth", method);
    settings.retain(|_, value| !value.is_empty());
    if !provider.name.is_empty() {
        let name = &provider.name;
        notes.tell(&format!("using the defaults for the OAuth provider {name}"));
    }
    check_complete(settings, &provider)
}

fn add_endpoints(settings: &mut Values, metadata: ServerMetadata, has_client_secret: bool) {
    let registers = !settings.contains_key("client-id");
    let methods = metadata.token_endpoint_auth_methods_supported.as_deref();
    if has_client_secret || registers && methods.is_some() && !has(methods, "none") {
        // A client that somebody else has registered most likely has the default method.
        let posts =
            metadata.needs_posted_secret() || registers && has(methods, "client_secret_post");
        let method = if posts { "post" } else { "basic" };
        set_default(settings, "client-auth", Some(method.to_owned()));
    }
    // A response's `iss` must equal this spelling.
    settings.insert("issuer-url".to_owned(), metadata.issuer);
    for (name, value) in [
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
}

fn check_complete(settings: &Values, provider: &Provider) -> Result<(), Failure> {
    if !settings.contains_key("client-id") && !settings.contains_key("registration-url") {
        let failure = needs_client("the provider needs an OAuth client of your own");
        return Err(match provider.client_help.as_str() {
            "" => failure,
            help => failure.next(format_args!(
                "{help}. Then add --set client-id=ID and, if the client has a secret, --secret-file FILE"
            )),
        });
    }
    if provider.needs_scope && !settings.contains_key("scope") {
        return Err(Failure::usage("the provider has no default scopes")
            .next("name those that agents need with --set 'scope=A B'"));
    }
    Ok(())
}

/// Replaces the variables of a template. It is empty if it needs a resource, and there is none.
fn fill(template: &str, host: &str, resource: &str) -> String {
    if resource.is_empty() && template.contains("{resource}") {
        return String::new();
    }
    (template.replace("{host}", host)).replace("{resource}", resource)
}

/// Adds a parameter to a URL's query, unless it is empty or already there.
fn add_parameter(endpoint: &mut String, name: &str, value: &str) {
    if let Ok(mut url) = Url::parse(endpoint)
        && !value.is_empty()
        && !url.query_pairs().any(|it| it.0 == name)
    {
        url.query_pairs_mut().append_pair(name, value);
        *endpoint = url.into();
    }
}

fn has_endpoints(settings: &Values) -> bool {
    settings.contains_key("authorization-url") && settings.contains_key("token-url")
}

fn value<'a>(settings: &'a Values, name: &str) -> Option<&'a str> {
    (settings.get(name).map(String::as_str)).filter(|it| !it.is_empty())
}

fn origin(url: Option<&str>) -> Option<String> {
    Some(Url::parse(url?).ok()?.origin().ascii_serialization())
}
