//! Commands that wait for two-person approval.

use chancery_authority::PendingRecord;
use chancery_credential::Revision;
use chancery_wire::log as pb;

use super::{
    Undecodable,
    command::{command, read_command},
    meta::{meta, read_meta},
};

pub(super) fn pending(record: &PendingRecord) -> pb::Pending {
    let PendingRecord {
        number,
        command: what,
        meta: who,
        asked_ms,
    } = record;
    pb::Pending {
        number: number.0,
        command: Some(command(what)),
        meta: Some(meta(who)),
        asked_ms: *asked_ms,
    }
}

pub(super) fn read_pending(row: &pb::Pending) -> Result<PendingRecord, Undecodable> {
    Ok(PendingRecord {
        number: Revision(row.number),
        command: read_command(row.command.as_ref())?,
        meta: read_meta(row.meta.as_ref())?,
        asked_ms: row.asked_ms,
    })
}
