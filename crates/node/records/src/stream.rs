//! Reads a segment whose bytes arrive in chunks, possibly while it is still being written.

use std::io::{self, Write as _};

use bytes::{Buf as _, BytesMut, buf::Reader};
use zstd::stream::write::Decoder;

use crate::{
    Found, Gap,
    format::frame_bytes,
    read::{SegmentReader, Step},
};

/// A frame of a segment.
#[derive(Debug, PartialEq, Eq)]
pub enum Streamed {
    /// The first frame.
    Header {
        /// When the segment began, in milliseconds since the Unix epoch.
        created_ms: u64,
        /// The last hash of the previous segment.
        previous: [u8; 32],
    },
    /// Minted tokens, which [`SegmentStream::mints`] returns.
    Mints,
    /// Records that the node knows to be missing.
    Gap(Gap),
    /// A frame without mints or gaps.
    Other,
    /// The rest of the segment cannot be read.
    Broken,
}

/// Reads a segment from its start, and verifies its hash chain.
pub struct SegmentStream {
    segment: u64,
    decompressor: Option<Decoder<'static, Vec<u8>>>,
    is_corrupt: bool,
    unread: BytesMut,
    reader: Option<SegmentReader<Reader<BytesMut>>>,
}

impl SegmentStream {
    /// Begins to read the segment with this number.
    ///
    /// # Errors
    /// The decompressor cannot be created.
    pub fn new(segment: u64, is_compressed: bool) -> io::Result<Self> {
        Ok(Self {
            segment,
            decompressor: is_compressed
                .then(|| Decoder::new(Vec::new()))
                .transpose()?,
            is_corrupt: false,
            unread: BytesMut::new(),
            reader: None,
        })
    }

    /// Adds the next bytes of the file.
    pub fn push(&mut self, chunk: &[u8]) {
        let Some(decompressor) = &mut self.decompressor else {
            self.unread.extend_from_slice(chunk);
            return;
        };
        let written = decompressor.write_all(chunk);
        self.is_corrupt |= written.and_then(|()| decompressor.flush()).is_err();
        self.unread.extend_from_slice(decompressor.get_ref());
        decompressor.get_mut().clear();
    }

    /// The next frame; `None` until all of its bytes have arrived.
    pub fn pop(&mut self) -> Option<Streamed> {
        let length = self.unread.first_chunk::<4>().map(|&[_kind, a, b, c]| {
            frame_bytes(u32::from_be_bytes([0, a, b, c]) as usize) as usize
        });
        let Some(length) = length.filter(|length| *length <= self.unread.len()) else {
            return self.is_corrupt.then_some(Streamed::Broken);
        };
        let frame = self.unread.split_to(length).reader();
        let Some(reader) = &mut self.reader else {
            self.reader = SegmentReader::begin(frame, 0, self.segment, u64::MAX).ok();
            let header = self.reader.as_ref().map(|reader| Streamed::Header {
                created_ms: reader.header().begun_ms,
                previous: reader.header().previous.hash,
            });
            return Some(header.unwrap_or(Streamed::Broken));
        };
        *reader.input_mut() = frame;
        Some(match reader.step() {
            Ok(Step::Records) => Streamed::Mints,
            Ok(Step::Gap(gap)) => Streamed::Gap(gap),
            Ok(Step::Refusals | Step::Deleted(_) | Step::Passed) => Streamed::Other,
            Ok(Step::End | Step::Torn | Step::Damaged(_)) | Err(_) => Streamed::Broken,
        })
    }

    /// The records of the last frame, after [`Streamed::Mints`].
    pub fn mints(&self) -> impl Iterator<Item = Found> + '_ {
        self.reader.iter().flat_map(|reader| {
            let records = reader.records();
            records.filter_map(move |record| Found::from_record(&record, reader))
        })
    }

    /// The frames so far contain every mint before this time, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn as_of_ms(&self) -> u64 {
        self.reader.as_ref().map_or(0, SegmentReader::as_of_ms)
    }

    /// The uncompressed offset after the last frame, and that frame's hash.
    #[must_use]
    pub fn end(&self) -> (u64, [u8; 32]) {
        let end = self
            .reader
            .as_ref()
            .map(SegmentReader::end)
            .unwrap_or_default();
        (end.length, end.hash)
    }
}
