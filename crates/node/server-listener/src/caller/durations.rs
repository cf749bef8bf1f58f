//! How long requests take, by method, as a histogram. Each thread counts for itself, whereas the
//! metrics recorder would append every sample to a list that all threads share.

use std::{fmt::Write as _, sync::LazyLock, time::Duration};

use super::route::{ROUTES, position_of};
use crate::per_thread::{OwnCount, PerThread};

/// The buckets of histograms of durations, in seconds: from a write to memory to a disk that hangs.
pub const DURATION_BUCKETS: [f64; 14] = [
    0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0,
];

#[derive(Default)]
struct Histogram {
    /// The requests in each bucket and no smaller one. The last bucket has no upper bound.
    requests: [OwnCount; DURATION_BUCKETS.len() + 1],
    total_ns: OwnCount,
}

static DURATIONS: LazyLock<Vec<PerThread<Histogram>>> =
    LazyLock::new(|| ROUTES.iter().map(|_| PerThread::default()).collect());

/// Records that each of `requests` of the method with this path took this long.
pub fn record_duration(path: &'static str, took: Duration, requests: usize) {
    let Some(histograms) = position_of(path).and_then(|at| DURATIONS.get(at)) else {
        return;
    };
    let (histogram, seconds, requests) = (histograms.own(), took.as_secs_f64(), requests as u64);
    let shorter = DURATION_BUCKETS.iter().take_while(|most| **most < seconds);
    if let Some(bucket) = histogram.requests.get(shorter.count()) {
        bucket.add(requests);
    }
    let took_ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
    histogram.total_ns.add(took_ns.saturating_mul(requests));
}

/// The histogram of each method that has had a request, in Prometheus's text format.
pub fn render_durations(name: &str, help: &str) -> String {
    let mut text = format!("# HELP {name} {help}\n# TYPE {name} histogram\n");
    for (route, histograms) in ROUTES.iter().zip(&*DURATIONS) {
        if histograms.all().next().is_none() {
            continue;
        }
        let label = format!("method=\"{}\"", route.path);
        let bounds = DURATION_BUCKETS.iter().map(f64::to_string);
        let mut requests = 0;
        // Writing to a string does not fail.
        for (at, bound) in bounds.chain(["+Inf".to_owned()]).enumerate() {
            let buckets = histograms.all().filter_map(|it| it.requests.get(at));
            requests += buckets.map(OwnCount::get).sum::<u64>();
            let _ = writeln!(text, "{name}_bucket{{{label},le=\"{bound}\"}} {requests}");
        }
        let totals = histograms.all().map(|it| it.total_ns.get());
        let seconds = totals.map(Duration::from_nanos).sum::<Duration>();
        let _ = writeln!(text, "{name}_sum{{{label}}} {}", seconds.as_secs_f64());
        let _ = writeln!(text, "{name}_count{{{label}}} {requests}");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caller::route::JWKS_PATH;

    #[test]
    fn the_histogram_is_cumulative_and_includes_every_thread() {
        record_duration(JWKS_PATH, Duration::from_millis(1), 3);
        let slow = || record_duration(JWKS_PATH, Duration::from_secs(7), 1);
        std::thread::spawn(slow).join().unwrap();
        let text = render_durations("took", "Help.").replace(JWKS_PATH, "jwks");
        for line in [
            r#"took_bucket{method="jwks",le="0.0005"} 0"#,
            r#"took_bucket{method="jwks",le="0.001"} 3"#,
            r#"took_bucket{method="jwks",le="5"} 3"#,
            r#"took_bucket{method="jwks",le="+Inf"} 4"#,
            r#"took_sum{method="jwks"} 7.003"#,
            r#"took_count{method="jwks"} 4"#,
        ] {
            assert!(text.lines().any(|it| it == line), "no {line} in\n{text}");
        }
    }
}
