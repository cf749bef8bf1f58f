//! The chart of the last hours' load, with markers for operators' changes. It is rendered on the
//! server, so it needs no script.

use std::fmt::Write as _;

use crate::{
    pulse::{REACH_S, Sample},
    text::{grouped, span},
};

/// The chart's width and height, in SVG units.
const WIDTH: f64 = 720.0;
const HEIGHT: f64 = 150.0;
/// The number of points on a line. More would be indistinguishable.
const POINTS: u64 = 240;
/// The chart's possible time windows, in seconds. The shortest that covers all samples is used.
const WINDOWS: [u64; 3] = [900, 3_600, REACH_S];
/// The chart's line is broken between samples that are more than this many seconds apart.
const GAP_S: u64 = 30;

/// A line chart with its labels.
#[derive(Debug, PartialEq)]
pub(crate) struct Chart {
    /// The label for the period that the chart covers, such as `15 min`.
    pub(crate) reach: String,
    /// The label of the y-axis maximum.
    pub(crate) top: String,
    /// The chart in words, for screen readers.
    pub(crate) summary: String,
    pub(crate) minted: String,
    pub(crate) refused: String,
    pub(crate) marks: Vec<Mark>,
}

/// A marker for an operator's change.
#[derive(Debug, PartialEq)]
pub(crate) struct Mark {
    pub(crate) x: String,
    pub(crate) what: String,
}

/// The mean mint and refusal rates in one time bucket of the chart.
#[derive(Clone, Copy, Default)]
struct Point {
    at: u64,
    minted: f64,
    refused: Option<f64>,
    samples: f64,
}

impl Chart {
    /// Builds the chart from samples, oldest first. `changes` has each marker's time and label.
    pub(crate) fn of(samples: &[Sample], changes: &[(u64, String)], now: u64) -> Option<Self> {
        let first = samples.first()?;
        let known = now.saturating_sub(first.at);
        let mut windows = WINDOWS.into_iter();
        let window = windows.find(|window| known <= *window).unwrap_or(REACH_S);
        let begin = now.saturating_sub(window);
        let points = points(samples, begin, window);
        let most = points
            .iter()
            .map(|point| point.minted.max(point.refused.unwrap_or(0.0)));
        let top = round_up(whole(most.fold(0.0, f64::max).ceil()));
        let x = |at: u64| WIDTH * seconds(at.saturating_sub(begin)) / seconds(window);
        let line = |value: fn(&Point) -> Option<f64>| {
            path(&points, window, x, |point| Some(value(point)? / top as f64))
        };
        let marks = changes.iter().filter(|(at, _)| (begin..=now).contains(at));
        let last = points.last().copied().unwrap_or_default();
        Some(Self {
            reach: span(window),
            top: grouped(top),
            summary: format!(
                "Over the last {}: a peak of {} mints a second; currently {} mints and {} \
                 refusals a second",
                span(known),
                grouped(whole(
                    points.iter().map(|point| point.minted).fold(0.0, f64::max)
                )),
                grouped(whole(last.minted)),
                grouped(whole(last.refused.unwrap_or(0.0))),
            ),
            minted: line(|point| Some(point.minted)),
            refused: line(|point| point.refused),
            marks: marks
                .map(|(at, what)| Mark {
                    x: format!("{:.1}", x(*at)),
                    what: what.clone(),
                })
                .collect(),
        })
    }
}

/// Averages the samples since `begin` into equal time buckets, one per point.
fn points(samples: &[Sample], begin: u64, window: u64) -> Vec<Point> {
    let width = (window / POINTS).max(1);
    let mut points: Vec<Point> = Vec::new();
    for sample in samples.iter().filter(|sample| sample.at >= begin) {
        let at = sample.at - (sample.at - begin) % width;
        if points.last().is_none_or(|point| point.at != at) {
            points.push(Point {
                at,
                ..Point::default()
            });
        }
        if let Some(point) = points.last_mut() {
            point.samples += 1.0;
            point.minted += (sample.minted - point.minted) / point.samples;
            if let Some(refused) = sample.refused {
                let mean = point.refused.get_or_insert(refused);
                *mean += (refused - *mean) / point.samples;
            }
        }
    }
    points
}

/// Builds the SVG path through the points. `height` gives each one's share of the chart's height.
fn path(
    points: &[Point],
    window: u64,
    x: impl Fn(u64) -> f64,
    height: impl Fn(&Point) -> Option<f64>,
) -> String {
    let gap = GAP_S.max(2 * window / POINTS);
    let mut path = String::new();
    let mut before = None;
    for point in points {
        let Some(height) = height(point) else {
            continue;
        };
        let is_near = before.is_some_and(|before| point.at - before <= gap);
        let step = if is_near { 'L' } else { 'M' };
        let y = HEIGHT * (1.0 - height);
        let _ = write!(path, "{step}{:.1} {y:.1}", x(point.at));
        before = Some(point.at);
    }
    path
}

/// The lowest of 1, 2, 5, 10, 20 and so on that is at least `value`.
pub(crate) fn round_up(value: u64) -> u64 {
    let powers = (0..=u64::MAX.ilog10()).map(|exponent| 10_u64.pow(exponent));
    let mut tops = powers.flat_map(|power| [1, 2, 5].map(|digit| power.saturating_mul(digit)));
    tops.find(|top| *top >= value).unwrap_or(u64::MAX)
}

#[expect(clippy::cast_precision_loss, reason = "times of some hours")]
const fn seconds(span: u64) -> f64 {
    span as f64
}

/// Rounds to the nearest integer.
pub(crate) fn whole(number: f64) -> u64 {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a cast to an integer saturates"
    )]
    let whole = number.round() as u64;
    whole
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at: u64, minted: f64) -> Sample {
        Sample {
            at,
            minted,
            refused: Some(1.0),
        }
    }

    #[test]
    fn the_chart_line_ends_at_the_current_time_and_breaks_where_samples_are_missing() {
        let now = 100_000;
        let samples = [
            sample(now - 300, 0.0),
            sample(now - 295, 50.0),
            sample(now - 10, 100.0),
            sample(now, 25.0),
        ];
        let changes = [
            (now - 450, "suspended billing".to_owned()),
            (now - 901, "long ago".to_owned()),
        ];
        let chart = Chart::of(&samples, &changes, now).unwrap();
        assert_eq!(chart.reach, "15 min");
        assert_eq!(chart.top, "100");
        assert_eq!(
            chart.minted,
            "M480.0 150.0L482.4 75.0M710.4 0.0L720.0 112.5"
        );
        let marks: Vec<_> = chart.marks.iter().map(|mark| mark.x.as_str()).collect();
        assert_eq!(marks, ["360.0"]);
        assert!(
            chart
                .summary
                .contains("a peak of 100 mints a second; currently 25")
        );
        assert_eq!(Chart::of(&[], &changes, now), None);
    }

    #[test]
    fn a_long_window_is_downsampled_to_the_same_number_of_points() {
        let now = 1_000_000;
        let samples: Vec<_> = (0..4_320)
            .map(|step| sample(now - 21_595 + step * 5, 2_200.0))
            .collect();
        let chart = Chart::of(&samples, &[], now).unwrap();
        assert_eq!((chart.reach.as_str(), chart.top.as_str()), ("6 h", "5,000"));
        let points = chart.minted.matches(['M', 'L']).count();
        assert!((200..=241).contains(&points), "{points}");
    }
}
