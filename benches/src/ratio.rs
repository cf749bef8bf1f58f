//! Ratios between measurements and their controls, which are measured in the same run on the same
//! machine.

use std::fmt::{self, Display};

use serde::Serialize;

/// One ratio of `report.json`.
#[derive(Clone, Debug, Serialize)]
pub struct Ratio {
    /// The ratio's key in `report.json`.
    pub name: &'static str,
    /// Which measurement is divided by which control.
    pub meaning: &'static str,
    /// The median over all rounds.
    pub value: f64,
    /// The ratio's target: an upper or a lower bound.
    #[serde(flatten)]
    pub bound: Bound,
    /// Whether it meets the bound.
    pub is_met: bool,
}

/// The target of a ratio.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Bound {
    /// An upper bound, for a cost.
    AtMost(f64),
    /// A lower bound, for a throughput.
    AtLeast(f64),
}

impl Bound {
    /// How much of the bound `value` uses; more than 1 does not meet it.
    fn share(self, value: f64) -> f64 {
        match self {
            // When nothing is allowed, 1 counts as twice the bound.
            Self::AtMost(0.0) => value * 2.0,
            Self::AtMost(most) => value / most,
            Self::AtLeast(least) => least / value.max(f64::MIN_POSITIVE),
        }
    }

    fn is_met_by(self, value: f64) -> bool {
        match self {
            Self::AtMost(most) => value <= most,
            Self::AtLeast(least) => value >= least,
        }
    }
}

impl Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(most) => write!(f, "≤ {most}"),
            Self::AtLeast(least) => write!(f, "≥ {least}"),
        }
    }
}

impl Ratio {
    /// Creates a ratio from the median of the rounds' values.
    ///
    /// # Panics
    /// If there are no rounds.
    #[must_use]
    pub fn of(
        name: &'static str,
        meaning: &'static str,
        bound: Bound,
        rounds: impl IntoIterator<Item = f64>,
    ) -> Self {
        let value = (median(rounds) * 100.0).round() / 100.0;
        Self {
            name,
            meaning,
            value,
            bound,
            is_met: bound.is_met_by(value),
        }
    }

    /// How much of its bound the ratio uses; more than 1 does not meet it.
    #[must_use]
    pub fn share_of_bound(&self) -> f64 {
        self.bound.share(self.value)
    }
}

/// The median; of an even number of values the lower middle one.
///
/// # Panics
/// If `values` is empty.
#[must_use]
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get((values.len() - 1) / 2).copied().unwrap()
}

/// The ratios as a Markdown table.
#[must_use]
pub fn table(ratios: &[Ratio]) -> String {
    let rows = ratios.iter().map(|ratio| {
        let Ratio {
            name,
            meaning,
            value,
            bound,
            is_met,
        } = ratio;
        let verdict = if *is_met { "met" } else { "**not met**" };
        format!("| `{name}` | {value:.2} | {bound} | {verdict} | {meaning} |\n")
    });
    let head = "| field | median | bound | | what it is |\n|---|---|---|---|---|\n";
    std::iter::once(head.to_owned()).chain(rows).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_ignores_one_outlier_round() {
        let ratio = Ratio::of("cost", "a / b", Bound::AtMost(1.5), [1.4, 9.0, 1.3]);
        assert!(ratio.is_met && (ratio.value - 1.4).abs() < 1e-9);
        assert!(!Ratio::of("cost", "a / b", Bound::AtMost(1.3), [1.4, 9.0, 1.3]).is_met);
        assert!(Ratio::of("yield", "a / b", Bound::AtLeast(1.4), [1.4]).is_met);
        let table = table(&[ratio]);
        assert!(
            table.ends_with("| `cost` | 1.40 | ≤ 1.5 | met | a / b |\n"),
            "{table}"
        );
    }
}
