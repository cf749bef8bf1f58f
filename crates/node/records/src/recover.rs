//! Determines at startup where the chain ends, and whether records are missing.

use std::{collections::BTreeSet, io};

use chancery_credential::SigningKeyNumber;

use super::{
    Cause, Gap,
    boot::BootId,
    disk::{Directory, EndedSegment},
    format::{Ending, SegmentEnd},
    power_loss::{has_empty_sector_after, synced_by_marks_after},
    read::{OpenError, SegmentReader, Step},
    tail::MAX_UNSYNCED,
    writer::BATCH_BYTES,
};

/// The state from which the next segment continues the issuance log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NextSegment {
    pub(super) number: u64,
    pub(super) previous: SegmentEnd,
    pub(super) records_before: u64,
    /// The node's cumulative uptime so far, in milliseconds.
    pub(super) uptime_ms: u64,
    /// What the previous process may have lost.
    pub(super) gap: Option<Gap>,
}

/// Reads the last segment of a directory. The segment is not changed: an incomplete frame at its
/// end stays there, and the next segment says up to where this one is valid.
///
/// `boot` is the present boot of the machine. If the previous process ran in another one, any part
/// of its last second may be missing.
///
/// `signing_keys_of` returns the signing keys that a process of this node registered, or those of
/// all its earlier processes, from the replicated state. The process may have signed with a signing
/// key of which no record reached the file.
///
/// # Errors
/// When the directory or the file cannot be read.
pub(super) fn recover(
    directory: &Directory,
    kept: &[EndedSegment],
    now_ms: u64,
    boot: BootId,
    signing_keys_of: &dyn Fn(Option<u64>) -> Vec<SigningKeyNumber>,
) -> io::Result<NextSegment> {
    let Some(last) = kept.last() else {
        return Ok(first_segment(signing_keys_of(None), now_ms));
    };
    let mut reader = match SegmentReader::open(directory.path(), last.segment, u64::MAX) {
        Ok(reader) => reader,
        Err(OpenError::Io(error)) => return Err(error),
        Err(OpenError::Damaged(_)) => {
            let gap = gap_of_unknown_size(Cause::Damage, signing_keys_of(None), now_ms);
            return Ok(after_unreadable(directory, kept, last, gap));
        }
    };
    let mut signing_keys = BTreeSet::new();
    let mut from_ms = 0;
    let cause = loop {
        // A future timestamp was written before the clock was set back, so it is no lower bound.
        if reader.as_of_ms() <= now_ms {
            from_ms = reader.as_of_ms();
        }
        match reader.step()? {
            Step::Records => signing_keys.extend(reader.signing_keys()),
            Step::Refusals | Step::Gap(_) | Step::Deleted(_) | Step::Passed => {}
            Step::End if is_clean(&reader) => break None,
            Step::End | Step::Torn => break Some(cause_of_interruption(&reader, boot)),
            Step::Damaged(_) => break Some(cause_of(directory, &reader, boot)?),
        }
    };
    let header = reader.header();
    signing_keys.extend(signing_keys_of(Some(header.process)));
    let gap = cause.map(|cause| Gap {
        cause,
        records: missing_at_most(&reader),
        from_ms,
        to_ms: now_ms.max(reader.as_of_ms()),
        signing_keys: signing_keys.into_iter().collect(),
        torn_bytes: reader.file_bytes() - reader.offset(),
    });
    Ok(NextSegment {
        number: last.segment + 1,
        previous: reader.end(),
        records_before: header.records_before + reader.records_read(),
        uptime_ms: reader.uptime_ms(),
        gap,
    })
}

fn is_clean(reader: &SegmentReader) -> bool {
    reader
        .closed()
        .is_some_and(|close| close.ending == Ending::Stopped)
}

/// Classifies an unclosed segment: a crash if the boot id is unchanged, otherwise a power loss.
fn cause_of_interruption(reader: &SegmentReader, boot: BootId) -> Cause {
    if boot.is_same_boot(BootId(reader.header().boot)) {
        Cause::Crash
    } else {
        Cause::PowerLoss
    }
}

/// Why there are frames that do not follow from the ones before. After a power loss, a disk has
/// zeros where it did not finish writing, and perhaps valid data after them, anywhere in the
/// unsynced part, whose size the writer limits. The same is true of a volume that disappeared while
/// the machine ran on, but in whole sectors. Any other change, in particular one of the synced
/// part, means that somebody modified the file or that the disk is faulty.
fn cause_of(directory: &Directory, reader: &SegmentReader, boot: BootId) -> io::Result<Cause> {
    let header = reader.header();
    let broken_at = reader.offset();
    let (segment, process) = (header.segment, header.process);
    let synced = match synced_by_marks_after(directory.path(), segment, process, broken_at) {
        Ok(synced) => synced,
        // Only complete segments are compressed, so a bad frame in a compressed one is damage.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Cause::Damage),
        Err(error) => return Err(error),
    };
    let unsynced_at_most = (MAX_UNSYNCED + 2 * BATCH_BYTES) as u64;
    let can_be_unsynced =
        synced <= broken_at && reader.file_bytes().saturating_sub(broken_at) <= unsynced_at_most;
    if !can_be_unsynced || reader.closed().is_some() {
        return Ok(Cause::Damage);
    }
    let path = directory.path();
    Ok(match cause_of_interruption(reader, boot) {
        Cause::Crash if has_empty_sector_after(path, segment, broken_at)? => Cause::VolumeLoss,
        Cause::Crash => Cause::Damage,
        cause => cause,
    })
}

/// The maximum number of records that may have been enqueued and are not in the file: those that
/// waited, those that were dropped without being counted, and those that were not synced. The last
/// are included for every cause: the volume may have been lost although the machine ran on, and a
/// file that ends early does not show it.
fn missing_at_most(reader: &SegmentReader) -> u64 {
    let header = reader.header();
    header
        .waiting_at_most
        .saturating_add(reader.uncounted_at_most())
        .saturating_add(header.unsynced_at_most)
}

/// The starting state for an empty log. It has a gap if this node registered signing keys before,
/// since the records of their tokens are missing.
fn first_segment(signing_keys: Vec<SigningKeyNumber>, now_ms: u64) -> NextSegment {
    NextSegment {
        number: 1,
        gap: (!signing_keys.is_empty())
            .then(|| gap_of_unknown_size(Cause::Absent, signing_keys, now_ms)),
        ..NextSegment::default()
    }
}

fn gap_of_unknown_size(cause: Cause, mut signing_keys: Vec<SigningKeyNumber>, now_ms: u64) -> Gap {
    signing_keys.sort_unstable();
    Gap {
        cause,
        records: 0,
        from_ms: 0,
        to_ms: now_ms,
        signing_keys,
        torn_bytes: 0,
    }
}

/// What follows a segment whose header is unreadable. Every segment is created with a whole header,
/// so this one was damaged. The chain begins afresh after it, and records that.
fn after_unreadable(
    directory: &Directory,
    kept: &[EndedSegment],
    last: &EndedSegment,
    gap: Gap,
) -> NextSegment {
    let headers = kept
        .iter()
        .rev()
        .filter_map(|kept| begun_at(directory, kept));
    NextSegment {
        number: last.segment + 1,
        previous: SegmentEnd::default(),
        records_before: 0,
        uptime_ms: headers.into_iter().next().unwrap_or_default(),
        gap: Some(Gap {
            torn_bytes: last.bytes,
            ..gap
        }),
    }
}

/// Sets each segment's end time to the node's uptime in the next readable segment header, or to
/// `next.uptime_ms` if there is none.
pub(super) fn set_end_times(directory: &Directory, kept: &mut [EndedSegment], next: &NextSegment) {
    let mut ended_at = next.uptime_ms;
    for segment in kept.iter_mut().rev() {
        segment.uptime_ms = ended_at;
        if let Some(begun_at) = begun_at(directory, segment) {
            ended_at = ended_at.min(begun_at);
        }
    }
}

fn begun_at(directory: &Directory, segment: &EndedSegment) -> Option<u64> {
    let reader = SegmentReader::open(directory.path(), segment.segment, u64::MAX).ok()?;
    Some(reader.header().uptime_ms)
}
