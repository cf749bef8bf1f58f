//! Verifies the issuance log's hash chain, and reports the gaps that it records.

use std::{io, ops::ControlFlow, path::Path};

use chancery_credential::{ClusterId, NodeNumber};

use super::{
    CommittedHead, Damage, Gap, SegmentState,
    committed_heads::HeadChecker,
    read::{Opening, SegmentReader},
    rollups,
    walk::{Visitor, segments, walk},
};

/// What was found in one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReport {
    /// The segment's number, starting at 1.
    pub segment: u64,
    /// The node that wrote it.
    pub node: NodeNumber,
    /// The cluster ID when the process started.
    pub cluster_id: ClusterId,
    /// The id of the process that wrote the segment, which differs on each start of the node.
    pub process: u64,
    /// When the segment began, in milliseconds since the Unix epoch.
    pub begun_ms: u64,
    /// This segment and the ones before have every record that was enqueued before this, in
    /// milliseconds since the Unix epoch.
    pub as_of_ms: u64,
    /// The number of valid records in it.
    pub records: u64,
    /// The segment's uncompressed size, in bytes.
    pub bytes: u64,
    /// Whether the segment is closed, open, cut short or damaged.
    pub ending: SegmentState,
}

/// What was found in the whole chain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    /// The segments that could be read, in order.
    pub segments: Vec<SegmentReport>,
    /// Each gap, with the segment that records it.
    pub gaps: Vec<(u64, Gap)>,
    /// All segments up to this one were deleted for their age or size, as the chain itself says; 0:
    /// none.
    pub deleted_through: u64,
    /// How many records the deleted segments had.
    pub records_before: u64,
    /// How many records the present segments have.
    pub records: u64,
    /// The number of heads from the Raft log that match the files.
    pub heads_found: u64,
    /// The corrupt, modified or missing parts of the log; empty if it is intact.
    pub damage: Vec<Damage>,
}

/// Reads every frame of every segment in a directory and checks it against the chain. A node may be
/// writing there at the same time.
///
/// # Errors
/// When the directory or a file cannot be read, or there are no segments. Damage is part of the
/// report.
pub fn verify(directory: &Path) -> io::Result<Report> {
    verify_against_heads(directory, &[])
}

/// Like [`verify`], and also checks the segments against the heads that the node committed to the
/// Raft log. Fetch the heads before reading the files.
///
/// # Errors
/// Those of [`verify`].
pub fn verify_against_heads(directory: &Path, heads: &[CommittedHead]) -> io::Result<Report> {
    // After `chancery recover` a node starts a new log, so ignore heads with another cluster ID.
    let cluster_id = newest(directory)?.map(|opening| opening.header.cluster_id);
    let own = heads
        .iter()
        .filter(|committed| Some(committed.head.cluster_id) == cluster_id);
    let own: Vec<CommittedHead> = own.copied().collect();
    let is_strange = own.is_empty() && !heads.is_empty();
    let mut verification = Verification {
        report: Report::default(),
        noted: HeadChecker::new(&own),
    };
    let walked = walk(directory, &mut verification)?;
    let Verification { mut report, noted } = verification;
    report.deleted_through = walked.deleted_through;
    report.records_before = walked.records_before;
    report.damage = walked.damage;
    report.heads_found = noted.found;
    report.damage.extend(noted.into_damage());
    report.damage.extend(rollups::check(directory, &own)?);
    if is_strange {
        let cluster_id = cluster_id.map(|it| it.to_string()).unwrap_or_default();
        report.damage.push(Damage {
            segment: report.segments.first().map_or(0, |first| first.segment),
            offset: 0,
            what: format!(
                "the cluster does not know the segment's cluster ID {cluster_id}: these records are \
                 from another cluster, or were not written by the node"
            ),
        });
    }
    Ok(report)
}

/// The node whose records a directory has, by the newest segment that can be read.
///
/// # Errors
/// When the directory cannot be read.
pub fn node_of(directory: &Path) -> io::Result<Option<NodeNumber>> {
    Ok(newest(directory)?.map(|opening| opening.header.node))
}

/// The beginning of the newest segment that can be read.
pub(super) fn newest(directory: &Path) -> io::Result<Option<Opening>> {
    let opened = segments(directory)?.into_iter().rev();
    let mut openings = opened.filter_map(|segment| Opening::read(directory, segment).ok());
    Ok(openings.next())
}

struct Verification<'a> {
    report: Report,
    noted: HeadChecker<'a>,
}

impl Visitor for Verification<'_> {
    fn records(&mut self, _reader: &SegmentReader) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }

    fn passed(&mut self, reader: &SegmentReader) {
        self.noted.passed(reader);
    }

    fn gap(&mut self, segment: u64, gap: Gap) {
        self.report.gaps.push((segment, gap));
    }

    fn ended(&mut self, reader: &SegmentReader, ending: SegmentState) {
        self.noted.ended(reader);
        let header = reader.header();
        self.report.records += reader.records_read();
        self.report.segments.push(SegmentReport {
            segment: header.segment,
            node: header.node,
            cluster_id: header.cluster_id,
            process: header.process,
            begun_ms: header.begun_ms,
            as_of_ms: reader.as_of_ms(),
            records: reader.records_read(),
            bytes: reader.file_bytes(),
            ending,
        });
    }
}
