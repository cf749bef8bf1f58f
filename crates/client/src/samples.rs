//! Parses a node's metrics.

use std::collections::BTreeMap;

/// A node's metrics, parsed from the Prometheus text that
/// [`Client::metrics`](crate::Client::metrics) returns. Each sample is keyed by its name and
/// labels.
#[derive(Debug, Clone, Default)]
pub struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    /// Parses the Prometheus text format, and skips lines that are not samples.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let samples = text.lines().filter(|line| !line.starts_with('#'));
        let samples = samples.filter_map(|line| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        });
        Self(samples.collect())
    }

    /// The value of one sample, or `None` if the node did not report it.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<f64> {
        self.0.get(name).copied().filter(|value| value.is_finite())
    }

    /// The sum over all labels of a metric.
    #[must_use]
    pub fn sum(&self, name: &str) -> f64 {
        let labelled = format!("{name}{{");
        let own = self.0.iter();
        let own = own.filter(|(key, _)| *key == name || key.starts_with(&labelled));
        own.map(|(_, value)| value)
            .filter(|value| value.is_finite())
            .sum()
    }

    /// The samples of a metric that has one label, each with the label's value.
    pub fn by_label<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        self.0.iter().filter_map(move |(key, value)| {
            let labels = key.strip_prefix(name)?.strip_prefix('{')?;
            Some((labels.split('"').nth(1)?, *value))
        })
    }

    /// The mean of a histogram, unless it is empty.
    #[must_use]
    pub fn mean(&self, name: &str) -> Option<f64> {
        let count = self
            .get(&format!("{name}_count"))
            .filter(|count| *count > 0.0)?;
        Some(self.get(&format!("{name}_sum"))? / count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_found_by_name_and_summed_over_their_labels() {
        let metrics = Metrics::parse(
            "# HELP a what it is\na 3\nb{reason=\"x y\"} 1\nb{reason=\"z\"} 2\nbc 9\nd NaN\n\
             h_sum 3\nh_count 2\nnonsense",
        );
        assert_eq!(metrics.get("a"), Some(3.0));
        assert_eq!(metrics.get("d"), None);
        assert!((metrics.sum("b") - 3.0).abs() < f64::EPSILON);
        assert!(metrics.by_label("b").eq([("x y", 1.0), ("z", 2.0)]));
        assert_eq!(metrics.mean("h"), Some(1.5));
        assert_eq!(metrics.mean("a"), None);
    }
}
