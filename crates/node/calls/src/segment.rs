//! The format of a segment file. Integers are big-endian.
//!
//! ```text
//! header: "CHCALLS1" | node: u64 | segment: u64 | created_ms: u64 | previous head | hash
//! frame:  length: u32 | !length: u32 | zstd(part of a batch) | hash
//! ```
//!
//! The header's hash is the SHA-256 of what precedes it. A frame's hash covers the previous hash
//! and the frame. The last hash is the head. A file is never truncated: after a crash, the next
//! segment continues from the last whole frame.

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes};
use chancery_transparency::sha256;
use prost::Message as _;
use zstd::bulk::{Compressor, Decompressor};

use crate::batch::{Batch, MAX_BATCH_BYTES};

pub(crate) type Hash = [u8; HASH_BYTES];

pub(crate) const HASH_BYTES: usize = 32;
pub(crate) const HEADER_BYTES: usize = 32 + 2 * HASH_BYTES;
const MAGIC: &[u8; 8] = b"CHCALLS1";
pub(crate) const LENGTH_BYTES: usize = 8;
/// The largest part of a batch, compressed or not.
const MAX_PART_BYTES: usize = MAX_BATCH_BYTES + 4096;
/// The largest frame, with the hash that precedes it.
pub(crate) const MAX_LINKED_BYTES: usize = MAX_PART_BYTES + LENGTH_BYTES + 2 * HASH_BYTES;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Header {
    pub node: u64,
    pub segment: u64,
    pub created_ms: u64,
    pub previous: Hash,
}

impl Header {
    /// The encoded header, and its hash.
    pub(crate) fn encode(&self) -> (Vec<u8>, Hash) {
        let mut bytes = MAGIC.to_vec();
        bytes.put_u64(self.node);
        bytes.put_u64(self.segment);
        bytes.put_u64(self.created_ms);
        bytes.put_slice(&self.previous);
        let hash = sha256(&[&bytes]);
        bytes.put_slice(&hash);
        (bytes, hash)
    }

    /// Reads the header at the start of `file`; `None` if it is damaged.
    pub(crate) fn decode(file: &[u8]) -> Option<Self> {
        let mut fields = file.strip_prefix(MAGIC)?;
        let header = Self {
            node: fields.try_get_u64().ok()?,
            segment: fields.try_get_u64().ok()?,
            created_ms: fields.try_get_u64().ok()?,
            previous: *fields.first_chunk()?,
        };
        file.starts_with(&header.encode().0).then_some(header)
    }
}

/// Appends a frame to `out`, and returns its hash.
pub(crate) fn put_frame(
    out: &mut Vec<u8>,
    compressor: &mut Compressor<'_>,
    previous: &Hash,
    part: &Batch,
) -> io::Result<Hash> {
    let body = compressor.compress(&part.encode_to_vec())?;
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    let start = out.len();
    out.put_u32(length);
    out.put_u32(!length);
    out.put_slice(&body);
    let hash = sha256(&[previous, out.get(start..).unwrap_or_default()]);
    out.put_slice(&hash);
    Ok(hash)
}

/// Reads a frame, given with the hash that precedes it. Returns the part and its decompressed
/// size, or `None` if the frame is damaged.
pub(crate) fn read_frame(
    linked: &[u8],
    decompressor: &mut Decompressor<'_>,
) -> Option<(Batch, usize)> {
    let (covered, hash) = linked.split_last_chunk::<HASH_BYTES>()?;
    if sha256(&[covered]) != *hash {
        return None;
    }
    let body = covered.get(HASH_BYTES + LENGTH_BYTES..)?;
    let part = decompressor.decompress(body, MAX_PART_BYTES).ok()?;
    let size = part.len();
    Some((Batch::decode(Bytes::from(part)).ok()?, size))
}

/// What [`scan`] found besides the frames.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    pub header: Option<Header>,
    pub head: Hash,
    /// The size of an unfinished frame at the end, as a crash leaves it.
    pub torn_bytes: usize,
    /// The first damage: its offset, and what it is.
    pub damage: Option<(usize, &'static str)>,
}

/// Reads a whole segment. `visit` gets each intact frame's offset, length and contents, and
/// returns whether the contents are valid.
pub(crate) fn scan(
    file: &[u8],
    mut visit: impl FnMut(usize, usize, &Batch) -> bool,
) -> io::Result<Scan> {
    let mut decompressor = Decompressor::new()?;
    let mut scan = Scan {
        header: Header::decode(file),
        ..Scan::default()
    };
    if scan.header.is_none() {
        scan.damage = Some((0, "the header is invalid"));
    }
    // After a power loss, a file can end with zeros in place of its last writes.
    let written = file.iter().rposition(|it| *it != 0).map_or(0, |it| it + 1);
    let mut offset = HEADER_BYTES;
    while let Some(linked) = file.get(offset - HASH_BYTES..) {
        let Some((head, rest)) = linked.split_first_chunk() else {
            break;
        };
        scan.head = *head;
        let Some(length) = frame_length(rest) else {
            if written < offset + LENGTH_BYTES {
                scan.torn_bytes = rest.len();
            } else {
                (scan.damage).get_or_insert((offset, "a frame's length is invalid"));
            }
            break;
        };
        let frame = linked.get(..HASH_BYTES + length);
        let part = frame.and_then(|frame| read_frame(frame, &mut decompressor));
        // Trailing zeros mean a torn write only if over four: a hash may end with a few.
        if frame.is_none() || (part.is_none() && written + 4 < offset + length) {
            scan.torn_bytes = rest.len();
            break;
        }
        if !part.is_some_and(|(part, _)| visit(offset, length, &part)) {
            (scan.damage).get_or_insert((offset, "a frame is damaged or was modified"));
        }
        offset += length;
    }
    Ok(scan)
}

/// The length of the whole frame that `bytes` starts with.
pub(crate) fn frame_length(mut bytes: &[u8]) -> Option<usize> {
    let (length, complement) = (bytes.try_get_u32().ok()?, bytes.try_get_u32().ok()?);
    let body = length as usize;
    (length == !complement && body <= MAX_PART_BYTES).then(|| LENGTH_BYTES + body + HASH_BYTES)
}
