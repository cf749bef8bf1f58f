//! The kinds of providers of short-lived credentials, and their settings. The CLI checks settings
//! before it sends them, and a gateway checks them again before it uses them.

use std::collections::BTreeMap;

use aws_lc_rs::signature::RsaKeyPair;
use chancery_client::v1;
use http::HeaderName;
use rustls::pki_types::{PrivateKeyDer, pem::PemObject};

use crate::{Authority, Target};

/// The header in which the proxy tells a gateway for which `REGION/SERVICE` an AWS SDK has signed.
pub const AWS_SCOPE_HEADER: HeaderName = HeaderName::from_static("chancery-aws-scope");

/// A kind of provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// AWS STS, with `AssumeRoleWithWebIdentity`.
    Aws,
    /// Installation tokens of a GitHub App. The secret is the App's private key.
    GitHubApp,
    /// OAuth client credentials (RFC 6749 §4.4). The secret is the client secret.
    OAuth,
    /// An account at which a person has signed in. See [`crate::account`].
    Account,
    /// OpenAI's workload identity federation.
    OpenAi,
    /// Anthropic's workload identity federation.
    Anthropic,
}

/// A setting that a kind of provider accepts.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Its name. One that ends in `-url` takes an HTTPS URL.
    pub name: &'static str,
    /// Whether it must be set.
    pub is_required: bool,
    /// A description of the setting, for help and error messages.
    pub help: &'static str,
}

const fn required(name: &'static str, help: &'static str) -> Setting {
    Setting {
        name,
        is_required: true,
        help,
    }
}

const fn optional(name: &'static str, help: &'static str) -> Setting {
    Setting {
        name,
        is_required: false,
        help,
    }
}

const AWS: &[Setting] = &[
    required("role-arn", "the ARN of the IAM role that agents assume"),
    required(
        "region",
        "the region of the STS endpoint, such as us-east-1",
    ),
    optional(
        "session-policy",
        "an IAM policy, as JSON on one line, that narrows the role",
    ),
    optional(
        "token-url",
        "the STS endpoint; the default is the region's own",
    ),
];
const GITHUB_APP: &[Setting] = &[
    required("app-id", "the App's client ID or app ID"),
    required("installation-id", "the number of the App's installation"),
    required(
        "account",
        "the organization or user on which the App is installed",
    ),
    required(
        "permissions",
        "the most that a token may have, such as contents:write,issues:read",
    ),
    optional(
        "api-url",
        "the REST API; the default is https://api.github.com",
    ),
];
const OAUTH: &[Setting] = &[
    required("token-url", "the authorization server's token endpoint"),
    required("client-id", "the client's ID"),
    optional(
        "client-auth",
        "how the secret is sent: basic (the default) or post",
    ),
    optional("scope", "the scopes to request, separated by spaces"),
    optional("audience", "the `audience` parameter, which Auth0 requires"),
    optional("resource", "the `resource` parameter of RFC 8707"),
];
const ACCOUNT: &[Setting] = &[
    optional(
        "issuer-url",
        "the authorization server, whose metadata has the endpoints",
    ),
    required("authorization-url", "the authorization endpoint"),
    required("token-url", "the token endpoint"),
    optional("revocation-url", "the revocation endpoint (RFC 7009)"),
    optional(
        "registration-url",
        "the endpoint for registering a client (RFC 7591)",
    ),
    optional(
        "client-id",
        "your own client's ID; without it, a client is registered",
    ),
    optional(
        "client-auth",
        "if the client has a secret, how it is sent: basic or post",
    ),
    optional(
        "rotation",
        "never or grace: retry a failed refresh at once; strict: never resend a token",
    ),
    optional("refresh-scope", "true, if a refresh must repeat the scopes"),
    optional(
        "fatal-errors",
        "further error codes of a refresh that need a new sign-in",
    ),
    optional(
        "issuer-aliases",
        "other issuer URLs by which the server calls itself",
    ),
    optional(
        "scope-parameter",
        "the parameter that takes the scopes, if it is not `scope`",
    ),
    optional(
        "token-path",
        "the object in a token response that has the tokens, if they are nested",
    ),
    optional(
        "redirect-uri",
        "your client's redirect URI, such as http://localhost:8400/callback",
    ),
    optional("scope", "the scopes to request, separated by spaces"),
    optional("resource", "the `resource` parameter of RFC 8707"),
];
const OPENAI: &[Setting] = &[
    required(
        "identity-provider-id",
        "the ID of the workload identity provider at OpenAI",
    ),
    required("service-account-id", "the ID of the service account"),
    optional(
        "token-url",
        "the token endpoint; the default is https://auth.openai.com/oauth/token",
    ),
];
const ANTHROPIC: &[Setting] = &[
    required("federation-rule-id", "the ID of the federation rule"),
    required("organization-id", "the ID of the organization"),
    optional(
        "service-account-id",
        "the ID of the service account, which Anthropic requires",
    ),
    optional(
        "workspace-id",
        "the ID of the workspace, if the rule covers several",
    ),
    optional(
        "token-url",
        "the token endpoint; the default is https://api.anthropic.com/v1/oauth/token",
    ),
];

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 6] = [
        Self::Aws,
        Self::GitHubApp,
        Self::OAuth,
        Self::Account,
        Self::OpenAi,
        Self::Anthropic,
    ];

    /// The kind of a connection's provider, if it has one that this build knows.
    #[must_use]
    pub fn of(spec: &v1::ConnectionSpec) -> Option<Self> {
        Self::named(&spec.provider.as_ref()?.kind)
    }

    /// The kind with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Its name in the API.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Aws => "aws",
            Self::GitHubApp => "github-app",
            Self::OAuth => "oauth",
            Self::Account => "oauth-account",
            Self::OpenAi => "openai",
            Self::Anthropic => "anthropic",
        }
    }

    /// Whether its connections have a sealed secret. The others have an account, or present an
    /// assertion.
    #[must_use]
    pub const fn has_secret(self) -> bool {
        matches!(self, Self::GitHubApp | Self::OAuth)
    }

    /// The settings that it accepts.
    #[must_use]
    pub const fn settings(self) -> &'static [Setting] {
        match self {
            Self::Aws => AWS,
            Self::GitHubApp => GITHUB_APP,
            Self::OAuth => OAUTH,
            Self::Account => ACCOUNT,
            Self::OpenAi => OPENAI,
            Self::Anthropic => ANTHROPIC,
        }
    }
}

/// Why a provider's settings cannot be used, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidProvider(String);

/// A provider whose settings have been checked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Its kind.
    pub kind: Kind,
    values: BTreeMap<&'static str, String>,
}

impl Settings {
    /// Checks that the kind and every setting are known, and that the required ones are there.
    ///
    /// # Errors
    /// [`InvalidProvider`].
    pub fn parse(provider: &v1::Provider) -> Result<Self, InvalidProvider> {
        let name = &provider.kind;
        let kind = Kind::named(name).ok_or_else(|| {
            let kinds = Kind::ALL.map(Kind::name).join(", ");
            InvalidProvider(format!("{name:?} is not a provider: choose one of {kinds}"))
        })?;
        let mut values = BTreeMap::new();
        for given in &provider.settings {
            let known = kind.settings().iter().find(|it| it.name == given.name);
            let known = known.ok_or_else(|| {
                let names: Vec<_> = kind.settings().iter().map(|it| it.name).collect();
                let (given, names) = (&given.name, names.join(", "));
                InvalidProvider(format!(
                    "the provider {name} has no setting {given:?}: it has {names}"
                ))
            })?;
            check(known.name, &given.value)
                .map_err(|rule| InvalidProvider(format!("the setting {} {rule}", known.name)))?;
            if values.insert(known.name, given.value.clone()).is_some() {
                return Err(InvalidProvider(format!(
                    "the setting {} is given twice",
                    known.name
                )));
            }
        }
        let missing = kind.settings().iter();
        let missing = missing.filter(|it| it.is_required && !values.contains_key(it.name));
        let missing: Vec<_> = missing
            .map(|it| format!("{} ({})", it.name, it.help))
            .collect();
        match missing.is_empty() {
            true => Ok(Self { kind, values }),
            false => Err(InvalidProvider(format!(
                "the provider {name} needs {}",
                missing.join(" and ")
            ))),
        }
    }

    /// The value of a setting, if it is set.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// The URL from which credentials are fetched.
    #[must_use]
    pub fn token_url(&self) -> String {
        let get = |name| self.get(name).unwrap_or_default();
        match (self.kind, self.get("token-url")) {
            (Kind::GitHubApp, _) => {
                let api = self.get("api-url").unwrap_or("https://api.github.com");
                let (api, id) = (api.trim_end_matches('/'), get("installation-id"));
                format!("{api}/app/installations/{id}/access_tokens")
            }
            (_, Some(url)) => url.to_owned(),
            (Kind::Aws, None) => format!("https://sts.{}/", aws_domain(get("region"))),
            (Kind::OpenAi, None) => "https://auth.openai.com/oauth/token".to_owned(),
            (Kind::Anthropic, None) => "https://api.anthropic.com/v1/oauth/token".to_owned(),
            (Kind::OAuth | Kind::Account, None) => String::new(),
        }
    }
}

/// The region prefix and the domain of each AWS partition that does not use `amazonaws.com`.
const PARTITIONS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-isof-", "csp.hci.ic.gov"),
];

/// Whether a host is in the domain of an AWS partition.
#[must_use]
pub fn is_aws_host(host: &str) -> bool {
    let mut domains = PARTITIONS.iter().map(|it| it.1).chain(["amazonaws.com"]);
    domains.any(|domain| {
        host.strip_suffix(domain)
            .is_some_and(|it| it.ends_with('.'))
    })
}

/// The domain of an AWS region's endpoints, such as `cn-north-1.amazonaws.com.cn`.
#[must_use]
pub fn aws_domain(region: &str) -> String {
    let partition = PARTITIONS.iter().find(|it| region.starts_with(it.0));
    format!("{region}.{}", partition.map_or("amazonaws.com", |it| it.1))
}

/// Whether a text has the form of an AWS region's name.
#[must_use]
pub fn is_aws_region(text: &str) -> bool {
    check("region", text).is_ok()
}

/// Checks that a provider of this kind can use a secret.
///
/// # Errors
/// [`InvalidProvider`], which does not quote the secret.
pub fn check_secret(kind: Kind, secret: &[u8]) -> Result<(), InvalidProvider> {
    let name = kind.name();
    match kind {
        Kind::GitHubApp => rsa_key(secret).map(drop),
        Kind::OAuth if !secret.is_empty() => Ok(()),
        Kind::OAuth => Err(InvalidProvider(format!(
            "the provider {name} needs the client secret"
        ))),
        _ => Err(InvalidProvider(format!(
            "the provider {name} takes no secret"
        ))),
    }
}

/// Reads an RSA private key in PEM, as PKCS #1 or PKCS #8.
///
/// # Errors
/// [`InvalidProvider`], which does not quote the key.
pub fn rsa_key(pem: &[u8]) -> Result<RsaKeyPair, InvalidProvider> {
    let der = PrivateKeyDer::from_pem_slice(pem)
        .ok()
        .map(zeroize::Zeroizing::new);
    let key = match der.as_deref() {
        Some(PrivateKeyDer::Pkcs1(der)) => RsaKeyPair::from_der(der.secret_pkcs1_der()).ok(),
        Some(PrivateKeyDer::Pkcs8(der)) => RsaKeyPair::from_pkcs8(der.secret_pkcs8_der()).ok(),
        _ => None,
    };
    key.ok_or_else(|| {
        let message = "the secret is not an unencrypted RSA private key in PEM: use the .pem file \
                       from the GitHub App's settings, under Private keys";
        InvalidProvider(message.to_owned())
    })
}

/// Splits an HTTPS URL into its server and its path with the query.
#[must_use]
pub fn split_url(url: &str) -> Option<(Authority, &str)> {
    let rest = url.strip_prefix("https://")?;
    let (authority, target) = rest.find('/').map_or((rest, "/"), |at| rest.split_at(at));
    Target::parse(target).ok()?;
    Some((authority.parse().ok()?, target))
}

/// The names and levels in a list such as `contents:write,issues:read`.
#[must_use]
pub fn github_permissions(list: &str) -> Option<BTreeMap<&str, &str>> {
    let is_name = |name: &str| is_made_of(name, |it| it.is_ascii_lowercase() || it == b'_');
    (list.split(',').map(|it| it.trim().split_once(':')))
        .map(|pair| pair.filter(|(name, level)| is_name(name) && ["read", "write"].contains(level)))
        .collect()
}

fn is_made_of(text: &str, is_allowed: impl Fn(u8) -> bool) -> bool {
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// Validates a setting's value. The error states the requirement that the value violates.
fn check(name: &str, value: &str) -> Result<(), &'static str> {
    let is_label = || {
        is_made_of(value, |it| {
            it.is_ascii_alphanumeric() || b"-_".contains(&it)
        })
    };
    let is_number = |text| is_made_of(text, |it| it.is_ascii_digit());
    let (is_valid, rule) = match name {
        _ if value.len() > 1_024 || !is_made_of(value, |it| matches!(it, b' '..=b'~')) => {
            (false, "must have 1 to 1,024 printable ASCII characters")
        }
        "rotation" => (
            ["never", "grace", "strict"].contains(&value),
            "must be never, grace or strict, or be left out",
        ),
        "refresh-scope" => (value == "true", "must be true, or be left out"),
        "scope-parameter" => (is_label(), "must be the name of a query parameter"),
        "issuer-aliases" => (
            value.split(' ').all(|it| it.starts_with("https://")),
            "must be https:// URLs, separated by spaces",
        ),
        "fatal-errors" => (
            value.split(' ').all(chancery_oauth::is_error_code),
            "must be codes of lower-case letters and underscores, separated by spaces",
        ),
        "redirect-uri" => (
            crate::account::loopback_port(value).is_some() || split_url(value).is_some(),
            "must begin with http://localhost:PORT, http://127.0.0.1:PORT or https://, and have no fragment",
        ),
        _ if name.ends_with("-url") => (
            split_url(value).is_some(),
            "must be an https:// URL without a user name or a fragment",
        ),
        "role-arn" => (
            matches!(
                value.splitn(6, ':').collect::<Vec<_>>()[..],
                ["arn", _, "iam", "", account, role]
                    if account.len() == 12 && is_number(account) && role.starts_with("role/")
            ) && !value.contains(' '),
            "must look like arn:aws:iam::123456789012:role/agents",
        ),
        "region" => (
            is_label()
                && !value.contains(char::is_uppercase)
                && value.rsplit_once('-').is_some_and(|(_, it)| is_number(it)),
            "must look like us-east-1",
        ),
        "session-policy" => (
            serde_json::from_str::<serde_json::Value>(value)
                .is_ok_and(|it| it.get("Statement").is_some()),
            "must be an IAM policy in JSON",
        ),
        "account" => (is_label(), "must consist of letters, digits and hyphens"),
        "installation-id" => (is_number(value), "must be a number"),
        "permissions" => (
            github_permissions(value).is_some(),
            "must look like contents:write,issues:read",
        ),
        "client-auth" => (["basic", "post"].contains(&value), "must be basic or post"),
        _ => (true, ""),
    };
    is_valid.then_some(()).ok_or(rule)
}

#[cfg(test)]
mod tests;
