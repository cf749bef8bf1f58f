//! Reads the call logs of all nodes.

use std::time::Duration;

use chancery_admin::Failure;
use chancery_client::v1;

use super::Page;
use crate::{
    DAY_MS, Log, Source,
    state::Checkpoint,
    tables::{Call, Gap},
};

/// A reporter chooses its calls' times. Without this limit, it could create a file for every day
/// since 1970 with each batch.
const MAX_DELAY_MS: u64 = 2 * DAY_MS;

pub(crate) fn read_calls(
    source: &Source,
    checkpoint: &mut Checkpoint,
    result_timeout: Duration,
) -> Result<Page, Failure> {
    let response = source.calls(checkpoint.calls.request())?;
    let mut page = Page {
        has_more: response.has_more,
        unanswered_nodes: response.unanswered_nodes.clone(),
        ..Page::default()
    };
    let received = response.reports.iter().map(|report| report.received_ms);
    let start_ms = received
        .chain([checkpoint.calls_read_ms])
        .filter(|it| *it != 0)
        .min();
    let earliest_ms = start_ms.unwrap_or(0).saturating_sub(MAX_DELAY_MS);
    if response.read_until_ms != 0 {
        checkpoint.calls_read_ms = response.read_until_ms;
    }
    let new = checkpoint.calls.advance(response, result_timeout);
    page.calls.extend(
        new.records
            .into_iter()
            .map(|record| Call::new(record, earliest_ms)),
    );
    page.gaps.extend(new.gaps.into_iter().map(gap_row));
    Ok(page)
}

fn gap_row(gap: v1::CallGap) -> Gap {
    Gap {
        count: gap.count,
        origin: gap.reporter,
        ..Gap::new(Log::Calls, 0, gap.time_ms, &gap.cause)
    }
}

/// The gaps of the reporters that are still silent at the end of a single pass.
pub(crate) fn silent_reporters(checkpoint: &mut Checkpoint) -> Page {
    Page {
        gaps: checkpoint
            .calls
            .take_gaps()
            .into_iter()
            .map(gap_row)
            .collect(),
        ..Page::default()
    }
}

/// The calls that still wait for their results, at the end of an export that will not resume.
pub(crate) fn pending_calls(checkpoint: &mut Checkpoint) -> Page {
    let records = checkpoint.calls.take_pending(u64::MAX).into_iter();
    Page {
        calls: records.map(|record| Call::new(record, 0)).collect(),
        ..Page::default()
    }
}
