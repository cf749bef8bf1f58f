//! What an OAuth provider needs beyond the standards. It becomes part of the connection's settings,
//! so gateways and later sign-ins need neither this table nor the user's file.

use std::{collections::BTreeMap, path::Path};

use chancery_admin::Failure;
use chancery_connection::provider::Kind;
use oauth2::url::Url;
use serde::{Deserialize, Deserializer, de::Error as _};

pub(super) type Values = BTreeMap<String, String>;

/// An entry of `providers.toml`, or a user's file. The default follows the standards.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Provider {
    /// Empty unless it is built in.
    #[serde(skip)]
    pub(super) name: String,
    issuers: Vec<String>,
    pub(super) client_help: String,
    pub(super) undeclared_pkce: bool,
    pub(super) needs_scope: bool,
    pub(super) scopes_name_resource: bool,
    pub(super) default_scope: String,
    pub(super) extra_scopes: Vec<String>,
    #[serde(deserialize_with = "as_text")]
    pub(super) parameters: Values,
    #[serde(deserialize_with = "as_text")]
    pub(super) settings: Values,
    api: OwnApi,
}

/// The provider's own API, which unlike an MCP server does not name its authorization server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct OwnApi {
    hosts: Vec<String>,
    needs_scope: bool,
    settings: Values,
}

/// Takes `true` and `1` as well as `"true"` and `"1"`.
fn as_text<'de, D: Deserializer<'de>>(table: D) -> Result<Values, D::Error> {
    let text = |(name, value)| match value {
        toml::Value::String(text) => Ok((name, text)),
        toml::Value::Boolean(_) | toml::Value::Integer(_) => Ok((name, value.to_string())),
        _ => Err(D::Error::custom(format_args!(
            "`{name}` must be a string; separate several values with spaces"
        ))),
    };
    toml::Table::deserialize(table)?
        .into_iter()
        .map(text)
        .collect()
}

fn built_in() -> Result<Vec<Provider>, Failure> {
    let table: BTreeMap<String, Provider> =
        toml::from_str(include_str!("providers.toml")).map_err(Failure::local)?;
    let named = |(name, provider)| Provider { name, ..provider };
    Ok(table.into_iter().map(named).collect())
}

impl Provider {
    /// The provider that `--oauth-provider` names.
    pub(super) fn chosen(choice: &str) -> Result<Self, Failure> {
        let all = built_in()?;
        if let Some(provider) = all.iter().find(|it| it.name == choice) {
            return Ok(provider.clone());
        }
        if choice == "none" {
            return Ok(Self::default());
        }
        if !choice.contains(['.', '/']) {
            let names = Vec::from_iter(all.iter().map(|it| it.name.as_str())).join(", ");
            return Err(
                Failure::usage(format_args!("there is no OAuth provider `{choice}`")).next(
                    format_args!("use one of {names}, none, or a file such as ./provider.toml"),
                ),
            );
        }
        let text = chancery_files::managed::read(Path::new(choice))?;
        let invalid = |why: &str| {
            Failure::usage(format_args!("`{choice}`: {why}"))
                .next("see docs/reference/oauth-providers.md for the format")
        };
        let provider: Self = toml::from_str(&text).map_err(|why| {
            let start = why.span().map_or(0, |span| span.start);
            let line = text.bytes().take(start).filter(|it| *it == b'\n').count() + 1;
            invalid(&format!("line {line}: {}", why.message()))
        })?;
        let known = Vec::from_iter(Kind::Account.settings().iter().map(|it| it.name));
        let mut names = provider.settings.keys();
        if let Some(name) = names.find(|it| *it != "audience" && !known.contains(&it.as_str())) {
            let known = known.join(", ");
            return Err(invalid(&format!(
                "there is no setting `{name}`: use {known} or audience"
            )));
        }
        match provider.issuers.is_empty() {
            true => Ok(provider),
            false => Err(invalid(
                "`issuers` has no effect, because the option chooses this file. Set `issuer-url` in [settings]",
            )),
        }
    }

    /// The built-in provider with this issuer or endpoint or, if there is no URL, with this API host.
    pub(super) fn recognized(url: Option<&str>, host: &str) -> Result<Self, Failure> {
        let found = built_in()?.into_iter().find(|provider| match url {
            Some(url) => provider.issuers.iter().any(|it| matches_url(it, url)),
            None => provider.serves(host),
        });
        Ok(found.unwrap_or_default())
    }

    pub(super) fn serves(&self, host: &str) -> bool {
        self.api.hosts.iter().any(|it| matches_host(it, host))
    }

    /// Adds what applies only to the provider's own API.
    pub(super) fn use_own_api(&mut self) {
        self.needs_scope |= self.api.needs_scope;
        self.settings.append(&mut self.api.settings);
    }
}

/// Whether `found` identifies the authorization server `expected`, or matches one of the `aliases`,
/// which are separated by spaces.
pub(super) fn is_same_issuer(found: &str, expected: &str, aliases: Option<&str>) -> bool {
    let mut aliases = aliases.unwrap_or_default().split(' ');
    found == expected || aliases.any(|it| matches_url(it, found))
}

/// Whether an HTTPS URL is at or below a pattern, in which `*` stands for subdomains or a path segment.
fn matches_url(pattern: &str, url: &str) -> bool {
    let Some((pattern, url)) = pattern.strip_prefix("https://").zip(Url::parse(url).ok()) else {
        return false;
    };
    let origin = url.origin().ascii_serialization();
    let mut wanted = pattern.trim_end_matches('/').split('/');
    let mut segments = url.path().split('/').skip(1);
    let hosts = wanted.next().zip(origin.strip_prefix("https://"));
    hosts.is_some_and(|(pattern, host)| matches_host(pattern, host))
        && wanted.all(|it| segments.next().is_some_and(|own| it == "*" || it == own))
}

fn matches_host(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(rest) => rest.is_empty() || rest.starts_with('.') && host.ends_with(rest),
        None => pattern.eq_ignore_ascii_case(host),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_similar_url_gets_no_exception_from_the_standards() {
        for (url, expected) in [
            ("https://LOGIN.microsoftonline.com:443/common/v2.0", "entra"),
            ("https://acme.okta.com/oauth2/default", "okta"),
            ("https://sso.example:8443/realms/acme", "keycloak"),
            ("https://github.com/login/oauth/authorize", "github"),
            ("https://login.microsoftonline.com.example/v2.0", ""),
            ("https://login.microsoftonline.com@example.com/", ""),
            ("http://login.microsoftonline.com/common/v2.0", ""),
            ("https://example.com/.okta.com", ""),
            ("https://notokta.com", ""),
            ("https://github.com/login/oauth/../../acme", ""),
        ] {
            let provider = Provider::recognized(Some(url), "slack.com").unwrap();
            assert_eq!(provider.name, expected, "{url}");
        }
    }

    #[test]
    fn an_issuer_must_be_equal_or_match_an_alias() {
        let is_same = |found| {
            is_same_issuer(
                found,
                "https://a.example",
                Some("https://b.example/*/v2.0 c"),
            )
        };
        assert!(is_same("https://a.example") && is_same("https://b.example/{tenantid}/v2.0"));
        for other in ["https://a.example/", "https://b.example/v2.0", "c", ""] {
            assert!(!is_same(other), "{other}");
        }
    }
}
