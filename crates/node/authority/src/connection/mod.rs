//! Connections: outside APIs, each with a secret that only gateways can open, or a provider. As in
//! [`agent`](crate::agent), each function destructures all fields.
//!
//! `gateway` has the gateways' registrations, and `checks` validates a connection's fields.

pub(crate) mod account;
mod account_transitions;
mod checks;
pub(crate) mod gateway;
pub(crate) mod provider_policy;
pub(crate) mod recording;
mod routes;
mod transitions;

use std::fmt;
use std::sync::Arc;

use chancery_credential::{ApiKind, ConnectionName, Grant, Revision};
use sha2::{Digest as _, Sha256};

use crate::command::details::Details;
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::validate::{Broken, ensure};

/// Maximum number of connections at a time. All of them fit into one gRPC message.
pub const MAX_CONNECTIONS: usize = 256;
/// Maximum number of connections ever created. A removed connection keeps a row, so that its name
/// is not reused.
pub const MAX_CONNECTION_NAMES: usize = 16_384;
/// Maximum number of servers of a connection.
pub const MAX_UPSTREAMS: usize = 16;
/// Longest sealed secret, in bytes.
pub const MAX_CIPHERTEXT_BYTES: usize = 16 * 1_024;

/// An outside API. The secret is sealed with these fields as associated data, so they are stored
/// exactly as they were given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionSpec {
    /// The connection's name, which is never reused.
    pub name: ConnectionName,
    /// The 1 to 16 servers that receive the secret. A server has an entry for each secret header.
    pub upstreams: Vec<Upstream>,
    /// The path and query of the MCP endpoint; empty for an HTTP API.
    pub mcp_path: String,
    /// The API whose error format the gateway imitates in refusals; empty for plain JSON.
    pub error_format: String,
    /// The environment variables that get a placeholder key.
    pub key_variables: Vec<String>,
    /// How a placeholder key begins.
    pub placeholder_prefix: String,
    /// The environment variable that gets a local base URL; may be empty.
    pub base_url_variable: String,
    /// The path that the base URL ends in; may be empty.
    pub base_url_path: String,
    /// Where gateways get short-lived credentials; `None`: they attach the secret itself.
    pub provider: Option<Provider>,
    /// The kind of API, if the other fields do not imply it. Read it with [`Self::kind`].
    pub api_kind: Option<ApiKind>,
}

/// A source of short-lived credentials. Only gateways know the kinds and their settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provider {
    /// The kind of provider: 1 to 32 lower-case letters, digits and hyphens. It cannot be changed.
    pub kind: String,
    /// The provider's non-secret settings, sorted by their unique names. At most 16.
    pub settings: Vec<ProviderSetting>,
}

/// A setting of a provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProviderSetting {
    /// The setting's name: 1 to 32 lower-case letters, digits and hyphens.
    pub name: String,
    /// The setting's value: 1 to 1,024 printable ASCII characters.
    pub value: String,
}

/// A server of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// A DNS name in lower case without a trailing dot, or an IPv4 address. The prefix `http://`
    /// selects plain HTTP.
    pub host: String,
    /// The server's port. Never 0.
    pub port: u16,
    /// Where the secret goes in a request.
    pub credential: UpstreamCredential,
}

/// Where a gateway puts the secret in a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpstreamCredential {
    /// In a header.
    Header {
        /// The header's name, in lower case.
        name: String,
        /// The text before the secret.
        prefix: String,
    },
    /// As the password of HTTP Basic authentication, with this user name.
    BasicUser(String),
    /// In the query parameter with this name.
    QueryParameter(String),
    /// Nowhere: the connection has neither a secret nor a provider.
    Absent,
}

/// A secret that only gateways can open.
#[derive(Clone, PartialEq, Eq)]
pub struct SealedSecret {
    /// The id of the sealing key: 16 hex digits.
    pub key_id: String,
    /// The encrypted secret, at most 16 KiB. Empty in the audit log.
    pub ciphertext: Arc<[u8]>,
}

/// An outside API with its sealed secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The outside API's name, upstream servers and other non-secret settings.
    pub spec: ConnectionSpec,
    /// Its secret, unless neither its provider nor its servers need one.
    pub secret: Option<SealedSecret>,
}

/// A connection that exists or existed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionRecord {
    /// The primary key.
    pub name: ConnectionName,
    /// The connection, which has the same name; `None` once it is removed.
    pub current: Option<Connection>,
    /// The revision that created the connection. Never after the revision that new tokens are
    /// minted with.
    pub created_at: Revision,
    /// The revision of the last change. Not before `created_at`, and never after the applied
    /// revision.
    pub changed_at: Revision,
    /// The route file, or empty. The secret is not sealed to it.
    pub routes: Arc<str>,
    /// The OAuth account, if the connection has or had one.
    pub account: Option<account::Account>,
    /// What gateways record. The secret is not sealed to it.
    pub recording: recording::Recording,
    /// Whether gateways refuse a provider operation that no grant allows.
    pub requires_provider_grants: bool,
}

impl SealedSecret {
    /// The SHA-256 of the ciphertext.
    #[must_use]
    pub fn ciphertext_sha256(&self) -> [u8; 32] {
        Sha256::digest(&self.ciphertext).into()
    }
}

/// Omits the ciphertext.
impl fmt::Debug for SealedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SealedSecret")
            .field("key_id", &self.key_id)
            .finish_non_exhaustive()
    }
}

/// Formats as `api.example:443[header "authorization" after "Bearer "]`.
impl fmt::Display for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            host,
            port,
            credential,
        } = self;
        // The audit log also has rejected commands, whose texts can be anything.
        match checks::is_host(self.host_name()) {
            true => write!(f, "{host}:{port}")?,
            false => write!(f, "{host:?}:{port}")?,
        }
        match credential {
            UpstreamCredential::Header { name, prefix } if prefix.is_empty() => {
                write!(f, "[header {name:?}]")
            }
            UpstreamCredential::Header { name, prefix } => {
                write!(f, "[header {name:?} after {prefix:?}]")
            }
            UpstreamCredential::BasicUser(user) => write!(f, "[basic {user:?}]"),
            UpstreamCredential::QueryParameter(name) => write!(f, "[query {name:?}]"),
            UpstreamCredential::Absent => f.write_str("[no secret]"),
        }
    }
}

impl ConnectionSpec {
    /// The kind of API.
    #[must_use]
    pub fn kind(&self) -> ApiKind {
        self.api_kind.unwrap_or_else(|| {
            let provider = self
                .provider
                .as_ref()
                .map(|provider| provider.kind.as_str());
            let hosts = self.upstreams.iter().map(|upstream| upstream.host.as_str());
            ApiKind::implied_by(&self.mcp_path, &self.error_format, provider, hosts)
        })
    }

    /// The non-empty settings other than the name and the upstreams, as name-value pairs.
    pub(crate) fn options(&self) -> impl Iterator<Item = (&'static str, String)> {
        let Self {
            name: _,
            upstreams: _,
            mcp_path,
            error_format,
            key_variables,
            placeholder_prefix,
            base_url_variable,
            base_url_path,
            provider,
            api_kind,
        } = self;
        let single = [
            ("mcp-path", mcp_path),
            ("error-format", error_format),
            ("placeholder-prefix", placeholder_prefix),
            ("base-url-variable", base_url_variable),
            ("base-url-path", base_url_path),
        ];
        let variables = key_variables.iter().map(|it| ("key-variable", it));
        let texts =
            (single.into_iter().chain(variables)).map(|(name, value)| (name, value.clone()));
        let provider = provider.iter().flat_map(|Provider { kind, settings }| {
            let settings = settings.iter().map(|ProviderSetting { name, value }| {
                ("provider-setting", format!("{name}={value}"))
            });
            std::iter::once(("provider", kind.clone())).chain(settings)
        });
        let kind = api_kind.map(|kind| ("api-kind", kind.to_string()));
        texts
            .chain(kind)
            .chain(provider)
            .filter(|(_, value)| !value.is_empty())
    }
}

impl Connection {
    pub(crate) fn describe(&self, details: &mut Details) {
        for upstream in &self.spec.upstreams {
            details.field("upstream", upstream);
        }
        let key = (self.secret.iter()).map(|it| ("sealing-key", it.key_id.clone()));
        for (name, value) in self.spec.options().chain(key) {
            let value = details.word(value);
            details.field(name, value);
        }
    }

    fn encode(&self, out: &mut Canonical) {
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
        out.list(upstreams, |out, upstream| upstream.encode(out));
        out.text(mcp_path);
        out.text(error_format);
        out.list(key_variables, |out, variable| out.text(variable));
        out.text(placeholder_prefix);
        out.text(base_url_variable);
        out.text(base_url_path);
        // The marker cannot be taken for the next flag, and a connection without a kind keeps its digest.
        if let Some(kind) = api_kind {
            out.u8(2);
            out.text(kind.name());
        }
        out.flag(provider.is_some());
        if let Some(Provider { kind, settings }) = provider {
            out.text(kind);
            out.list(settings, |out, ProviderSetting { name, value }| {
                out.text(name);
                out.text(value);
            });
        }
        out.flag(secret.is_some());
        if let Some(SealedSecret { key_id, ciphertext }) = secret {
            out.text(key_id);
            out.bytes(ciphertext);
        }
    }
}

impl Upstream {
    /// The host without the prefix that selects plain HTTP.
    fn host_name(&self) -> &str {
        self.host.strip_prefix("http://").unwrap_or(&self.host)
    }

    fn encode(&self, out: &mut Canonical) {
        let Self {
            host,
            port,
            credential,
        } = self;
        out.text(host);
        out.u32((*port).into());
        match credential {
            UpstreamCredential::Header { name, prefix } => {
                out.u8(1);
                out.text(name);
                out.text(prefix);
            }
            UpstreamCredential::BasicUser(user) => {
                out.u8(2);
                out.text(user);
            }
            UpstreamCredential::QueryParameter(name) => {
                out.u8(3);
                out.text(name);
            }
            UpstreamCredential::Absent => out.u8(4),
        }
    }
}

impl ConnectionRecord {
    /// Whether tokens for the connection may be minted under a grant.
    #[must_use]
    pub fn is_opened_by(&self, grant: &Grant) -> bool {
        self.current.is_some() && grant.connection_name() == Some(self.name.as_str())
    }

    /// Writes the record's canonical bytes, for the digest of the state.
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            name,
            current,
            created_at,
            changed_at,
            routes,
            account,
            recording,
            requires_provider_grants,
        } = self;
        out.text(name.as_str());
        out.u64(created_at.0);
        out.u64(changed_at.0);
        out.flag(current.is_some());
        if let Some(connection) = current {
            connection.encode(out);
        }
        let has_settings =
            *recording != recording::Recording::default() || *requires_provider_grants;
        if !routes.is_empty() || account.is_some() || has_settings {
            out.text(routes);
        }
        if let Some(account) = account {
            account.encode(out);
        }
        if has_settings {
            let policy = if *requires_provider_grants {
                "+provider-grants"
            } else {
                ""
            };
            out.text(&format!("{recording}{policy}"));
        }
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        let is_valid = |it: &Connection| it.spec.name == self.name && it.check().is_ok();
        ensure(
            self.current.as_ref().is_none_or(is_valid)
                && self.routes.len() <= routes::MAX_ROUTES_BYTES
                && self.created_at <= state.view_revision()
                && (self.created_at..=state.revision()).contains(&self.changed_at),
            format_args!("the stored record of connection {} is invalid", self.name),
        )
    }
}

impl State {
    /// The record of a connection that exists or existed.
    #[must_use]
    pub fn connection(&self, name: &str) -> Option<&Arc<ConnectionRecord>> {
        self.tables.connections.get(name)
    }

    /// Every connection that is not removed, in order.
    pub fn connections(&self) -> impl Iterator<Item = &Arc<ConnectionRecord>> {
        (self.tables.connections.values()).filter(|it| it.current.is_some())
    }
}
