//! Describes how OAuth providers deviate from the standards. Each description comes from a built-in
//! table or from a user's file.
//!
//! When a connection to an outside API signs in with OAuth, its provider's description is copied
//! into the connection's settings. Gateways and later sign-ins read that copy, so they need neither
//! the table nor the file.

use std::{collections::BTreeMap, sync::LazyLock};

use serde::{Deserialize, Deserializer, de::Error as _};
use url::Url;

pub type Values = BTreeMap<String, String>;

/// An entry of `providers.toml`, or a user's file. The default follows the standards.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Provider {
    /// Empty unless it is built in.
    #[serde(skip)]
    pub name: String,
    pub issuers: Vec<String>,
    /// Additional issuer URLs that identify this provider when a person or an operator logs in.
    /// Unlike `issuers`, they are not used for connections to outside APIs.
    pub login_issuers: Vec<String>,
    /// How many seconds the provider backdates the issue time of its ID tokens.
    pub backdates_s: u64,
    /// Which other refresh tokens the provider revokes when one of a person's refresh tokens is
    /// revoked.
    pub revocation_ends: RevocationScope,
    pub client_help: String,
    pub undeclared_pkce: bool,
    pub needs_scope: bool,
    pub scopes_name_resource: bool,
    pub default_scope: String,
    pub extra_scopes: Vec<String>,
    #[serde(deserialize_with = "as_text")]
    pub parameters: Values,
    #[serde(deserialize_with = "as_text")]
    pub settings: Values,
    api: OwnApi,
}

/// Which refresh tokens a provider invalidates when it is asked to revoke one.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum RevocationScope {
    /// Only that token.
    #[default]
    Token,
    /// All refresh tokens of the same session, that is, whose ID tokens have the same `sid`.
    Session,
    /// All of the user's refresh tokens for the client, on any machine.
    Grant,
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

pub fn built_in() -> Result<Vec<Provider>, toml::de::Error> {
    let table: BTreeMap<String, Provider> = toml::from_str(include_str!("providers.toml"))?;
    let named = |(name, provider)| Provider { name, ..provider };
    Ok(table.into_iter().map(named).collect())
}

/// How many seconds `issuer` backdates the issue time of its ID tokens ([`Provider::backdates_s`]).
/// Returns 0 for an unknown issuer.
pub fn backdating_s(issuer: &str) -> u64 {
    // The table is part of the binary, and the tests parse it.
    static TABLE: LazyLock<Vec<Provider>> = LazyLock::new(|| built_in().unwrap_or_default());
    let mut backdating = TABLE.iter().filter(|provider| provider.backdates_s != 0);
    backdating
        .find(|provider| provider.logs_in_at(issuer))
        .map_or(0, |provider| provider.backdates_s)
}

impl Provider {
    /// The built-in provider with this issuer or endpoint or, if there is no URL, with this API host.
    pub fn recognized(url: Option<&str>, host: &str) -> Result<Self, toml::de::Error> {
        let found = built_in()?.into_iter().find(|provider| match url {
            Some(url) => provider.has_issuer(url),
            None => provider.serves(host),
        });
        Ok(found.unwrap_or_default())
    }

    /// Finds the built-in provider for a person's or an operator's login at `issuer`. For an
    /// unknown issuer, returns a default provider that follows the standards.
    pub fn for_login(issuer: &str) -> Result<Self, toml::de::Error> {
        let found = built_in()?
            .into_iter()
            .find(|provider| provider.logs_in_at(issuer));
        Ok(found.unwrap_or_default())
    }

    fn has_issuer(&self, url: &str) -> bool {
        self.issuers.iter().any(|pattern| matches_url(pattern, url))
    }

    fn logs_in_at(&self, issuer: &str) -> bool {
        let mut patterns = self.login_issuers.iter();
        self.has_issuer(issuer) || patterns.any(|pattern| matches_url(pattern, issuer))
    }

    pub fn serves(&self, host: &str) -> bool {
        self.api
            .hosts
            .iter()
            .any(|pattern| matches_host(pattern, host))
    }

    /// Adds what applies only to the provider's own API.
    pub fn use_own_api(&mut self) {
        self.needs_scope |= self.api.needs_scope;
        self.settings.append(&mut self.api.settings);
    }
}

/// Whether `found` identifies the authorization server `expected`, or matches one of the `aliases`,
/// which are separated by spaces.
pub fn is_same_issuer(found: &str, expected: &str, aliases: Option<&str>) -> bool {
    let mut aliases = aliases.unwrap_or_default().split(' ');
    found == expected || aliases.any(|alias| matches_url(alias, found))
}

/// Whether an HTTPS URL is at or below a pattern, in which `*` stands for subdomains or a path segment.
fn matches_url(pattern: &str, url: &str) -> bool {
    let Some(pattern) = pattern.strip_prefix("https://") else {
        return false;
    };
    let Ok(url) = Url::parse(url) else {
        return false;
    };
    let origin = url.origin().ascii_serialization();
    let Some(host) = origin.strip_prefix("https://") else {
        return false;
    };
    let mut parts = pattern.trim_end_matches('/').split('/');
    let host_pattern = parts.next().unwrap_or_default();
    let mut segments = url.path().split('/').skip(1);
    matches_host(host_pattern, host)
        && parts.all(|part| match segments.next() {
            Some(segment) => part == "*" || part == segment,
            None => false,
        })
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
