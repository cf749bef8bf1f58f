//! The accounting of one budget. Whatever a gateway may have spent stays charged until the period
//! ends, unless that gateway returns it. So reports can be lost, repeated and reordered, and the
//! gateways together are never granted more than the limit.

use chancery_credential::{Revision, SpiffeId};

use super::{BudgetPeriod, OverdraftClaim, OverdraftState, ReservationRule};

/// Maximum number of slices of a budget at a time.
pub const MAX_SLICES: usize = 256;
/// After this long without a report, all of a slice is shown as spent.
const STALE_MS: u64 = 60_000;
/// How long a fully spent slice is kept after its last report, to recognize repeated reports.
const FINISHED_KEPT_MS: u64 = 2 * 60_000;
/// How long a slice that is not fully spent is kept after its last report.
const KEPT_MS: u64 = 10 * 60_000;

/// A budget's limit, and how much of it is spent or leased in one period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BudgetLedger {
    /// How often the budget resets.
    pub period: BudgetPeriod,
    /// How much may be spent in one period.
    pub limit: u64,
    /// When the period of `settled` and `slices` ends. It decreases only after a clock that was more
    /// than a period ahead has been corrected.
    pub resets_ms: u64,
    /// The total charged in this period for slices that have been removed from the ledger.
    pub settled: u64,
    /// The slices leased to gateways, oldest first. At most [`MAX_SLICES`].
    pub slices: Vec<Slice>,
    /// What model calls reserve.
    pub reservation: ReservationRule,
    /// The slice that has the overdraft. It may have been removed from `slices`.
    pub overdraft: Option<u64>,
}

/// The part of a budget that one gateway process has leased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slice {
    /// The slice's id, chosen at random by the gateway.
    pub id: u64,
    /// The sequence number of the last applied report.
    pub sequence: u64,
    /// How much the gateway may spend in total.
    pub size: u64,
    /// The total that the gateway has reported as spent. For model tokens it can exceed `size`.
    pub spent: u64,
    /// When the last report was applied.
    pub updated_ms: u64,
}

/// What a gateway says about its slice. Amounts are totals since the slice started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SliceReport {
    /// The budget's id.
    pub budget: Revision,
    /// For a budget for each person: whose usage is reported.
    pub person: Option<SpiffeId>,
    /// The slice's id.
    pub slice: u64,
    /// The report's sequence number, from 1. The report is ignored unless this exceeds that of the
    /// slice's last applied report.
    pub sequence: u64,
    /// The total spent from the slice since it started.
    pub spent: u64,
    /// The slice size that the gateway requests. A smaller size gives the rest back to the budget.
    pub wanted: u64,
    /// The smallest size that lets a waiting call proceed, or 0. A number above `wanted` reports a
    /// refused call, which tried to reserve the difference.
    pub needed: u64,
    /// Whether to create the slice if the ledger does not have it.
    pub is_new: bool,
    /// What the slice wants of the overdraft.
    pub overdraft: OverdraftClaim,
}

/// A budget's usage in the current period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BudgetUsage {
    /// What is spent, including the slices of gateways that have stopped reporting.
    pub spent: u64,
    /// What gateways have leased, and not yet reported as spent.
    pub leased: u64,
    /// The limit minus `spent`, or 0.
    pub left: u64,
    /// When the next period begins.
    pub resets_ms: u64,
}

/// The state of a slice, as its gateway is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SliceLease {
    /// The total that the gateway may spend from the slice; `None` if the slice does not exist.
    pub size: Option<u64>,
    /// The sequence number of the last report applied to the slice, or 0.
    pub sequence: u64,
    /// The part of the limit that is in no slice and is not spent.
    pub unleased: u64,
    /// See [`BudgetUsage::left`].
    pub left: u64,
    /// When the period ends.
    pub resets_ms: u64,
    /// Whether the slice has the overdraft, or can get it.
    pub overdraft: OverdraftState,
}

impl Slice {
    /// How much of the limit the slice takes.
    #[must_use]
    pub fn charge(&self) -> u64 {
        self.size.max(self.spent)
    }

    const fn is_finished(&self) -> bool {
        self.size <= self.spent
    }

    const fn age_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.updated_ms)
    }

    pub(super) const fn is_stale(&self, now_ms: u64) -> bool {
        self.age_ms(now_ms) >= STALE_MS
    }

    const fn has_expired(&self, now_ms: u64) -> bool {
        match self.is_finished() {
            true => self.age_ms(now_ms) >= FINISHED_KEPT_MS,
            false => self.age_ms(now_ms) >= KEPT_MS,
        }
    }
}

impl BudgetLedger {
    /// A ledger with nothing spent. Its first period is the UTC period of the first report.
    #[must_use]
    pub const fn new(period: BudgetPeriod, limit: u64) -> Self {
        Self {
            period,
            limit,
            resets_ms: 0,
            settled: 0,
            slices: Vec::new(),
            reservation: ReservationRule::Requested,
            overdraft: None,
        }
    }

    /// What is spent, leased and left at `now_ms`.
    #[must_use]
    pub fn usage(&self, now_ms: u64) -> BudgetUsage {
        let (mut spent, mut leased, mut resets_ms) = (0, 0_u64, self.period.end_ms(now_ms));
        if now_ms < self.resets_ms {
            (spent, resets_ms) = (self.settled, self.resets_ms);
            for slice in &self.slices {
                let used = if slice.is_stale(now_ms) {
                    slice.charge()
                } else {
                    slice.spent
                };
                spent = spent.saturating_add(used);
                leased = leased.saturating_add(slice.charge().saturating_sub(used));
            }
        }
        BudgetUsage {
            spent,
            leased,
            left: self.limit.saturating_sub(spent),
            resets_ms,
        }
    }

    /// The state of a slice at `now_ms`.
    #[must_use]
    pub fn lease(&self, slice: u64, now_ms: u64) -> SliceLease {
        let (usage, overdraft) = (self.usage(now_ms), self.overdraft_state(slice, now_ms));
        let slice = self.slices.iter().find(|it| it.id == slice);
        let slice = slice.filter(|slice| now_ms < self.resets_ms && !slice.has_expired(now_ms));
        SliceLease {
            size: slice.map(|slice| slice.size),
            sequence: slice.map_or(0, |slice| slice.sequence),
            unleased: usage.left.saturating_sub(usage.leased),
            left: usage.left,
            resets_ms: usage.resets_ms,
            overdraft,
        }
    }

    /// Applies a report at `now_ms`. `gateways` is the number of registered gateways. The report's
    /// `budget` is not read.
    pub fn report(&mut self, report: &SliceReport, gateways: usize, now_ms: u64) {
        let end_ms = self.period.end_ms(now_ms);
        if now_ms >= self.resets_ms {
            (self.resets_ms, self.settled, self.overdraft) = (end_ms, 0, None);
            self.slices.clear();
        } else if self.resets_ms > end_ms && self.resets_ms > self.period.end_ms(end_ms) {
            self.resets_ms = end_ms;
            self.settle_all();
        }
        self.settle(|slice| slice.has_expired(now_ms));
        let previous = self
            .slices
            .iter()
            .find(|slice| slice.id == report.slice)
            .copied();
        if previous.is_none() && !report.is_new
            || report.sequence <= previous.map_or(0, |slice| slice.sequence)
        {
            return;
        }
        let mut slice = Slice {
            id: report.slice,
            sequence: report.sequence,
            size: previous.map_or(0, |slice| slice.size),
            spent: previous.map_or(0, |slice| slice.spent).max(report.spent),
            updated_ms: now_ms,
        };
        slice.size = match report.wanted <= slice.size {
            true => report.wanted,
            false => self.grown_size(&slice, report, gateways),
        };
        match self.slices.iter_mut().find(|other| other.id == slice.id) {
            Some(previous) => *previous = slice,
            None => self.start(slice),
        }
        self.claim_overdraft(report, now_ms);
    }

    /// Counts every slice as spent, and forgets it.
    pub fn settle_all(&mut self) {
        self.settle(|_| true);
    }

    /// The new size of a slice whose gateway asks for more: what its calls need now, plus at most a
    /// share of the remaining budget. Other gateways then get some too, and a crash loses little.
    fn grown_size(&self, slice: &Slice, report: &SliceReport, gateways: usize) -> u64 {
        let others = || self.slices.iter().filter(|it| it.id != slice.id);
        let charges = others().map(Slice::charge).chain([self.settled]);
        let available = charges.fold(self.limit, u64::saturating_sub);
        let needed = report.needed.max(slice.spent);
        let Some(remainder) = available.checked_sub(needed) else {
            return slice.size;
        };
        let holders = others().filter(|other| !other.is_finished()).count() + 1;
        let share = remainder.div_ceil((gateways.max(holders) as u64).saturating_mul(2));
        (needed + share).min(report.wanted).max(slice.size)
    }

    fn start(&mut self, slice: Slice) {
        if self.slices.len() >= MAX_SLICES {
            let oldest =
                (self.slices.iter()).min_by_key(|slice| (!slice.is_finished(), slice.updated_ms));
            let oldest = oldest.map(|slice| slice.id);
            self.settle(|slice| Some(slice.id) == oldest);
        }
        self.slices.push(slice);
    }

    fn settle(&mut self, is_over: impl Fn(&Slice) -> bool) {
        let over = self.slices.iter().filter(|slice| is_over(slice));
        self.settled = (over.map(Slice::charge)).fold(self.settled, u64::saturating_add);
        self.slices.retain(|slice| !is_over(slice));
    }
}

#[cfg(test)]
mod tests;
