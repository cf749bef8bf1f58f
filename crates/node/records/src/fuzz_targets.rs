//! Fuzz targets for the files of records (`chancery-fuzzing` says what a fuzz target is): for whole
//! files, and for single payloads, which here reach their parsers without a valid hash.

use std::fmt::Debug;

use super::{
    Gap,
    format::{
        Chain, Close, Kind, Mark, NameKind, Names, RECORD_BYTES, Record, RefusalRow, RollupHeader,
        SegmentHeader, Version, compressed_path, segment_number, segment_path,
    },
    read::{SegmentReader, Step},
    rollups::round_trips_as_rollups,
};

/// The number of the segment in every test here.
const SEGMENT: u64 = 1;

/// Whether the input was parsed. What was parsed must encode to the same bytes.
fn round_trips<T: PartialEq + Debug>(
    input: &[u8],
    read: Option<T>,
    write: impl Fn(&T) -> Vec<u8>,
) -> bool {
    let Some(understood) = read else {
        return false;
    };
    assert_eq!(write(&understood), input, "{understood:?}");
    true
}

/// Fuzzes the decoder of segment headers. Accepted input must round-trip.
pub fn segment_header(input: &[u8]) -> bool {
    let header = SegmentHeader::decode(input).ok();
    round_trips(input, header, SegmentHeader::encode)
}

/// Fuzzes the decoder of progress marks: a valid mark round-trips, and `Mark::at` finds it too.
pub fn segment_mark(input: &[u8]) -> bool {
    let mark = Mark::decode(input).ok();
    assert!(mark.is_none() || Mark::at(input) == mark);
    round_trips(input, mark, Mark::encode)
}

/// Fuzzes the decoder of gap frames. Accepted input must round-trip.
pub fn segment_gap(input: &[u8]) -> bool {
    round_trips(input, Gap::decode(input).ok(), Gap::encode)
}

/// Fuzzes the decoder of a segment's closing frame. Accepted input must round-trip.
pub fn segment_close(input: &[u8]) -> bool {
    round_trips(input, Close::decode(input).ok(), Close::encode)
}

/// Fuzzes the record decoder in both formats. A record must round-trip, apart from unknown flags.
pub fn segment_record(input: &[u8]) -> bool {
    if let Some(previous) = Record::decode(input, Version::First) {
        assert!(!previous.is_named(&Names::default()), "it has a subject");
        let mut written = Vec::new();
        previous.encode(&mut written);
        assert_eq!(Record::decode(&written, Version::First), Some(previous));
    }
    let Some(record) = Record::decode(input, Version::Second) else {
        return false;
    };
    let mut written = Vec::new();
    record.encode(&mut written);
    assert_eq!(written.len(), RECORD_BYTES);
    assert_eq!(Record::decode(&written, Version::Second), Some(record));
    assert!(!record.is_named(&Names::default()), "it has a subject");
    true
}

/// Fuzzes the decoder of rows that count refused requests. Accepted rows must round-trip.
pub fn segment_refusal(input: &[u8]) -> bool {
    let Some(row) = RefusalRow::decode(input) else {
        return false;
    };
    let mut written = Vec::new();
    row.encode(&mut written);
    assert_eq!(Some(&*written), input.get(..RefusalRow::BYTES));
    assert!(!row.is_named(&Names::default()), "it has an agent");
    true
}

/// Fuzzes the decoder of name frames. Each accepted name must have exactly one kind.
pub fn segment_names(input: &[u8]) -> bool {
    let mut names = Names::default();
    if names.add(input).is_err() {
        return false;
    }
    let kinds = |number| {
        let is = |kind: &NameKind| names.is_kind(*kind, number);
        NameKind::ALL.into_iter().filter(is).collect::<Vec<_>>()
    };
    let mut number = 1;
    while let [kind] = kinds(number)[..] {
        let (key, tokens) = (names.key(number), names.tokens(number));
        let is_read = match kind {
            NameKind::Key => key.is_some() && tokens.is_none(),
            NameKind::ScopesHash => names.scopes_hash(number).is_some() && key.is_none(),
            NameKind::Network => names.network(number).is_some() && key.is_none(),
            NameKind::Tokens => tokens.is_some() && key.is_none(),
            NameKind::List => key.is_none() && tokens.is_none(),
            text => names.text(text, number).is_some(),
        };
        assert!(is_read, "name {number}, {kind:?}");
        number += 1;
    }
    assert_eq!(kinds(number), [], "a name of two kinds");
    true
}

/// Fuzzes the segment reader. Returns whether the input is a valid segment without a torn frame.
pub fn segment(input: &[u8]) -> bool {
    is_whole(input)
}

/// Fuzzes the segment reader with frames given as kind, 2-byte length and payload. It adds valid
/// hashes, so that the input reaches the payload parsers.
pub fn segment_frames(input: &[u8]) -> bool {
    let (mut chain, mut sealed) = (Chain::START, Vec::new());
    let mut rest = input;
    while let Some(([kind, high, low], behind)) = rest.split_first_chunk() {
        let length = usize::from(u16::from_be_bytes([*high, *low]));
        let (Some(kind), Some((payload, behind))) =
            (Kind::from_byte(*kind), behind.split_at_checked(length))
        else {
            return false;
        };
        chain.append(kind, payload, &mut sealed);
        rest = behind;
    }
    rest.is_empty() && is_whole(&sealed)
}

fn is_whole(bytes: &[u8]) -> bool {
    let length = bytes.len() as u64;
    let Ok(mut reader) = SegmentReader::begin(bytes, length, SEGMENT, u64::MAX) else {
        return false;
    };
    let mut records = 0;
    loop {
        match reader.step().unwrap() {
            Step::Records => {
                let named = |record: Record| record.is_named(reader.names());
                assert!(reader.records().all(named));
                records += reader.records().count() as u64;
            }
            Step::Refusals => {
                let named = |row: RefusalRow| row.is_named(reader.names());
                assert!(reader.refusals().all(named));
            }
            Step::Gap(_) | Step::Deleted(_) | Step::Passed => {}
            Step::End => break,
            Step::Torn | Step::Damaged(_) => return false,
        }
    }
    assert_eq!(reader.end().length, length);
    assert_eq!(reader.records_read(), records);
    let closed = reader.closed();
    assert!(closed.is_none_or(|close| close.records == records));
    true
}

/// Fuzzes the decoder of a rollup file's header. Accepted input must round-trip.
pub fn rollups_header(input: &[u8]) -> bool {
    round_trips(
        input,
        RollupHeader::decode(input).ok(),
        RollupHeader::encode,
    )
}

/// Fuzzes the parser of uncompressed rollup files. Accepted rows must round-trip.
pub fn rollups(input: &[u8]) -> bool {
    round_trips_as_rollups(input)
}

/// Fuzzes the parser of segment file names: an accepted name must be rebuilt from its number.
pub fn segment_file_name(input: &[u8]) -> bool {
    let Ok(name) = std::str::from_utf8(input) else {
        return false;
    };
    let Some(number) = segment_number(name) else {
        return false;
    };
    let paths = [segment_path, compressed_path].map(|path| path("records".as_ref(), number));
    let is_its = |path: &std::path::PathBuf| path.file_name() == Some(name.as_ref());
    assert!(paths.iter().any(is_its), "{name}");
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! {
        segment_header,
        segment_mark,
        segment_gap,
        segment_close,
        segment_record,
        segment_refusal,
        segment_names,
        segment,
        segment_frames,
        segment_file_name,
        rollups_header,
        rollups,
    }
}

#[cfg(test)]
mod corpus {
    use std::{io, sync::Arc};

    use chancery_credential::{ClusterId, NodeNumber, SigningKeyNumber, TokenId};
    use chancery_fuzzing::keep;

    use super::*;
    use crate::{
        Cause, HourlyRollupKey, Issued, Network, Refused,
        disk::SegmentFile,
        format::{Ending, MARK_BYTES, SegmentEnd, frame_bytes},
        refusals::Refusals,
        rollups::encode_rollups,
        segment::{Beginning, Segment},
        tests::issued,
    };

    /// A file that discards what is written to it.
    struct NullFile;

    impl SegmentFile for NullFile {
        fn write_at(&self, bytes: &[u8], _offset: u64) -> io::Result<usize> {
            Ok(bytes.len())
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }
    }

    fn header() -> SegmentHeader {
        SegmentHeader {
            version: Version::Second,
            segment: SEGMENT,
            node: NodeNumber(3),
            cluster_id: ClusterId {
                generation: 1,
                random: 5,
            },
            process: 9,
            boot: [1; 16],
            begun_ms: 1_800_000_000_000,
            previous: SegmentEnd::default(),
            as_of_ms: 1_800_000_000_000,
            records_before: 7,
            waiting_at_most: 5_120,
            uncounted_at_most: 0,
            unsynced_at_most: 171_868,
            uptime_ms: 60_000,
        }
    }

    fn gap() -> Gap {
        Gap {
            cause: Cause::Crash,
            records: 12,
            from_ms: 1,
            to_ms: 2,
            signing_keys: vec![SigningKeyNumber(4), SigningKeyNumber(5)],
            torn_bytes: 40,
        }
    }

    fn minted() -> [Issued; 2] {
        let id = |number| TokenId::new(SigningKeyNumber(7), [number; 12]);
        let plain = Issued {
            id: id(1),
            ..issued(1, 1_800_000_000)
        };
        let derived = Issued {
            id: id(2),
            actors: vec![plain.subject.clone()],
            grant_sets: vec!["readers".parse().unwrap()],
            ancestors: vec![id(1)],
            ..issued(2, 1_800_000_001)
        };
        [plain, derived]
    }

    /// A closed segment with every kind of frame.
    fn whole() -> Vec<u8> {
        let beginning = Beginning {
            header: header(),
            gap: Some(gap()),
            deleted: Some(0),
        };
        let (mut bytes, chain) = beginning.encode();
        let file = Arc::new(NullFile);
        let mut segment = Segment::new(file, &header(), chain, bytes.len() as u64);
        for issued in minted() {
            segment.add(&issued);
        }
        segment.end_batch(1_800_000_002_000);
        let mut refusals = Refusals::default();
        let [plain, _] = minted();
        refusals.add(Refused {
            agent: plain.subject,
            audience: Some(plain.audience),
            network: plain.address.map(Network::of),
            refusal: "NOT_GRANTED",
            at: 1_800_000_001,
        });
        segment.refusals(&mut refusals);
        segment.gap(&Gap {
            cause: Cause::Dropped,
            ..gap()
        });
        segment.mark(1_800_000_003_000, 61_000, 16);
        segment.close(Ending::Stopped, 1_800_000_004_000);
        bytes.append(segment.tail.end());
        bytes
    }

    /// The kind and the payload of each frame.
    fn frames(segment: &[u8]) -> Vec<(u8, &[u8])> {
        let mut frames = Vec::new();
        let mut rest = segment;
        while let [kind, a, b, c, ..] = rest {
            let length = u32::from_be_bytes([0, *a, *b, *c]) as usize;
            let end = usize::try_from(frame_bytes(length)).unwrap();
            frames.push((*kind, &rest[8..8 + length]));
            rest = &rest[end..];
        }
        frames
    }

    fn unsealed(frames: &[(u8, &[u8])]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (kind, payload) in frames {
            bytes.push(*kind);
            bytes.extend_from_slice(&u16::try_from(payload.len()).unwrap().to_be_bytes());
            bytes.extend_from_slice(payload);
        }
        bytes
    }

    #[test]
    fn every_frame_is_in_the_corpus() {
        let whole = whole();
        // Corpus files without a version in their names have format 1.
        keep("segment", "ok-version-2", &whole);
        keep("segment", "bad-torn", &whole[..whole.len() - 1]);
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        keep("segment", "bad-flipped", &flipped);

        let frames = frames(&whole);
        let header = usize::try_from(frame_bytes(frames[0].1.len())).unwrap();
        keep("segment", "ok-header-alone", &whole[..header]);
        keep("segment_frames", "ok-version-2", &unsealed(&frames));
        let twice = unsealed(&[&frames[..1], &frames].concat());
        keep("segment_frames", "bad-second-header", &twice);
        let nameless: Vec<_> = frames
            .iter()
            .copied()
            .filter(|(kind, _)| *kind != Kind::Names as u8)
            .collect();
        keep("segment_frames", "bad-nameless", &unsealed(&nameless));

        let of = |kind: Kind| {
            let found = frames.iter().find(|(found, _)| *found == kind as u8);
            found.unwrap().1
        };
        keep("segment_header", "ok-version-2", of(Kind::Header));
        keep("segment_header", "bad-magic", &[0; 204]);
        keep("segment_mark", "ok-mark", of(Kind::Mark));
        keep("segment_mark", "bad-check", &[7; MARK_BYTES]);
        keep("segment_gap", "ok-crash", of(Kind::Gap));
        keep("segment_gap", "bad-cause", &[9; 33]);
        keep("segment_close", "ok-stopped", of(Kind::Close));
        keep("segment_close", "bad-ending", &[9; 17]);
        keep("segment_names", "ok-names", of(Kind::Names));
        keep(
            "segment_names",
            "bad-list-of-nothing",
            &[6, 0, 4, 0, 0, 0, 9],
        );
        let records = of(Kind::Records);
        keep(
            "segment_record",
            "ok-version-2",
            &records[16..16 + RECORD_BYTES],
        );
        keep("segment_record", "bad-short", &records[16..RECORD_BYTES]);
        keep(
            "segment_refusal",
            "ok-refusal",
            &of(Kind::Refusals)[..RefusalRow::BYTES],
        );
        keep("segment_refusal", "bad-short", &records[..RECORD_BYTES / 4]);
        let sealed = b"00000000000000000001.seg.zst";
        keep("segment_file_name", "ok-sealed", sealed);
        keep("segment_file_name", "ok-first", b"00000000000000000001.seg");
        keep("segment_file_name", "bad-short", b"1.seg");
    }

    #[test]
    fn rollups_are_in_the_fuzz_corpus() {
        let header = RollupHeader {
            file: 2,
            node: NodeNumber(3),
            from: 5,
            through: 9,
            previous: [7; 32],
            uptime_ms: 60_000,
        };
        keep("rollups_header", "ok-second", &header.encode());
        keep("rollups_header", "bad-magic", &[0; 84]);
        let sum = |refusal: Option<&str>| HourlyRollupKey {
            hour: 1_800_000_000 / 3_600 * 3_600,
            agent: "spiffe://example.org/billing".to_owned(),
            owners: vec!["payments".to_owned()],
            audience: Some("https://ledger.example".to_owned()),
            grant: None,
            refusal: refusal.map(str::to_owned),
        };
        let all = [(sum(None), 41), (sum(Some("NOT_GRANTED")), 2)].into();
        let (frames, _) = encode_rollups(&header, &all);
        keep("rollups", "ok-two-rows", &frames);
        keep("rollups", "bad-torn", &frames[..frames.len() - 1]);
        let mut flipped = frames;
        let middle = flipped.len() / 2;
        flipped[middle] ^= 1;
        keep("rollups", "bad-flipped", &flipped);
    }
}
