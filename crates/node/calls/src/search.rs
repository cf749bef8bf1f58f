//! Finds one page in a node's call log.
//!
//! Calls can arrive late, so frames overlap in time. They are read in the order of their latest
//! call, until no unread frame can change the page.

use std::{
    collections::{BTreeMap, BinaryHeap},
    fs::File,
    io,
    path::Path,
    rc::Rc,
};

use chancery_wire::v1;
use memchr::memmem::Finder;
use parking_lot::RwLock;
use prost::Message as _;
use zstd::bulk::Decompressor;

use crate::{
    Batch, MAX_GAPS, Query,
    files::{index_path, segment_path},
    index::{self, FRAME_BYTES, Field, Frame, Term},
    log::Catalog,
    page::{self, Key},
    record::{self, Origin},
    segment::{self, HASH_BYTES, MAX_LINKED_BYTES},
};

/// After reading this many bytes, a search ends its page early, once the next can start further on.
const PAGE_WORK: usize = if cfg!(test) { 64 << 10 } else { 48 << 20 };
/// The search fails after reading this many bytes.
const MAX_WORK: usize = 512 << 20;
/// The fixed cost, in bytes, that each read adds to a search's work counter.
const READ_WORK: usize = 2 << 10;

/// One page of search results from a single node's call log.
#[derive(Debug)]
pub struct Found {
    /// The records, the gaps and the next page's token.
    pub page: v1::SearchCallsResponse,
    /// Whether a damaged file may hide matching calls.
    pub is_damaged: bool,
    /// Calls that arrived before this time have been deleted.
    pub deleted_before_ms: Option<u64>,
}

/// A segment or a frame that is still to be read.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Unread {
    last_ms: u64,
    segment: u64,
    /// The frame's byte offset and length; `None` for a segment whose index is still to be read.
    frame: Option<(u32, u32)>,
}

struct Reader<'a> {
    directory: &'a Path,
    catalog: &'a RwLock<Catalog>,
    query: &'a Query,
    decompressor: Decompressor<'static>,
    file: Option<(u64, File)>,
    work: usize,
    is_damaged: bool,
}

pub(crate) fn find(
    directory: &Path,
    catalog: &RwLock<Catalog>,
    query: &Query,
) -> io::Result<Found> {
    if !catalog.read().is_loaded {
        return Err(io::Error::other("the call log is not loaded"));
    }
    let mut reader = Reader {
        directory,
        catalog,
        query,
        decompressor: Decompressor::new()?,
        file: None,
        work: 0,
        is_damaged: false,
    };
    let mut page = reader.records()?;
    if query.request.page_token.is_empty() {
        page.gaps = reader.gaps();
    }
    let catalog = catalog.read();
    let open = catalog.open.iter().map(|(at, index)| (at, &index.summary));
    let oldest = catalog.closed.iter().chain(open).next();
    let from_ms = query.request.since_ms.max(query.request.received_since_ms);
    let mut closed = catalog.closed.values();
    Ok(Found {
        page,
        is_damaged: reader.is_damaged
            || closed.any(|summary| summary.is_damaged && summary.times.received_ms >= from_ms),
        deleted_before_ms: oldest
            .filter(|(number, summary)| **number > 1 && summary.created_ms > from_ms)
            .map(|(_, summary)| summary.created_ms),
    })
}

impl Reader<'_> {
    fn records(&mut self) -> io::Result<v1::SearchCallsResponse> {
        let query = self.query;
        let (term, text) = query.term().unzip();
        let mut matches = Matches {
            query,
            text: Finder::new(text.unwrap_or_default()),
            newest: BTreeMap::new(),
        };
        let (mut unread, mut end) = (self.start(term), None);
        while let Some(next) = unread.pop() {
            if matches
                .lowest()
                .is_some_and(|key| key.time_ms > next.last_ms)
            {
                break;
            }
            if self.work >= PAGE_WORK && next.last_ms < query.last_ms() {
                end = Some(Key::first_at(next.last_ms + 1));
                break;
            }
            if self.work >= MAX_WORK {
                return Err(io::Error::other("too many batches overlap in time"));
            }
            if let Some(part) = self.read(&next, term, &mut unread) {
                matches.add(&part);
            }
        }
        let records = matches
            .newest
            .into_iter()
            .rev()
            .map(|(key, (source, call, details))| {
                let record = v1::DetailedRecord {
                    id: key.id(),
                    token: Some(source.token.clone()),
                    calls: Some(call),
                    details,
                    reporter: source.reporter.clone(),
                };
                (key, record)
            });
        Ok(page::fill(query, records, end))
    }

    fn gaps(&mut self) -> Vec<v1::CallGap> {
        let term = Some(Term::new(Field::Gap, b""));
        let (mut unread, mut gaps) = (self.start(term), Vec::new());
        self.work = 0;
        while let Some(next) = unread.pop() {
            if gaps.len() == MAX_GAPS || self.work >= MAX_WORK {
                break;
            }
            let part = self.read(&next, term, &mut unread);
            gaps.extend(part.and_then(|part| part.listed_gap()));
        }
        gaps
    }

    /// The closed segments in the query's period, and the open segment's frames.
    fn start(&self, term: Option<Term>) -> BinaryHeap<Unread> {
        let catalog = self.catalog.read();
        let closed = (catalog.closed.iter()).filter(|(_, it)| self.query.overlaps(it.times));
        let mut unread: BinaryHeap<_> = closed
            .map(|(segment, summary)| Unread {
                last_ms: summary.times.last_ms,
                segment: *segment,
                frame: None,
            })
            .collect();
        if let Some((segment, index)) = &catalog.open {
            self.add_frames(*segment, &index.look_up(term), &mut unread);
        }
        unread
    }

    fn add_frames(&self, segment: u64, frames: &[Frame], unread: &mut BinaryHeap<Unread>) {
        let frames = frames.iter().filter(|it| self.query.overlaps(it.times));
        unread.extend(frames.map(|frame| Unread {
            last_ms: frame.times.last_ms,
            segment,
            frame: Some((frame.offset, frame.length)),
        }));
    }

    /// Reads a frame, or adds a segment's frames to `unread`.
    fn read(
        &mut self,
        next: &Unread,
        term: Option<Term>,
        unread: &mut BinaryHeap<Unread>,
    ) -> Option<Batch> {
        self.work += READ_WORK;
        let read = match next.frame {
            Some((offset, length)) => self.read_frame(next.segment, offset, length).map(Some),
            None => self.look_up(next.segment, term).map(|frames| {
                self.work += frames.len() * FRAME_BYTES;
                self.add_frames(next.segment, &frames, unread);
                None
            }),
        };
        read.unwrap_or_else(|_| {
            // Retention may have deleted the segment during the search.
            let catalog = self.catalog.read();
            self.is_damaged |= catalog.closed.contains_key(&next.segment)
                || (catalog.open.as_ref()).is_some_and(|open| open.0 == next.segment);
            None
        })
    }

    fn look_up(&self, segment: u64, term: Option<Term>) -> io::Result<Vec<Frame>> {
        let summary = self.catalog.read().closed.get(&segment).copied();
        let index = File::open(index_path(self.directory, segment))?;
        (summary.ok_or(io::ErrorKind::NotFound)?).look_up(&index, term)
    }

    fn read_frame(&mut self, segment: u64, offset: u32, length: u32) -> io::Result<Batch> {
        let file = match self.file.take() {
            Some((number, file)) if number == segment => file,
            _ => File::open(segment_path(self.directory, segment))?,
        };
        let (_, file) = self.file.insert((segment, file));
        let offset = u64::from(offset).saturating_sub(HASH_BYTES as u64);
        let length = MAX_LINKED_BYTES.min(length as usize + HASH_BYTES);
        let linked = index::read_at(file, offset, length)?;
        let frame = segment::read_frame(&linked, &mut self.decompressor);
        let (part, size) = frame.ok_or(io::ErrorKind::InvalidData)?;
        self.work += size;
        Ok(part)
    }
}

/// What the records of one token share.
struct Source {
    token: v1::CallToken,
    reporter: String,
}

/// Collects the newest matching records: one page, plus one record to detect a further page.
struct Matches<'a> {
    query: &'a Query,
    /// A substring search for a filter's value, which skips most tokens without decoding them.
    text: Finder<'a>,
    newest: BTreeMap<Key, (Rc<Source>, v1::CallCount, Option<v1::CallDetails>)>,
}

impl Matches<'_> {
    /// The key that a record has to exceed, once the page is full.
    fn lowest(&self) -> Option<Key> {
        let first = self.newest.keys().next().copied();
        first.filter(|_| self.newest.len() > self.query.page_size)
    }

    fn add(&mut self, part: &Batch) {
        let origin = Origin::new(&part.reporter, part.process, part.sequence);
        for (number, encoded) in (part.first_token..=u16::MAX.into()).zip(&part.tokens) {
            if self.text.find(encoded).is_none() {
                continue;
            }
            // Only entries that decode are stored.
            let entry = v1::DetailedCalls::decode(&**encoded).unwrap_or_default();
            let Some(token) = entry.token.filter(|token| self.query.matches_token(token)) else {
                continue;
            };
            let reporter = part.reporter.clone();
            let source = Rc::new(Source { token, reporter });
            for (position, call) in (0..=u16::MAX).zip(entry.calls) {
                let key = origin.key(number, position, &call);
                let (call, details) = record::split(call);
                if key < self.query.before
                    && self
                        .query
                        .is_candidate(&source.token, &call, details.as_ref())
                    && self.lowest().is_none_or(|lowest| key >= lowest)
                    && !(record::is_pending(details.as_ref()) && self.newest.contains_key(&key))
                {
                    self.newest.insert(key, (source.clone(), call, details));
                    if self.newest.len() > self.query.page_size + 1 {
                        self.newest.pop_first();
                    }
                }
            }
        }
    }
}
