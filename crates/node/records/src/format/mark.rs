//! Marks, which record the writer's progress while it has no records to write.

use bytes::{Buf, BufMut, TryGetError};
use chancery_transparency::sha256;

use super::DecodeError;

const MAGIC: [u8; 8] = *b"CHANCMRK";
/// The size of every mark.
pub(crate) const MARK_BYTES: usize = 64;
/// The number of leading bytes of a mark that its checksum covers.
const CHECKED: usize = MARK_BYTES - 8;

/// A record of the writer's progress. A mark can be validated without the preceding frames, so it
/// shows how far the segment was synced even if those are lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Mark {
    /// The segment that has the mark.
    pub(crate) segment: u64,
    /// The process that wrote it.
    pub(crate) process: u64,
    /// The segment has every record that was enqueued before this, in milliseconds since the Unix
    /// epoch by the wall clock. Less than in an earlier mark when the clock was set back.
    pub(crate) as_of_ms: u64,
    /// The node's cumulative uptime, in milliseconds.
    pub(crate) uptime_ms: u64,
    /// The maximum number of dropped records that the file may not have counted, from this mark on.
    pub(crate) uncounted_at_most: u64,
    /// This many bytes of the segment are synced, and survive a power loss.
    pub(crate) synced: u64,
}

impl Mark {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(MARK_BYTES);
        out.put_slice(&MAGIC);
        out.put_u64(self.segment);
        out.put_u64(self.process);
        out.put_u64(self.as_of_ms);
        out.put_u64(self.uptime_ms);
        out.put_u64(self.uncounted_at_most);
        out.put_u64(self.synced);
        let check = check(&out);
        out.put_slice(&check);
        out
    }

    /// Decodes a mark, and verifies its checksum.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub(crate) fn decode(payload: &[u8]) -> Result<Self, DecodeError> {
        if payload.len() != MARK_BYTES {
            return Err(DecodeError::Length("a mark"));
        }
        Self::at(payload).ok_or(DecodeError::Value("a mark"))
    }

    /// The mark at the beginning of `bytes`, if there is one.
    pub(crate) fn at(bytes: &[u8]) -> Option<Self> {
        if !bytes.starts_with(&MAGIC) {
            return None;
        }
        let (content, rest) = bytes.split_at_checked(CHECKED)?;
        if !rest.starts_with(&check(content)) {
            return None;
        }
        Self::read(content.get(MAGIC.len()..)?).ok()
    }

    fn read(mut input: &[u8]) -> Result<Self, TryGetError> {
        Ok(Self {
            segment: input.try_get_u64()?,
            process: input.try_get_u64()?,
            as_of_ms: input.try_get_u64()?,
            uptime_ms: input.try_get_u64()?,
            uncounted_at_most: input.try_get_u64()?,
            synced: input.try_get_u64()?,
        })
    }
}

fn check(content: &[u8]) -> [u8; MARK_BYTES - CHECKED] {
    let hash = sha256(&[content]);
    let [a, b, c, d, e, f, g, h, ..] = hash;
    [a, b, c, d, e, f, g, h]
}
