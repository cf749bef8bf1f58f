//! The file that carries a migrated state to the other nodes. It has the format of a backup, but is
//! not encrypted, and has all rows.

use std::{
    io::{self, Read, Write},
    path::Path,
};

use chancery_consensus::{MigratedSnapshot, StartError, TallyBuilder};
use chancery_wire::v1::{
    BackupEnd, BackupHead, BackupPart, BackupRow, BackupRows, backup_part::Part,
};

use crate::{
    archive::{Archive, ArchiveWriter, FORMAT},
    error::BackupError,
};

/// Takes the place of the trust domain in the file's header.
const KIND: &str = "migrated snapshot";

/// Writes a migrated node's state to `output`.
///
/// # Errors
/// Reading the state or writing fails.
pub fn write_snapshot(mut snapshot: MigratedSnapshot, output: impl Write) -> io::Result<()> {
    let mut archive = ArchiveWriter::new(output);
    let mut write = |part| archive.write(&BackupPart { part: Some(part) });
    write(Part::Head(BackupHead {
        format: FORMAT,
        trust_domain: KIND.to_owned(),
        ..BackupHead::default()
    }))?;
    let mut tally = TallyBuilder::default();
    loop {
        let rows = snapshot.next_rows()?;
        if rows.is_empty() {
            break;
        }
        rows.iter().for_each(|row| tally.add(row));
        let rows = rows.into_iter().map(|row| BackupRow {
            table: row.table.into(),
            key: row.key.into(),
            value: row.value.into(),
        });
        write(Part::Rows(BackupRows {
            rows: rows.collect(),
        }))?;
    }
    let tally = tally.tally();
    write(Part::End(BackupEnd {
        rows: tally.rows,
        sha256: tally.digest.to_vec(),
    }))
}

/// Installs the file of [`write_snapshot`] in the data directory `data`. Returns false if the node
/// has installed it before.
///
/// # Errors
/// The file is damaged or not for this node, or a disk I/O error. The node's data is unchanged then.
pub fn install_snapshot(input: impl Read, data: &Path) -> Result<bool, StartError> {
    let unreadable = |error: BackupError| {
        let cause = match error {
            BackupError::Io(error) => error.to_string(),
            _ => "it is incomplete, damaged, or another kind of file".to_owned(),
        };
        StartError::Migration(format!(
            "the snapshot cannot be read: {cause}. Nothing was changed. Copy the file of `chancery \
             cluster migrate write` again"
        ))
    };
    let mut archive = Archive::open(input).map_err(unreadable)?;
    MigratedSnapshot::install(data, || {
        Ok(archive.next_rows().map_err(unreadable)?.unwrap_or_default())
    })
}
