//! Detects the one kind of corruption that makes RocksDB hang when it opens a database.
//!
//! A manifest and a write-ahead log are blocks of records. One flipped bit can give a record a type
//! that only recycled files have. RocksDB's reader (`Reader::ReadPhysicalRecord` in 11.8) then
//! neither verifies the record's checksum nor moves past it, and reads it again forever. These
//! databases recycle no files, so such a record is damage, and RocksDB is not given the file.

use std::{fs::File, io::Read, path::Path};

use crate::{Error, Result, durable};

/// The block size of manifests and write-ahead logs. No physical record spans two blocks.
const BLOCK: u64 = 32 << 10;
/// The size of a record header: four bytes of checksum, two of length and one of type.
const HEADER: usize = 7;
/// The types of records in recycled files.
pub(crate) const RECYCLED: [u8; 6] = [5, 6, 7, 8, 11, 131];

/// Returns an error when RocksDB would never finish reading a database's files.
pub(crate) fn must_be_readable(database: &Path) -> Result<()> {
    for path in durable::children(database)? {
        let name = path
            .file_name()
            .and_then(|name| name.to_str())
            .unwrap_or_default();
        let number = name
            .strip_prefix("MANIFEST-")
            .or_else(|| name.strip_suffix(".log"));
        // Check only numbered manifests and write-ahead logs. RocksDB ignores other files.
        let has_records = number.is_some_and(|it| it.parse::<u64>().is_ok()) && path.is_file();
        if has_records && has_recycled_record(&path).map_err(Error::io(&path, "read"))? {
            let why = format!("a record in {name} has an invalid type");
            return Err(Error::corrupt(database, why));
        }
    }
    Ok(())
}

fn has_recycled_record(path: &Path) -> std::io::Result<bool> {
    let file = File::open(path)?;
    let mut block = Vec::new();
    while (&file).take(BLOCK).read_to_end(&mut block)? > 0 {
        if parse_types(&block).any(|kind| RECYCLED.contains(&kind)) {
            return Ok(true);
        }
        block.clear();
    }
    Ok(false)
}

/// The types of the records in a block that RocksDB looks at. It leaves a block after the first
/// record that is cut or has a wrong checksum, so whatever a crash has torn there does no harm.
pub(crate) fn parse_types(block: &[u8]) -> impl Iterator<Item = u8> {
    let records = std::iter::successors(Some(block), |rest| after_whole_record(rest));
    records.filter_map(|record| record.get(HEADER - 1).copied())
}

/// The bytes after the first record; `None` if it is truncated or fails its checksum.
fn after_whole_record(bytes: &[u8]) -> Option<&[u8]> {
    let (stored, rest) = bytes.split_first_chunk::<4>()?;
    let (length, rest) = rest.split_first_chunk::<2>()?;
    let (type_and_content, rest) =
        rest.split_at_checked(1 + usize::from(u16::from_le_bytes(*length)))?;
    // Mask the checksum as RocksDB does before storing it.
    let checksum = crc32c::crc32c(type_and_content);
    let masked = checksum.rotate_right(15).wrapping_add(0xa282_ead8);
    (u32::from_le_bytes(*stored) == masked).then_some(rest)
}
