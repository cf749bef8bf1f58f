//! Reads a call log in the order in which it was written. It needs no index and writes nothing, so it
//! works on a running node's log, on a copy and on an archive.

use std::{collections::BTreeMap, fs::File, io, path::Path};

use bytes::Bytes;
use chancery_files::durable::if_present;
use chancery_wire::v1;
use memchr::memmem::Finder;
use prost::Message as _;
use zstd::bulk::Decompressor;

use crate::{
    Batch, UsageCache,
    files::{self, segment_path},
    index::read_at,
    segment::{self, HASH_BYTES, HEADER_BYTES, Header, LENGTH_BYTES},
};

/// A read of one log ends once it has this many bytes of reports.
const PAGE_BYTES: usize = if cfg!(test) { 16 << 10 } else { 512 << 10 };
/// It also ends once it has decompressed this many bytes.
const PAGE_WORK: usize = 16 << 20;
/// The limit for all logs together, which stays below gRPC's default of 4 MiB.
const RESPONSE_BYTES: usize = 7 << 19;
/// How far a reader goes back if the log no longer has its position.
const REWIND_MS: u64 = 60_000;

/// Reads the next reports of the log in `directory`.
///
/// If the log ends before the position or differs at it, then an original has lost its end to a power
/// failure or was replaced, and is read again from a minute earlier. A copy is merely behind, and
/// returns nothing, unless all of it is newer than the position.
///
/// # Errors
/// A file cannot be read.
pub fn read_log(
    directory: &Path,
    request: &v1::ReadCallLogsRequest,
    is_original: bool,
) -> io::Result<v1::ReadCallLogsResponse> {
    read_log_with(&UsageCache::default(), directory, request, is_original)
}

/// Like [`read_log`], for a log whose usage several readers follow.
///
/// # Errors
/// A file cannot be read.
pub fn read_log_with(
    cache: &UsageCache,
    directory: &Path,
    request: &v1::ReadCallLogsRequest,
    is_original: bool,
) -> io::Result<v1::ReadCallLogsResponse> {
    let numbers = if_present(files::segments(directory))?.unwrap_or_default();
    let header_of = |number: &u64| open(directory, *number).ok().flatten().map(|it| it.1);
    let Some(newest) = numbers.iter().rev().find_map(header_of) else {
        return match numbers.first() {
            Some(first) => {
                open(directory, *first).and(Err(io::Error::other("no segment has a valid header")))
            }
            None => Ok(v1::ReadCallLogsResponse::default()),
        };
    };
    let saved = request.positions.iter().find(|it| it.node == newest.node);
    let (mut position, mut since_ms) = (saved.cloned().unwrap_or_default(), request.since_ms);
    if numbers
        .first()
        .is_some_and(|first| *first <= position.segment)
        && !contains(directory, &position)?
    {
        let oldest = numbers.iter().find_map(header_of);
        if !is_original && oldest.is_none_or(|it| it.created_ms <= position.received_ms) {
            return Ok(v1::ReadCallLogsResponse::default());
        }
        since_ms = since_ms.max(position.received_ms.saturating_sub(REWIND_MS));
        position = v1::CallLogPosition::default();
    }
    position.node = newest.node;
    let start = match position.segment {
        0 => numbers
            .partition_point(|it| header_of(it).is_some_and(|it| it.created_ms < since_ms))
            .saturating_sub(1),
        segment => numbers.partition_point(|it| *it < segment),
    };
    let mut reader = Reader {
        cache,
        request,
        since_ms,
        last_hash: position.hash.clone(),
        position,
        text: Finder::new(&request.containing),
        decompressor: Decompressor::new()?,
        page: v1::ReadCallLogsResponse::default(),
        bytes: 0,
        work: 0,
    };
    for number in numbers.iter().skip(start) {
        // If it is deleted or damaged, the next segment does not continue the chain.
        let Some((file, header)) = open(directory, *number)? else {
            continue;
        };
        if *number != reader.position.segment {
            reader.enter(*number, &header);
        }
        reader.read_segment(&file)?;
        if reader.page.has_more {
            break;
        }
    }
    reader.page.read_until_ms = reader.position.received_ms;
    reader.page.positions.push(reader.position);
    Ok(reader.page)
}

/// Combines the reads of several logs that began at `now_ms`. Of several copies of a log, it takes
/// the one that was read furthest without a gap.
#[must_use]
pub fn merge_reads(
    mut reads: Vec<v1::ReadCallLogsResponse>,
    now_ms: u64,
) -> v1::ReadCallLogsResponse {
    reads.sort_by_key(|read| {
        let end = read.positions.first().map(|it| (it.segment, it.offset));
        (
            read.has_more || !read.reports.is_empty(),
            read.gaps.is_empty(),
            end,
        )
    });
    let mut best = BTreeMap::new();
    for read in reads {
        let node = read.positions.first().map(|it| it.node);
        best.insert(node, read);
    }
    let mut reads = Vec::from_iter(best.into_values());
    reads.sort_by_key(|it| it.read_until_ms);
    let (mut merged, mut bytes) = (v1::ReadCallLogsResponse::default(), 0);
    merged.read_until_ms = now_ms;
    for read in reads {
        bytes += read.encoded_len();
        if bytes > RESPONSE_BYTES {
            let first_ms = read
                .reports
                .first()
                .map_or(read.read_until_ms, |it| it.received_ms);
            (merged.has_more, merged.read_until_ms) = (true, merged.read_until_ms.min(first_ms));
            continue;
        }
        if read.has_more {
            (merged.has_more, merged.read_until_ms) =
                (true, merged.read_until_ms.min(read.read_until_ms));
        }
        merged.reports.extend(read.reports);
        merged.positions.extend(read.positions);
        merged.gaps.extend(read.gaps);
    }
    merged.reports.sort_by_key(|it| it.received_ms);
    merged
}

fn open(directory: &Path, segment: u64) -> io::Result<Option<(File, Header)>> {
    let Some(file) = if_present(File::open(segment_path(directory, segment)))? else {
        return Ok(None);
    };
    let header = read_within(&file, 0, HEADER_BYTES)?.and_then(|it| Header::decode(&it));
    Ok(header.map(|header| (file, header)))
}

fn contains(directory: &Path, position: &v1::CallLogPosition) -> io::Result<bool> {
    let is_possible = (HEADER_BYTES as u64..=u64::from(u32::MAX)).contains(&position.offset);
    let Some((file, _)) = open(directory, position.segment)?.filter(|_| is_possible) else {
        return Ok(false);
    };
    let hash = read_within(&file, position.offset - HASH_BYTES as u64, HASH_BYTES)?;
    Ok(hash.is_some_and(|it| it == position.hash))
}

/// `None` if the file ends too early.
fn read_within(file: &File, offset: u64, length: usize) -> io::Result<Option<Vec<u8>>> {
    match read_at(file, offset, length) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(Some),
    }
}

struct Reader<'a> {
    cache: &'a UsageCache,
    request: &'a v1::ReadCallLogsRequest,
    since_ms: u64,
    position: v1::CallLogPosition,
    /// The hash of the last whole frame, which the next segment continues. It is past `position` if
    /// a crash has cut a batch.
    last_hash: Vec<u8>,
    text: Finder<'a>,
    decompressor: Decompressor<'static>,
    page: v1::ReadCallLogsResponse,
    bytes: usize,
    work: usize,
}

impl Reader<'_> {
    fn enter(&mut self, segment: u64, header: &Header) {
        if segment > 1 && header.created_ms >= self.since_ms && self.last_hash != header.previous {
            self.add_gap(header.created_ms);
        }
        self.position.segment = segment;
        self.position.offset = HEADER_BYTES as u64;
        self.position.hash = header.encode().1.to_vec();
        self.last_hash.clone_from(&self.position.hash);
        self.position.received_ms = header.created_ms;
    }

    fn add_gap(&mut self, time_ms: u64) {
        let (node, segment) = (self.position.node, self.position.segment);
        let id = format!("unread-{node}-{segment}-{time_ms}");
        if self.page.gaps.last().is_none_or(|it| it.id != id) {
            self.page.gaps.push(v1::CallGap {
                id,
                time_ms,
                cause: format!(
                    "a part of node {node}'s call log was deleted or damaged before it was read"
                ),
                ..v1::CallGap::default()
            });
        }
    }

    /// Reads whole batches, until the segment ends or the page is full.
    fn read_segment(&mut self, file: &File) -> io::Result<()> {
        let mut offset = self.position.offset;
        let mut batch: Option<Batch> = None;
        while let Some(length) =
            read_within(file, offset, LENGTH_BYTES)?.and_then(|it| segment::frame_length(&it))
            && let Some(linked) =
                read_within(file, offset - HASH_BYTES as u64, HASH_BYTES + length)?
        {
            offset += length as u64;
            if let Some((part, size)) = self.read_frame(&linked) {
                self.work += size + linked.len();
                if let Some(whole) = batch.as_mut().filter(|it| continues(it, &part)) {
                    whole.tokens.extend(part.tokens);
                    (whole.gap, whole.has_next_part) = (part.gap, part.has_next_part);
                } else {
                    self.add(batch.take());
                    if self.bytes >= PAGE_BYTES || self.work >= PAGE_WORK {
                        self.page.has_more = true;
                        return Ok(());
                    }
                    self.position.received_ms = part.received_ms;
                    batch = (part.first_token == 0).then_some(part);
                }
            } else {
                self.add(batch.take());
                self.add_gap(self.position.received_ms);
            }
            self.last_hash = linked.get(length..).unwrap_or_default().to_vec();
            if batch.as_ref().is_none_or(|it| !it.has_next_part) {
                self.position.offset = offset;
                self.position.hash.clone_from(&self.last_hash);
            }
        }
        self.add(batch);
        Ok(())
    }

    fn read_frame(&mut self, linked: &[u8]) -> Option<(Batch, usize)> {
        let mut read = || segment::read_frame(linked, &mut self.decompressor);
        match self.request.only_usage {
            true => self.cache.part(linked.last_chunk()?, read),
            false => read(),
        }
    }

    /// Adds a batch, unless it is incomplete. The node has not acknowledged such a batch.
    fn add(&mut self, batch: Option<Batch>) {
        let Some(batch) = batch.filter(|it| !it.has_next_part && it.received_ms >= self.since_ms)
        else {
            return;
        };
        let filtered = |entry: &Bytes| match !entry.is_empty() && self.text.find(entry).is_some() {
            true => entry.to_vec(),
            false => Vec::new(),
        };
        let mut report = v1::StoredReport::default();
        (report.process, report.sequence) = (batch.process, batch.sequence);
        (report.received_ms, report.is_open) = (batch.received_ms, batch.is_open);
        report.tokens = batch.tokens.iter().map(filtered).collect();
        report.gap = batch.listed_gap();
        report.reporter = batch.reporter;
        self.bytes += report.encoded_len();
        self.page.reports.push(report);
    }
}

/// Stored batches may lack `has_next_part`, so this does not rely on it.
fn continues(whole: &Batch, part: &Batch) -> bool {
    (whole.process, whole.sequence, &whole.reporter)
        == (part.process, part.sequence, &part.reporter)
        && whole.gap.is_none()
        && (part.gap.is_some() || part.first_token as usize == whole.tokens.len())
}
