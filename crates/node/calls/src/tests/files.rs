//! Recovery, tampering, retention and archives.

use std::{fs, io::ErrorKind};

use super::*;
use crate::{
    AppendError, archive,
    files::{index_path, segment_path, segments},
    segment::HEADER_BYTES,
    verify,
};

/// Writes a closed segment of small reports. Returns the file's size and the number of records
/// after each of its frames.
async fn write_segment(directory: &Path, seed: u64) -> Vec<(usize, usize)> {
    let (log, rng) = (open(directory).await, &mut Rng::with_seed(seed));
    let (mut ends, mut total) = (vec![(HEADER_BYTES, 0)], 0);
    for sequence in 1..=3 {
        let mut report = report(rng, sequence, 2);
        report.process = seed;
        append(&log, &report).await;
        total += records(&report);
        let last = *segments(directory).unwrap().last().unwrap();
        let size = fs::metadata(segment_path(directory, last)).unwrap().len();
        ends.push((size as usize, total));
    }
    log.close().await;
    ends
}

fn find_all(log: &CallLog) -> crate::Found {
    let query = Query::new(v1::ListCallsRequest::default(), NOW_MS).unwrap();
    log.find(&query).unwrap()
}

#[tokio::test]
async fn a_torn_segment_keeps_its_complete_frames_and_a_valid_hash_chain() {
    let original = tempfile::tempdir().unwrap();
    let ends = write_segment(original.path(), 1).await;
    let file = fs::read(segment_path(original.path(), 1)).unwrap();
    let near_ends = ends
        .iter()
        .flat_map(|(end, _)| [end - 9, *end, end + 3, end + 40]);
    for cut in near_ends.filter(|cut| (HEADER_BYTES..=file.len()).contains(cut)) {
        // A power loss can leave zeros in place of the last writes.
        for zeros in [0, 4_096] {
            let home = tempfile::tempdir().unwrap();
            let torn = [&file[..cut], &vec![0; zeros]].concat();
            fs::write(segment_path(home.path(), 1), torn).unwrap();
            let kept = ends.iter().rfind(|(end, _)| *end <= cut).unwrap().1;
            let added = write_segment(home.path(), 2).await[3].1;
            let log = open(home.path()).await;
            assert_eq!(count(&log), kept + added, "{cut} + {zeros}");
            assert!(!find_all(&log).is_damaged);
            assert_eq!(verify(home.path()).unwrap().damage, [], "{cut} + {zeros}");
        }
    }
}

#[tokio::test]
async fn every_changed_byte_and_every_removed_part_is_detected() {
    let home = tempfile::tempdir().unwrap();
    let (directory, mut ends) = (home.path(), Vec::new());
    for seed in 1..=3 {
        ends.push(write_segment(directory, seed).await);
    }
    let is_intact = || verify(directory).unwrap().damage.is_empty();
    let change = |path: &Path, at: usize| {
        let original = fs::read(path).unwrap();
        let mut changed = original.clone();
        changed[at] ^= 1 << (at % 8);
        fs::write(path, changed).unwrap();
        assert!(!is_intact(), "{}, byte {at}", path.display());
        fs::write(path, original).unwrap();
    };
    for at in [0, 50, 9_000] {
        change(&index_path(directory, 2), at);
    }
    for segment in 1..=3 {
        fs::remove_file(index_path(directory, segment)).unwrap();
    }
    assert!(is_intact());
    (0..ends[2][3].0).for_each(|at| change(&segment_path(directory, 3), at));

    let middle = segment_path(directory, 2);
    let file = fs::read(&middle).unwrap();
    let (first, second) = (ends[1][1].0, ends[1][2].0);
    for rest in [&file[second..], &[]] {
        fs::write(&middle, [&file[..first], rest].concat()).unwrap();
        assert!(!is_intact());
    }
    fs::remove_file(&middle).unwrap();
    assert!(!is_intact());
}

#[tokio::test]
async fn a_damaged_log_opens_reports_its_damage_and_keeps_the_evidence() {
    let home = tempfile::tempdir().unwrap();
    let ends = write_segment(home.path(), 1).await;
    let path = segment_path(home.path(), 1);
    let mut file = fs::read(&path).unwrap();
    file[ends[1].0 + 20] ^= 1;
    fs::write(&path, &file).unwrap();
    let readable = ends[3].1 - (ends[2].1 - ends[1].1);
    // First with the index of the intact file, then with one that has to be rebuilt.
    for _ in 0..2 {
        let found = find_all(&open(home.path()).await);
        assert_eq!(
            (found.page.records.len(), found.is_damaged),
            (readable, true)
        );
        fs::write(index_path(home.path(), 1), "garbage").unwrap();
    }
    fs::write(segment_path(home.path(), 2), "garbage").unwrap();
    let added = write_segment(home.path(), 2).await[3].1;
    assert_eq!(count(&open(home.path()).await), readable + added);
    assert_eq!(fs::read(&path).unwrap(), file);

    let log = open(&path).await;
    assert_eq!(log.append(vec![].into(), 0).await, Err(AppendError::Failed));
}

#[tokio::test]
async fn a_malformed_batch_leaves_nothing_behind() {
    let home = tempfile::tempdir().unwrap();
    let log = open(home.path()).await;
    let report = report(&mut Rng::with_seed(1), 1, 200);
    let mut malformed = batch(&report);
    malformed.tokens.push(vec![0xff].into());
    let refused = log.append(malformed.encode_to_vec().into(), NOW_MS).await;
    assert_eq!((refused, count(&log)), (Err(AppendError::Malformed), 0));
    append(&log, &report).await;
    let verified = verify(home.path()).unwrap();
    assert_eq!(
        (verified.records, verified.damage),
        (records(&report) as u64, vec![])
    );
}

#[tokio::test]
async fn the_oldest_segments_are_deleted_by_size_and_by_age() {
    let (home, rng) = (tempfile::tempdir().unwrap(), &mut Rng::with_seed(1));
    let log = open(home.path()).await;
    append(&log, &report(rng, 1, 1)).await;
    assert_eq!(find_all(&log).deleted_before_ms, None);
    for sequence in 2..300 {
        append(&log, &report(rng, sequence, 250)).await;
    }
    log.maintain(NOW_MS).await;
    let files = fs::read_dir(home.path()).unwrap();
    let bytes: u64 = files
        .map(|entry| entry.unwrap().metadata().unwrap().len())
        .sum();
    assert!((700 << 10..=1 << 20).contains(&bytes), "{bytes}");
    assert!(find_all(&log).deleted_before_ms.is_some());
    assert_eq!(verify(home.path()).unwrap().damage, []);

    log.close().await;
    let (log, last) = (open(home.path()).await, segments(home.path()).unwrap());
    log.maintain(NOW_MS + 3_600_000).await;
    assert_eq!(segments(home.path()).unwrap(), last);
    log.maintain(NOW_MS + 3_700_000).await;
    assert_eq!(count(&log), 0);
    assert_eq!(segments(home.path()).unwrap(), [last.last().unwrap() + 1]);
}

#[tokio::test]
async fn an_archive_only_grows_and_refuses_a_rewritten_log() {
    let [node, other, copy] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let (node, other, copy) = (node.path(), other.path(), copy.path());
    let (log, rng) = (open(node).await, &mut Rng::with_seed(1));
    for sequence in 1..=2 {
        append(&log, &report(rng, sequence, 2)).await;
        let archived = archive(node, copy).unwrap();
        assert_eq!(
            (archived.segments, archived.head),
            (1, verify(node).unwrap().head)
        );
    }
    assert_eq!(archive(node, copy).unwrap().segments, 0);

    let refuses = |from| {
        assert_eq!(
            archive(from, copy).unwrap_err().kind(),
            ErrorKind::AlreadyExists
        )
    };
    refuses(other);
    write_segment(other, 9).await;
    refuses(other);
    refuses(copy);
    assert_eq!(verify(copy).unwrap(), verify(node).unwrap());

    // The node deletes a segment whose end was never copied, and later one that was copied whole.
    append(&log, &report(rng, 3, 2)).await;
    log.close().await;
    for (segment, missed) in [(1, Some((1, 1))), (2, None)] {
        write_segment(node, segment).await;
        crate::files::remove(node, segment).unwrap();
        assert_eq!(archive(node, copy).unwrap().missed, missed);
    }
}

#[tokio::test]
async fn the_fuzz_corpus_has_samples_of_batches_segments_and_indexes() {
    let home = tempfile::tempdir().unwrap();
    let (log, report) = (
        open(home.path()).await,
        report(&mut Rng::with_seed(1), 5, 4),
    );
    append(&log, &report).await;
    log.close().await;
    for (target, bytes) in [
        ("call_batch", batch(&report).encode_to_vec()),
        (
            "call_segment",
            fs::read(segment_path(home.path(), 1)).unwrap(),
        ),
        ("call_index", fs::read(index_path(home.path(), 1)).unwrap()),
    ] {
        chancery_fuzzing::keep(target, "ok-calls-and-gap", &bytes);
        chancery_fuzzing::keep(target, "bad-truncated", &bytes[..bytes.len() - 1]);
    }
}
