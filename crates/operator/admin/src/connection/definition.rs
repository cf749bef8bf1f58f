//! A connection as people write it: in presets, and in the files of `chancery apply`.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use chancery_client::v1::{self, upstream::Credential};
use chancery_connection::{
    ApiKind, Authority, PLAIN_HTTP_PREFIX,
    account::has_account,
    api_kind, has_credential, is_plain_http,
    provider::{Kind, Settings},
    secret_count, secret_indexes, set_api_kind,
};
use chancery_credential::ConnectionName;
use prost::Message;
use reqwest::header::HeaderName;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The placeholder for the secret in a header template.
const SECRET: &str = "{}";
/// How each kind of token begins, from "About authentication to GitHub" in GitHub's documentation.
const GITHUB_PREFIXES: [&str; 5] = ["ghp_", "github_pat_", "gho_", "ghu_", "ghs_"];

/// The fields of [`v1::ConnectionSpec`], and the sealed secret.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Definition {
    /// The name of the API's kind. If it is empty, the other fields imply the kind.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_kind: String,
    /// The kind of provider of short-lived credentials, if there is one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub provider: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mcp_path: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error_format: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub key_variables: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub placeholder_prefix: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub base_url_variable: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub base_url_path: String,
    /// Whether the servers take no credential.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_secret: bool,
    /// `KEY_ID.CHECKSUM.CIPHERTEXT`. Empty in a preset, and if there is no secret.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub sealed_secret: String,
    /// The provider's settings.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    pub upstreams: Vec<Upstream>,
}

/// An upstream host, and how it receives the secret: in a header, by Basic authentication or in the
/// query. A host with several secret headers has an entry for each.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Upstream {
    /// `HOST[:PORT]`, or `http://HOST[:PORT]` for plain HTTP.
    pub host: String,
    pub header: Option<String>,
    pub basic: Option<String>,
    pub query: Option<String>,
}

/// A built-in connection definition for a well-known API.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Preset {
    pub description: String,
    pub connection: Definition,
}

/// The presets, by name.
pub fn presets() -> Result<BTreeMap<String, Preset>, toml::de::Error> {
    toml::from_str(include_str!("presets.toml"))
}

/// If a placeholder looks like a GitHub token, makes it look like the same kind as `token`. GitHub's
/// MCP server expects OAuth scopes of a `ghp_` token, and hides its tools if there are none.
pub fn match_token_kind(placeholder_prefix: &mut String, token: &str) {
    if GITHUB_PREFIXES.contains(&placeholder_prefix.as_str())
        && let Some(prefix) = GITHUB_PREFIXES.into_iter().find(|it| token.starts_with(it))
    {
        prefix.clone_into(placeholder_prefix);
    }
}

impl Definition {
    /// Fills in the parts of a preset that follow from the other fields.
    #[must_use]
    pub fn completed(mut self) -> Self {
        self.upstreams = self.regional_upstreams();
        if Kind::named(&self.provider) == Some(Kind::Account) {
            // The client IDs of GitHub Apps begin with `Iv`. Other sign-ins are to OAuth apps.
            let is_app = (self.settings.get("client-id")).is_some_and(|it| it.starts_with("Iv"));
            let kind = if is_app { "ghu_" } else { "gho_" };
            match_token_kind(&mut self.placeholder_prefix, kind);
        }
        self
    }

    /// Gives each `NAME.REGION.api.aws` the region of the first host. Such a host is left out in the
    /// AWS partitions that have their own domain.
    fn regional_upstreams(&self) -> Vec<Upstream> {
        let first = self.upstreams.first();
        let region = first.and_then(|it| it.host.strip_suffix(".amazonaws.com")?.rsplit_once('.'));
        let upstreams = self.upstreams.iter().cloned().filter_map(|mut upstream| {
            if let Some(name) = upstream.host.strip_suffix(".REGION.api.aws") {
                upstream.host = format!("{name}.{}.api.aws", region?.1);
            }
            Some(upstream)
        });
        upstreams.collect()
    }

    /// Validates the definition and converts it to a spec. Errors never quote a header or user
    /// name, which may contain a secret by mistake.
    pub fn spec(&self, name: &str) -> Result<v1::ConnectionSpec, String> {
        name.parse::<ConnectionName>()
            .map_err(|error| error.to_string())?;
        let provider = self.checked_provider()?;
        let upstreams = self.regional_upstreams();
        let upstreams = upstreams.iter().map(|it| it.message(self.no_secret));
        let mut spec = v1::ConnectionSpec {
            name: name.to_owned(),
            upstreams: upstreams.collect::<Result<_, _>>()?,
            mcp_path: self.mcp_path.clone(),
            error_format: self.error_format.clone(),
            key_variables: self.key_variables.clone(),
            placeholder_prefix: self.placeholder_prefix.clone(),
            base_url_variable: self.base_url_variable.clone(),
            base_url_path: self.base_url_path.clone(),
            provider,
            api_kind: None,
        };
        if !self.api_kind.is_empty() {
            let kind = self
                .api_kind
                .parse::<ApiKind>()
                .map_err(|why| why.to_string())?;
            if (kind == ApiKind::Mcp) == self.mcp_path.is_empty() {
                return Err(
                    "the API kind `mcp` needs an MCP path (--mcp-path), which no other kind may have".to_owned(),
                );
            }
            set_api_kind(&mut spec, kind);
        }
        if spec.provider.is_some() && (self.no_secret || secret_count(&spec) > 1) {
            return Err("with a provider, each host takes exactly one credential".to_owned());
        }
        let mut seen = BTreeSet::new();
        for upstream in &spec.upstreams {
            let header = header_name(upstream);
            if !seen.insert((&upstream.host, upstream.port, header)) {
                return Err(format!(
                    "{} or one of its headers is given twice",
                    host_of(upstream)
                ));
            }
        }
        Ok(spec)
    }

    /// The kind that the other fields would imply with this error format.
    pub fn kind_with(&self, error_format: &str) -> ApiKind {
        let upstreams = self
            .upstreams
            .iter()
            .flat_map(|it| it.message(self.no_secret));
        let hosts: Vec<String> = upstreams.map(|upstream| upstream.host).collect();
        let hosts = hosts.iter().map(String::as_str);
        ApiKind::implied_by(&self.mcp_path, error_format, Some(&self.provider), hosts)
    }

    /// Validates the provider's settings, and returns the provider, if any, with its settings
    /// sorted by name.
    pub fn checked_provider(&self) -> Result<Option<v1::Provider>, String> {
        if self.provider.is_empty() {
            return match self.settings.is_empty() {
                true => Ok(None),
                false => Err("only a connection with a provider has settings".to_owned()),
            };
        }
        let settings = (self.settings.clone().into_iter())
            .map(|(name, value)| v1::ProviderSetting { name, value });
        let provider = v1::Provider {
            kind: self.provider.clone(),
            settings: settings.collect(),
        };
        Settings::parse(&provider).map_err(|why| why.to_string())?;
        Ok(Some(provider))
    }

    /// Stores a secret that was sealed for this trust domain and `spec`.
    pub fn set_secret(
        &mut self,
        trust_domain: &str,
        spec: &v1::ConnectionSpec,
        secret: &v1::SealedSecret,
    ) {
        let checksum = checksum(trust_domain, spec, secret);
        let ciphertext = URL_SAFE_NO_PAD.encode(&secret.ciphertext);
        self.sealed_secret = format!("{}.{checksum}.{ciphertext}", secret.key_id);
    }

    /// Returns the sealed secret, or fails if its checksum shows that the entry was edited or is
    /// for another trust domain. Otherwise only a gateway would notice, after the working secret
    /// had been replaced.
    pub fn secret(
        &self,
        trust_domain: &str,
        spec: &v1::ConnectionSpec,
    ) -> Result<Option<v1::SealedSecret>, &'static str> {
        if !has_secret(spec) {
            return match self.sealed_secret.is_empty() {
                true => Ok(None),
                false => Err("it needs no secret, but the entry has a `sealed-secret`"),
            };
        }
        let split = || {
            let (key_id, rest) = self.sealed_secret.split_once('.')?;
            let (checksum, ciphertext) = rest.split_once('.')?;
            let secret = v1::SealedSecret {
                key_id: key_id.to_owned(),
                ciphertext: URL_SAFE_NO_PAD.decode(ciphertext).ok()?,
            };
            Some((secret, checksum))
        };
        match split() {
            Some((secret, sum)) if sum == checksum(trust_domain, spec, &secret) => Ok(Some(secret)),
            Some(_) => Err(
                "the entry was edited after its secret was sealed, or is for another trust domain",
            ),
            None => Err("`sealed-secret` is missing, or is not a sealed secret"),
        }
    }
}

/// Whether the connection needs a sealed secret. An account's tokens do not count: they are never
/// in a file, from which `apply` could replay them.
pub fn has_secret(spec: &v1::ConnectionSpec) -> bool {
    has_credential(spec) && !uses_assertions(spec) && !has_account(spec)
}

/// Whether gateways present an assertion to the connection's provider, instead of a secret.
pub fn uses_assertions(spec: &v1::ConnectionSpec) -> bool {
    Kind::of(spec).is_some_and(|kind| !kind.has_secret() && kind != Kind::Account)
}

/// An unkeyed checksum of a connection's entry. It detects accidental edits, not forgery.
fn checksum(trust_domain: &str, spec: &v1::ConnectionSpec, secret: &v1::SealedSecret) -> String {
    let digest = Sha256::new()
        .chain_update(spec.encode_length_delimited_to_vec())
        .chain_update(secret.encode_length_delimited_to_vec())
        .chain_update(trust_domain)
        .finalize();
    hex::encode(digest.get(..4).unwrap_or_default())
}

impl Upstream {
    fn message(&self, no_secret: bool) -> Result<v1::Upstream, String> {
        let (prefix, authority) = match self.host.strip_prefix(PLAIN_HTTP_PREFIX) {
            Some(host) if host.contains(':') => (PLAIN_HTTP_PREFIX, host.parse::<Authority>()),
            Some(host) => (PLAIN_HTTP_PREFIX, format!("{host}:80").parse()),
            None => ("", self.host.parse()),
        };
        let authority =
            authority.map_err(|why| format!("{why}, such as `api.example.com:8443`"))?;
        let credential = match (&self.header, &self.basic, &self.query) {
            (None, None, None) if no_secret => None,
            _ if no_secret => {
                return Err("with `no-secret`, omit `header`, `basic` and `query`".to_owned());
            }
            (Some(template), None, None) => Some(Credential::Header(header(template)?)),
            (None, Some(user), None) if user.contains(':') => {
                return Err(
                    "the user of Basic authentication must not contain `:`; the password is the \
                     secret"
                        .to_owned(),
                );
            }
            (None, Some(user), None) => Some(Credential::BasicUser(user.clone())),
            (None, None, Some(name)) if name.is_empty() || name.contains(['=', '&']) => {
                return Err("give only the name of the query parameter, such as `key`".to_owned());
            }
            (None, None, Some(name)) => Some(Credential::QueryParameter(name.clone())),
            _ => {
                return Err(format!(
                    "{authority} needs exactly one of `header`, `basic` and `query`"
                ));
            }
        };
        Ok(v1::Upstream {
            host: format!("{prefix}{}", authority.host()),
            port: authority.port().into(),
            credential,
        })
    }
}

fn header(template: &str) -> Result<v1::HeaderCredential, &'static str> {
    let split = || {
        let (name, value) = template.split_once(':')?;
        let prefix = value.trim().strip_suffix(SECRET)?;
        let is_text = prefix.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        let name = name.trim().parse::<HeaderName>().ok()?;
        (is_text && !prefix.contains(SECRET)).then(|| v1::HeaderCredential {
            name: name.as_str().to_owned(),
            prefix: prefix.to_owned(),
        })
    };
    split().ok_or(
        "a header must end in `{}` in place of the secret, as in 'X-Api-Key: {}' or \
         'Authorization: Bearer {}'",
    )
}

/// The name of the header that carries the secret, if a header does.
pub fn header_name(upstream: &v1::Upstream) -> Option<&str> {
    match &upstream.credential {
        Some(Credential::Header(header)) => Some(&header.name),
        _ => None,
    }
}

/// `host`, or `host:port` if the port is not 443. A plain HTTP server is `http://host:port`.
pub fn host_of(upstream: &v1::Upstream) -> String {
    match upstream.port {
        443 if !is_plain_http(upstream) => upstream.host.clone(),
        port => format!("{}:{port}", upstream.host),
    }
}

pub fn hosts_of(spec: &v1::ConnectionSpec) -> Vec<String> {
    let first_entries = secret_indexes(spec).filter(|(_, index)| *index == 0);
    first_entries.map(|(it, _)| host_of(it)).collect()
}

/// Where the secret goes in a request.
pub fn credential_of(upstream: &v1::Upstream) -> String {
    match &upstream.credential {
        Some(Credential::Header(it)) => format!("header {}: {}{SECRET}", it.name, it.prefix),
        Some(Credential::BasicUser(user)) if user.is_empty() => format!("basic {SECRET}"),
        Some(Credential::BasicUser(user)) => format!("basic {user}:{SECRET}"),
        Some(Credential::QueryParameter(name)) => format!("query {name}={SECRET}"),
        None => "no secret".to_owned(),
    }
}

/// Describes a connection for display: each host and how it receives the secret, then the non-empty
/// settings.
pub fn settings_of(spec: &v1::ConnectionSpec) -> Vec<String> {
    let upstreams = spec.upstreams.iter();
    let upstreams = upstreams.map(|it| format!("{} ({})", host_of(it), credential_of(it)));
    let settings = [
        ("api-kind", &api_kind(spec).to_string()),
        ("mcp-path", &spec.mcp_path),
        ("error-format", &spec.error_format),
        ("key-variables", &spec.key_variables.join(" ")),
        ("placeholder-prefix", &spec.placeholder_prefix),
        ("base-url-variable", &spec.base_url_variable),
        ("base-url-path", &spec.base_url_path),
    ];
    let settings = settings.iter().filter(|(_, value)| !value.is_empty());
    let settings = settings.map(|(name, value)| format!("{name} {value}"));
    let provider = spec.provider.iter().flat_map(provider_settings);
    upstreams.chain(settings).chain(provider).collect()
}

/// What to tell an operator whose change takes a connection out of budgets across all connections.
pub fn lost_coverage(
    previous: &v1::ConnectionSpec,
    next: &v1::ConnectionSpec,
) -> Option<&'static str> {
    (api_kind(previous).is_model_api() && !api_kind(next).is_model_api()).then_some(
        "it is then no longer a model API, so a budget across all connections covers it only if it has prices",
    )
}

/// A provider with the URL that receives the secret or the assertion, and then its settings.
fn provider_settings(provider: &v1::Provider) -> Vec<String> {
    let kind = match Settings::parse(provider) {
        Ok(settings) => format!("provider {} at {}", provider.kind, settings.token_url()),
        Err(_) => format!("provider {}", provider.kind),
    };
    let settings = provider.settings.iter();
    let settings = settings.map(|it| format!("{}={}", it.name, it.value));
    [kind].into_iter().chain(settings).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_entry_round_trips_through_toml_and_edits_fail_its_checksum() {
        let mut entry = presets().unwrap().remove("github").unwrap().connection;
        let spec = entry.spec("github").unwrap();
        let secret = v1::SealedSecret {
            key_id: "0123456789abcdef".to_owned(),
            ciphertext: vec![7; 60],
        };
        assert!(entry.secret("a.org", &spec).is_err());
        entry.set_secret("a.org", &spec, &secret);
        let text = toml::to_string(&entry).unwrap();
        let open = |text: &str, name, domain| {
            let entry: Definition = toml::from_str(text).unwrap();
            entry.secret(domain, &entry.spec(name).unwrap())
        };
        assert_eq!(open(&text, "github", "a.org"), Ok(Some(secret)));
        assert!(open(&text, "github", "b.org").is_err());
        assert!(open(&text, "renamed", "a.org").is_err());
        assert!(open(&text.replace("uploads.", "raw."), "github", "a.org").is_err());
    }

    #[test]
    fn a_header_template_must_end_with_the_secret_placeholder() {
        let parsed = header("Authorization:  Bearer {} ").unwrap();
        assert_eq!(
            (&*parsed.name, &*parsed.prefix),
            ("authorization", "Bearer ")
        );
        assert_eq!(header("X-Key:{}").unwrap().prefix, "");
        for bad in [
            "X-Key",
            "X-Key: sk-1",
            "X Key: {}",
            "X: {} a",
            "X: {}{}",
            "X: a\nb {}",
        ] {
            assert!(
                header(bad).unwrap_err().contains("'X-Api-Key: {}'"),
                "{bad}"
            );
        }
    }
}
