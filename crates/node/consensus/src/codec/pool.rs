//! Converts replica pools and their commands to and from protobuf.

use chancery_authority::{PoolChange, PoolJoin, PoolRecord, PoolSecret, Pooled, SecretChange};
use chancery_wire::log::{self as pb, pool_change::Secret};

use super::{
    Undecodable,
    raft::required,
    scalar::{
        bytes, invalid, parse, parse_all, read_peer_key, read_thumbprint, read_thumbprints, text,
        texts, thumbprints,
    },
};

fn secret(secret: &PoolSecret) -> pb::PoolSecret {
    let PoolSecret {
        key,
        chain,
        root,
        is_exposed,
        first_node,
    } = secret;
    pb::PoolSecret {
        key: bytes(key.as_bytes()),
        chain: chain.clone(),
        root: bytes(root.as_bytes()),
        is_exposed: *is_exposed,
        first_node: *first_node,
    }
}

fn read_secret(secret: &pb::PoolSecret) -> Result<PoolSecret, Undecodable> {
    Ok(PoolSecret {
        key: read_thumbprint(&secret.key)?,
        chain: secret.chain.clone(),
        root: read_thumbprint(&secret.root)?,
        is_exposed: secret.is_exposed,
        first_node: secret.first_node,
    })
}

pub(super) fn pooled(Pooled { name, secret }: &Pooled) -> pb::Pooled {
    pb::Pooled {
        name: text(name),
        secret: bytes(secret.as_bytes()),
    }
}

pub(super) fn read_pooled(pooled: &pb::Pooled) -> Result<Pooled, Undecodable> {
    Ok(Pooled {
        name: parse("a pool's name", &pooled.name)?,
        secret: read_thumbprint(&pooled.secret)?,
    })
}

pub(super) fn change(change: &PoolChange) -> pb::PoolChange {
    let PoolChange {
        name,
        create,
        max_size,
        networks,
        remove_after_s,
        secret: changed,
    } = change;
    pb::PoolChange {
        name: text(name),
        create: *create,
        max_size: *max_size,
        networks: networks.as_deref().map(|it| pb::pool_change::Networks {
            networks: texts(it),
        }),
        remove_after_s: *remove_after_s,
        secret: changed.as_ref().map(|changed| match changed {
            SecretChange::Add(added) => Secret::Add(secret(added)),
            SecretChange::Renew { key, chain } => Secret::Renew(pb::PoolSecret {
                key: bytes(key.as_bytes()),
                chain: chain.clone(),
                ..pb::PoolSecret::default()
            }),
            SecretChange::RetirePrevious => Secret::RetirePrevious(pb::Nothing {}),
        }),
    }
}

pub(super) fn read_change(change: &pb::PoolChange) -> Result<PoolChange, Undecodable> {
    let networks = change.networks.as_ref();
    Ok(PoolChange {
        name: parse("a pool's name", &change.name)?,
        create: change.create,
        max_size: change.max_size,
        networks: networks
            .map(|it| parse_all("a network", &it.networks))
            .transpose()?,
        remove_after_s: change.remove_after_s,
        secret: match &change.secret {
            Some(Secret::Add(added)) => Some(SecretChange::Add(read_secret(added)?)),
            Some(Secret::Renew(renewed)) => Some(SecretChange::Renew {
                key: read_thumbprint(&renewed.key)?,
                chain: renewed.chain.clone(),
            }),
            Some(Secret::RetirePrevious(_)) => Some(SecretChange::RetirePrevious),
            None => None,
        },
    })
}

pub(super) fn join(join: &PoolJoin) -> pb::PoolJoin {
    let PoolJoin {
        pool,
        peer_address,
        api_port,
        peer_key,
        version,
    } = join;
    pb::PoolJoin {
        pool: Some(pooled(pool)),
        peer_address: text(peer_address),
        api_port: (*api_port).into(),
        peer_key: bytes(peer_key.spki()),
        version: *version,
    }
}

pub(super) fn read_join(join: &pb::PoolJoin) -> Result<PoolJoin, Undecodable> {
    Ok(PoolJoin {
        pool: read_pooled(required(join.pool.as_ref(), "join_pool.pool")?)?,
        peer_address: parse("an address", &join.peer_address)?,
        api_port: u16::try_from(join.api_port).map_err(|error| invalid("a port", error))?,
        peer_key: read_peer_key(&join.peer_key)?,
        version: join.version,
    })
}

pub(super) fn row(record: &PoolRecord) -> pb::Pool {
    let PoolRecord {
        name,
        max_size,
        networks,
        remove_after_s,
        secrets,
        retired_keys,
        joined_version,
    } = record;
    pb::Pool {
        name: text(name),
        max_size: *max_size,
        networks: texts(networks),
        remove_after_s: *remove_after_s,
        secrets: secrets.iter().map(secret).collect(),
        retired_keys: thumbprints(retired_keys),
        joined_version: *joined_version,
    }
}

pub(super) fn read_row(row: &pb::Pool) -> Result<PoolRecord, Undecodable> {
    Ok(PoolRecord {
        name: parse("a pool's name", &row.name)?,
        max_size: row.max_size,
        networks: parse_all("a network", &row.networks)?,
        remove_after_s: row.remove_after_s,
        secrets: row
            .secrets
            .iter()
            .map(read_secret)
            .collect::<Result<_, _>>()?,
        retired_keys: read_thumbprints(&row.retired_keys)?,
        joined_version: row.joined_version,
    })
}

#[cfg(test)]
pub(crate) mod samples {
    //! Proptest strategies that generate arbitrary replica pools.

    use std::net::{IpAddr, SocketAddr};

    use proptest::{collection::vec, option, prelude::*};

    use super::*;
    use crate::codec::samples::{peer_key, principal_name, text as any_text, thumbprint};

    fn networks<T: std::str::FromStr<Err: std::fmt::Debug> + std::fmt::Debug>()
    -> impl Strategy<Value = Vec<T>> {
        let network = (any::<IpAddr>(), 0..=32_u8)
            .prop_map(|(ip, bits)| format!("{ip}/{bits}").parse().unwrap());
        vec(network, 0..3)
    }

    fn secret() -> impl Strategy<Value = PoolSecret> {
        (thumbprint(), any_text(), thumbprint(), any::<bool>()).prop_map(
            |(key, chain, root, is_exposed)| PoolSecret {
                key,
                chain,
                root,
                is_exposed,
                first_node: 0,
            },
        )
    }

    pub(crate) fn pooled() -> impl Strategy<Value = Pooled> {
        (principal_name(), thumbprint()).prop_map(|(name, secret)| Pooled { name, secret })
    }

    pub(crate) fn change() -> impl Strategy<Value = PoolChange> {
        let secret = prop_oneof![
            secret().prop_map(SecretChange::Add),
            (thumbprint(), any_text()).prop_map(|(key, chain)| SecretChange::Renew { key, chain }),
            Just(SecretChange::RetirePrevious),
        ];
        (
            principal_name(),
            any::<(bool, Option<u32>, Option<u32>)>(),
            option::of(networks()),
            option::of(secret),
        )
            .prop_map(
                |(name, (create, max_size, remove_after_s), networks, secret)| PoolChange {
                    name,
                    create,
                    max_size,
                    networks,
                    remove_after_s,
                    secret,
                },
            )
    }

    pub(crate) fn join() -> impl Strategy<Value = PoolJoin> {
        (pooled(), any::<(IpAddr, u16, u16, u32)>(), peer_key()).prop_map(
            |(pool, (ip, port, api_port, version), peer_key)| PoolJoin {
                pool,
                peer_address: SocketAddr::new(ip, port),
                api_port,
                peer_key,
                version,
            },
        )
    }

    pub(crate) fn record() -> impl Strategy<Value = PoolRecord> {
        (
            principal_name(),
            any::<[u32; 3]>(),
            networks(),
            vec(secret(), 0..3),
            vec(thumbprint(), 0..3),
        )
            .prop_map(
                |(
                    name,
                    [max_size, remove_after_s, joined_version],
                    networks,
                    secrets,
                    retired_keys,
                )| PoolRecord {
                    name,
                    max_size,
                    networks,
                    remove_after_s,
                    secrets,
                    retired_keys,
                    joined_version,
                },
            )
    }
}
