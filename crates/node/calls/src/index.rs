//! A segment's index: which frames mention a principal, a token, an audience or a tool. It is
//! derived from the segment, and rebuilt if it is missing. Integers are big-endian.
//!
//! ```text
//! "CHCIDX01" | summary | CRC-32C
//! for each bucket and one more: the position of its first entry: u32
//! for each frame: offset: u32 | length: u32 | first_ms: u64 | last_ms: u64 | received_ms: u64
//! for each entry: 16 bits of its term | frame: u16
//! ```

use std::{fs::File, io, os::unix::fs::FileExt as _};

use bytes::{Buf as _, BufMut as _, Bytes};
use chancery_wire::v1::CallOutcome;
use prost::Message;

use crate::{
    batch::Batch,
    segment::{self, HASH_BYTES, Hash, Scan},
};

const MAGIC: &[u8; 8] = b"CHCIDX01";
const SUMMARY_BYTES: usize = 8 + 8 * 8 + HASH_BYTES + 4;
const BUCKETS: usize = 1 << 12;
const FRAMES_AT: u64 = (SUMMARY_BYTES + 4 * (BUCKETS + 1)) as u64;
pub(crate) const FRAME_BYTES: usize = 32;
/// A segment is closed at this many frames, or at `MAX_ENTRIES`, to bound its index in memory.
const MAX_FRAMES: usize = 60_000;
const MAX_ENTRIES: usize = 1 << 20;

/// What a search can look up. The numbers are part of the file format.
#[derive(Clone, Copy)]
pub(crate) enum Field {
    Principal = 1,
    Token = 2,
    Audience = 3,
    Tool = 4,
    NotAccepted = 5,
    Gap = 6,
}

/// A 28-bit hash of a field and its value. A collision costs the reading of a frame.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term(u32);

impl Term {
    pub(crate) fn new(field: Field, value: &[u8]) -> Self {
        Self(crc32c::crc32c_append(field as u32, value) >> 4)
    }

    const fn bucket(self) -> usize {
        (self.0 >> 16) as usize
    }

    const fn remainder(self) -> u16 {
        self.0 as u16
    }
}

/// The indexed fields of `v1::TokenCalls`, which are decoded without copying.
#[derive(Message)]
struct IndexedCalls {
    #[prost(message, optional, tag = "1")]
    token: Option<IndexedToken>,
    #[prost(message, repeated, tag = "2")]
    calls: Vec<IndexedCall>,
}

#[derive(Message)]
struct IndexedToken {
    #[prost(bytes = "bytes", tag = "1")]
    audience: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    token_id: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    subject: Bytes,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    actors: Vec<Bytes>,
}

#[derive(Message)]
struct IndexedCall {
    #[prost(uint64, tag = "1")]
    time_ms: u64,
    #[prost(bytes = "bytes", tag = "5")]
    tool: Bytes,
    #[prost(int32, tag = "6")]
    outcome: i32,
}

/// The time range of the calls in a frame or segment, and when its latest batch arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Times {
    pub first_ms: u64,
    pub last_ms: u64,
    /// When the node received the latest batch.
    pub received_ms: u64,
}

impl Times {
    const fn empty(received_ms: u64) -> Self {
        Self {
            first_ms: u64::MAX,
            last_ms: 0,
            received_ms,
        }
    }

    fn include(&mut self, time_ms: u64) {
        self.first_ms = self.first_ms.min(time_ms);
        self.last_ms = self.last_ms.max(time_ms);
    }

    fn put(self, out: &mut Vec<u8>) {
        out.put_u64(self.first_ms);
        out.put_u64(self.last_ms);
        out.put_u64(self.received_ms);
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            first_ms: bytes.try_get_u64().ok()?,
            last_ms: bytes.try_get_u64().ok()?,
            received_ms: bytes.try_get_u64().ok()?,
        })
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Frame {
    pub offset: u32,
    pub length: u32,
    pub times: Times,
}

/// A frame with its terms, before it is added to an index.
pub(crate) struct Described(Frame, Vec<Term>);

impl Described {
    /// Extracts the time range and search terms of a frame's batch part; `None` if it is malformed.
    pub(crate) fn new(offset: usize, length: usize, part: &Batch) -> Option<Self> {
        let mut times = Times::empty(part.received_ms);
        let mut terms = Vec::with_capacity(4 * part.tokens.len());
        if part.gap.is_some() {
            times.include(part.time_ms);
            terms.push(Term::new(Field::Gap, b""));
        }
        let mut entry = IndexedCalls::default();
        for encoded in &part.tokens {
            entry.clear();
            entry.merge(encoded.clone()).ok()?;
            if let Some(token) = &entry.token {
                terms.push(Term::new(Field::Audience, &token.audience));
                terms.push(Term::new(Field::Token, &token.token_id));
                let principals = token.actors.iter().chain([&token.subject]);
                terms.extend(principals.map(|it| Term::new(Field::Principal, it)));
            }
            for call in &entry.calls {
                times.include(call.time_ms);
                terms.push(Term::new(Field::Tool, &call.tool));
                if call.outcome != CallOutcome::Accepted as i32 {
                    terms.push(Term::new(Field::NotAccepted, b""));
                }
            }
        }
        terms.sort_unstable();
        terms.dedup();
        let frame = Frame {
            offset: offset.try_into().ok()?,
            length: length.try_into().ok()?,
            times,
        };
        Some(Self(frame, terms))
    }
}

/// What a node keeps in memory about each segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Summary {
    pub created_ms: u64,
    pub times: Times,
    /// The size of the segment file.
    pub bytes: u64,
    pub frames: u64,
    entries: u64,
    /// Whether some of the segment could not be indexed.
    pub is_damaged: bool,
    pub head: Hash,
}

impl Summary {
    pub(crate) const fn new(created_ms: u64, bytes: u64, head: Hash) -> Self {
        Self {
            created_ms,
            times: Times::empty(created_ms),
            bytes,
            frames: 0,
            entries: 0,
            is_damaged: false,
            head,
        }
    }

    /// The combined size of the segment file and its index file, in bytes.
    pub(crate) const fn disk_bytes(&self) -> u64 {
        self.bytes.saturating_add(self.index_bytes())
    }

    const fn entries_at(&self) -> u64 {
        FRAMES_AT + self.frames * FRAME_BYTES as u64
    }

    const fn index_bytes(&self) -> u64 {
        self.entries_at() + self.entries * 4
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u64(self.created_ms);
        self.times.put(&mut out);
        out.put_u64(self.bytes);
        out.put_u64(self.frames);
        out.put_u64(self.entries);
        out.put_u64(self.is_damaged.into());
        out.put_slice(&self.head);
        out.put_u32(crc32c::crc32c(&out));
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = bytes.strip_prefix(MAGIC)?;
        let summary = Self {
            created_ms: fields.try_get_u64().ok()?,
            times: Times::take(&mut fields)?,
            bytes: fields.try_get_u64().ok()?,
            frames: fields
                .try_get_u64()
                .ok()
                .filter(|count| *count <= 1 << 16)?,
            entries: fields
                .try_get_u64()
                .ok()
                .filter(|count| *count <= 1 << 22)?,
            is_damaged: fields.try_get_u64().ok()? != 0,
            head: *fields.first_chunk()?,
        };
        (summary.encode() == bytes).then_some(summary)
    }

    /// Reads the summary of an index file.
    pub(crate) fn read(index: &File) -> io::Result<Self> {
        let size = index.metadata()?.len();
        let summary = Self::decode(&read_at(index, 0, SUMMARY_BYTES)?);
        (summary.filter(|summary| summary.index_bytes() == size)).ok_or_else(invalid)
    }

    /// The frames in an index file that may contain `term`, or all frames.
    pub(crate) fn look_up(&self, index: &File, term: Option<Term>) -> io::Result<Vec<Frame>> {
        let numbers = match term {
            Some(term) => self.frames_with(index, term)?,
            None => (0..self.frames as usize).collect(),
        };
        let (Some(first), Some(last)) = (numbers.iter().min(), numbers.iter().max()) else {
            return Ok(Vec::new());
        };
        let start = FRAMES_AT + (first * FRAME_BYTES) as u64;
        let table = read_at(index, start, (last - first + 1) * FRAME_BYTES)?;
        let frame = |number: &usize| {
            let mut fields = table.get((number - first) * FRAME_BYTES..)?;
            Some(Frame {
                offset: fields.try_get_u32().ok()?,
                length: fields.try_get_u32().ok()?,
                times: Times::take(&mut fields)?,
            })
        };
        let frames: Option<_> = numbers.iter().map(frame).collect();
        frames.ok_or_else(invalid)
    }

    fn frames_with(&self, index: &File, term: Term) -> io::Result<Vec<usize>> {
        let bounds = read_at(index, (SUMMARY_BYTES + 4 * term.bucket()) as u64, 8)?;
        let mut bounds = bounds.as_slice();
        let (start, end) = (u64::from(bounds.get_u32()), u64::from(bounds.get_u32()));
        if start > end || end > self.entries {
            return Err(invalid());
        }
        let length = 4 * (end - start) as usize;
        let entries = read_at(index, self.entries_at() + 4 * start, length)?;
        let matching = entries.as_chunks::<4>().0.iter().filter_map(|entry| {
            let mut entry = entry.as_slice();
            let (remainder, frame) = (entry.get_u16(), entry.get_u16());
            (remainder == term.remainder()).then_some(usize::from(frame))
        });
        Ok(matching.collect())
    }
}

/// The index of one segment, in memory.
pub(crate) struct Index {
    pub summary: Summary,
    frames: Vec<Frame>,
    entries: Vec<(Term, u16)>,
}

impl Index {
    pub(crate) const fn new(summary: Summary) -> Self {
        Self {
            summary,
            frames: Vec::new(),
            entries: Vec::new(),
        }
    }

    /// Indexes a segment file, and shows each intact part to `visit`.
    pub(crate) fn build(file: &[u8], mut visit: impl FnMut(&Batch)) -> io::Result<(Self, Scan)> {
        let created_ms = segment::Header::decode(file).map_or(0, |header| header.created_ms);
        let mut index = Self::new(Summary::new(created_ms, file.len() as u64, Hash::default()));
        let scan = segment::scan(file, |offset, length, part| {
            visit(part);
            Described::new(offset, length, part).is_some_and(|frame| index.add(frame))
        })?;
        index.summary.head = scan.head;
        index.summary.is_damaged = scan.damage.is_some();
        Ok((index, scan))
    }

    /// Adds a frame. Returns false if the index already has 65,536 frames.
    pub(crate) fn add(&mut self, Described(frame, terms): Described) -> bool {
        let Ok(number) = u16::try_from(self.frames.len()) else {
            return false;
        };
        self.frames.push(frame);
        (self.entries).extend(terms.into_iter().map(|term| (term, number)));
        let times = &mut self.summary.times;
        times.first_ms = times.first_ms.min(frame.times.first_ms);
        times.last_ms = times.last_ms.max(frame.times.last_ms);
        times.received_ms = times.received_ms.max(frame.times.received_ms);
        self.summary.frames = self.frames.len() as u64;
        self.summary.entries = self.entries.len() as u64;
        true
    }

    pub(crate) fn is_full(&self) -> bool {
        self.frames.len() >= MAX_FRAMES || self.entries.len() >= MAX_ENTRIES
    }

    /// The frames that may contain `term`, or all frames.
    pub(crate) fn look_up(&self, term: Option<Term>) -> Vec<Frame> {
        let Some(term) = term else {
            return self.frames.clone();
        };
        let entries = self.entries.iter().filter(|entry| entry.0 == term);
        let frames = entries.filter_map(|entry| self.frames.get(usize::from(entry.1)));
        frames.copied().collect()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut buckets = vec![Vec::new(); BUCKETS];
        for (term, frame) in &self.entries {
            if let Some(bucket) = buckets.get_mut(term.bucket()) {
                bucket.push((u32::from(term.remainder()) << 16) | u32::from(*frame));
            }
        }
        let mut out = self.summary.encode();
        out.reserve(self.summary.index_bytes() as usize);
        let mut position = 0;
        out.put_u32(position);
        for bucket in &buckets {
            position += bucket.len() as u32;
            out.put_u32(position);
        }
        for frame in &self.frames {
            out.put_u32(frame.offset);
            out.put_u32(frame.length);
            frame.times.put(&mut out);
        }
        for entry in buckets.iter().flatten() {
            out.extend_from_slice(&entry.to_be_bytes());
        }
        out
    }
}

pub(crate) fn read_at(file: &File, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length];
    file.read_exact_at(&mut bytes, offset)?;
    Ok(bytes)
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the index is damaged")
}
