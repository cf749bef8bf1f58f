//! Reads one node's issuance log.
//!
//! A record refers to names earlier in its segment, so a reader that resumes starts at the segment's
//! beginning, and skips the frames up to its position.

use chancery_admin::Failure;
use chancery_client::v1::{self, LogState};
use chancery_records::{SegmentStream, Streamed};
use prost::Message;

use super::Page;
use crate::{Log, Source, now_ms, tables::Gap};

/// The offset of a segment whose rest is skipped. A gap has been exported for it.
const SKIPPED: u64 = u64::MAX;
const LOST: &str = "the node was removed without handing over all of its log";

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MintPosition {
    /// 0 before the first segment.
    #[prost(uint64, tag = "1")]
    segment: u64,
    /// Tells the segment from one with the same number in a log that has replaced this one.
    #[prost(uint64, tag = "2")]
    created_ms: u64,
    /// The uncompressed offset after the last exported frame.
    #[prost(uint64, tag = "3")]
    offset: u64,
    /// That frame's hash.
    #[prost(bytes = "vec", tag = "4")]
    hash: Vec<u8>,
    /// Every mint before this time has been read, as the log itself says.
    #[prost(uint64, tag = "5")]
    pub read_ms: u64,
    /// After the log was replaced, perhaps by an older copy: the segments that were created up to
    /// this time have been exported before.
    #[prost(uint64, tag = "6")]
    replaced_ms: u64,
    /// Whether the log has been read to its end since its node was removed.
    #[prost(bool, tag = "7")]
    pub is_finished: bool,
    /// When the cluster was restored, until the position has been found in the node's log again.
    /// Otherwise 0. A restored cluster can give the node's number to another node.
    #[prost(uint64, tag = "8")]
    restored_ms: u64,
    /// Whether the cluster has no node with this number.
    #[prost(bool, tag = "9")]
    is_unlisted: bool,
}

#[derive(Default)]
pub(crate) struct MintReader {
    listing: v1::ListLogSegmentsResponse,
    listed_ms: u64,
    /// The index in `listing` of the segment that is being read.
    index: usize,
    open: Option<OpenSegment>,
}

struct OpenSegment {
    number: u64,
    is_compressed: bool,
    fetched: u64,
    /// `None` if no more frames are expected.
    stream: Option<SegmentStream>,
}

impl MintReader {
    pub(crate) fn read(
        &mut self,
        source: &Source,
        node: u64,
        position: &mut MintPosition,
    ) -> Result<Page, Failure> {
        let mut page = Page {
            has_more: true,
            ..Page::default()
        };
        match self.listing.segments.get(self.index).copied() {
            Some(segment) => {
                let read = self.read_chunk(source, node, segment, position, &mut page);
                read.inspect_err(|_| self.listing.segments.clear())?;
            }
            // A node that was down may return with other files.
            None => {
                let listed = self.list(source, node, position, &mut page);
                listed.inspect_err(|_| self.open = None)?;
            }
        }
        for gap in &mut page.gaps {
            gap.origin = format!("node:{node}");
        }
        Ok(page)
    }

    fn list(
        &mut self,
        source: &Source,
        node: u64,
        position: &mut MintPosition,
        page: &mut Page,
    ) -> Result<(), Failure> {
        let listed_ms = now_ms();
        let mut listing = source.segments(node, position.segment)?;
        // A listing can miss a segment that is being compressed.
        let mut numbered = listing
            .segments
            .iter()
            .zip(position.segment.max(1)..=u64::MAX);
        if listing.segments.is_empty() || numbered.any(|(it, expected)| it.number != expected) {
            listing = source.segments(node, position.segment)?;
        }
        (self.listing, self.listed_ms, self.index) = (listing, listed_ms, 0);
        // Otherwise, a shorter log is an incomplete copy.
        let may_be_replaced = self.listing.state() == LogState::Live || position.restored_ms != 0;
        if may_be_replaced && (1..position.segment).contains(&self.listing.newest) {
            self.restart(position, page);
        } else if self.listing.segments.is_empty() {
            self.reach_end(position, page);
        }
        Ok(())
    }

    fn read_chunk(
        &mut self,
        source: &Source,
        node: u64,
        segment: v1::LogSegment,
        position: &mut MintPosition,
        page: &mut Page,
    ) -> Result<(), Failure> {
        let open = self.open.take().filter(|open| {
            (open.number, open.is_compressed) == (segment.number, segment.compressed)
                && open.fetched <= segment.bytes
                // A removed node's log grows if the node is readmitted, or a longer copy is found.
                && (open.stream.is_some() || open.fetched == segment.bytes)
        });
        let open = self.open.insert(match open {
            Some(open) => open,
            None => OpenSegment::new(segment)?,
        });
        if let Some(stream) = &mut open.stream
            && open.fetched < segment.bytes
        {
            let mut request = v1::ReadLogSegmentRequest::default();
            (request.node, request.holder) = (node, self.listing.holder);
            (request.segment, request.offset) = (Some(segment), open.fetched);
            let chunk = source.chunk(request)?;
            if chunk.is_empty() {
                return Err(Failure::unexpected("data"));
            }
            open.fetched += chunk.len() as u64;
            stream.push(&chunk);
            match position.take_frames(segment.number, stream, page) {
                Next::Continue => {}
                Next::SkipSegment => (open.stream, open.fetched) = (None, segment.bytes),
                Next::Restart => self.restart(position, page),
            }
            return Ok(());
        }
        self.index += 1;
        if segment.number == self.listing.newest {
            self.reach_end(position, page);
        }
        Ok(())
    }

    fn reach_end(&mut self, position: &mut MintPosition, page: &mut Page) {
        let state = self.listing.state();
        let is_removed = matches!(state, LogState::HandedOver | LogState::Lost);
        if is_removed && !position.is_finished {
            if state == LogState::Lost {
                page.gaps.push(position.gap(self.listed_ms, LOST));
            } else if self.listing.newest < position.segment.max(1) {
                let cause = "the removed node's log expired before its end was exported";
                page.gaps.push(position.gap(self.listed_ms, cause));
            }
        }
        if is_removed && let Some(open) = &mut self.open {
            // Frees the segment's names.
            open.stream = None;
        }
        (position.is_finished, page.has_more) = (is_removed, false);
    }

    /// Starts over in a log that does not contain the position.
    fn restart(&mut self, position: &mut MintPosition, page: &mut Page) {
        page.gaps
            .push(position.gap(self.listed_ms, "the node's log was replaced"));
        let mut replaced_ms = position.created_ms.max(position.replaced_ms);
        if position.restored_ms != 0 {
            // The previous cluster may have kept running beside the restored one.
            replaced_ms = replaced_ms.min(position.restored_ms);
        }
        *position = MintPosition {
            offset: SKIPPED,
            read_ms: position.read_ms,
            replaced_ms,
            ..MintPosition::default()
        };
        *self = Self::default();
    }
}

impl OpenSegment {
    fn new(segment: v1::LogSegment) -> Result<Self, Failure> {
        let stream = SegmentStream::new(segment.number, segment.compressed);
        Ok(Self {
            number: segment.number,
            is_compressed: segment.compressed,
            fetched: 0,
            stream: Some(stream.map_err(Failure::local)?),
        })
    }
}

enum Next {
    Continue,
    SkipSegment,
    Restart,
}

impl MintPosition {
    pub(crate) fn follow_restore(&mut self, restored_ms: u64) {
        self.restored_ms = restored_ms;
        self.replaced_ms = self.replaced_ms.min(restored_ms);
    }

    /// Notes whether the cluster knows the node. Returns a gap if it has forgotten an unfinished log.
    pub(crate) fn set_listed(&mut self, node: u64, is_listed: bool) -> Option<Gap> {
        if std::mem::replace(&mut self.is_unlisted, !is_listed) != is_listed {
            return None;
        }
        let was_finished = std::mem::replace(&mut self.is_finished, !is_listed);
        (!is_listed && !was_finished).then(|| Gap {
            origin: format!("node:{node}"),
            ..self.gap(now_ms(), LOST)
        })
    }

    /// Moves past the complete frames in `stream`, and adds the new ones to `page`.
    fn take_frames(&mut self, segment: u64, stream: &mut SegmentStream, page: &mut Page) -> Next {
        while let Some(frame) = stream.pop() {
            let (offset, hash) = stream.end();
            match frame {
                Streamed::Header {
                    created_ms,
                    previous,
                } if segment != self.segment => {
                    self.enter(segment, created_ms, &previous, page);
                }
                Streamed::Header { created_ms, .. } if created_ms != self.created_ms => {
                    return Next::Restart;
                }
                Streamed::Header { .. } => self.restored_ms = 0,
                Streamed::Broken => {
                    if (self.segment, self.offset) != (segment, SKIPPED) {
                        let cause = format!("segment {segment} is damaged after byte {offset}");
                        page.gaps.push(self.gap(now_ms(), &cause));
                    }
                    (self.segment, self.offset) = (segment, SKIPPED);
                }
                Streamed::Mints if offset > self.offset => {
                    page.mints.extend(stream.mints().map(Into::into));
                }
                Streamed::Gap(gap) if offset > self.offset => page.gaps.push(Gap {
                    count: gap.records,
                    ..Gap::new(Log::Mints, gap.from_ms, gap.to_ms, gap.cause.as_str())
                }),
                _ => {}
            }
            if self.offset == SKIPPED {
                return Next::SkipSegment;
            }
            if offset > self.offset {
                (self.offset, self.hash) = (offset, hash.to_vec());
                self.read_ms = stream.as_of_ms();
            }
        }
        Next::Continue
    }

    fn enter(&mut self, segment: u64, created_ms: u64, previous: &[u8], page: &mut Page) {
        let is_linked = self.segment == 0 || self.offset == SKIPPED || self.hash == previous;
        let is_exported = created_ms <= self.replaced_ms;
        let is_next = is_linked && segment == self.segment.saturating_add(1);
        if !is_next && !is_exported {
            let cause = format!("records before segment {segment} were deleted or lost");
            page.gaps.push(self.gap(created_ms, &cause));
        }
        (self.segment, self.created_ms, self.offset) = (segment, created_ms, SKIPPED);
        self.restored_ms = 0;
        if !is_exported {
            (self.offset, self.replaced_ms) = (0, 0);
        }
    }

    fn gap(&self, until_ms: u64, cause: &str) -> Gap {
        Gap::new(Log::Mints, self.read_ms.min(until_ms), until_ms, cause)
    }
}
