//! Fuzz targets for the call log's formats (`chancery-fuzzing` defines what a target is).

use std::io::Write as _;

use bytes::Bytes;
use prost::Message as _;
use zstd::bulk::Compressor;

use crate::{
    Batch,
    index::{Field, Index, Summary, Term},
    segment::{self, Header},
};

/// Fuzzes the segment reader: an intact segment without its last byte loses only its last frame.
pub fn call_segment(input: &[u8]) -> bool {
    let mut parts = Vec::new();
    let (_, scan) = Index::build(input, |part| parts.push(part.clone())).unwrap();
    if scan.damage.is_some() || scan.torn_bytes > 0 {
        return false;
    }
    assert!(input.starts_with(&scan.header.unwrap().encode().0));
    assert!(input.ends_with(&scan.head));
    let mut fewer = Vec::new();
    let cut = &input[..input.len() - 1];
    Index::build(cut, |part| fewer.push(part.clone())).unwrap();
    assert_eq!(fewer, parts[..parts.len().saturating_sub(1)]);
    true
}

/// Fuzzes batch decoding: a valid batch keeps its entries when written to a segment and read back.
pub fn call_batch(input: &[u8]) -> bool {
    let Ok(batch) = Batch::decode(Bytes::copy_from_slice(input)) else {
        return false;
    };
    let header = Header {
        node: 1,
        segment: 1,
        created_ms: 1,
        previous: [0; 32],
    };
    let (mut file, mut head) = header.encode();
    let mut compressor = Compressor::new(1).unwrap();
    for part in batch.clone().into_parts() {
        head = segment::put_frame(&mut file, &mut compressor, &head, &part).unwrap();
    }
    let mut tokens = Vec::new();
    let (_, scan) = Index::build(&file, |part| tokens.extend(part.tokens.clone())).unwrap();
    if scan.damage.is_some() {
        return false;
    }
    assert_eq!((tokens, scan.head), (batch.tokens, head));
    true
}

/// Fuzzes the index reader: an unfiltered lookup returns as many frames as the summary states.
pub fn call_index(input: &[u8]) -> bool {
    let path = std::env::temp_dir().join(format!("chancery-call-index-{}", std::process::id()));
    let mut options = std::fs::File::options();
    let mut file = (options.read(true).write(true).create_new(true))
        .open(&path)
        .unwrap();
    std::fs::remove_file(path).unwrap();
    file.write_all(input).unwrap();
    let Ok(summary) = Summary::read(&file) else {
        return false;
    };
    let _ = summary.look_up(&file, Some(Term::new(Field::Gap, b"")));
    let frames = summary.look_up(&file, None).unwrap();
    assert_eq!(frames.len() as u64, summary.frames);
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { call_segment, call_batch, call_index }
}
