//! Operators and services, in commands and in rows.

use bytes::Bytes;
use chancery_authority::{
    GatewayTerms, KeyChange, OperatorChange, OperatorRecord, OperatorSpec, Roles, ServiceChange,
    ServiceRecord, ServiceSpec, SignedIn,
};
use chancery_credential::Revision;
use chancery_wire::log as pb;

use super::{
    Undecodable,
    audience::{introspection, read_introspection},
    embedded::{join, split},
    identity_provider::{claims, read_claims},
    scalar::{parse, parse_all, read_thumbprints, text, texts, thumbprints},
};

pub(super) fn operator_spec(spec: &OperatorSpec) -> pb::OperatorSpec {
    let OperatorSpec {
        name,
        roles,
        keys,
        expires_at,
        owners,
    } = spec;
    pb::OperatorSpec {
        name: text(name),
        roles: u32::from(roles.bits()),
        keys: thumbprints(keys),
        expires_at: *expires_at,
        owners: texts(owners),
    }
}

pub(super) fn read_operator_spec(spec: &pb::OperatorSpec) -> Result<OperatorSpec, Undecodable> {
    Ok(OperatorSpec {
        name: parse("an operator's name", &spec.name)?,
        roles: read_roles(spec.roles)?,
        keys: read_thumbprints(&spec.keys)?,
        expires_at: spec.expires_at,
        owners: parse_all("an owner's name", &spec.owners)?,
    })
}

/// Refuses a role that this build does not know: dropping it would let nodes of two builds
/// authorize the same operator differently.
pub(super) fn read_roles(bits: u32) -> Result<Roles, Undecodable> {
    let known = u8::try_from(bits).map(Roles::from_bits).ok();
    known
        .filter(|roles| u32::from(roles.bits()) == bits)
        .ok_or(Undecodable::Unknown("a role"))
}

pub(super) fn service_spec(spec: &ServiceSpec) -> pb::ServiceSpec {
    let ServiceSpec {
        name,
        audiences,
        keys,
        introspection: settings,
    } = spec;
    pb::ServiceSpec {
        name: text(name),
        audiences: texts(audiences),
        keys: thumbprints(keys),
        introspection: introspection(*settings),
    }
}

pub(super) fn read_service_spec(spec: &pb::ServiceSpec) -> Result<ServiceSpec, Undecodable> {
    Ok(ServiceSpec {
        name: parse("a service's name", &spec.name)?,
        audiences: parse_all("an audience", &spec.audiences)?,
        keys: read_thumbprints(&spec.keys)?,
        introspection: read_introspection(spec.introspection)?,
    })
}

fn key_change(change: &KeyChange) -> pb::KeyChange {
    let KeyChange { added, removed } = change;
    pb::KeyChange {
        added: thumbprints(added),
        removed: thumbprints(removed),
    }
}

fn read_key_change(change: Option<&pb::KeyChange>) -> Result<KeyChange, Undecodable> {
    let Some(change) = change else {
        return Ok(KeyChange::default());
    };
    Ok(KeyChange {
        added: read_thumbprints(&change.added)?,
        removed: read_thumbprints(&change.removed)?,
    })
}

pub(super) fn operator_change(change: &OperatorChange) -> pb::OperatorChange {
    let OperatorChange {
        name,
        roles,
        keys,
        expires_at,
        owners,
    } = change;
    pb::OperatorChange {
        name: text(name),
        roles: roles.map(|roles| u32::from(roles.bits())),
        keys: Some(key_change(keys)),
        expires_at: *expires_at,
        owners: owners.as_deref().map(|owners| pb::OwnerList {
            names: texts(owners),
        }),
    }
}

pub(super) fn read_operator_change(
    change: &pb::OperatorChange,
) -> Result<OperatorChange, Undecodable> {
    Ok(OperatorChange {
        name: parse("an operator's name", &change.name)?,
        roles: change.roles.map(read_roles).transpose()?,
        keys: read_key_change(change.keys.as_ref())?,
        expires_at: change.expires_at,
        owners: match &change.owners {
            Some(owners) => Some(parse_all("an owner's name", &owners.names)?),
            None => None,
        },
    })
}

pub(super) fn service_change(change: &ServiceChange) -> pb::ServiceChange {
    let ServiceChange {
        name,
        audiences,
        keys,
        introspection: settings,
    } = change;
    pb::ServiceChange {
        name: text(name),
        audiences: audiences.as_deref().map(texts).unwrap_or_default(),
        keys: Some(key_change(keys)),
        introspection: introspection(*settings),
    }
}

pub(super) fn read_service_change(
    change: &pb::ServiceChange,
) -> Result<ServiceChange, Undecodable> {
    let audiences = parse_all("an audience", &change.audiences)?;
    Ok(ServiceChange {
        name: parse("a service's name", &change.name)?,
        audiences: Some(audiences).filter(|audiences: &Vec<_>| !audiences.is_empty()),
        keys: read_key_change(change.keys.as_ref())?,
        introspection: read_introspection(change.introspection)?,
    })
}

pub(super) fn operator(record: &OperatorRecord) -> Bytes {
    let OperatorRecord {
        spec,
        added_at,
        asked_ms,
        signed_in,
    } = record;
    let signed_in = signed_in.as_deref().map(|signed_in| {
        let SignedIn {
            identity_provider,
            claims: shown,
        } = signed_in;
        pb::SignedIn {
            platform: text(identity_provider),
            claims: claims(shown),
        }
    });
    let row = pb::OperatorRow {
        added_at: added_at.0,
        asked_ms: *asked_ms,
        signed_in,
    };
    join(&operator_spec(spec), &row)
}

pub(super) fn read_operator(row: Bytes) -> Result<OperatorRecord, Undecodable> {
    let (spec, row): (_, pb::OperatorRow) = split(row)?;
    Ok(OperatorRecord {
        spec: read_operator_spec(&spec)?,
        added_at: Revision(row.added_at),
        asked_ms: row.asked_ms,
        signed_in: match &row.signed_in {
            Some(signed_in) => Some(Box::new(SignedIn {
                identity_provider: parse("an identity provider's name", &signed_in.platform)?,
                claims: read_claims(&signed_in.claims),
            })),
            None => None,
        },
    })
}

pub(super) fn service(record: &ServiceRecord) -> Bytes {
    let ServiceRecord {
        spec,
        added_at,
        asked_ms,
        gateway,
    } = record;
    let terms = |GatewayTerms { addresses }| pb::GatewayTerms { addresses };
    let row = pb::ServiceRow {
        added_at: added_at.0,
        asked_ms: *asked_ms,
        gateway: gateway.clone().map(terms),
    };
    join(&service_spec(spec), &row)
}

pub(super) fn read_service(row: Bytes) -> Result<ServiceRecord, Undecodable> {
    let (spec, row): (_, pb::ServiceRow) = split(row)?;
    Ok(ServiceRecord {
        spec: read_service_spec(&spec)?,
        added_at: Revision(row.added_at),
        asked_ms: row.asked_ms,
        gateway: (row.gateway).map(|pb::GatewayTerms { addresses }| GatewayTerms { addresses }),
    })
}
