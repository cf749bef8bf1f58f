//! Logs a warning when a node stops answering the leader, or when this machine's clock jumps.

use std::{collections::BTreeSet, time::Duration};

use chancery_credential::NodeNumber;

use super::{Members, fitness::HEARD_WITHIN};
use crate::{raft::Metrics, status::last_heard_from};

/// How long a node may be silent before that is logged.
const LOG_AFTER: Duration = Duration::from_secs(5);

impl Members {
    /// Logs one warning when a node stops responding, and one message when it responds again.
    pub(super) fn log_silent_nodes(&self, metrics: &Metrics, silent_nodes: &mut BTreeSet<u64>) {
        for (number, record) in metrics.membership_config.nodes() {
            let node = NodeNumber(*number);
            let Some(ago) = last_heard_from(metrics, node).filter(|_| node != self.own) else {
                continue;
            };
            let (name, address) = (&record.name, &record.peer_address);
            if ago >= LOG_AFTER && silent_nodes.insert(*number) {
                tracing::warn!(%node, %name, %address, "a node is not responding to the leader");
            } else if ago <= HEARD_WITHIN && silent_nodes.remove(number) {
                tracing::info!(%node, %name, "the node is responding again");
            }
        }
    }

    /// Exports the size of a wall clock jump as a metric, and warns once about the jump. Jumps that
    /// correct the clock are ignored.
    pub(super) fn log_clock_step(&self, logged: &mut Option<i64>) {
        if self.clocks.step_ms().is_some() {
            let wall_clock_ms = self.published.state.read().wall_clock_ms();
            self.clocks.compare(wall_clock_ms);
        }
        let step_s = self.clocks.step_ms().map(|step_ms| step_ms / 1_000);
        #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
        metrics::gauge!("chancery_clock_step_seconds").set(step_s.unwrap_or(0) as f64);
        if let Some(step_s) = step_s.filter(|_| logged.is_none()) {
            tracing::warn!(
                "the wall clock of this machine jumped by {step_s} s; this node ignores the jump \
                 until the clock has been stable for a minute"
            );
        }
        *logged = step_s;
    }
}
