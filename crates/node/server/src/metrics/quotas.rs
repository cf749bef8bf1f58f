//! A gauge of the fraction of its quota that each busy caller uses. Like the gauges in
//! [`budgets`](super::budgets), it is rendered at each scrape, because the metrics recorder would
//! keep stale series forever.

use std::fmt::Write as _;

use chancery_server_listener::caller::Callers;

/// The name and help text of the gauge.
pub(super) const USED: (&str, &str) = (
    "chancery_quota_used_ratio",
    "The share of its quota of connections or streams that a caller uses. Only callers that use at \
     least half are shown. The label `all callers` stands for the node's own limit.",
);

/// The gauge in Prometheus's text format. No caller's name has a character that needs escaping.
pub(crate) fn render(callers: &Callers) -> String {
    let ((name, help), mut text) = (USED, String::new());
    for (caller, used) in callers.busiest() {
        // Writing to a string does not fail.
        if text.is_empty() {
            let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge");
        }
        let _ = writeln!(text, "{name}{{caller=\"{caller}\"}} {used}");
    }
    text
}
