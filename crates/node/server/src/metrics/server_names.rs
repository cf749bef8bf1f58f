//! A gauge that lists the cluster's host names that are missing from this node's TLS certificate.
//! Like the gauges in [`budgets`](super::budgets), it is rendered at each scrape, because the
//! metrics recorder would keep stale series forever.

use std::fmt::Write as _;

use chancery_admission::{SERVER_CERTIFICATE_FILE, SubjectName, missing_names};

use super::Gauges;

/// The name and help text of the gauge.
pub(super) const MISSING: (&str, &str) = (
    "chancery_server_certificate_missing_name",
    "1 for each name that this node's server certificate lacks: the issuer URL's host, or a name in \
     the setting `server-name`. Absent if the certificate has them all.",
);

/// The gauge in Prometheus's text format. No name has a character that needs escaping.
pub(crate) fn render(gauges: &Gauges) -> String {
    let ((metric, help), mut text) = (MISSING, String::new());
    for name in missing(gauges).unwrap_or_default() {
        // Writing to a string does not fail.
        if text.is_empty() {
            let _ = writeln!(text, "# HELP {metric} {help}\n# TYPE {metric} gauge");
        }
        let _ = writeln!(text, "{metric}{{name=\"{name}\"}} 1");
    }
    text
}

fn missing(gauges: &Gauges) -> Option<Vec<SubjectName>> {
    let required = gauges.consensus.directory().settings()?.required_names();
    let required = Vec::from_iter(required.iter().filter_map(|name| name.parse().ok()));
    let file = gauges.data_dir.join(SERVER_CERTIFICATE_FILE);
    let chain = chancery_files::read(&file, chancery_files::MAX_KEY_FILE).ok()?;
    missing_names(&chain, &required).ok()
}
