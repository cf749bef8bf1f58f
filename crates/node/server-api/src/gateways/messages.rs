//! Converts gateways and connections to and from the API. A `ConnectionSpec` has to encode to the same
//! bytes after the round trip, because it is the associated data of its sealed secret.

use chancery_authority::{
    Connection, ConnectionRecord, ConnectionSpec, Provider, ProviderSetting, SealedSecret,
    ServiceRecord, State, Upstream, UpstreamCredential,
};
use chancery_server_replica::parse;
use chancery_wire::v1::{self, upstream::Credential};
use tonic::Status;

/// Parses a connection and its sealed secret. Most values are validated later, by the state
/// machine.
pub(crate) fn read_connection(
    spec: Option<v1::ConnectionSpec>,
    secret: Option<v1::SealedSecret>,
) -> Result<Connection, Status> {
    let v1::ConnectionSpec {
        name,
        upstreams,
        mcp_path,
        error_format,
        key_variables,
        placeholder_prefix,
        base_url_variable,
        base_url_path,
        provider,
        api_kind,
    } = parse::required("spec", spec)?;
    let upstreams = upstreams.into_iter().map(read_upstream);
    Ok(Connection {
        spec: ConnectionSpec {
            name: parse::field("spec.name", &name)?,
            upstreams: upstreams.collect::<Result<_, _>>()?,
            mcp_path,
            error_format,
            key_variables,
            placeholder_prefix,
            base_url_variable,
            base_url_path,
            provider: provider.map(read_provider),
            api_kind: api_kind
                .map(|name| parse::field("spec.api_kind", &name))
                .transpose()?,
        },
        secret: secret.map(|v1::SealedSecret { key_id, ciphertext }| SealedSecret {
            key_id,
            ciphertext: ciphertext.into(),
        }),
    })
}

fn read_provider(v1::Provider { kind, settings }: v1::Provider) -> Provider {
    let setting = |v1::ProviderSetting { name, value }| ProviderSetting { name, value };
    let settings = settings.into_iter().map(setting).collect();
    Provider { kind, settings }
}

fn read_upstream(upstream: v1::Upstream) -> Result<Upstream, Status> {
    let v1::Upstream {
        host,
        port,
        credential,
    } = upstream;
    Ok(Upstream {
        host,
        port: u16::try_from(port)
            .map_err(|_| parse::invalid("spec.upstreams.port", "expected 1 to 65535"))?,
        credential: match credential {
            Some(Credential::Header(v1::HeaderCredential { name, prefix })) => {
                UpstreamCredential::Header { name, prefix }
            }
            Some(Credential::BasicUser(user)) => UpstreamCredential::BasicUser(user),
            Some(Credential::QueryParameter(name)) => UpstreamCredential::QueryParameter(name),
            None => UpstreamCredential::Absent,
        },
    })
}

/// A connection without its ciphertext; `None` if it was removed.
pub(super) fn connection_message(record: &ConnectionRecord) -> Option<v1::Connection> {
    let Connection { spec, secret } = record.current.as_ref()?;
    Some(v1::Connection {
        spec: Some(spec_message(spec.clone())),
        secret: secret.as_ref().map(|secret| v1::SealedSecret {
            key_id: secret.key_id.clone(),
            ciphertext: Vec::new(),
        }),
        ciphertext_sha256: (secret.as_ref())
            .map_or_else(Vec::new, |it| it.ciphertext_sha256().to_vec()),
        created_revision: record.created_at.0,
        changed_revision: record.changed_at.0,
    })
}

/// Like [`connection_message`], with the ciphertext, for a gateway.
pub(super) fn connection_with_ciphertext(record: &ConnectionRecord) -> Option<v1::Connection> {
    let mut message = connection_message(record)?;
    if let (Some(sent), Some(stored)) = (&mut message.secret, &record.current.as_ref()?.secret) {
        sent.ciphertext = stored.ciphertext.to_vec();
    }
    Some(message)
}

pub(super) fn spec_message(spec: ConnectionSpec) -> v1::ConnectionSpec {
    let ConnectionSpec {
        name,
        upstreams,
        mcp_path,
        error_format,
        key_variables,
        placeholder_prefix,
        base_url_variable,
        base_url_path,
        provider,
        api_kind,
    } = spec;
    v1::ConnectionSpec {
        name: name.to_string(),
        upstreams: upstreams.into_iter().map(upstream_message).collect(),
        mcp_path,
        error_format,
        key_variables,
        placeholder_prefix,
        base_url_variable,
        base_url_path,
        provider: provider.map(provider_message),
        api_kind: api_kind.map(|kind| kind.to_string()),
    }
}

fn provider_message(Provider { kind, settings }: Provider) -> v1::Provider {
    let setting = |ProviderSetting { name, value }| v1::ProviderSetting { name, value };
    let settings = settings.into_iter().map(setting).collect();
    v1::Provider { kind, settings }
}

fn upstream_message(upstream: Upstream) -> v1::Upstream {
    let Upstream {
        host,
        port,
        credential,
    } = upstream;
    v1::Upstream {
        host,
        port: port.into(),
        credential: match credential {
            UpstreamCredential::Header { name, prefix } => {
                Some(Credential::Header(v1::HeaderCredential { name, prefix }))
            }
            UpstreamCredential::BasicUser(user) => Some(Credential::BasicUser(user)),
            UpstreamCredential::QueryParameter(name) => Some(Credential::QueryParameter(name)),
            UpstreamCredential::Absent => None,
        },
    }
}

pub(super) fn gateway_message(record: &ServiceRecord) -> v1::Gateway {
    v1::Gateway {
        name: record.name.to_string(),
        key_thumbprints: record.keys.iter().map(ToString::to_string).collect(),
        addresses: record.addresses().to_vec(),
    }
}

pub(super) fn trust_domain(state: &State) -> String {
    let settings = state.settings();
    settings.map_or_else(String::new, |it| it.trust_domain.to_string())
}
