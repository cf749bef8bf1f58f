//! Counts the records of a segment.

use std::{
    collections::HashMap,
    io::{self, Read},
};

use foldhash::quality::RandomState;

use super::{HourlyRollupKey, Rollups};
use crate::{
    format::{NameKind, Names, RollupRow},
    read::{OpenError, SegmentReader, Step},
};

pub(super) const HOUR_S: u64 = 3_600;

/// The node's cumulative uptime at a segment's start and end, and where it is damaged, if at all.
#[derive(Debug, Clone, Copy)]
pub(super) struct SegmentTimes {
    /// The byte offset of the segment's first damaged frame, if any.
    pub(super) damaged_at: Option<u64>,
    pub(super) begun_ms: u64,
    pub(super) ended_ms: u64,
}

/// Adds the mints and refusals in a segment's valid frames to `rollups`. Returns `None` if the
/// segment is missing or its header is damaged.
///
/// # Errors
/// When the file cannot be read.
pub(super) fn count(
    opened: Result<SegmentReader<impl Read>, OpenError>,
    rollups: &mut Rollups,
) -> io::Result<Option<SegmentTimes>> {
    let mut reader = match opened {
        Ok(reader) => reader,
        Err(OpenError::Damaged(_)) => return Ok(None),
        Err(OpenError::Io(error)) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(OpenError::Io(error)) => return Err(error),
    };
    // Count by name index and resolve the names later, because there are far fewer names than
    // records.
    let mut rows: HashMap<RollupRow, u64, RandomState> = HashMap::default();
    let hour = |seconds: u64| u32::try_from(seconds / HOUR_S).unwrap_or(u32::MAX);
    let mut damaged_at = None;
    loop {
        match reader.step()? {
            Step::Records => {
                for record in reader.records() {
                    let row = RollupRow {
                        hour: hour(record.issued_at),
                        agent: record.subject,
                        owners: record.owners,
                        audience: record.audience,
                        grant: record.grant,
                        refusal: 0,
                        requests: 0,
                    };
                    *rows.entry(row).or_default() += 1;
                }
            }
            Step::Refusals => {
                for refused in reader.refusals() {
                    let row = RollupRow {
                        hour: hour(refused.from),
                        agent: refused.agent,
                        owners: 0,
                        audience: refused.audience,
                        grant: 0,
                        refusal: refused.refusal,
                        requests: 0,
                    };
                    *rows.entry(row).or_default() += u64::from(refused.requests);
                }
            }
            Step::Gap(_) | Step::Deleted(_) | Step::Passed => {}
            Step::End | Step::Torn => break,
            Step::Damaged(_) => {
                damaged_at = Some(reader.offset());
                break;
            }
        }
    }
    for (row, requests) in rows {
        if let Some(sum) = named(&row, reader.names()) {
            *rollups.entry(sum).or_default() += requests;
        }
    }
    Ok(Some(SegmentTimes {
        damaged_at,
        begun_ms: reader.header().uptime_ms,
        ended_ms: reader.uptime_ms(),
    }))
}

/// Resolves a row's name indexes to build its rollup key; `None` if its agent or owners are
/// missing.
pub(super) fn named(row: &RollupRow, names: &Names) -> Option<HourlyRollupKey> {
    let text = |kind, number| names.text(kind, number).map(str::to_owned);
    let owners = names.texts(NameKind::Owner, row.owners)?;
    Some(HourlyRollupKey {
        hour: u64::from(row.hour) * HOUR_S,
        agent: text(NameKind::Agent, row.agent)?,
        owners: owners.into_iter().map(str::to_owned).collect(),
        audience: text(NameKind::Audience, row.audience),
        grant: text(NameKind::Grant, row.grant),
        refusal: text(NameKind::Refusal, row.refusal),
    })
}
