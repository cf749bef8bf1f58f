//! `chancery records verify`: verifies the hash chain of a node's issuance log.

use std::{
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use chancery_admin::{
    Failure,
    time::{Moment, instant},
};
use chancery_records::{
    Damage, Gap, Report, SegmentReport, SegmentState, copied_at, node_of, verify_against_heads,
};
use clap::Args;
use serde::Serialize;

use super::{FilesArgs, damaged, heads::noted_heads, inherited, unreadable};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// Arguments of `records verify`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each node logs the tokens that it mints in hash-chained segment files. This command reads all the
segments and verifies the chain. If a byte was changed, or a segment is truncated or missing, the
command reports the location and exits with code 1. It also verifies the logs that the node has
inherited from removed nodes.

A gap is not damage. A node logs a gap itself after a crash, after a loss of power or of its
volume, when it drops records, or when it finds its records missing (`absent`). Each gap lists
the signing keys (issuers) that were in use during the gap.

The `exact` column says whether the number of missing records is known. If it is not known, the
number shown is an upper bound. After a crash, that bound covers records that were not yet
written or synced. If the node may drop records, it also covers drops that the files had not yet
counted (`records.uncounted` in node.toml). For gaps with the cause `damage` or `absent`, the
number is unknown.

Someone with write access to the node's disk could rewrite the whole chain or cut off its end,
and the files alone would not reveal that. To detect it, use --log, which requires the auditor
role. Every minute, each node commits the position and hash of its issuance log to the Raft log,
which no single node can change. --log compares the files with those entries. For a copy that was
not made by `records archive`, use --until to say when the copy was made.")]
pub struct VerifyArgs {
    #[command(flatten)]
    files: FilesArgs,
    /// Verify the call log (a node's `calls` directory) instead of the issuance log, and print its
    /// last hash
    #[arg(long)]
    calls: bool,
    /// Also compare the files with the hashes that the node committed to the Raft log
    #[arg(long)]
    log: bool,
    /// When this copy of the files was made: a timestamp (2027-01-31T00:00:00Z) or an age (1h)
    /// [default: the time that `records archive` copied an issuance log, or else now]
    #[arg(long, value_name = "TIME", requires = "log")]
    until: Option<Moment>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ReportView {
    intact: bool,
    /// How many of the heads committed to the Raft log were found in the files; absent without
    /// `--log`.
    #[serde(skip_serializing_if = "Option::is_none")]
    heads_found: Option<u64>,
    records: u64,
    /// The number of records in the segments that were deleted before the first one.
    records_deleted: u64,
    segments_deleted: u64,
    segments: Vec<SegmentView>,
    gaps: Vec<GapView>,
    damage: Vec<DamageView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    inherited: Vec<InheritedView>,
}

/// The verification report for an issuance log that was inherited from a removed node.
#[derive(Serialize)]
struct InheritedView {
    node: u64,
    /// Whether the removed node handed over its whole log.
    complete: bool,
    directory: String,
    gap_count: usize,
    #[serde(flatten)]
    report: ReportView,
}

#[derive(Serialize)]
struct SegmentView {
    segment: u64,
    node: u64,
    lineage: String,
    records: u64,
    bytes: u64,
    begun: Option<String>,
    complete_until: Option<String>,
    ends: String,
}

#[derive(Serialize)]
struct GapView {
    segment: u64,
    cause: &'static str,
    records: u64,
    /// True if `records` is the exact number of missing records, false if it is an upper bound.
    exact: bool,
    from: Option<String>,
    from_ms: u64,
    to: Option<String>,
    to_ms: u64,
    issuers: Vec<u32>,
    torn_bytes: u64,
}

#[derive(Serialize)]
struct DamageView {
    segment: u64,
    byte: u64,
    what: String,
}

const SEGMENT_COLUMNS: [Column; 7] = [
    ("segment", "/segment"),
    ("node", "/node"),
    ("records", "/records"),
    ("bytes", "/bytes"),
    ("begun", "/begun"),
    ("complete until", "/complete_until"),
    ("ends", "/ends"),
];
const GAP_COLUMNS: [Column; 7] = [
    ("gap in", "/segment"),
    ("cause", "/cause"),
    ("records", "/records"),
    ("exact", "/exact"),
    ("from", "/from"),
    ("to", "/to"),
    ("signing keys", "/issuers"),
];
const DAMAGE_COLUMNS: [Column; 3] = [
    ("damage in", "/segment"),
    ("byte", "/byte"),
    ("what", "/what"),
];
const INHERITED_COLUMNS: [Column; 6] = [
    ("removed node", "/node"),
    ("handed over", "/complete"),
    ("intact", "/intact"),
    ("records", "/records"),
    ("gaps", "/gap_count"),
    ("directory", "/directory"),
];
const TOTAL_COLUMNS: [Column; 5] = [
    ("intact", "/intact"),
    ("hashes matched in the log", "/heads_found"),
    ("records", "/records"),
    ("records deleted", "/records_deleted"),
    ("segments deleted", "/segments_deleted"),
];

pub async fn run(args: &VerifyArgs, output: Output) -> Result<(), Failure> {
    if args.calls {
        let until_ms = args.until.map(|it| it.milliseconds(SystemTime::now()));
        return super::call_log::verify(
            &args.files,
            args.log.then_some(&args.cluster),
            until_ms,
            output,
        )
        .await;
    }
    let directory = args.files.directory();
    let view_of = |report: &Report| ReportView {
        heads_found: args.log.then_some(report.heads_found),
        ..ReportView::of(report)
    };
    let (report, has_heads) = verify(args, &directory, args.log).await?;
    let (mut view, mut intact) = (view_of(&report), damaged(&directory, &report.damage));
    for (log, complete) in inherited(&directory, output)? {
        let directory = &log.directory;
        let report = match log
            .has_segments()
            .map_err(|it| unreadable(directory, &it))?
        {
            // An incomplete copy cannot reach the last committed head, so it is not compared with
            // the heads.
            true => verify(args, directory, args.log && complete).await?.0,
            false
                if complete
                    && !log
                        .expired_through()
                        .map(|last| last.is_some())
                        .unwrap_or(false) =>
            {
                Report {
                    damage: vec![Damage {
                        segment: 1,
                        offset: 0,
                        what: "all segments are missing".to_owned(),
                    }],
                    ..Report::default()
                }
            }
            false => Report::default(),
        };
        intact = intact.and(damaged(directory, &report.damage));
        view.inherited.push(InheritedView {
            node: log.node.0,
            complete,
            directory: directory.display().to_string(),
            gap_count: report.gaps.len(),
            report: view_of(&report),
        });
    }
    view.intact = intact.is_ok();
    show(&view, output)?;
    intact?;
    match args.log {
        true if !has_heads => output.note_always(
            "the files were not compared with the cluster's Raft log, because it has no hashes of \
             these records; each node commits a hash every minute, which \
             is kept for `history_days`",
        ),
        true => {}
        false => output
            .note("add --log to also compare the files with the hashes in the cluster's Raft log"),
    }
    Ok(())
}

/// Verifies one node's log. Also returns whether the Raft log had heads to compare it with.
async fn verify(
    args: &VerifyArgs,
    directory: &Path,
    with_heads: bool,
) -> Result<(Report, bool), Failure> {
    let is_unreadable = |error| unreadable(directory, &error);
    let mut heads = Vec::new();
    if with_heads && let Some(node) = node_of(directory).map_err(is_unreadable)? {
        let given = args
            .until
            .map(|until| until.milliseconds(SystemTime::now()));
        let copied = copied_at(directory).and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let copied = copied.and_then(|at| u64::try_from(at.as_millis()).ok());
        let until_ms = given.or(copied);
        heads = noted_heads(&args.cluster, node, until_ms).await?;
    }
    let report = verify_against_heads(directory, &heads).map_err(is_unreadable)?;
    Ok((report, !heads.is_empty()))
}

/// Shows one JSON object, or a table each for segments, gaps and damage.
fn show(view: &ReportView, output: Output) -> Result<(), Failure> {
    if output.is_json() {
        return output.record(view, &[]);
    }
    output.list(&view.segments, &SEGMENT_COLUMNS)?;
    if !view.gaps.is_empty() {
        output.list(&view.gaps, &GAP_COLUMNS)?;
    }
    if !view.damage.is_empty() {
        output.list(&view.damage, &DAMAGE_COLUMNS)?;
    }
    if !view.inherited.is_empty() {
        output.list(&view.inherited, &INHERITED_COLUMNS)?;
    }
    output.record(view, &TOTAL_COLUMNS)
}

impl ReportView {
    fn of(report: &Report) -> Self {
        Self {
            intact: report.damage.is_empty(),
            heads_found: None,
            records: report.records,
            records_deleted: report.records_before,
            segments_deleted: report.deleted_through,
            segments: report.segments.iter().map(SegmentView::of).collect(),
            gaps: report.gaps.iter().map(GapView::of).collect(),
            damage: report.damage.iter().map(DamageView::of).collect(),
            inherited: Vec::new(),
        }
    }
}

impl SegmentView {
    fn of(segment: &SegmentReport) -> Self {
        Self {
            segment: segment.segment,
            node: segment.node.0,
            lineage: segment.cluster_id.to_string(),
            records: segment.records,
            bytes: segment.bytes,
            begun: instant(segment.begun_ms / 1000),
            complete_until: instant(segment.as_of_ms / 1000),
            ends: match segment.ending {
                SegmentState::Closed => "closed".to_owned(),
                SegmentState::Open { torn_bytes: 0 } => "open".to_owned(),
                SegmentState::Open { torn_bytes } => {
                    format!("open, {torn_bytes} bytes torn or being written")
                }
                SegmentState::Cut => "cut, a gap follows".to_owned(),
                SegmentState::Damaged => "damaged".to_owned(),
            },
        }
    }
}

impl GapView {
    fn of((segment, gap): &(u64, Gap)) -> Self {
        Self {
            segment: *segment,
            cause: gap.cause.as_str(),
            records: gap.records,
            exact: gap.is_exact(),
            from: instant(gap.from_ms / 1000),
            from_ms: gap.from_ms,
            to: instant(gap.to_ms / 1000),
            to_ms: gap.to_ms,
            issuers: gap
                .signing_keys
                .iter()
                .map(|signing_key| signing_key.0)
                .collect(),
            torn_bytes: gap.torn_bytes,
        }
    }
}

impl DamageView {
    fn of(damage: &Damage) -> Self {
        Self {
            segment: damage.segment,
            byte: damage.offset,
            what: damage.what.clone(),
        }
    }
}
