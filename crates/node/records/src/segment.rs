//! The segment that is being written: its frames, until they are in the file.

use std::{collections::VecDeque, io, sync::Arc};

use bytes::BufMut;
use chancery_authority::RecordsHead;

use super::{
    Gap, Issued,
    disk::SegmentFile,
    format::{
        Chain, Close, Ending, IssuedWithin, Kind, Mark, NameTable, Record, RefusalRow, SegmentEnd,
        SegmentHeader,
    },
    refusals::Refusals,
    tail::Tail,
};

/// The first frames of a segment. Its file is created atomically with them.
pub(super) struct Beginning {
    pub(super) header: SegmentHeader,
    pub(super) gap: Option<Gap>,
    /// The last segment that is deleted when this one begins.
    pub(super) deleted: Option<u64>,
}

impl Beginning {
    /// The frames, and the chain after them.
    pub(super) fn encode(&self) -> (Vec<u8>, Chain) {
        let (mut chain, mut out) = (Chain::START, Vec::new());
        chain.append(Kind::Header, &self.header.encode(), &mut out);
        if let Some(gap) = &self.gap {
            chain.append(Kind::Gap, &gap.encode(), &mut out);
        }
        if let Some(through) = self.deleted {
            let mut payload = Vec::with_capacity(16);
            payload.put_u64(through);
            payload.put_u64(self.header.begun_ms);
            chain.append(Kind::Deleted, &payload, &mut out);
        }
        (out, chain)
    }
}

/// Encoded records that have no frame yet.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    records: u64,
}

/// A segment that is being written.
pub(super) struct Segment {
    pub(super) file: Arc<dyn SegmentFile>,
    pub(super) tail: Tail,
    header: SegmentHeader,
    chain: Chain,
    names: NameTable,
    batch: Batch,
    /// The number of records that the node has written, those of this segment included.
    records: u64,
    issued: IssuedWithin,
    /// Pending increases of the drop budget, in order: (the offset up to which the file must be
    /// synced, the number of records that may then be dropped).
    drops_to_allow: VecDeque<(u64, u64)>,
    ending: Option<Ending>,
}

impl Segment {
    pub(super) fn new(
        file: Arc<dyn SegmentFile>,
        header: &SegmentHeader,
        chain: Chain,
        length: u64,
    ) -> Self {
        Self {
            file,
            tail: Tail::after(length),
            header: *header,
            chain,
            names: NameTable::default(),
            batch: Batch::default(),
            records: header.records_before,
            issued: IssuedWithin::NONE,
            drops_to_allow: VecDeque::new(),
            ending: None,
        }
    }

    /// Encodes a record. Returns the size of the batch with it, in bytes.
    pub(super) fn add(&mut self, issued: &Issued) -> usize {
        Record::new(issued, &mut self.names).encode(&mut self.batch.bytes);
        self.batch.records += 1;
        self.issued.add(issued.issued_at);
        self.batch.bytes.len() + self.names.fresh_bytes()
    }

    /// Ends the batch: with it the segment has every record that was enqueued before `as_of_ms`.
    /// Returns how many records the batch had.
    pub(super) fn end_batch(&mut self, as_of_ms: u64) -> u64 {
        let fresh = self.names.take_fresh();
        let out = self.tail.end();
        if !fresh.is_empty() {
            self.chain.append(Kind::Names, &fresh, out);
        }
        let records = std::mem::take(&mut self.batch.records);
        let bytes = &mut self.batch.bytes;
        if records > 0 {
            let mut payload = Vec::with_capacity(16 + bytes.len());
            payload.put_u64(as_of_ms);
            payload.put_u64(self.records);
            payload.append(bytes);
            self.chain.append(Kind::Records, &payload, out);
            self.records += records;
        }
        records
    }

    /// Appends a progress mark, which includes the synced length of the segment.
    pub(super) fn mark(&mut self, as_of_ms: u64, uptime_ms: u64, uncounted_at_most: u64) {
        let mark = Mark {
            segment: self.header.segment,
            process: self.header.process,
            as_of_ms,
            uptime_ms,
            uncounted_at_most,
            synced: self.tail.safe(),
        };
        let out = self.tail.end();
        self.chain.append(Kind::Mark, &mark.encode(), out);
    }

    /// Allows `records` more drops once everything appended so far is synced.
    pub(super) fn allow_drops_later(&mut self, records: u64) {
        let from = self.tail.length();
        self.drops_to_allow.push_back((from, records));
    }

    /// Notes that the first `up_to` bytes are synced. Returns how many more records may be dropped
    /// now.
    pub(super) fn synced(&mut self, up_to: u64) -> u64 {
        self.tail.synced(up_to);
        let safe = self.tail.safe();
        let mut allowed = 0;
        while let Some((_, records)) = (self.drops_to_allow.front())
            .copied()
            .filter(|(from, _)| *from <= safe)
        {
            self.drops_to_allow.pop_front();
            allowed += records;
        }
        allowed
    }

    /// Appends the counts of refused requests.
    pub(super) fn refusals(&mut self, refusals: &mut Refusals) {
        let rows = refusals.take(&mut self.names);
        let fresh = self.names.take_fresh();
        let out = self.tail.end();
        if !fresh.is_empty() {
            self.chain.append(Kind::Names, &fresh, out);
        }
        let mut payload = Vec::with_capacity(rows.len() * RefusalRow::BYTES);
        rows.iter().for_each(|row| row.encode(&mut payload));
        self.chain.append(Kind::Refusals, &payload, out);
    }

    pub(super) fn gap(&mut self, gap: &Gap) {
        let out = self.tail.end();
        self.chain.append(Kind::Gap, &gap.encode(), out);
    }

    /// Whether the segment must be rotated: it has reached `bytes`, or its name table is full.
    pub(super) fn is_full(&self, bytes: u64) -> bool {
        self.tail.length() >= bytes || self.names.is_full()
    }

    /// The segment's age, given the node's current cumulative uptime `uptime_ms`.
    pub(super) const fn age_ms(&self, uptime_ms: u64) -> u64 {
        uptime_ms.saturating_sub(self.header.uptime_ms)
    }

    pub(super) const fn ending(&self) -> Option<Ending> {
        self.ending
    }

    /// Appends the last frame.
    pub(super) fn close(&mut self, ending: Ending, at_ms: u64) {
        if self.ending.is_some() {
            return;
        }
        let close = Close {
            ending,
            at_ms,
            records: self.records - self.header.records_before,
        };
        self.chain
            .append(Kind::Close, &close.encode(), self.tail.end());
        self.ending = Some(ending);
    }

    /// Writes the buffered frames to the file.
    ///
    /// # Errors
    /// An I/O error.
    pub(super) fn write(&mut self) -> io::Result<()> {
        self.tail.write(&*self.file)
    }

    pub(super) const fn number(&self) -> u64 {
        self.header.segment
    }

    /// Where the segment ends, for the header of the next one.
    pub(super) const fn end(&self) -> SegmentEnd {
        SegmentEnd {
            hash: self.chain.hash(),
            length: self.tail.length(),
            issued: self.issued,
        }
    }

    pub(super) const fn records(&self) -> u64 {
        self.records
    }

    /// The issuance log's head at this segment's end; `None` while buffered frames are unwritten.
    pub(super) fn head(&self) -> Option<RecordsHead> {
        let end = self.end();
        (self.tail.written() == end.length).then_some(RecordsHead {
            node: self.header.node,
            cluster_id: self.header.cluster_id,
            segment: self.header.segment,
            length: end.length,
            records: self.records,
            hash: end.hash,
            rollups: None,
            tree: None,
        })
    }
}
