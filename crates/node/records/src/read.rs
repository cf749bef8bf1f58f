//! Reads a segment frame by frame, with only its names and one frame in memory.

use std::{
    io::{self, Read, Take},
    path::Path,
};

use bytes::Buf;
use chancery_credential::SigningKeyNumber;

use super::{
    Cause, Gap,
    files::{self, Contents},
    format::{
        Chain, Close, IssuedWithin, Kind, Mark, Names, Piece, Record, RefusalRow, SegmentEnd,
        SegmentHeader, Version, frame_bytes,
    },
};

/// The bytes before the records of a frame: a time, and the number of the first record.
const RECORDS_HEAD: usize = 16;

/// The next frame of a segment.
#[derive(Debug)]
pub(super) enum Step {
    /// A frame of records, which [`SegmentReader::records`] returns.
    Records,
    /// A frame of refused requests, which [`SegmentReader::refusals`] returns.
    Refusals,
    Gap(Gap),
    /// A frame that says that retention deleted all segments up to and including this number.
    Deleted(u64),
    /// A frame of names, a mark or the closing frame, which the reader has processed itself.
    Passed,
    /// The end of the segment, after a whole frame.
    End,
    /// The segment ends in the middle of a frame.
    Torn,
    /// A frame that is not valid here, and why.
    Damaged(String),
}

/// Why a segment cannot be read at all.
#[derive(Debug)]
pub(super) enum OpenError {
    /// The file cannot be read.
    Io(io::Error),
    /// The file does not begin with a valid header.
    Damaged(String),
}

/// Reads a segment from its first frame on.
#[derive(Debug)]
pub(super) struct SegmentReader<R = Contents> {
    input: Take<R>,
    chain: Chain,
    offset: u64,
    payload: Vec<u8>,
    header: SegmentHeader,
    names: Names,
    records: u64,
    issued: IssuedWithin,
    as_of_ms: u64,
    uptime_ms: u64,
    uncounted_at_most: u64,
    closed: Option<Close>,
    file_bytes: u64,
}

impl SegmentReader<Contents> {
    /// Opens a segment of a directory. Only its first `length` bytes are read.
    ///
    /// # Errors
    /// [`OpenError`].
    pub(super) fn open(directory: &Path, segment: u64, length: u64) -> Result<Self, OpenError> {
        let (contents, bytes) = files::open(directory, segment, length).map_err(OpenError::Io)?;
        Self::begin(contents, bytes, segment, length)
    }

    /// Closes the file, and keeps what [`Self::resume`] needs.
    pub(super) fn suspend(mut self) -> Self {
        (*self.input.get_mut(), self.payload) = (Contents::Closed, Vec::new());
        self
    }

    /// Reopens the segment after `suspend`. Reading continues at the next frame, and stops at
    /// offset `length`.
    ///
    /// # Errors
    /// [`OpenError`].
    pub(super) fn resume(mut self, directory: &Path, length: u64) -> Result<Self, OpenError> {
        let opened = files::open(directory, self.header.segment, length);
        let (mut contents, file_bytes) = opened.map_err(OpenError::Io)?;
        contents.skip_to(self.offset).map_err(OpenError::Io)?;
        self.input = contents.take(length.saturating_sub(self.offset));
        self.file_bytes = file_bytes;
        Ok(self)
    }
}

impl<R: Read> SegmentReader<R> {
    /// Begins to read a segment whose file has `file_bytes`. Only the first `length` of them are
    /// read.
    ///
    /// # Errors
    /// [`OpenError`].
    pub(super) fn begin(
        input: R,
        file_bytes: u64,
        segment: u64,
        length: u64,
    ) -> Result<Self, OpenError> {
        let mut input = input.take(length);
        let (mut chain, mut payload) = (Chain::START, Vec::new());
        let header = match chain
            .read(&mut input, &mut payload)
            .map_err(OpenError::Io)?
        {
            Piece::Frame(Kind::Header) => SegmentHeader::decode(&payload)
                .map_err(|error| OpenError::Damaged(error.to_string()))?,
            Piece::Broken(why) => return Err(OpenError::Damaged(why.to_owned())),
            Piece::Frame(_) | Piece::End | Piece::Torn => {
                let why = "the segment's header is incomplete".to_owned();
                return Err(OpenError::Damaged(why));
            }
        };
        if header.segment != segment {
            let why = format!(
                "the file's name does not match its header, which says segment {}",
                header.segment
            );
            return Err(OpenError::Damaged(why));
        }
        Ok(Self {
            input,
            chain,
            offset: frame_bytes(payload.len()),
            payload,
            header,
            names: Names::default(),
            records: 0,
            issued: IssuedWithin::NONE,
            as_of_ms: header.as_of_ms,
            uptime_ms: header.uptime_ms,
            uncounted_at_most: header.uncounted_at_most,
            closed: None,
            file_bytes,
        })
    }

    pub(super) fn input_mut(&mut self) -> &mut R {
        self.input.get_mut()
    }

    pub(super) const fn header(&self) -> &SegmentHeader {
        &self.header
    }

    pub(super) const fn names(&self) -> &Names {
        &self.names
    }

    /// The offset of the next frame.
    pub(super) const fn offset(&self) -> u64 {
        self.offset
    }

    /// Where the frames that were read so far end.
    pub(super) const fn end(&self) -> SegmentEnd {
        SegmentEnd {
            hash: self.chain.hash(),
            length: self.offset,
            issued: self.issued,
        }
    }

    /// The size of the file when it was opened, or more if more was read since.
    pub(super) fn file_bytes(&self) -> u64 {
        self.file_bytes.max(self.offset)
    }

    /// How many records were read so far.
    pub(super) const fn records_read(&self) -> u64 {
        self.records
    }

    /// The frames read so far contain every record enqueued before this time, in milliseconds since
    /// the Unix epoch. It comes from the last frame with a time, so it decreases if the clock was
    /// set back.
    pub(super) const fn as_of_ms(&self) -> u64 {
        self.as_of_ms
    }

    /// The node's cumulative uptime at the current position, in milliseconds.
    pub(super) const fn uptime_ms(&self) -> u64 {
        self.uptime_ms
    }

    /// The maximum number of records that may have been dropped without being counted in what was
    /// read.
    pub(super) const fn uncounted_at_most(&self) -> u64 {
        self.uncounted_at_most
    }

    pub(super) const fn closed(&self) -> Option<Close> {
        self.closed
    }

    /// Reads the next frame.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub(super) fn step(&mut self) -> io::Result<Step> {
        let before = self.chain;
        let kind = match self.chain.read(&mut self.input, &mut self.payload)? {
            Piece::Frame(kind) => kind,
            Piece::End => return Ok(Step::End),
            Piece::Torn => return Ok(Step::Torn),
            Piece::Broken(why) => return Ok(Step::Damaged(why.to_owned())),
        };
        let step = match self.apply_frame(kind) {
            Ok(step) => step,
            Err(why) => {
                self.chain = before;
                return Ok(Step::Damaged(why));
            }
        };
        self.offset += frame_bytes(self.payload.len());
        Ok(step)
    }

    fn apply_frame(&mut self, kind: Kind) -> Result<Step, String> {
        let text = |error: super::format::DecodeError| error.to_string();
        if self.closed.is_some() {
            return Err("a frame follows the closing frame".to_owned());
        }
        match kind {
            Kind::Header => Err("the segment has a second header".to_owned()),
            Kind::Names => {
                self.names.add(&self.payload).map_err(text)?;
                Ok(Step::Passed)
            }
            Kind::Records => self.apply_records(),
            Kind::Mark => {
                let mark = Mark::decode(&self.payload).map_err(text)?;
                self.as_of_ms = mark.as_of_ms;
                self.uptime_ms = self.uptime_ms.max(mark.uptime_ms);
                self.uncounted_at_most = mark.uncounted_at_most;
                Ok(Step::Passed)
            }
            Kind::Gap => Gap::decode(&self.payload).map(Step::Gap).map_err(text),
            Kind::Deleted => {
                let through = self.payload.as_slice().try_get_u64();
                through
                    .map(Step::Deleted)
                    .map_err(|error| error.to_string())
            }
            Kind::Refusals => {
                let is_whole = self.payload.len().is_multiple_of(RefusalRow::BYTES);
                match is_whole && self.refusals().all(|row| row.is_named(&self.names)) {
                    true => Ok(Step::Refusals),
                    false => Err("the counts of refused requests are not valid".to_owned()),
                }
            }
            Kind::RollupHeader | Kind::Rollups => Err(
                "the segment has a frame of hourly rollups, which belong in separate files"
                    .to_owned(),
            ),
            Kind::Close => {
                let close = Close::decode(&self.payload).map_err(text)?;
                if close.records != self.records {
                    return Err(format!(
                        "the segment has {} records, but its closing frame says {}",
                        self.records, close.records
                    ));
                }
                self.closed = Some(close);
                Ok(Step::Passed)
            }
        }
    }

    fn apply_records(&mut self) -> Result<Step, String> {
        let mut head = self.payload.as_slice();
        let (Ok(as_of_ms), Ok(first)) = (head.try_get_u64(), head.try_get_u64()) else {
            return Err("a frame of records is too short".to_owned());
        };
        let record_bytes = Record::bytes(self.header.version);
        if !head.len().is_multiple_of(record_bytes) {
            return Err("a frame of records ends in the middle of a record".to_owned());
        }
        let expected = self.header.records_before + self.records;
        if first != expected {
            return Err(format!(
                "found record {first} where record {expected} should be"
            ));
        }
        if !self.records().all(|record| record.is_named(&self.names)) {
            return Err("a record refers to a name that the segment does not have".to_owned());
        }
        let mut issued = self.issued;
        let each = self.records();
        each.for_each(|record| issued.add(record.issued_at));
        self.records += (head.len() / record_bytes) as u64;
        self.issued = issued;
        self.as_of_ms = as_of_ms;
        Ok(Step::Records)
    }

    /// The records of the last frame, after [`Step::Records`].
    pub(super) fn records(&self) -> impl Iterator<Item = Record> + '_ {
        let records = self.payload.get(RECORDS_HEAD..).unwrap_or_default();
        let version = self.header.version;
        records
            .chunks_exact(Record::bytes(version))
            .filter_map(move |record| Record::decode(record, version))
    }

    /// The refusal counts in the last frame, after [`Step::Refusals`].
    pub(super) fn refusals(&self) -> impl Iterator<Item = RefusalRow> + '_ {
        let (rows, _) = self.payload.as_chunks::<{ RefusalRow::BYTES }>();
        rows.iter().filter_map(|row| RefusalRow::decode(row))
    }

    /// The signing key of each record in the last frame.
    pub(super) fn signing_keys(&self) -> impl Iterator<Item = SigningKeyNumber> + '_ {
        self.records().map(|record| record.id.issuer())
    }
}

/// The first frames of a segment.
#[derive(Debug)]
pub(super) struct Opening {
    pub(super) header: SegmentHeader,
    /// The gap that the segment's writer found at startup.
    pub(super) gap: Option<Gap>,
    /// The highest segment number that retention deleted when this segment began, if any.
    pub(super) deleted: Option<u64>,
}

impl Opening {
    /// Reads the first frames of a segment.
    ///
    /// # Errors
    /// [`OpenError`].
    pub(super) fn read(directory: &Path, segment: u64) -> Result<Self, OpenError> {
        let mut reader = SegmentReader::open(directory, segment, u64::MAX)?;
        let mut opening = Self {
            header: *reader.header(),
            gap: None,
            deleted: None,
        };
        for _ in 0..2 {
            match reader.step().map_err(OpenError::Io)? {
                Step::Gap(gap) if opening.gap.is_none() => opening.gap = Some(gap),
                Step::Deleted(through) => opening.deleted = Some(through),
                _ => break,
            }
        }
        if let Some(gap) = &mut opening.gap
            && is_rollback(directory, &opening.header, gap)
        {
            gap.cause = Cause::Rollback;
        }
        Ok(opening)
    }

    /// Whether the header says nothing about the previous segment, because of a rollback.
    pub(super) fn follows_rollback(&self) -> bool {
        (self.gap.as_ref()).is_some_and(|gap| gap.cause == Cause::Rollback)
    }
}

/// Whether the gap at the beginning of a segment only shows that its writer did not know the format
/// of the previous one. Such a build records that whole segment as damaged, with its size.
fn is_rollback(directory: &Path, header: &SegmentHeader, gap: &Gap) -> bool {
    if gap.cause != Cause::Damage || header.version != Version::First || header.previous.length > 0
    {
        return false;
    }
    match SegmentReader::open(directory, header.segment.saturating_sub(1), u64::MAX) {
        Ok(previous) => {
            previous.header().version == Version::Second && previous.file_bytes() == gap.torn_bytes
        }
        // Assume a rollback if the previous segment is gone. Verification reports that separately.
        Err(OpenError::Io(error)) => error.kind() == io::ErrorKind::NotFound,
        Err(OpenError::Damaged(_)) => false,
    }
}
