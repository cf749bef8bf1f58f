//! Counts the credentials that this node checks for callers.

use std::sync::LazyLock;

use chancery_server_listener::per_thread::RequestCounter;
use metrics::counter;

/// The label `result` of `chancery_checks_total` for a valid credential.
pub const IN_FORCE: &str = "in_force";
/// The label `result` of `chancery_checks_total` for a refused credential.
pub const REFUSED: &str = "refused";

/// The counters of valid and of refused checks.
static COUNTERS: LazyLock<[RequestCounter; 2]> = LazyLock::new(|| {
    let counter = |result| counter!("chancery_checks_total", "result" => result);
    [IN_FORCE, REFUSED].map(counter).map(RequestCounter::new)
});

/// Counts validated credentials, by result.
pub(super) fn count_checks(valid: usize, refused: usize) {
    let [of_valid, of_refused] = &*COUNTERS;
    of_valid.increment(valid as u64);
    of_refused.increment(refused as u64);
}
