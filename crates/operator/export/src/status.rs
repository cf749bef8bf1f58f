//! The exporter's progress, as Prometheus metrics.

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc, time::Duration};

use parking_lot::Mutex;

use crate::{now_ms, readers::LogId};

/// The progress of a running export. Clones share it.
#[derive(Clone, Default)]
pub struct Status(pub(crate) Arc<Mutex<Progress>>);

#[derive(Default)]
pub(crate) struct Progress {
    /// The time up to which each log is at the destination.
    pub published_ms: BTreeMap<LogId, u64>,
    /// The published rows of each table.
    pub rows: BTreeMap<&'static str, usize>,
    pub failures: u64,
}

impl Status {
    /// How far the destination is behind the slowest log; `None` before the first commit.
    #[must_use]
    pub fn lag(&self) -> Option<Duration> {
        let oldest_ms = self.0.lock().published_ms.values().copied().min()?;
        Some(Duration::from_millis(now_ms().saturating_sub(oldest_ms)))
    }

    /// The metrics, in Prometheus's text format. The lag grows even if the exporter hangs.
    #[must_use]
    pub fn metrics(&self) -> String {
        let (progress, now_ms) = (self.0.lock(), now_ms());
        let mut text = "# TYPE chancery_export_lag_seconds gauge\n".to_owned();
        for (id, published_ms) in &progress.published_ms {
            let lag = now_ms.saturating_sub(*published_ms) as f64 / 1_000.0;
            let node = id.node.map(|node| format!(",node=\"{node}\""));
            let (log, node) = (id.log.name(), node.unwrap_or_default());
            let _ = writeln!(
                text,
                "chancery_export_lag_seconds{{log=\"{log}\"{node}}} {lag}"
            );
        }
        text.push_str("# TYPE chancery_export_rows_total counter\n");
        for table in ["calls", "mints", "audit", "gaps"] {
            let rows = progress.rows.get(table).unwrap_or(&0);
            let _ = writeln!(
                text,
                "chancery_export_rows_total{{table=\"{table}\"}} {rows}"
            );
        }
        text.push_str("# TYPE chancery_export_failures_total counter\n");
        let _ = writeln!(text, "chancery_export_failures_total {}", progress.failures);
        text
    }
}
