//! The segments that are no longer written to, and the choice of those to delete.

use std::collections::VecDeque;

use chancery_machine::Disk as Space;
use tracing::{info, warn};

use super::{
    RecordLimits,
    disk::{Disk, EndedSegment},
};

/// The window whose write rate is used to estimate the retention period.
const ESTIMATE_WINDOW_MS: u64 = 3_600_000;
/// The shortest window that gives a meaningful estimate.
const MIN_ESTIMATE_WINDOW_MS: u64 = 60_000;
/// The assumed compression ratio of a segment.
const COMPRESSED: u64 = 4;

/// Segments that have ended, the oldest first.
pub(super) struct EndedSegments(VecDeque<EndedSegment>);

impl EndedSegments {
    pub(super) fn new(ended: Vec<EndedSegment>) -> Self {
        Self(ended.into())
    }

    pub(super) fn push(&mut self, ended: EndedSegment) {
        self.0.push_back(ended);
    }

    /// Updates a segment's size after compression.
    pub(super) fn resize(&mut self, segment: u64, bytes: u64) {
        let is_it = |ended: &&mut EndedSegment| ended.segment == segment;
        if let Some(ended) = self.0.iter_mut().find(is_it) {
            (ended.bytes, ended.is_compressed) = (bytes, true);
        }
    }

    /// The numbers of the segments after `segment`.
    pub(super) fn after(&self, segment: u64) -> Vec<u64> {
        let all = self.0.iter().map(|ended| ended.segment);
        all.filter(|ended| *ended > segment).collect()
    }

    /// The size limit of the log, of which these segments are all but the open one.
    fn size_limit(&self, limits: &RecordLimits, space: Space) -> u64 {
        limits.size_limit(space, self.bytes())
    }

    fn bytes(&self) -> u64 {
        self.0.iter().map(|ended| ended.bytes).sum()
    }

    /// Whether other files have taken space that the log must now give up.
    pub(super) fn must_shrink(&self, limits: &RecordLimits, space: Space) -> bool {
        limits.keep_bytes.is_none() && self.bytes() > self.size_limit(limits, space)
    }

    /// Estimates the retention period at the last hour's write rate, in milliseconds. `present` is
    /// the open segment's size and age. `None` with less than a minute of data.
    pub(super) fn retention_estimate_ms(
        &self,
        limits: &RecordLimits,
        space: Space,
        present: (u64, u64),
    ) -> Option<u64> {
        let (mut bytes, mut spent_ms) = (0_u64, 0_u64);
        let newest = self.0.iter().rev();
        for (ended, previous) in newest.clone().zip(newest.skip(1)) {
            bytes = bytes.saturating_add(ended.bytes);
            spent_ms = spent_ms.saturating_add(ended.uptime_ms.saturating_sub(previous.uptime_ms));
            if spent_ms >= ESTIMATE_WINDOW_MS {
                break;
            }
        }
        if spent_ms < MIN_ESTIMATE_WINDOW_MS {
            (bytes, spent_ms) = present;
            bytes /= if limits.compress { COMPRESSED } else { 1 };
        }
        if spent_ms < MIN_ESTIMATE_WINDOW_MS {
            return None;
        }
        let keep_bytes = self.size_limit(limits, space);
        let reach = u128::from(keep_bytes) * u128::from(spent_ms) / u128::from(bytes.max(1));
        let keep_ms = limits.keep_seconds.saturating_mul(1_000);
        Some(u64::try_from(reach).unwrap_or(u64::MAX).min(keep_ms))
    }

    /// The last segment to delete when another one begins, because it is too old or the segments
    /// have too many bytes. A segment's age is the time for which this node has run since the
    /// segment ended (`uptime_ms`: how long it has run in all): a wall clock that is ahead must not
    /// delete the audit trail.
    pub(super) fn last_to_delete(
        &self,
        limits: &RecordLimits,
        space: Space,
        uptime_ms: u64,
    ) -> Option<u64> {
        let keep_ms = limits.keep_seconds.saturating_mul(1000);
        let keep_bytes = self.size_limit(limits, space);
        let mut bytes = self.bytes().saturating_add(limits.segment_bytes);
        let mut through = None;
        for ended in &self.0 {
            let young = uptime_ms.saturating_sub(ended.uptime_ms) < keep_ms;
            if bytes <= keep_bytes && young {
                break;
            }
            bytes = bytes.saturating_sub(ended.bytes);
            through = Some(ended.segment);
        }
        through
    }

    /// Stops tracking the segments up to `through`. The closer thread deletes their files.
    pub(super) fn forget_through(&mut self, through: u64) {
        self.0.retain(|ended| ended.segment > through);
    }

    /// Deletes the segments up to `through`, oldest first. The hash chain already records the
    /// deletion, so auditors do not see it as damage.
    pub(super) fn delete_through(&mut self, through: u64, disk: &impl Disk) {
        while let Some(ended) = self.0.front().filter(|ended| ended.segment <= through) {
            let segment = ended.segment;
            if let Err(error) = disk.remove(segment) {
                warn!(
                    segment, %error,
                    "failed to delete an issuance log segment that is past the retention limit"
                );
                return;
            }
            info!(
                segment,
                "deleted an issuance log segment that is past the retention limit"
            );
            self.0.pop_front();
        }
    }
}
