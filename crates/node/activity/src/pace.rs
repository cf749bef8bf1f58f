//! An agent's rate of mints or calls. It is compared only with the agent's own peak of the last four
//! weeks, because agents follow no daily schedule and differ from each other.

use crate::{DAY_S, HOUR_S};

/// The length of a window in which mints or calls are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RateWindow {
    /// Five minutes.
    Minutes,
    /// An hour.
    Hour,
    /// A day.
    Day,
}

impl RateWindow {
    /// All window lengths, the shortest first.
    pub const ALL: [Self; 3] = [Self::Minutes, Self::Hour, Self::Day];

    /// The window's length, in seconds.
    #[must_use]
    pub const fn seconds(self) -> u64 {
        match self {
            Self::Minutes => 300,
            Self::Hour => HOUR_S,
            Self::Day => DAY_S,
        }
    }

    /// The window's length in words, such as "five minutes".
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Minutes => "five minutes",
            Self::Hour => "an hour",
            Self::Day => "a day",
        }
    }
}

const WEEK_S: u64 = 7 * DAY_S;
/// The number of weekly peaks that are kept: the current week and the four before.
const WEEKS: usize = 5;

/// The current count and the weekly peaks for one window length.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Spans {
    /// The number of the current window, counted from the Unix epoch.
    pub now: u64,
    /// How many mints or calls were counted in the current window.
    pub minted: u64,
    /// The number of the current week since the Unix epoch.
    pub week: u64,
    /// Each week's highest count in a completed window, indexed by the week's number modulo five.
    pub busiest: [u32; WEEKS],
}

impl Spans {
    /// Advances to the window that contains `at`. The finished window counts toward the peak of the
    /// week in which it began.
    fn advance(&mut self, span: RateWindow, at: u64) {
        let now = at / span.seconds();
        if now <= self.now {
            return;
        }
        self.begin_week(self.now * span.seconds() / WEEK_S);
        let minted = u32::try_from(self.minted).unwrap_or(u32::MAX);
        if let Some(busiest) = self.busiest.get_mut(self.week as usize % WEEKS) {
            *busiest = minted.max(*busiest);
        }
        self.begin_week(at / WEEK_S);
        (self.now, self.minted) = (now, 0);
    }

    fn begin_week(&mut self, week: u64) {
        let new = week.saturating_sub(self.week).min(WEEKS as u64);
        for later in 0..new {
            let place = (week - later) as usize % WEEKS;
            if let Some(busiest) = self.busiest.get_mut(place) {
                *busiest = 0;
            }
        }
        self.week = self.week.max(week);
    }

    fn merge(&mut self, other: &Self) {
        self.begin_week(other.week);
        for back in 0..WEEKS as u64 {
            let Some(week) = other.week.checked_sub(back) else {
                break;
            };
            let place = week as usize % WEEKS;
            if week + (WEEKS as u64) <= self.week {
                break;
            }
            if let (Some(own), Some(theirs)) =
                (self.busiest.get_mut(place), other.busiest.get(place))
            {
                *own = (*own).max(*theirs);
            }
        }
        match other.now.cmp(&self.now) {
            std::cmp::Ordering::Greater => (self.now, self.minted) = (other.now, other.minted),
            std::cmp::Ordering::Equal => self.minted = self.minted.max(other.minted),
            std::cmp::Ordering::Less => {}
        }
    }
}

/// An agent's current and peak rates of mints or calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Pace {
    /// The counts for each window length, in the order of [`RateWindow::ALL`].
    pub spans: [Spans; 3],
    /// Snapshots of the five-minute peak, taken at the start of `[[previous hour, current hour],
    /// [previous day, current day]]`.
    pub earlier_peaks: [[u32; 2]; 2],
}

impl Pace {
    /// Adds `minted` mints or calls to every window, at the time `at` in Unix seconds.
    pub fn add(&mut self, at: u64, minted: u64) {
        self.earlier_peaks = self.earlier_peaks_at(at);
        for (spans, span) in self.spans.iter_mut().zip(RateWindow::ALL) {
            spans.advance(span, at);
            spans.minted = spans.minted.saturating_add(minted);
        }
    }

    /// How many mints or calls were counted in the window of length `span` that contains `now`.
    #[must_use]
    pub fn present(&self, span: RateWindow, now: u64) -> u64 {
        let spans = self.of(span);
        match spans.now == now / span.seconds() {
            true => spans.minted,
            false => 0,
        }
    }

    /// The highest count in a completed window of this length, in this week or the four before.
    #[must_use]
    pub fn busiest(&self, span: RateWindow) -> u64 {
        let busiest = self.of(span).busiest.into_iter().max();
        busiest.map_or(0, u64::from)
    }

    /// The five-minute peak without a burst that may be going on: the peak before yesterday or, if
    /// nothing is known from then, before the previous hour. 0 if nothing is known from then either.
    #[must_use]
    pub fn usual_peak(&self, now: u64) -> u64 {
        match self.earlier_peaks_at(now) {
            [[peak, _], [0, _]] | [_, [peak, _]] => u64::from(peak),
        }
    }

    /// What `earlier_peaks` will be at a time, if nothing is counted until then.
    fn earlier_peaks_at(&self, at: u64) -> [[u32; 2]; 2] {
        let minutes = RateWindow::Minutes;
        let peak = self.busiest(minutes).max(self.of(minutes).minted);
        let peak = u32::try_from(peak).unwrap_or(u32::MAX);
        let shift = |span: RateWindow, [previous, present]: [u32; 2]| {
            let spans_later = (at / span.seconds()).saturating_sub(self.of(span).now);
            match spans_later {
                0 => [previous, present],
                1 => [present, peak],
                _ => [peak, peak],
            }
        };
        let [hour, day] = self.earlier_peaks;
        [shift(RateWindow::Hour, hour), shift(RateWindow::Day, day)]
    }

    fn of(&self, span: RateWindow) -> Spans {
        let [minutes, hour, day] = self.spans;
        match span {
            RateWindow::Minutes => minutes,
            RateWindow::Hour => hour,
            RateWindow::Day => day,
        }
    }

    /// Resets windows that start after `now`, which came from a clock that was ahead.
    pub(crate) fn forget_after(&mut self, now: u64) {
        for (spans, span) in self.spans.iter_mut().zip(RateWindow::ALL) {
            if spans.now > now / span.seconds() || spans.week > now / WEEK_S {
                *spans = Spans::default();
            }
        }
    }

    /// Merges another node's counts of the same events, keeping the larger of each pair.
    pub fn merge(&mut self, other: &Self) {
        let hour = |pace: &Self| pace.of(RateWindow::Hour).now;
        let at = hour(self).max(hour(other)).saturating_mul(HOUR_S);
        self.earlier_peaks = self.earlier_peaks_at(at);
        let own_peaks = self.earlier_peaks.as_flattened_mut().iter_mut();
        for (own, theirs) in own_peaks.zip(other.earlier_peaks_at(at).as_flattened()) {
            *own = (*own).max(*theirs);
        }
        let pairs = self.spans.iter_mut().zip(&other.spans);
        pairs.for_each(|(own, theirs)| own.merge(theirs));
    }
}
