//! The bar chart of calls by outcome. It is rendered on the server, so it needs no script.

use std::fmt::Write as _;

use chancery_client::v1::CallOutcome;

use super::Calls;
use crate::{
    chart::round_up,
    text::{grouped, span},
};

const BARS: u64 = 60;
/// The horizontal distance between bars, and the chart's height, in SVG units.
const STEP: u64 = 12;
const HEIGHT: u64 = 150;
/// The minimum height of a bar's segment, so that one refusal among many calls is visible.
const VISIBLE: u64 = 2;
const OUTCOMES: [(CallOutcome, &str); 3] = [
    (CallOutcome::Accepted, "accepted"),
    (CallOutcome::Throttled, "throttled"),
    (CallOutcome::Refused, "refused"),
];

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CallChart {
    /// The label for the period that the chart covers, such as `60 min`.
    pub(crate) reach: String,
    /// The label of the y-axis maximum, such as `200 per minute`.
    pub(crate) top: String,
    /// The chart in words, for screen readers.
    pub(crate) summary: String,
    pub(crate) series: Vec<Series>,
}

/// The calls with one outcome.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Series {
    pub(crate) outcome: &'static str,
    pub(crate) total: String,
    /// The SVG path of this outcome's segments in all bars (SVG 2 §9.3).
    pub(crate) path: String,
}

impl CallChart {
    /// Draws the whole hour, or the part of it that was read. `None` if there are no calls.
    pub(crate) fn of(calls: &Calls, now: u64) -> Option<Self> {
        calls.counts.first()?;
        let (since, until) = match calls.cut_at() {
            Some(oldest) => (oldest.max(calls.since), calls.until.min(now + 1)),
            None => (calls.since, calls.until),
        };
        let width = until.saturating_sub(since).div_ceil(BARS).max(1);
        let since = until.saturating_sub(width * BARS);
        let mut bars = [[0_u64; OUTCOMES.len()]; BARS as usize];
        for (at, outcome, count) in &calls.counts {
            // A reporter's clock may be ahead.
            let bar = (at.saturating_sub(since) / width).min(BARS - 1);
            let segments = bars.get_mut(bar as usize).into_iter().flatten();
            for (segment, _) in segments.zip(OUTCOMES).filter(|(_, it)| it.0 == *outcome) {
                *segment += count;
            }
        }
        let peak: u64 = bars.iter().map(|bar| bar.iter().sum()).max().unwrap_or(0);
        let top = round_up(peak);
        let mut series = OUTCOMES.map(|(_, outcome)| (outcome, 0, String::new()));
        for (bar, x) in bars.iter().zip((0..).map(|bar: u64| bar * STEP + 1)) {
            let mut y = HEIGHT;
            for (count, (_, total, path)) in bar.iter().zip(&mut series) {
                if *count > 0 {
                    let height = (count * HEIGHT / top).max(VISIBLE);
                    y = y.saturating_sub(height);
                    *total += count;
                    let _ = write!(path, "M{x} {y}h10v{height}h-10z");
                }
            }
        }
        let series = Vec::from(series.map(|(outcome, total, path): (_, u64, _)| Series {
            outcome,
            total: grouped(total),
            path,
        }));
        let totals = series
            .iter()
            .map(|series| format!("{} {}", series.total, series.outcome));
        let per = match width {
            1 => "second".to_owned(),
            60 => "minute".to_owned(),
            _ => span(width),
        };
        let reach = span(width * BARS);
        Some(Self {
            top: format!("{} per {per}", grouped(top)),
            summary: format!(
                "Calls in the last {reach}: {}; at most {} per {per}",
                totals.collect::<Vec<_>>().join(", "),
                grouped(peak),
            ),
            reach,
            series,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::tests::{NOW, page},
        *,
    };

    #[test]
    fn outcomes_are_stacked_by_minute() {
        let mut calls = Calls::ending(NOW);
        assert_eq!(CallChart::of(&calls, NOW), None);
        calls.add(page(&[
            (0, CallOutcome::Accepted, 500),
            (0, CallOutcome::Refused, 1),
            (3_540, CallOutcome::Accepted, 1_000),
        ]));
        let chart = CallChart::of(&calls, NOW).unwrap();
        assert_eq!(
            chart.summary,
            "Calls in the last 60 min: 1,500 accepted, 0 throttled, 1 refused; at most 1,000 per \
             minute"
        );
        let paths: Vec<_> = chart
            .series
            .iter()
            .map(|series| series.path.as_str())
            .collect();
        let accepted = "M1 0h10v150h-10zM709 75h10v75h-10z";
        assert_eq!(paths, [accepted, "", "M709 73h10v2h-10z"]);
    }

    #[test]
    fn the_part_of_the_hour_that_was_not_read_is_not_drawn_as_idle() {
        let mut calls = Calls::ending(NOW);
        calls.add(page(&[(290, CallOutcome::Accepted, 7)]));
        calls.is_cut = true;
        let chart = CallChart::of(&calls, NOW).unwrap();
        assert_eq!((&*chart.reach, &*chart.top), ("5 min", "10 per 5 s"));
    }
}
