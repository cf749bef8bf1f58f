//! Which audiences have their calls reported, and since when. Only accepted calls show that a
//! service reports: an enforcement point can report refusals and leave the rest to the service.

use std::collections::BTreeMap;

use arcstr::ArcStr;

use crate::DAY_S;

/// After a longer silence, a service is assumed to have stopped reporting.
const MAX_SILENCE_S: u64 = DAY_S;
/// Maximum number of audiences that are tracked. The others count as not reporting.
const MAX_AUDIENCES: usize = 10_000;

/// A period in which an audience's calls were reported at least daily. Times are Unix seconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Reports {
    /// When the first call report of the series arrived, in Unix seconds.
    pub first: u64,
    /// When the latest call report arrived, in Unix seconds.
    pub last: u64,
    /// When calls to the audience last went unrecorded, in Unix seconds; 0 means never.
    pub lost: u64,
}

/// The latest series of reports for each audience.
#[derive(Debug, Default)]
pub struct Reporting(BTreeMap<ArcStr, Reports>);

impl Reporting {
    /// Merges a series of reports into the audience's latest series. Idempotent.
    pub fn add(&mut self, audience: &ArcStr, new: Reports) {
        let Some(known) = self.0.get_mut(audience) else {
            if self.0.len() < MAX_AUDIENCES {
                self.0.insert(audience.clone(), new);
            }
            return;
        };
        let (earlier, later) = match known.first <= new.first {
            true => (*known, new),
            false => (new, *known),
        };
        let is_continuous = later.first.saturating_sub(earlier.last) <= MAX_SILENCE_S;
        *known = Reports {
            first: if is_continuous { earlier } else { later }.first,
            last: known.last.max(new.last),
            lost: known.lost.max(new.lost),
        };
    }

    /// Notes that calls to a tracked audience went unrecorded at `at`, in Unix seconds.
    pub fn note_loss(&mut self, audience: &str, at: u64) {
        if let Some(known) = self.0.get_mut(audience) {
            known.lost = known.lost.max(at);
        }
    }

    /// The start and end of the period in which all calls to an audience were reported. `None` if
    /// its service does not report.
    #[must_use]
    pub fn period(&self, audience: &str, now: u64) -> Option<(u64, u64)> {
        let reports = self
            .0
            .get(audience)
            .filter(|reports| reports.is_current(now))?;
        let after_loss = reports.lost.saturating_add(1);
        Some((reports.first.max(after_loss), reports.last))
    }

    /// Every audience and its reports.
    pub fn iter(&self) -> impl Iterator<Item = (&ArcStr, &Reports)> {
        self.0.iter()
    }

    pub(crate) fn forget_silent(&mut self, now: u64) {
        self.0.retain(|_, reports| reports.is_current(now));
    }
}

impl Reports {
    const fn is_current(&self, now: u64) -> bool {
        now.saturating_sub(self.last) <= MAX_SILENCE_S
    }
}
