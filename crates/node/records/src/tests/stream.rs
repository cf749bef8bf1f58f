//! A segment that arrives in chunks has the same records as its file.

use super::*;
use crate::{SegmentStream, Streamed};

/// The mints in a file, and whether it is intact.
fn streamed(file: &[u8], is_compressed: bool, chunk: usize) -> (Vec<Found>, bool) {
    let mut stream = SegmentStream::new(1, is_compressed).unwrap();
    let mut mints = Vec::new();
    for chunk in file.chunks(chunk) {
        stream.push(chunk);
        while let Some(frame) = stream.pop() {
            match frame {
                Streamed::Mints => mints.extend(stream.mints()),
                Streamed::Broken => return (mints, false),
                _ => {}
            }
        }
    }
    (mints, true)
}

#[test]
fn chunks_of_any_size_yield_every_mint_and_reveal_damage() {
    let node = TestNode::new();
    let records = node.start(1, 1);
    mint_slowly(records.recorder(), 1, 300);
    close(records);
    let all = (node.find(&Filter::default()), true);
    assert_eq!(all.0.len(), 300);
    let mut file = fs::read(node.segment(1)).unwrap();
    let compressed = zstd::encode_all(file.as_slice(), 3).unwrap();
    for chunk in [1, 777, 1 << 20] {
        assert_eq!(streamed(&file, false, chunk), all);
        assert_eq!(streamed(&compressed, true, chunk), all);
    }
    *file.last_mut().unwrap() ^= 1;
    assert!(!streamed(&file, false, 777).1);
    assert!(!streamed(&file, true, 777).1);
}
