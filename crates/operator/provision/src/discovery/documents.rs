//! The discovery document and the JWKS that providers verify assertions with.

use std::{cmp::Reverse, net::IpAddr};

use chancery_admin::Failure;
use chancery_client::{Client, v1};
use chancery_credential::{Jwks, P256PublicKey, TokenKey};
use chancery_server::MAX_ES256_KEYS;
use reqwest::Url;
use serde_json::json;
use v1::issuer::State;

/// The documents' paths below the issuer URL. Nodes serve their own documents at these paths too.
pub const DISCOVERY_PATH: &str = ".well-known/openid-configuration";
pub const JWKS_PATH: &str = ".well-known/jwks.json";

/// What to do about an issuer URL that [`is_private`].
pub const NOT_PUBLIC_REMEDY: &str = "run `chancery discovery publish` for a public HTTPS address, \
    and make that address the issuer with `chancery settings set --issuer-url`";

/// The cluster's settings.
pub async fn settings(client: &Client) -> Result<v1::Settings, Failure> {
    let answer = client.send(v1::GetSettingsRequest::default()).await?;
    answer
        .settings
        .ok_or_else(|| Failure::unexpected("settings"))
}

/// The issuer URL and signing keys from which the discovery document and the JWKS are built.
#[derive(Debug, PartialEq)]
pub struct Issuer {
    pub url: String,
    /// The signing keys for ES256, including revoked ones.
    pub keys: Vec<v1::Issuer>,
}

impl Issuer {
    pub async fn read(client: &Client) -> Result<Self, Failure> {
        let url = settings(client).await?.issuer_url;
        let mut keys = client.send(v1::ListKeysRequest::default()).await?.issuers;
        keys.retain(|key| !key.p256.is_empty());
        Ok(Self { url, keys })
    }

    pub fn url_of(&self, path: &str) -> String {
        format!("{}/{path}", self.url.trim_end_matches('/'))
    }

    /// Builds the discovery document, with the fields that AWS IAM requires of an OpenID Connect
    /// provider.
    pub fn discovery_document(&self) -> String {
        let document = json!({
            "issuer": self.url,
            "jwks_uri": self.url_of(JWKS_PATH),
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256"],
            "claims_supported": ["aud", "exp", "iat", "iss", "jti", "sub"],
        });
        document.to_string()
    }

    /// The unrevoked keys for the JWKS, at most `MAX_ES256_KEYS`. Keys that can still sign come
    /// first, and `doctor` reports any that are left out.
    pub fn published_keys(&self) -> Vec<&v1::Issuer> {
        let mut keys: Vec<_> = self.keys.iter().collect();
        keys.retain(|key| key.state() != State::Revoked);
        keys.sort_by_key(|key| Reverse((key.state() == State::Open, key.lasting, key.number)));
        keys.truncate(MAX_ES256_KEYS);
        keys
    }

    pub fn jwks(&self) -> String {
        let keys = self.published_keys().into_iter();
        let keys = keys.filter_map(|key| P256PublicKey::parse(&key.p256).ok());
        Jwks::of(keys.map(TokenKey::P256)).to_json()
    }
}

/// Whether the URL's host is evidently not on the internet.
pub fn is_private(url: &str) -> bool {
    const DOMAINS: &str = "localhost local internal svc lan home.arpa test invalid example \
                           example.com example.net example.org";
    let url = Url::parse(url).ok();
    let host = url.as_ref().and_then(Url::host_str).unwrap_or_default();
    match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(IpAddr::V4(it)) => it.is_loopback() || it.is_private() || it.is_link_local(),
        Ok(IpAddr::V6(it)) => {
            it.is_loopback() || it.is_unique_local() || it.is_unicast_link_local()
        }
        Err(_) => {
            let dotted = format!(".{}", host.trim_end_matches('.'));
            let mut domains = DOMAINS.split_whitespace();
            !host.contains('.') || domains.any(|domain| dotted.ends_with(&format!(".{domain}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jwks_over_the_key_limit_keeps_active_keys_and_omits_revoked_ones() {
        let key = |number, state: State| v1::Issuer {
            number,
            state: state.into(),
            ..v1::Issuer::default()
        };
        let mut keys = vec![key(1, State::Open), key(200, State::Revoked)];
        keys.extend((2..150).map(|number| key(number, State::Retired)));
        let url = String::new();
        let issuer = Issuer { url, keys };
        let numbers: Vec<_> = issuer.published_keys().iter().map(|it| it.number).collect();
        assert_eq!(
            (numbers.len(), &numbers[..2]),
            (MAX_ES256_KEYS, &[1, 149][..])
        );
    }

    #[test]
    fn issuer_urls_with_non_public_hosts_are_detected() {
        for host in [
            "127.0.0.1:7411",
            "[::1]",
            "10.1.2.3",
            "node1",
            "a.svc",
            "example.org/a",
        ] {
            assert!(is_private(&format!("https://{host}")), "{host}");
        }
        for host in ["acme.s3.amazonaws.com/local", "notexample.org"] {
            assert!(!is_private(&format!("https://{host}")), "{host}");
        }
    }
}
