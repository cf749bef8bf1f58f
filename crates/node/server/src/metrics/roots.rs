//! The remaining validity of the two root certificates, which only an operator can replace.

use std::path::Path;

use chancery_admission::JoinBundle;
use chancery_consensus::Consensus;
use chancery_machine::SystemClock;
use chancery_server_listener::tls::Validity;
use metrics::gauge;

/// Sets the gauges. `directory` has the node's join bundle, which lists the newest root CA first.
#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub(super) fn read(consensus: &Consensus, directory: &Path) {
    let now = i64::try_from(SystemClock::wall_ms() / 1_000).unwrap_or(i64::MAX);
    let bundle = JoinBundle::load(directory).ok();
    let roots = bundle.and_then(|it| chancery_files::certificates(&it.root_certificate).ok());
    if let Some(validity) = roots.and_then(|roots| Validity::of(roots.first()?)) {
        gauge!("chancery_root_ca_remaining_seconds").set(validity.remaining(now) as f64);
    }
    let root = consensus.read_state(|state| state.workload_root().cloned());
    if let Some(validity) = root.and_then(|it| Validity::of(&it.certificate.to_vec().into())) {
        gauge!("chancery_workload_root_remaining_seconds").set(validity.remaining(now) as f64);
    }
}
