//! The rules for a connection's fields. A field is refused, never normalized, because the secret is
//! sealed with it. Every node has to reach the same outcome, so changing a rule needs a new cluster
//! version. A rejection repeats no value, since a secret may have been put into the wrong field.

use std::net::Ipv4Addr;

use chancery_credential::ApiKind;

use super::{
    Connection, ConnectionSpec, MAX_CIPHERTEXT_BYTES, MAX_UPSTREAMS, Provider, SealedSecret,
    Upstream, UpstreamCredential,
};
use crate::command::rejection::{Reason, Rejection};

const MAX_KEY_VARIABLES: usize = 8;
const MAX_PROVIDER_SETTINGS: usize = 16;
const MAX_SETTING_BYTES: usize = 1_024;
const ERROR_FORMATS: [&str; 7] = [
    "",
    "openai",
    "anthropic",
    "gemini",
    "github",
    "slack",
    "aws",
];
/// The suffixes allowed for key variable names, so that a placeholder key cannot replace a variable
/// such as `PATH`.
const KEY_SUFFIXES: [&str; 4] = ["_KEY", "_TOKEN", "_SECRET", "_PASSWORD"];
/// The only key variable without one of the [`KEY_SUFFIXES`].
const BEDROCK_KEY_VARIABLE: &str = "AWS_BEARER_TOKEN_BEDROCK";
/// Headers that route or frame a request, or that apply to one hop (RFC 9110 §7.6.1).
const RESERVED_HEADERS: [&str; 9] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];
const RESERVED_HEADER_PREFIXES: [&str; 2] = ["chancery-", "proxy-"];
const PATH_RULE: &str = "must begin with one `/`, and have at most 256 letters, digits and \
                         characters from `/-._~:@+=,`, without a `.` or `..` segment";

impl Connection {
    /// Checks every field. The first broken rule is the outcome.
    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let Self {
            spec:
                ConnectionSpec {
                    name: _,
                    upstreams,
                    mcp_path,
                    error_format,
                    key_variables,
                    placeholder_prefix,
                    base_url_variable,
                    base_url_path,
                    provider,
                    api_kind,
                },
            secret,
        } = self;
        check_upstreams(upstreams)?;
        let split = mcp_path.split_once('?').filter(|it| !it.0.is_empty());
        let path = split.map_or(mcp_path.as_str(), |it| it.0);
        require(is_path(path), format_args!("the MCP path {PATH_RULE}"))?;
        require(
            split.is_none_or(|it| !it.1.is_empty() && is_made_of(mcp_path, 256, "?/-._~:@+=,&%*")),
            "the MCP path and its query must have at most 256 letters, digits and characters from \
             `?/-._~:@+=,&%*`, and the query must not be empty",
        )?;
        require(
            ERROR_FORMATS.contains(&error_format.as_str()),
            "the error format must be `openai`, `anthropic`, `gemini`, `github`, `slack`, `aws` or empty",
        )?;
        require(
            key_variables.len() <= MAX_KEY_VARIABLES && are_distinct(key_variables.iter()),
            "it can have at most 8 key variables, all different",
        )?;
        require(
            (key_variables.iter())
                .all(|it| is_variable(it, &KEY_SUFFIXES) || it == BEDROCK_KEY_VARIABLE),
            "a key variable must have at most 64 letters, digits and underscores, end in `_KEY`, \
             `_TOKEN`, `_SECRET` or `_PASSWORD`, and begin with neither a digit nor `CHANCERY_`",
        )?;
        require(
            is_made_of(placeholder_prefix, 32, "-_"),
            "the placeholder prefix must have at most 32 letters, digits, hyphens and underscores",
        )?;
        require(
            base_url_variable.is_empty() || is_variable(base_url_variable, &["_URL", "_ENDPOINT"]),
            "the base URL variable must have at most 64 letters, digits and underscores, end in \
             `_URL` or `_ENDPOINT`, and begin with neither a digit nor `CHANCERY_`",
        )?;
        let is_base_path = is_path(base_url_path) || base_url_path == mcp_path;
        require(is_base_path, format_args!("the base URL path {PATH_RULE}"))?;
        provider.iter().try_for_each(check_provider)?;
        if let Some(kind) = *api_kind {
            require(
                mcp_path.is_empty() != (kind == ApiKind::Mcp),
                "its API kind must be `mcp` if it has an MCP path, and only then",
            )?;
            require(
                matches!(kind, ApiKind::Aws | ApiKind::Bedrock)
                    || provider
                        .as_ref()
                        .is_none_or(|provider| provider.kind != "aws"),
                "with the provider `aws`, its API kind must be `aws` or `bedrock`",
            )?;
        }
        require(
            provider.is_none() || !has_repeated_server(upstreams),
            "a provider's credential goes into only one header",
        )?;
        let is_absent = |it: &Upstream| it.credential == UpstreamCredential::Absent;
        if upstreams.iter().any(is_absent) {
            return require(
                secret.is_none() && provider.is_none() && upstreams.iter().all(is_absent),
                "every upstream must say where the credential goes, unless there is none",
            );
        }
        match secret {
            Some(secret) => check_secret(secret),
            None => require(provider.is_some(), "it must have a secret or a provider"),
        }
    }
}

pub(super) fn check_secret(
    SealedSecret { key_id, ciphertext }: &SealedSecret,
) -> Result<(), Rejection> {
    let is_hex = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    require(
        key_id.len() == 16 && key_id.bytes().all(is_hex),
        "the sealing key's id must have 16 lower-case hex digits",
    )?;
    require(
        (1..=MAX_CIPHERTEXT_BYTES).contains(&ciphertext.len()),
        "the sealed secret must have 1 to 16384 bytes",
    )
}

fn check_provider(Provider { kind, settings }: &Provider) -> Result<(), Rejection> {
    let is_name = |name: &str| !name.is_empty() && is_made_of(name, 32, "-") && is_lower_case(name);
    require(
        is_name(kind) && settings.iter().all(|it| is_name(&it.name)),
        "the provider's kind and the names of its settings must have 1 to 32 lower-case letters, \
         digits and hyphens",
    )?;
    require(
        settings.len() <= MAX_PROVIDER_SETTINGS && settings.is_sorted_by(|a, b| a.name < b.name),
        "the provider can have at most 16 settings, with different names in ascending order",
    )?;
    let is_value = |value: &str| {
        (1..=MAX_SETTING_BYTES).contains(&value.len())
            && value.bytes().all(|byte| matches!(byte, b' '..=b'~'))
    };
    require(
        settings.iter().all(|it| is_value(&it.value)),
        "a setting of the provider must have 1 to 1024 printable ASCII characters",
    )
}

fn require(holds: bool, rule: impl std::fmt::Display) -> Result<(), Rejection> {
    match holds {
        true => Ok(()),
        false => Err(Rejection::new(Reason::ConnectionInvalid, rule)),
    }
}

fn check_upstreams(upstreams: &[Upstream]) -> Result<(), Rejection> {
    require(
        (1..=MAX_UPSTREAMS).contains(&upstreams.len()),
        "it must have 1 to 16 upstreams",
    )?;
    for (number, upstream) in (1..).zip(upstreams) {
        if let Some(rule) = broken_rule(upstream) {
            require(false, format_args!("in upstream {number}, {rule}"))?;
        }
    }
    for (index, one) in upstreams.iter().enumerate() {
        for other in upstreams.iter().take(index) {
            require(
                (one.host_name(), one.port) != (other.host_name(), other.port)
                    || one.host == other.host && are_different_headers(one, other),
                "two upstreams have the same host and port",
            )?;
        }
    }
    Ok(())
}

fn are_different_headers(one: &Upstream, other: &Upstream) -> bool {
    use UpstreamCredential::Header;
    match (&one.credential, &other.credential) {
        (Header { name: one, .. }, Header { name: other, .. }) => one != other,
        _ => false,
    }
}

/// Whether a server has several entries, one for each secret header.
fn has_repeated_server(upstreams: &[Upstream]) -> bool {
    !are_distinct(upstreams.iter().map(|it| (&it.host, it.port)))
}

fn broken_rule(upstream: &Upstream) -> Option<&'static str> {
    let Upstream {
        host: _,
        port,
        credential,
    } = upstream;
    if !is_host(upstream.host_name()) {
        return Some(
            "the host must be an IPv4 address, or a DNS name in lower case without a wildcard or a \
             trailing dot",
        );
    }
    if *port == 0 {
        return Some("the port must not be 0");
    }
    match credential {
        UpstreamCredential::Absent => None,
        UpstreamCredential::Header { name, .. } if !is_header_name(name) => Some(
            "the header's name must have 1 to 64 lower-case letters, digits and characters from \
             `-_.`",
        ),
        UpstreamCredential::Header { name, .. } if is_reserved_header(name) => {
            Some("the header is reserved for HTTP or for Chancery, and cannot carry a secret")
        }
        UpstreamCredential::Header { prefix, .. } => {
            (!is_printable(prefix) || prefix.starts_with(' ')).then_some(
                "the header's prefix must have at most 128 printable ASCII characters, and not \
                 begin with a space",
            )
        }
        UpstreamCredential::BasicUser(user) => (!is_printable(user) || user.contains(':'))
            .then_some(
                "the user name must have at most 128 printable ASCII characters, and no `:`",
            ),
        UpstreamCredential::QueryParameter(name) => {
            (name.is_empty() || !is_made_of(name, 64, "-._~")).then_some(
                "the query parameter's name must have 1 to 64 letters, digits and characters from \
                 `-._~`",
            )
        }
    }
}

/// Whether `host` is a canonical DNS name or IPv4 address, which a gateway cannot interpret as
/// another host.
pub(super) fn is_host(host: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && is_made_of(label, 63, "-");
    // Resolvers read `0x7f.1` and `2130706433` as addresses.
    let last = host.rsplit('.').next().unwrap_or_default();
    match last.starts_with("0x") || last.bytes().all(|byte| byte.is_ascii_digit()) {
        true => host.parse::<Ipv4Addr>().is_ok(),
        false => host.len() <= 253 && is_lower_case(host) && host.split('.').all(is_label),
    }
}

fn is_header_name(name: &str) -> bool {
    !name.is_empty() && is_made_of(name, 64, "-_.") && is_lower_case(name)
}

fn is_reserved_header(name: &str) -> bool {
    RESERVED_HEADERS.contains(&name)
        || (RESERVED_HEADER_PREFIXES.iter()).any(|prefix| name.starts_with(prefix))
}

/// Whether `path` is a plain absolute URL path. An empty string means unset, and is accepted.
fn is_path(path: &str) -> bool {
    let is_dots = |segment: &str| !segment.is_empty() && segment.bytes().all(|byte| byte == b'.');
    (path.is_empty() || path.starts_with('/') && !path.starts_with("//"))
        && is_made_of(path, 256, "/-._~:@+=,")
        && !path.split('/').any(is_dots)
}

fn is_variable(name: &str, suffixes: &[&str]) -> bool {
    is_made_of(name, 64, "_")
        && !name.starts_with(|first: char| first.is_ascii_digit())
        && !name.starts_with("CHANCERY_")
        && suffixes.iter().any(|suffix| name.ends_with(suffix))
}

/// Whether `text` has at most `most` bytes and contains only ASCII letters, digits and characters
/// from `others`.
fn is_made_of(text: &str, most: usize, others: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || others.contains(it);
    text.len() <= most && text.chars().all(is_allowed)
}

fn is_lower_case(text: &str) -> bool {
    !text.bytes().any(|byte| byte.is_ascii_uppercase())
}

fn is_printable(text: &str) -> bool {
    text.len() <= 128 && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

fn are_distinct<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
    let mut seen = std::collections::BTreeSet::new();
    items.all(|item| seen.insert(item))
}
