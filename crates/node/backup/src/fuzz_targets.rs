//! Fuzz targets for what is read of a backup (`chancery-fuzzing` defines what a target is).

use crate::{Archive, BackupLocation};

/// Fuzzes the reader of unencrypted backups. Returns whether the input is a complete backup.
pub fn backup(input: &[u8]) -> bool {
    let Ok(mut archive) = Archive::open(input) else {
        return false;
    };
    let mut rows = 0;
    loop {
        match archive.next_rows() {
            Ok(Some(next)) => rows += next.len(),
            Ok(None) => break,
            Err(_) => return false,
        }
    }
    assert!(rows <= input.len());
    true
}

/// Fuzzes the parser of backup locations (paths and URLs). Returns whether the input parses.
pub fn backup_place(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    text.parse::<BackupLocation>().is_ok()
}

#[cfg(test)]
mod tests {
    use chancery_consensus::{Row, TallyBuilder};
    use chancery_wire::v1::{BackupEnd, BackupHead, BackupPart, BackupRow, BackupRows};

    use crate::ArchiveWriter;

    chancery_fuzzing::exercise! { backup, backup_place }

    #[test]
    fn the_fuzz_corpus_has_a_backup_and_locations() {
        use chancery_wire::v1::backup_part::Part;
        let row = Row {
            table: 6,
            key: b"payments".as_slice().into(),
            value: b"a row".as_slice().into(),
        };
        let mut tally = TallyBuilder::default();
        tally.add(&row);
        let parts = [
            Part::Head(BackupHead {
                format: 1,
                trust_domain: "example.org".to_owned(),
                ..BackupHead::default()
            }),
            Part::Rows(BackupRows {
                rows: vec![BackupRow {
                    table: row.table.into(),
                    key: row.key.into(),
                    value: row.value.into(),
                }],
            }),
            Part::End(BackupEnd {
                rows: 1,
                sha256: tally.tally().digest.to_vec(),
            }),
        ];
        let mut writer = ArchiveWriter::new(Vec::new());
        for part in parts {
            writer.write(&BackupPart { part: Some(part) }).unwrap();
        }
        let whole = writer.finish().unwrap();
        chancery_fuzzing::keep("backup", "ok-one-row", &whole);
        chancery_fuzzing::keep("backup", "bad-cut-off", &whole[..whole.len() - 3]);
        for (name, place) in [
            ("ok-file", "/var/backups/chancery.age"),
            ("ok-standard", "-"),
            ("ok-object", "s3://backups/chancery/"),
            ("bad-scheme", "gs://backups/chancery"),
            ("bad-key", "s3://backups/a/../b"),
        ] {
            chancery_fuzzing::keep("backup_place", name, place.as_bytes());
        }
    }
}
