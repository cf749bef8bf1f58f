//! Encodes and decodes an audience's token settings: signing algorithm and use of status lists.

use chancery_authority::AudienceRecord;
use chancery_credential::{Algorithm, Revision};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    scalar::{parse, text},
};

pub(super) const fn algorithm(algorithm: Algorithm) -> pb::Algorithm {
    match algorithm {
        Algorithm::EdDsa => pb::Algorithm::Eddsa,
        Algorithm::Es256 => pb::Algorithm::Es256,
    }
}

pub(super) const fn read_algorithm(algorithm: pb::Algorithm) -> Result<Algorithm, Undecodable> {
    match algorithm {
        pb::Algorithm::Eddsa => Ok(Algorithm::EdDsa),
        pb::Algorithm::Es256 => Ok(Algorithm::Es256),
        pb::Algorithm::Unspecified => Err(Undecodable::Unknown("an algorithm")),
    }
}

pub(super) fn audience(record: &AudienceRecord) -> pb::Audience {
    let AudienceRecord {
        audience,
        algorithm: signs,
        status_list,
        changed_at,
        asked_ms,
    } = record;
    pb::Audience {
        audience: text(audience),
        algorithm: algorithm(*signs).into(),
        changed_at: changed_at.0,
        asked_ms: *asked_ms,
        status_list: *status_list,
    }
}

pub(super) fn read_audience(row: &pb::Audience) -> Result<AudienceRecord, Undecodable> {
    Ok(AudienceRecord {
        audience: parse("an audience", &row.audience)?,
        algorithm: read_algorithm(row.algorithm())?,
        changed_at: Revision(row.changed_at),
        asked_ms: row.asked_ms,
        status_list: row.status_list,
    })
}
