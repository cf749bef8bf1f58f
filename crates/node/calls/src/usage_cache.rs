//! A cache of the usage records in recently read frames of the call log.
//!
//! Every core node reads the usage from every node's log. Without this cache, a node would verify,
//! decompress and filter each frame again for each core node.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;

use crate::{Batch, segment::Hash};

/// The size of each of the two generations. Without model calls, one covers about 200,000 calls,
/// and the readers are only seconds apart.
const GENERATION_BYTES: usize = 1 << 20;

/// The entries with usage in the frames that were read last, by each frame's hash.
#[derive(Default)]
pub struct UsageCache(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    recent: HashMap<Hash, Frame>,
    older: HashMap<Hash, Frame>,
    recent_bytes: usize,
}

struct Frame {
    /// The part without its entries.
    head: Batch,
    entries: usize,
    /// The entries with usage, and their positions.
    usage: Vec<(usize, Bytes)>,
    /// The decompressed size.
    size: usize,
}

impl Frame {
    fn of(mut head: Batch, size: usize) -> Self {
        let tokens = std::mem::take(&mut head.tokens);
        let usage = tokens.iter().enumerate().filter(|it| has_usage(it.1));
        // A slice would keep the whole decompressed frame in memory.
        let usage = usage.map(|(position, entry)| (position, Bytes::copy_from_slice(entry)));
        Self {
            head,
            entries: tokens.len(),
            usage: usage.collect(),
            size,
        }
    }

    fn part(&self) -> (Batch, usize) {
        let mut part = self.head.clone();
        part.tokens.resize(self.entries, Bytes::new());
        for (position, entry) in &self.usage {
            if let Some(slot) = part.tokens.get_mut(*position) {
                slot.clone_from(entry);
            }
        }
        (part, self.size)
    }

    fn bytes(&self) -> usize {
        let usage = self.usage.iter().map(|it| size_of_val(it) + it.1.len());
        size_of::<(Hash, Self)>() + self.head.encoded_len() + usage.sum::<usize>()
    }
}

impl UsageCache {
    /// The part in the frame with this hash, with all entries that have no usage left empty, and its
    /// decompressed size. Unless the frame is known, `read` must verify and decode it.
    pub(crate) fn part(
        &self,
        hash: &Hash,
        read: impl FnOnce() -> Option<(Batch, usize)>,
    ) -> Option<(Batch, usize)> {
        {
            let known = self.0.lock();
            if let Some(frame) = known.recent.get(hash).or_else(|| known.older.get(hash)) {
                return Some(frame.part());
            }
        }
        let (part, size) = read()?;
        let frame = Frame::of(part, size);
        let (part, mut known) = (frame.part(), self.0.lock());
        if known.recent_bytes >= GENERATION_BYTES {
            known.older = std::mem::take(&mut known.recent);
            known.recent_bytes = 0;
        }
        known.recent_bytes += frame.bytes();
        known.recent.insert(*hash, frame);
        Some(part)
    }
}

/// Looks only at `DetailedCalls.calls.details.usage`, which avoids copying an entry's texts.
fn has_usage(entry: &Bytes) -> bool {
    #[derive(Message)]
    struct Calls {
        // Protobuf merges the repetitions of a field that is declared as singular.
        #[prost(message, optional, tag = "2")]
        calls: Option<Call>,
    }
    #[derive(Message)]
    struct Call {
        #[prost(message, optional, tag = "8")]
        details: Option<Details>,
    }
    #[derive(Message)]
    struct Details {
        #[prost(bytes = "bytes", optional, tag = "9")]
        usage: Option<Bytes>,
    }
    Calls::decode(entry.clone())
        .ok()
        .and_then(|it| it.calls?.details?.usage)
        .is_some()
}

#[cfg(test)]
mod tests {
    use chancery_wire::v1;

    use super::*;

    fn entry(has_usage: bool) -> Bytes {
        let details = v1::CallDetails {
            usage: has_usage.then(v1::CallUsage::default),
            ..v1::CallDetails::default()
        };
        let entry = v1::DetailedCalls {
            token: None,
            calls: vec![v1::DetailedCall {
                details: Some(details),
                ..v1::DetailedCall::default()
            }],
        };
        entry.encode_to_vec().into()
    }

    fn part(tokens: Vec<Bytes>) -> Option<(Batch, usize)> {
        let part = Batch {
            sequence: 3,
            tokens,
            ..Batch::default()
        };
        Some((part, 9))
    }

    #[test]
    fn a_frame_is_read_once_and_keeps_only_its_usage_in_place() {
        let (cache, hash) = (UsageCache::default(), Hash::default());
        assert_eq!(cache.part(&hash, || None), None);
        let stored = || part(vec![entry(false), entry(true), entry(false)]);
        let expected = part(vec![Bytes::new(), entry(true), Bytes::new()]);
        assert_eq!(cache.part(&hash, stored), expected);
        assert_eq!(cache.part(&hash, || None), expected);
    }

    #[test]
    fn old_frames_are_forgotten() {
        let cache = UsageCache::default();
        let large = || part(vec![entry(true); GENERATION_BYTES / 32]);
        for number in 0..3 {
            cache.part(&[number; 32], large);
        }
        let is_known = |number| cache.part(&[number; 32], || None).is_some();
        assert_eq!([0, 1, 2].map(is_known), [false, true, true]);
    }
}
