//! Counts the credentials that this node checks for callers.

use std::sync::LazyLock;

use metrics::{Counter, counter};

/// The label `result` of `chancery_checks_total` for a valid credential.
pub const IN_FORCE: &str = "in_force";
/// The label `result` of `chancery_checks_total` for a refused credential.
pub const REFUSED: &str = "refused";

/// The counters of valid and of refused checks, cached because each lookup takes a global lock.
static COUNTERS: LazyLock<[Counter; 2]> = LazyLock::new(|| {
    [IN_FORCE, REFUSED].map(|result| counter!("chancery_checks_total", "result" => result))
});

/// Counts validated credentials, by result.
pub(super) fn count_checks(valid: usize, refused: usize) {
    let [of_valid, of_refused] = &*COUNTERS;
    of_valid.increment(valid as u64);
    of_refused.increment(refused as u64);
}
