//! Verifies the hash chain and the indexes of a call log or an archive.

use std::{fs::File, io, path::Path};

use chancery_wire::v1;
use prost::Message as _;

use crate::{
    Batch, Head,
    files::{self, index_path, segment_path},
    index::{Index, read_at},
    segment::{HASH_BYTES, Hash},
};

/// A place where the log is damaged or was modified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Damage {
    /// The segment's number.
    pub segment: u64,
    /// The offset in the segment.
    pub offset: usize,
    /// What is wrong.
    pub what: &'static str,
}

/// What a call log contains. A batch that was stored twice is counted twice, and a pending
/// record is not counted.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verified {
    /// The node that wrote the last segment.
    pub node: Option<u64>,
    /// The numbers of the first and the last segment.
    pub segments: Option<(u64, u64)>,
    /// The number of records.
    pub records: u64,
    /// The number of calls that the records stand for.
    pub calls: u64,
    /// The number of calls that the log's gap entries report as unrecorded.
    pub missing_calls: u64,
    /// The bytes of unfinished writes, which were never acknowledged or synced.
    pub torn_bytes: u64,
    /// The last hash of the chain.
    pub head: Hash,
    /// The first damage in each segment.
    pub damage: Vec<Damage>,
}

/// Verifies the call log in `directory`. Its node may be running.
///
/// # Errors
/// A file cannot be read.
pub fn verify(directory: &Path) -> io::Result<Verified> {
    let mut verified = Verified::default();
    for segment in files::segments(directory)? {
        // The index is read first: once it exists, the segment no longer grows.
        let saved = files::read(&index_path(directory, segment))?;
        let Some(file) = files::read(&segment_path(directory, segment))? else {
            // Retention has deleted it, and so all earlier segments too.
            verified.segments = None;
            continue;
        };
        let (index, scan) = Index::build(&file, |part| verified.count(part))?;
        let mut damage = scan.damage;
        if let Some(header) = scan.header {
            verified.node = Some(header.node);
            let last = verified.segments.map(|(_, last)| last);
            let what = if header.segment != segment {
                Some("the file has another segment's contents")
            } else if last.is_some_and(|last| last + 1 != segment) {
                Some("the previous segment is missing")
            } else if last.is_some() && header.previous != verified.head {
                Some("the segment does not continue the previous one")
            } else {
                None
            };
            damage = what.map(|what| (0, what)).or(damage);
        }
        if saved.is_some_and(|saved| saved != index.encode()) {
            damage.get_or_insert((0, "the segment does not match its index"));
        }
        verified.damage.extend(damage.map(|(offset, what)| Damage {
            segment,
            offset,
            what,
        }));
        let first = verified.segments.map_or(segment, |(first, _)| first);
        verified.segments = Some((first, segment));
        verified.torn_bytes += scan.torn_bytes as u64;
        verified.head = scan.head;
    }
    Ok(verified)
}

/// Checks that the log contains these committed heads, except in segments that retention has deleted.
/// Returns how many it contains, and the first mismatch. Only [`verify`] checks the chain itself.
///
/// # Errors
/// A file cannot be read.
pub fn verify_heads(directory: &Path, heads: &[Head]) -> io::Result<(u64, Option<Damage>)> {
    let first = || files::segments(directory).map(|it| it.first().copied().unwrap_or(0));
    let (mut found, oldest) = (0, first()?);
    for head in heads.iter().filter(|it| it.segment >= oldest) {
        let offset = head.length.saturating_sub(HASH_BYTES as u64);
        let file = File::open(segment_path(directory, head.segment));
        let what = match file.and_then(|file| read_at(&file, offset, HASH_BYTES)) {
            Ok(hash) if hash == head.hash => {
                found += 1;
                continue;
            }
            Ok(_) => "the log differs from the head that the node committed",
            Err(_) if head.segment < first()? => continue,
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof
                ) =>
            {
                "the log was truncated, or this is an older copy"
            }
            Err(error) => return Err(error),
        };
        return Ok((
            found,
            Some(Damage {
                segment: head.segment,
                offset: head.length as usize,
                what,
            }),
        ));
    }
    Ok((found, None))
}

impl Verified {
    fn count(&mut self, part: &Batch) {
        let missing = part.gap.as_ref().map_or(0, |gap| gap.count);
        self.missing_calls = self.missing_calls.saturating_add(missing);
        for encoded in &part.tokens {
            // Only entries that decode are stored.
            let calls = v1::DetailedCalls::decode(&**encoded)
                .unwrap_or_default()
                .calls;
            for call in calls
                .iter()
                .filter(|it| !crate::record::is_pending(it.details.as_ref()))
            {
                self.records += 1;
                self.calls = self.calls.saturating_add(call.count.into());
            }
        }
    }
}
