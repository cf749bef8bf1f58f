//! Frames: each carries a hash over all frames before it in its segment.

use std::io::{self, Read};

use chancery_transparency::sha256;

/// The SHA-256 hash of a frame, which covers all frames before it.
pub(crate) type Hash = [u8; 32];

/// What a frame contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The header: the first frame of every segment, and only that.
    Header = 1,
    /// Names that records of this segment refer to by number.
    Names = 2,
    /// A batch of issuance records, one per minted token.
    Records = 3,
    /// A progress mark of the writer.
    Mark = 4,
    /// A notice that records are missing at this position, and why.
    Gap = 5,
    /// Which segments were deleted for their age or size.
    Deleted = 6,
    /// The last frame of a segment that was not cut short.
    Close = 7,
    /// Requests that were refused. From version 2 on.
    Refusals = 8,
    /// The first frame of a file of hourly rollups.
    RollupHeader = 9,
    /// Hourly rollups.
    Rollups = 10,
}

impl Kind {
    const ALL: [Self; 10] = [
        Self::Header,
        Self::Names,
        Self::Records,
        Self::Mark,
        Self::Gap,
        Self::Deleted,
        Self::Close,
        Self::Refusals,
        Self::RollupHeader,
        Self::Rollups,
    ];

    pub(crate) fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// The size of a frame before its payload, in bytes.
const HEAD_BYTES: usize = 8;
/// The longest payload, in bytes.
const MAX_PAYLOAD: usize = 0xff_ffff;

/// The running state of a segment's hash chain: the hash of the last frame read or written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Chain(Hash);

/// What was found at the next position of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Piece {
    /// A complete frame whose hash continues the chain.
    Frame(Kind),
    /// The end of the segment, after a whole frame.
    End,
    /// The segment ends in the middle of a frame.
    Torn,
    /// A frame that does not match its hash or its kind, and why.
    Broken(&'static str),
}

impl Chain {
    /// The value before the first frame of a segment.
    pub(crate) const START: Self = Self([0; 32]);

    /// The hash of the last frame.
    pub(crate) const fn hash(&self) -> Hash {
        self.0
    }

    /// Appends a frame to `out`. A payload has at most 16 MiB less one byte.
    pub(crate) fn append(&mut self, kind: Kind, payload: &[u8], out: &mut Vec<u8>) {
        debug_assert!(
            payload.len() <= MAX_PAYLOAD,
            "the payload of {kind:?} is too long"
        );
        let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        let [_, a, b, c] = length.to_be_bytes();
        let head = self.head([kind as u8, a, b, c]);
        self.0 = self.seal(head, payload);
        out.extend_from_slice(&head);
        out.extend_from_slice(payload);
        out.extend_from_slice(&self.0);
    }

    /// Reads the next frame, and its payload into `payload`. The chain advances only by whole,
    /// valid frames.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub(crate) fn read(
        &mut self,
        input: &mut impl Read,
        payload: &mut Vec<u8>,
    ) -> io::Result<Piece> {
        let mut head = [0; HEAD_BYTES];
        match fill(input, &mut head)? {
            0 => return Ok(Piece::End),
            HEAD_BYTES => {}
            _ => return Ok(Piece::Torn),
        }
        let [kind, a, b, c, ..] = head;
        if self.head([kind, a, b, c]) != head {
            return Ok(Piece::Broken("a frame's header was modified"));
        }
        let Some(kind) = Kind::from_byte(kind) else {
            return Ok(Piece::Broken(
                "a frame has a kind that this build does not know",
            ));
        };
        payload.resize(u32::from_be_bytes([0, a, b, c]) as usize, 0);
        let mut hash = [0; 32];
        if fill(input, payload)? < payload.len() || fill(input, &mut hash)? < hash.len() {
            return Ok(Piece::Torn);
        }
        if self.seal(head, payload) != hash {
            return Ok(Piece::Broken("a frame does not match its hash"));
        }
        self.0 = hash;
        Ok(Piece::Frame(kind))
    }

    fn head(&self, word: [u8; 4]) -> [u8; HEAD_BYTES] {
        let check = sha256(&[&self.0, &word]);
        let ([a, b, c, d], [e, f, g, h, ..]) = (word, check);
        [a, b, c, d, e, f, g, h]
    }

    fn seal(&self, head: [u8; HEAD_BYTES], payload: &[u8]) -> Hash {
        sha256(&[&self.0, &head, payload])
    }
}

/// The size of a frame whose payload has this length, in bytes.
pub(crate) const fn frame_bytes(payload: usize) -> u64 {
    (HEAD_BYTES + payload + 32) as u64
}

/// Reads until `room` is full or the input ends. Returns the number of bytes read.
fn fill(input: &mut impl Read, room: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while let Some(rest) = room.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match input.read(rest) {
            Ok(0) => break,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(filled)
}
