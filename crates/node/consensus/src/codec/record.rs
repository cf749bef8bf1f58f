//! Encodes and decodes simple state records, such as owners, nodes and signing keys. Most are
//! destructured completely, so that a new field does not compile until it is stored.

use chancery_authority::{
    CLUSTER_VERSION, EpochRecord, GrantSetRecord, KeyRelease, MetaRecord, NodeRecord, NodeSpec,
    OwnerRecord, PreviousClockOffset, RequestKey, RequestRecord, SharedKey, SigningKeyRecord,
    SigningKeyStatus, VersionRecord, WallClockRecord,
};
use chancery_credential::{EpochNumber, NodeNumber, PublicSigningKeys, Revision, SigningKeyNumber};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    answer::{read_verdict, verdict},
    grant::{grants, read_grants},
    meta::{actor, read_actor, read_request_id, request_id},
    pool::{pooled, read_pooled},
    scalar::{
        array, bytes, parse, parse_all, read_issuer_key, read_p256_key, read_peer_key, text, texts,
    },
    spec::{cluster_id, read_cluster_id},
};

pub(super) fn meta(record: &MetaRecord) -> pb::Lineages {
    let MetaRecord {
        cluster_id: bootstrapped,
        next_signing_key,
        next_node,
        gc_horizon,
        view_revision,
        gateway_removed_at,
    } = *record;
    pb::Lineages {
        lineage: Some(cluster_id(&bootstrapped)),
        next_issuer: next_signing_key,
        next_node,
        floor: gc_horizon.0,
        view_revision: view_revision.0,
        gateway_removed_at: gateway_removed_at.map(|revision| revision.0),
    }
}

pub(super) fn read_meta(row: &pb::Lineages) -> Result<MetaRecord, Undecodable> {
    Ok(MetaRecord {
        cluster_id: read_cluster_id(row.lineage.as_ref())?,
        next_signing_key: row.next_issuer,
        next_node: row.next_node,
        gc_horizon: Revision(row.floor),
        view_revision: Revision(row.view_revision),
        gateway_removed_at: row.gateway_removed_at.map(Revision),
    })
}

pub(super) fn epoch(record: &EpochRecord) -> pb::Epoch {
    let EpochRecord {
        number,
        opened_at,
        opened_at_ms,
        emergency,
    } = *record;
    pb::Epoch {
        number: number.0,
        opened_at: opened_at.0,
        opened_at_ms,
        emergency,
    }
}

pub(super) fn read_epoch(row: &pb::Epoch) -> EpochRecord {
    EpochRecord {
        number: EpochNumber(row.number),
        opened_at: Revision(row.opened_at),
        opened_at_ms: row.opened_at_ms,
        emergency: row.emergency,
    }
}

pub(super) fn owner(record: &OwnerRecord) -> pb::Owner {
    let OwnerRecord {
        name,
        description,
        is_tenant,
        added_at,
    } = record;
    pb::Owner {
        is_tenant: *is_tenant,
        name: text(name),
        description: text(description),
        added_at: added_at.0,
    }
}

pub(super) fn read_owner(row: &pb::Owner) -> Result<OwnerRecord, Undecodable> {
    Ok(OwnerRecord {
        is_tenant: row.is_tenant,
        name: parse("an owner's name", &row.name)?,
        description: row.description.as_str().into(),
        added_at: Revision(row.added_at),
    })
}

pub(super) fn grant_set(record: &GrantSetRecord) -> pb::GrantSet {
    let GrantSetRecord {
        name,
        grants: list,
        changed_at,
        asked_ms,
        shared_with,
    } = record;
    pb::GrantSet {
        name: text(name),
        grants: grants(list),
        changed_at: changed_at.0,
        asked_ms: *asked_ms,
        shared_with: texts(shared_with),
    }
}

pub(super) fn read_grant_set(row: &pb::GrantSet) -> Result<GrantSetRecord, Undecodable> {
    Ok(GrantSetRecord {
        name: parse("a grant set's name", &row.name)?,
        grants: read_grants(&row.grants)?.into(),
        changed_at: Revision(row.changed_at),
        asked_ms: row.asked_ms,
        shared_with: parse_all("an owner's name", &row.shared_with)?.into(),
    })
}

pub(super) fn node(record: &NodeRecord) -> pb::Node {
    let NodeRecord {
        number,
        spec:
            NodeSpec {
                name,
                api_address,
                peer_address,
                peer_key,
                check_only,
            },
        quarantined,
        retiring,
        votes,
        lead_asked_at,
        newest_signing_key,
        admitted_at,
        removed_at,
        pool,
    } = record;
    pb::Node {
        number: number.0,
        name: name.clone(),
        api_address: api_address.clone(),
        peer_address: peer_address.clone(),
        peer_key: bytes(peer_key.spki()),
        check_only: *check_only,
        barred: *quarantined,
        retiring: *retiring,
        newest_issuer: newest_signing_key.map(|number| number.0),
        admitted_at: admitted_at.0,
        removed_at: removed_at.map(|revision| revision.0),
        votes: *votes,
        lead_asked_at: lead_asked_at.map(|revision| revision.0),
        pool: pool.as_ref().map(pooled),
    }
}

pub(super) fn read_node(row: &pb::Node) -> Result<NodeRecord, Undecodable> {
    Ok(NodeRecord {
        number: NodeNumber(row.number),
        spec: NodeSpec {
            name: row.name.clone(),
            api_address: row.api_address.clone(),
            peer_address: row.peer_address.clone(),
            peer_key: read_peer_key(&row.peer_key)?,
            check_only: row.check_only,
        },
        quarantined: row.barred,
        retiring: row.retiring,
        votes: row.votes,
        lead_asked_at: row.lead_asked_at.map(Revision),
        newest_signing_key: row.newest_issuer.map(SigningKeyNumber),
        admitted_at: Revision(row.admitted_at),
        removed_at: row.removed_at.map(Revision),
        pool: row.pool.as_ref().map(read_pooled).transpose()?,
    })
}

pub(super) fn signing_key(record: &SigningKeyRecord) -> pb::Issuer {
    use pb::issuer::Standing;
    let SigningKeyRecord {
        number,
        node,
        epoch,
        process,
        keys: PublicSigningKeys { ed25519, p256 },
        opened_at,
        expiry_ms,
        status,
        lasts_until_ms,
        shared,
    } = record;
    let status = match status {
        SigningKeyStatus::Open => Standing::Open(true),
        SigningKeyStatus::Retired(revision) => Standing::RetiredAt(revision.0),
        SigningKeyStatus::Revoked(revision) => Standing::RevokedAt(revision.0),
    };
    pb::Issuer {
        number: number.0,
        node: node.0,
        epoch: epoch.0,
        process: *process,
        key: bytes(ed25519.as_bytes()),
        p256: p256.as_ref().map(|key| bytes(key.as_bytes())),
        opened_at: opened_at.0,
        expiry_ms: *expiry_ms,
        standing: Some(status),
        lasts_until_ms: *lasts_until_ms,
        shared: shared.as_ref().map(|shared| pb::SharedKey {
            registered_ms: shared.registered_ms,
            released_at: shared.released.map(|release| release.at.0),
            released_ms: shared.released.map_or(0, |release| release.log_time_ms),
            standby_holders: shared.standby_holders.iter().map(|node| node.0).collect(),
        }),
    }
}

pub(super) fn read_signing_key(row: &pb::Issuer) -> Result<SigningKeyRecord, Undecodable> {
    use pb::issuer::Standing;
    let status = match row
        .standing
        .ok_or(Undecodable::Unknown("a signing key's status"))?
    {
        Standing::Open(_) => SigningKeyStatus::Open,
        Standing::RetiredAt(revision) => SigningKeyStatus::Retired(Revision(revision)),
        Standing::RevokedAt(revision) => SigningKeyStatus::Revoked(Revision(revision)),
    };
    Ok(SigningKeyRecord {
        number: SigningKeyNumber(row.number),
        node: NodeNumber(row.node),
        epoch: EpochNumber(row.epoch),
        process: row.process,
        keys: PublicSigningKeys {
            ed25519: read_issuer_key(&row.key)?,
            p256: row
                .p256
                .as_ref()
                .map(|key| read_p256_key(key))
                .transpose()?,
        },
        opened_at: Revision(row.opened_at),
        expiry_ms: row.expiry_ms,
        status,
        lasts_until_ms: row.lasts_until_ms,
        shared: row.shared.as_ref().map(|shared| SharedKey {
            registered_ms: shared.registered_ms,
            released: shared.released_at.map(|at| KeyRelease {
                at: Revision(at),
                log_time_ms: shared.released_ms,
            }),
            standby_holders: Vec::from_iter(shared.standby_holders.iter().copied().map(NodeNumber)),
        }),
    })
}

pub(super) fn request(key: &RequestKey, record: &RequestRecord) -> pb::Request {
    let RequestKey { id, actor: who } = key;
    let RequestRecord {
        digest,
        revision,
        outcome,
    } = record;
    pb::Request {
        actor: Some(actor(who)),
        id: Some(request_id(id)),
        digest: bytes(digest),
        revision: revision.0,
        verdict: Some(verdict(outcome)),
    }
}

pub(super) fn read_request(row: &pb::Request) -> Result<(RequestKey, RequestRecord), Undecodable> {
    let key = RequestKey {
        id: read_request_id(row.id.as_ref())?,
        actor: read_actor(row.actor.as_ref())?,
    };
    let record = RequestRecord {
        digest: array("a request's digest", &row.digest)?,
        revision: Revision(row.revision),
        outcome: read_verdict(row.verdict.as_ref())?,
    };
    Ok((key, record))
}

pub(super) const fn version(record: &VersionRecord) -> pb::ClusterVersion {
    pb::ClusterVersion {
        number: record.number,
        raised_at: record.raised_at.0,
    }
}

pub(super) fn read_version(row: &pb::ClusterVersion) -> Result<VersionRecord, Undecodable> {
    Ok(VersionRecord {
        number: read_cluster_version(row.number)?,
        raised_at: Revision(row.raised_at),
    })
}

/// Refuses a later cluster version than this build knows, because data of that version may mean
/// anything.
pub(super) fn read_cluster_version(number: u32) -> Result<u32, Undecodable> {
    if number > CLUSTER_VERSION {
        return Err(Undecodable::ClusterVersion { found: number });
    }
    Ok(number)
}

pub(super) fn wall_clock(record: &WallClockRecord) -> pb::Calendar {
    let previous = |previous: &PreviousClockOffset| pb::calendar::Former {
        ahead_ms: previous.ahead_ms,
        until_ms: previous.until_ms,
    };
    pb::Calendar {
        ahead_ms: record.ahead_ms,
        former: record.previous.iter().map(previous).collect(),
        back_at: record.back_at.0,
    }
}

pub(super) fn read_wall_clock(row: &pb::Calendar) -> WallClockRecord {
    let previous = |previous: &pb::calendar::Former| PreviousClockOffset {
        ahead_ms: previous.ahead_ms,
        until_ms: previous.until_ms,
    };
    WallClockRecord {
        ahead_ms: row.ahead_ms,
        previous: row.former.iter().map(previous).collect(),
        back_at: Revision(row.back_at),
    }
}
