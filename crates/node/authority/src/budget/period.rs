//! The periods of budgets, by the Gregorian calendar in UTC.

use std::fmt;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

/// How often a budget starts again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BudgetPeriod {
    /// Every hour.
    Hour = 1,
    /// Every day.
    Day = 2,
    /// On the first day of every month.
    Month = 3,
}

impl BudgetPeriod {
    /// When the period that contains `now_ms` ends and the next one begins.
    #[must_use]
    pub const fn end_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::Hour => (now_ms / HOUR_MS + 1).saturating_mul(HOUR_MS),
            Self::Day => (now_ms / DAY_MS + 1).saturating_mul(DAY_MS),
            Self::Month => first_of_next_month(now_ms / DAY_MS).saturating_mul(DAY_MS),
        }
    }
}

/// The first day of the month after `day`, both in days since the Unix epoch. As in Howard
/// Hinnant's `civil_from_days`, an era has 400 years, and years begin in March.
const fn first_of_next_month(day: u64) -> u64 {
    const fn days_before(year: u64) -> u64 {
        365 * year + year / 4 - year / 100 + year / 400
    }
    let of_era = (day + 719_468) % 146_097;
    let year = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - days_before(year);
    let next = match (5 * of_year + 2) / 153 {
        11 => days_before(year + 1) - days_before(year),
        month => (153 * (month + 1) + 2) / 5,
    };
    day + next - of_year
}

impl fmt::Display for BudgetPeriod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hour => "hour",
            Self::Day => "day",
            Self::Month => "month",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_month_of_five_centuries_ends_on_its_last_day() {
        let mut start_ms = 0;
        for year in 1970..2470 {
            let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
            let february = 28 + u64::from(is_leap);
            for days in [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31] {
                let end_ms = start_ms + days * DAY_MS;
                for now_ms in [start_ms, end_ms - 1] {
                    assert_eq!(BudgetPeriod::Month.end_ms(now_ms), end_ms, "{year}");
                }
                start_ms = end_ms;
            }
        }
    }

    #[test]
    fn a_period_includes_its_start_and_its_end_never_overflows() {
        for (period, ms) in [(BudgetPeriod::Hour, HOUR_MS), (BudgetPeriod::Day, DAY_MS)] {
            assert_eq!([ms - 1, ms].map(|it| period.end_ms(it)), [ms, 2 * ms]);
            assert_eq!(period.end_ms(u64::MAX), u64::MAX);
        }
        assert_eq!(BudgetPeriod::Month.end_ms(u64::MAX), u64::MAX);
    }
}
