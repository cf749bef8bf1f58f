//! Walks the chain over all segments of a directory, from its start to its end.

use std::{collections::BTreeSet, fs, io, ops::ControlFlow, path::Path, thread, time::Duration};

use chancery_credential::NodeNumber;
use chancery_machine::SystemClock;

use super::{
    Cause, Gap,
    files::exists,
    format::{Ending, SegmentEnd, SegmentHeader, segment_number, segment_path},
    inherited::{expired_through, is_partial},
    read::{OpenError, Opening, SegmentReader, Step},
};

/// A corrupt, modified or missing part of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Damage {
    /// The segment.
    pub segment: u64,
    /// The offset at which the valid part of the file ends.
    pub offset: u64,
    /// What is wrong.
    pub what: String,
}

/// How a segment ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SegmentState {
    /// The segment has a closing frame, written at a rotation or a clean shutdown.
    Closed,
    /// The last segment has no closing frame: its node is still running, or was interrupted.
    Open {
        /// The size of an incomplete frame at the end, which may still be being written.
        torn_bytes: u64,
    },
    /// The segment was interrupted: it has no closing frame, and the next one begins with a gap.
    Cut,
    /// The segment is corrupt or modified, or does not fit the rest of the chain.
    Damaged,
}

/// Gets the contents of the chain during a walk.
pub(super) trait Visitor {
    /// Whether a segment has to be read at all; `next` is the header of the following one.
    fn wants(&self, _header: &SegmentHeader, _next: Option<&SegmentHeader>) -> bool {
        true
    }

    /// Called for each frame of records. Returning `Break` stops the walk.
    fn records(&mut self, reader: &SegmentReader) -> ControlFlow<()>;

    /// Called for each frame of refused requests.
    fn refusals(&mut self, _reader: &SegmentReader) {}

    /// Called after each valid frame, including the segment's header.
    fn passed(&mut self, _reader: &SegmentReader) {}

    /// Called for each gap that a segment records.
    fn gap(&mut self, segment: u64, gap: Gap);

    /// Called when reading a segment ends, whether at its end or at damage.
    fn ended(&mut self, reader: &SegmentReader, ending: SegmentState);
}

/// What a walk found about the chain itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Walked {
    pub(super) damage: Vec<Damage>,
    /// All segments up to this one were deleted, as the chain says; 0: none.
    pub(super) deleted_through: u64,
    /// The first segment that is there.
    pub(super) first: u64,
    /// The number of records that precede the first remaining segment.
    pub(super) records_before: u64,
}

/// Walks the segments of a directory, in order.
///
/// # Errors
/// When the directory or a file cannot be read, or there are no segments. Damage is not an error.
pub(super) fn walk(directory: &Path, visitor: &mut dyn Visitor) -> io::Result<Walked> {
    let mut walk = Walk {
        directory,
        walked: Walked::default(),
        previous: None,
        node: None,
        missing: Vec::new(),
        vanished: Vec::new(),
        is_partial: is_partial(directory)?,
    };
    let mut segments = segments(directory)?;
    if segments.is_empty() {
        return Err(io::Error::new(io::ErrorKind::NotFound, NO_SEGMENTS));
    }
    walk.walked.first = segments.first().copied().unwrap_or_default();
    walk.note_missing(1, walk.walked.first);
    let mut before: Option<u64> = None;
    while let Some(segment) = segments.pop_first() {
        if let Some(before) = before {
            walk.note_missing(before + 1, segment);
        }
        before = Some(segment);
        let follows = exists(directory, segment + 1);
        let next = follows.then_some(segment + 1);
        let walked = walk.segment(segment, next, visitor);
        match walked.map_err(|error| with_path(directory, segment, &error))? {
            ControlFlow::Break(()) => return Ok(walk.walked),
            // A node may have been writing this segment, and the walk has read what was there.
            ControlFlow::Continue(Some(SegmentState::Open { .. })) => {}
            // The segment was closed since the directory was listed: continue with the next one.
            ControlFlow::Continue(_) if exists(directory, segment + 1) => {
                segments.insert(segment + 1);
            }
            ControlFlow::Continue(_) => {}
        }
    }
    let expired = expired_through(directory)?.unwrap_or(0);
    walk.walked.deleted_through = walk.walked.deleted_through.max(expired);
    walk.report_missing();
    Ok(walk.walked)
}

/// Adds the path of the segment to an error.
fn with_path(directory: &Path, segment: u64, error: &io::Error) -> io::Error {
    let path = segment_path(directory, segment);
    io::Error::new(error.kind(), format!("`{}`: {error}", path.display()))
}

/// The numbers of the segments in a directory.
///
/// # Errors
/// When the directory cannot be read.
pub(super) fn segments(directory: &Path) -> io::Result<BTreeSet<u64>> {
    let mut found = BTreeSet::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        found.extend(name.to_str().and_then(segment_number));
    }
    Ok(found)
}

/// Why a directory cannot be read as records.
pub(super) const NO_SEGMENTS: &str = "there are no issuance log segments";

struct Walk<'a> {
    directory: &'a Path,
    walked: Walked,
    /// The end of the previous segment and the number of records up to there, if it was read.
    previous: Option<(SegmentEnd, u64)>,
    /// The node whose records these are, by the first readable segment.
    node: Option<NodeNumber>,
    /// Ranges of segments that are missing: first and last.
    missing: Vec<(u64, u64)>,
    /// Segments that were listed, but deleted before they were read.
    vanished: Vec<u64>,
    /// Whether this is an incompletely inherited log, which may lack segments without being
    /// damaged.
    is_partial: bool,
}

impl Walk<'_> {
    fn damage(&mut self, segment: u64, offset: u64, what: impl Into<String>) {
        self.walked.damage.push(Damage {
            segment,
            offset,
            what: what.into(),
        });
    }

    /// Notes the segments from `expected` on that are missing before `found`.
    fn note_missing(&mut self, expected: u64, found: u64) {
        if expected < found {
            (self.missing).extend((!self.is_partial).then_some((expected, found - 1)));
            self.previous = None;
        }
    }

    /// Reports missing segments as damage, unless the chain says that they were deleted.
    fn report_missing(&mut self) {
        // Retention deletes oldest first, so it explains a loss only if the first segment is gone.
        let is_pruned = !exists(self.directory, self.walked.first);
        let vanished = self.vanished.iter().copied();
        let unexplained =
            vanished.filter(|segment| !is_pruned || *segment > self.walked.deleted_through);
        self.missing
            .extend(unexplained.map(|segment| (segment, segment)));
        for (from, to) in std::mem::take(&mut self.missing) {
            // A node deletes the oldest segments first, so a later hole means that an archive
            // missed them.
            if from > self.walked.first && to <= self.walked.deleted_through {
                let what = format!(
                    "this segment and all segments up to {to} are missing: the node deleted them \
                     before they were archived, or somebody deleted them from the archive"
                );
                self.damage(from, 0, what);
                continue;
            }
            let from = from.max(self.walked.deleted_through + 1);
            if from <= to {
                let what = if from == to {
                    "the segment is missing, and the issuance log does not record its deletion"
                        .to_owned()
                } else {
                    format!(
                        "this segment and all segments up to {to} are missing, and the issuance \
                         log does not record their deletion"
                    )
                };
                self.damage(from, 0, what);
            }
        }
    }

    /// Reads a segment. Returns how it ends, if that is known.
    fn segment(
        &mut self,
        segment: u64,
        next: Option<u64>,
        visitor: &mut dyn Visitor,
    ) -> io::Result<ControlFlow<(), Option<SegmentState>>> {
        let opening = match Opening::read(self.directory, segment) {
            Ok(opening) => opening,
            Err(why) => {
                return self
                    .skip(segment, why)
                    .map(|()| ControlFlow::Continue(None));
            }
        };
        // If the next segment cannot be read, that is reported in its own turn.
        let next = next.and_then(|next| Opening::read(self.directory, next).ok());
        self.check_opening(&opening);
        let next_header = next.as_ref().map(|next| &next.header);
        if !visitor.wants(&opening.header, next_header) {
            self.previous = None;
            return Ok(ControlFlow::Continue(None));
        }
        self.read(&opening, next.as_ref(), visitor)
    }

    /// Notes a segment that cannot be opened.
    fn skip(&mut self, segment: u64, why: OpenError) -> io::Result<()> {
        self.previous = None;
        match why {
            OpenError::Io(error) if error.kind() == io::ErrorKind::NotFound => {
                self.vanished.push(segment);
            }
            OpenError::Io(error) => return Err(error),
            OpenError::Damaged(why) => self.damage(segment, 0, why),
        }
        Ok(())
    }

    /// Checks the beginning of a segment against the end of the previous one.
    fn check_opening(&mut self, opening: &Opening) {
        let header = &opening.header;
        let node = *self.node.get_or_insert(header.node);
        if header.node != node {
            let what = format!(
                "the segment belongs to node {}, but the earlier segments belong to node {node}: \
                 keep each node's issuance log in a separate directory",
                header.node
            );
            self.damage(header.segment, 0, what);
        }
        if header.segment == self.walked.first {
            self.walked.records_before = header.records_before;
        }
        let through = opening.deleted.unwrap_or_default();
        self.walked.deleted_through = self.walked.deleted_through.max(through);
        let before = header.segment.saturating_sub(1);
        if let Some((end, records)) = self.previous.take().filter(|_| !opening.follows_rollback()) {
            if end != header.previous {
                let what =
                    "the end of the segment does not match what the next segment's header records";
                self.damage(before, end.length, what);
            } else if records != header.records_before {
                let what = format!(
                    "the segment's header says that {} records come before it, but there are \
                     {records}",
                    header.records_before
                );
                self.damage(header.segment, 0, what);
            }
        }
        if let Some(gap) = opening
            .gap
            .as_ref()
            .filter(|gap| gap.cause == Cause::Damage)
        {
            let what = format!(
                "the node reported at startup that the segment's last {} bytes were damaged",
                gap.torn_bytes
            );
            self.damage(before, header.previous.length, what);
        }
    }

    fn read(
        &mut self,
        opening: &Opening,
        next: Option<&Opening>,
        visitor: &mut dyn Visitor,
    ) -> io::Result<ControlFlow<(), Option<SegmentState>>> {
        let segment = opening.header.segment;
        let linked = next.filter(|next| !next.follows_rollback());
        let length = linked.map_or(u64::MAX, |next| next.header.previous.length);
        let mut reader = match SegmentReader::open(self.directory, segment, length) {
            Ok(reader) => reader,
            Err(why) => {
                return self
                    .skip(segment, why)
                    .map(|()| ControlFlow::Continue(None));
            }
        };
        visitor.passed(&reader);
        let wrong = loop {
            let step = reader.step()?;
            if !matches!(step, Step::End | Step::Torn | Step::Damaged(_)) {
                visitor.passed(&reader);
            }
            match step {
                Step::Records => {
                    if visitor.records(&reader).is_break() {
                        return Ok(ControlFlow::Break(()));
                    }
                }
                Step::Refusals => visitor.refusals(&reader),
                Step::Gap(mut gap) => {
                    if gap.cause == Cause::Damage && opening.follows_rollback() {
                        gap.cause = Cause::Rollback;
                    }
                    visitor.gap(segment, gap);
                }
                Step::Deleted(_) | Step::Passed => {}
                Step::End => break None,
                Step::Torn => break Some(EarlyEnd::Torn),
                Step::Damaged(why) => break Some(EarlyEnd::Damaged(why)),
            }
        };
        let ending = self.ending(&reader, next, wrong);
        if ending != SegmentState::Damaged && !self.lacks_end(&reader, next) {
            let records = reader.header().records_before + reader.records_read();
            self.previous = Some((reader.end(), records));
        }
        visitor.ended(&reader, ending);
        Ok(ControlFlow::Continue(Some(ending)))
    }

    /// Whether a partial copy has only the beginning of a segment that another one follows.
    fn lacks_end(&self, reader: &SegmentReader, next: Option<&Opening>) -> bool {
        let is_short = |next: &Opening| {
            let torn_bytes = next.gap.as_ref().map_or(0, |gap| gap.torn_bytes);
            reader.file_bytes() < next.header.previous.length.saturating_add(torn_bytes)
        };
        self.is_partial && next.is_some_and(is_short)
    }

    /// How a segment ends; `wrong` says why it could not be read to its end.
    fn ending(
        &mut self,
        reader: &SegmentReader,
        next: Option<&Opening>,
        wrong: Option<EarlyEnd>,
    ) -> SegmentState {
        let segment = reader.header().segment;
        match self.end(reader, next, wrong) {
            Ok(ending) => ending,
            Err(what) => {
                self.damage(segment, reader.offset(), what);
                SegmentState::Damaged
            }
        }
    }

    fn end(
        &self,
        reader: &SegmentReader,
        next: Option<&Opening>,
        wrong: Option<EarlyEnd>,
    ) -> Result<SegmentState, String> {
        let behind = reader.file_bytes() - reader.offset();
        let Some(next) = next else {
            return self.last_end(reader, behind, wrong);
        };
        if next.follows_rollback() || self.lacks_end(reader, Some(next)) {
            return match (reader.closed(), wrong) {
                (Some(_), None) => Ok(SegmentState::Closed),
                (None, None | Some(EarlyEnd::Torn)) => Ok(SegmentState::Cut),
                (_, Some(why)) => Err(why.to_string()),
            };
        }
        if let Some(why) = wrong {
            return Err(why.to_string());
        }
        let length = next.header.previous.length;
        if reader.offset() < length {
            return Err(format!(
                "the segment is truncated: the next segment records its length as {length} bytes"
            ));
        }
        let cut = next.gap.as_ref().filter(|gap| gap.cause != Cause::Dropped);
        match (cut, reader.closed()) {
            (Some(gap), _) if gap.torn_bytes != behind => Err(format!(
                "{behind} bytes follow the end of the segment, but {} were expected",
                gap.torn_bytes
            )),
            (None, _) if behind > 0 => Err(format!(
                "{behind} unexpected bytes follow the end of the segment"
            )),
            (None, None) => {
                Err("the segment was not closed, and the next segment records no gap".to_owned())
            }
            (_, Some(_)) => Ok(SegmentState::Closed),
            (Some(_), None) => Ok(SegmentState::Cut),
        }
    }

    /// How the last segment ends, which a node may be writing now.
    fn last_end(
        &self,
        reader: &SegmentReader,
        behind: u64,
        wrong: Option<EarlyEnd>,
    ) -> Result<SegmentState, String> {
        match (reader.closed(), wrong) {
            (None, None) => Ok(SegmentState::Open { torn_bytes: 0 }),
            (None, Some(EarlyEnd::Torn)) => Ok(SegmentState::Open { torn_bytes: behind }),
            // Only a start of the node can find out whether the machine went down.
            (None, Some(why)) => Err(format!(
                "{why}: if the machine lost power, start the node, which then either records the \
                 missing part as a gap or reports it as damage"
            )),
            (_, Some(why)) => Err(why.to_string()),
            (Some(close), None) if close.ending == Ending::Rotated && !self.is_partial => {
                if await_segment(self.directory, reader.header().segment + 1, close.at_ms) {
                    return Ok(SegmentState::Closed);
                }
                Err(
                    "the segment was rotated, but the next segment is missing (this is expected \
                     only while the node is running with a full or stalled disk)"
                        .to_owned(),
                )
            }
            (Some(_), None) => Ok(SegmentState::Closed),
        }
    }
}

/// Whether a segment exists, or appears soon after its predecessor was closed at `closed_ms`. A
/// running node syncs the closed segment before it creates the next, so a reader can see the
/// directory between these steps. An older rotation causes no wait.
pub(super) fn await_segment(directory: &Path, segment: u64, closed_ms: u64) -> bool {
    let age_ms = SystemClock::wall_ms().checked_sub(closed_ms);
    for _ in (age_ms.unwrap_or(ROTATION_MS)..ROTATION_MS).step_by(POLL_MS.into()) {
        if exists(directory, segment) {
            return true;
        }
        thread::sleep(Duration::from_millis(POLL_MS.into()));
    }
    exists(directory, segment)
}

/// How long a rotation may take before the missing segment is reported as damage.
const ROTATION_MS: u64 = 5_000;
const POLL_MS: u8 = 5;

/// Why a segment could not be read to its end.
#[derive(Debug, thiserror::Error)]
enum EarlyEnd {
    #[error("the segment ends in the middle of a frame")]
    Torn,
    #[error("{0}")]
    Damaged(String),
}
