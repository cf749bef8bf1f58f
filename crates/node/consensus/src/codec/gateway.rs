//! Gateways and connections, in commands and in rows.

use chancery_authority::{
    Connection, ConnectionRecord, ConnectionSpec, GatewaySpec, Provider, ProviderSetting,
    Recording, SealedSecret, Upstream, UpstreamCredential,
};
use chancery_credential::Revision;
use chancery_wire::log::{self as pb, upstream::Credential};

use super::{
    Undecodable, account,
    raft::required,
    scalar::{bytes, parse, read_thumbprints, text, thumbprints},
};

pub(super) fn gateway_spec(spec: &GatewaySpec) -> pb::GatewaySpec {
    let GatewaySpec {
        name,
        keys,
        addresses,
    } = spec;
    pb::GatewaySpec {
        name: text(name),
        keys: thumbprints(keys),
        addresses: addresses.clone(),
    }
}

pub(super) fn read_gateway_spec(spec: &pb::GatewaySpec) -> Result<GatewaySpec, Undecodable> {
    Ok(GatewaySpec {
        name: parse("a gateway's name", &spec.name)?,
        keys: read_thumbprints(&spec.keys)?,
        addresses: spec.addresses.clone(),
    })
}

pub(super) fn put_connection(
    connection: &Connection,
    replaces: Option<Revision>,
) -> pb::PutConnection {
    let Connection { spec, secret } = connection;
    pb::PutConnection {
        spec: Some(connection_spec(spec)),
        secret: secret.as_ref().map(sealed_secret),
        replaces: replaces.map(|revision| revision.0),
    }
}

pub(super) fn read_connection(
    spec: Option<&pb::ConnectionSpec>,
    secret: Option<&pb::SealedSecret>,
) -> Result<Connection, Undecodable> {
    let spec = required(spec, "connection.spec")?;
    let upstreams = spec.upstreams.iter().map(read_upstream);
    let api_kind = spec
        .api_kind
        .as_ref()
        .map(|name| parse("an API kind", name));
    Ok(Connection {
        spec: ConnectionSpec {
            name: parse("a connection's name", &spec.name)?,
            upstreams: upstreams.collect::<Result<_, _>>()?,
            mcp_path: spec.mcp_path.clone(),
            error_format: spec.error_format.clone(),
            key_variables: spec.key_variables.clone(),
            placeholder_prefix: spec.placeholder_prefix.clone(),
            base_url_variable: spec.base_url_variable.clone(),
            base_url_path: spec.base_url_path.clone(),
            provider: spec.provider.clone().map(read_provider),
            api_kind: api_kind.transpose()?,
        },
        secret: secret.map(read_sealed_secret),
    })
}

/// The default is left out, so that older rows keep their encoding.
pub(super) fn recording(settings: Recording) -> Option<pb::Recording> {
    let Recording {
        resources,
        paths,
        required,
    } = settings;
    (settings != Recording::default()).then_some(pb::Recording {
        resources,
        paths,
        required,
    })
}

pub(super) fn read_recording(message: Option<pb::Recording>) -> Recording {
    let pb::Recording {
        resources,
        paths,
        required,
    } = message.unwrap_or_default();
    Recording {
        resources,
        paths,
        required,
    }
}

pub(super) fn connection_row(record: &ConnectionRecord) -> pb::Connection {
    let ConnectionRecord {
        name,
        current,
        created_at,
        changed_at,
        routes,
        account,
        recording: settings,
        requires_provider_grants,
    } = record;
    pb::Connection {
        recording: recording(*settings),
        requires_provider_grants: *requires_provider_grants,
        routes: routes.to_string(),
        account: account.as_ref().map(account::row).map(Box::new),
        name: text(name),
        created_at: created_at.0,
        changed_at: changed_at.0,
        spec: current.as_ref().map(|it| connection_spec(&it.spec)),
        secret: current
            .as_ref()
            .and_then(|it| it.secret.as_ref().map(sealed_secret)),
    }
}

pub(super) fn read_connection_row(row: &pb::Connection) -> Result<ConnectionRecord, Undecodable> {
    Ok(ConnectionRecord {
        recording: read_recording(row.recording),
        requires_provider_grants: row.requires_provider_grants,
        routes: row.routes.as_str().into(),
        account: row.account.as_deref().map(account::read_row).transpose()?,
        name: parse("a connection's name", &row.name)?,
        current: match (row.spec.as_ref(), row.secret.as_ref()) {
            (None, None) => None,
            (spec, secret) => Some(read_connection(spec, secret)?),
        },
        created_at: Revision(row.created_at),
        changed_at: Revision(row.changed_at),
    })
}

pub(super) fn connection_spec(spec: &ConnectionSpec) -> pb::ConnectionSpec {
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
    } = spec.clone();
    pb::ConnectionSpec {
        name: text(&name),
        upstreams: upstreams.into_iter().map(upstream).collect(),
        mcp_path,
        error_format,
        key_variables,
        placeholder_prefix,
        base_url_variable,
        base_url_path,
        provider: provider.map(provider_message),
        api_kind: api_kind.as_ref().map(text),
    }
}

fn provider_message(Provider { kind, settings }: Provider) -> pb::Provider {
    let setting = |ProviderSetting { name, value }| pb::provider::Setting { name, value };
    let settings = settings.into_iter().map(setting).collect();
    pb::Provider { kind, settings }
}

fn read_provider(pb::Provider { kind, settings }: pb::Provider) -> Provider {
    let setting = |pb::provider::Setting { name, value }| ProviderSetting { name, value };
    let settings = settings.into_iter().map(setting).collect();
    Provider { kind, settings }
}

pub(super) fn read_sealed_secret(secret: &pb::SealedSecret) -> SealedSecret {
    SealedSecret {
        key_id: secret.key_id.clone(),
        ciphertext: secret.ciphertext.as_ref().into(),
    }
}

pub(super) fn sealed_secret(secret: &SealedSecret) -> pb::SealedSecret {
    let SealedSecret { key_id, ciphertext } = secret;
    pb::SealedSecret {
        key_id: key_id.clone(),
        ciphertext: bytes(ciphertext),
    }
}

fn upstream(upstream: Upstream) -> pb::Upstream {
    let Upstream {
        host,
        port,
        credential,
    } = upstream;
    pb::Upstream {
        host,
        port: port.into(),
        credential: Some(match credential {
            UpstreamCredential::Header { name, prefix } => {
                Credential::Header(pb::upstream::Header { name, prefix })
            }
            UpstreamCredential::BasicUser(user) => Credential::BasicUser(user),
            UpstreamCredential::QueryParameter(name) => Credential::QueryParameter(name),
            UpstreamCredential::Absent => Credential::Absent(pb::Nothing {}),
        }),
    }
}

fn read_upstream(upstream: &pb::Upstream) -> Result<Upstream, Undecodable> {
    Ok(Upstream {
        host: upstream.host.clone(),
        port: u16::try_from(upstream.port).map_err(|error| Undecodable::Invalid {
            what: "an upstream's port",
            reason: error.to_string(),
        })?,
        credential: match upstream.credential.clone() {
            Some(Credential::Header(pb::upstream::Header { name, prefix })) => {
                UpstreamCredential::Header { name, prefix }
            }
            Some(Credential::BasicUser(user)) => UpstreamCredential::BasicUser(user),
            Some(Credential::QueryParameter(name)) => UpstreamCredential::QueryParameter(name),
            Some(Credential::Absent(_)) => UpstreamCredential::Absent,
            None => return Err(Undecodable::Unknown("an upstream's credential")),
        },
    })
}

#[cfg(test)]
pub(super) mod samples {
    use chancery_credential::ConnectionName;
    use proptest::{collection::vec, option, prelude::*};

    use super::*;
    use crate::codec::samples::{principal_name, revision, text, thumbprint};

    pub(in crate::codec) fn gateway_spec() -> impl Strategy<Value = GatewaySpec> {
        let fields = (principal_name(), vec(thumbprint(), 0..3), vec(text(), 0..3));
        fields.prop_map(|(name, keys, addresses)| GatewaySpec {
            name,
            keys,
            addresses,
        })
    }

    pub(in crate::codec) fn connection_name() -> impl Strategy<Value = ConnectionName> {
        "[a-z][a-z0-9-]{0,8}".prop_map(|name| name.parse().unwrap())
    }

    fn upstream() -> impl Strategy<Value = Upstream> {
        let credential = prop_oneof![
            (text(), text()).prop_map(|(name, prefix)| UpstreamCredential::Header { name, prefix }),
            text().prop_map(UpstreamCredential::BasicUser),
            text().prop_map(UpstreamCredential::QueryParameter),
            Just(UpstreamCredential::Absent),
        ];
        (text(), any::<u16>(), credential).prop_map(|(host, port, credential)| Upstream {
            host,
            port,
            credential,
        })
    }

    pub(in crate::codec) fn connection() -> impl Strategy<Value = Connection> {
        let lists = (vec(upstream(), 0..4), vec(text(), 0..3));
        let texts = (text(), text(), text(), text(), text());
        let secret = option::of((text(), vec(any::<u8>(), 0..80)));
        let setting = (text(), text()).prop_map(|(name, value)| ProviderSetting { name, value });
        let provider = (text(), vec(setting, 0..3));
        let provider =
            option::of(provider.prop_map(|(kind, settings)| Provider { kind, settings }));
        let kind = option::of(proptest::sample::select(
            &chancery_credential::ApiKind::ALL[..],
        ));
        (connection_name(), lists, texts, secret, provider, kind).prop_map(
            |(name, lists, texts, secret, provider, api_kind)| Connection {
                spec: ConnectionSpec {
                    name,
                    upstreams: lists.0,
                    mcp_path: texts.0,
                    error_format: texts.1,
                    key_variables: lists.1,
                    placeholder_prefix: texts.2,
                    base_url_variable: texts.3,
                    base_url_path: texts.4,
                    provider,
                    api_kind,
                },
                secret: secret.map(|(key_id, ciphertext)| SealedSecret {
                    key_id,
                    ciphertext: ciphertext.into(),
                }),
            },
        )
    }

    pub(in crate::codec) fn connection_record() -> impl Strategy<Value = ConnectionRecord> {
        let current = option::weighted(0.8, connection());
        (
            connection_name(),
            current,
            revision(),
            revision(),
            "[a-z]{0,3}",
            option::of(account::samples::account()),
        )
            .prop_map(|(name, current, created_at, changed_at, routes, account)| {
                ConnectionRecord {
                    account,
                    recording: chancery_authority::Recording {
                        resources: routes.len() > 1,
                        paths: routes.len() == 1,
                        required: routes.len() > 2,
                    },
                    requires_provider_grants: routes.len() > 3,
                    routes: routes.into(),
                    name,
                    current,
                    created_at,
                    changed_at,
                }
            })
    }
}
