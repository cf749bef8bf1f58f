//! How long requests take, by method, as a histogram.

use std::{
    sync::{LazyLock, OnceLock},
    time::Duration,
};

use metrics::{Histogram, histogram};

use super::route::{ROUTES, position_of};

/// The latency histogram of each route, cached because a lookup by label takes a global lock.
static DURATIONS: LazyLock<Vec<OnceLock<Histogram>>> =
    LazyLock::new(|| ROUTES.iter().map(|_| OnceLock::new()).collect());

/// Records how long `requests` of the method with this path took.
pub fn record_duration(path: &'static str, took: Duration, requests: usize) {
    let histogram = position_of(path).and_then(|at| DURATIONS.get(at));
    let histogram = histogram.map(|histogram| {
        histogram.get_or_init(|| histogram!("chancery_request_seconds", "method" => path))
    });
    if let Some(histogram) = histogram {
        histogram.record_many(took, requests);
    }
}
