//! The node's metrics: in base units, with a bounded number of labels, and without the id of
//! any principal except in [`budgets`] and [`quotas`].

pub(crate) mod budgets;
mod descriptions;
mod file_limits;
pub(crate) mod quotas;
mod roots;
pub(crate) mod server_names;

use std::{path::PathBuf, sync::Arc, time::Duration};

use chancery_authority::SigningKeyStatus;
use chancery_consensus::Consensus;
use chancery_credential::Subject;
use chancery_machine::SystemClock;
use chancery_revocation::Clock;
use chancery_server_api::health::NodeStatus;
use chancery_server_listener::{
    caller::{Callers, DURATION_BUCKETS, render_durations},
    per_thread::RequestCounter,
};
use chancery_server_replica::feed::{recent::Recent, subscriptions::Subscriptions};
use metrics::{counter, gauge};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use thiserror::Error;

use crate::node::start::broken_rules;

/// The recorder of metrics cannot be installed, usually because the process has one already.
#[derive(Debug, Error)]
#[error("metrics cannot be recorded: {0}")]
pub struct MetricsError(String);

/// How often histogram samples are aggregated into buckets. Until then each sample stays in memory,
/// even if nothing scrapes the metrics.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);

/// Aggregates the recorded samples every [`UPKEEP_EVERY`].
pub(crate) async fn run_upkeep(prometheus: PrometheusHandle) {
    loop {
        tokio::time::sleep(UPKEEP_EVERY).await;
        prometheus.run_upkeep();
    }
}

/// Installs the recorder of the process and describes every metric.
pub(crate) fn install() -> Result<PrometheusHandle, MetricsError> {
    let handle = PrometheusBuilder::new()
        .set_buckets(&DURATION_BUCKETS)
        .map_err(|error| MetricsError(error.to_string()))?
        .install_recorder()
        .map_err(|error| MetricsError(error.to_string()))?;
    descriptions::describe();
    let version = env!("CARGO_PKG_VERSION");
    let commit = BUILD_COMMIT.get().copied().unwrap_or("unknown");
    gauge!("chancery_build_info", "version" => version, "commit" => commit).set(1.0);
    Ok(handle)
}

/// All metrics, in Prometheus's text format.
pub(crate) fn render(prometheus: &PrometheusHandle, gauges: &Gauges) -> String {
    gauges.read();
    RequestCounter::publish_all();
    let (name, help) = descriptions::REQUEST_SECONDS;
    prometheus.render()
        + &render_durations(name, help)
        + &budgets::render(&gauges.consensus)
        + &quotas::render(&gauges.callers)
        + &server_names::render(gauges)
}

static BUILD_COMMIT: std::sync::OnceLock<&str> = std::sync::OnceLock::new();

/// Sets the `commit` label of `chancery_build_info`. Call it once, before the node starts.
///
/// The binary passes the commit in, so that a new commit does not recompile this crate.
pub fn set_build_commit(commit: &'static str) {
    BUILD_COMMIT.get_or_init(|| commit);
}

/// The sources of the gauges, which are read each time that the metrics are.
#[derive(Clone)]
pub(crate) struct Gauges {
    pub(crate) consensus: Consensus,
    pub(crate) data_dir: PathBuf,
    pub(crate) status: NodeStatus,
    pub(crate) recent: Arc<Recent>,
    pub(crate) subscriptions: Arc<Subscriptions>,
    pub(crate) callers: Callers,
}

impl Gauges {
    #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
    pub(crate) fn read(&self) {
        let view = self.consensus.view();
        let age = view
            .freshness()
            .and_then(|proof| SystemClock.now().boot.since(proof.as_of));
        if let Some(age) = age {
            gauge!("chancery_freshness_age_seconds").set(age.as_secs_f64());
        }
        gauge!("chancery_applied_revision").set(view.revision().0 as f64);
        let status = self.consensus.status();
        gauge!("chancery_raft_term").set(status.term as f64);
        gauge!("chancery_is_leader").set(if status.leader == Some(status.node) {
            1.0
        } else {
            0.0
        });
        self.read_members(&status);
        self.read_registry();
        self.read_settings();
        roots::read(&self.consensus, &self.data_dir);
        file_limits::read(&self.data_dir);
        self.read_trust_domains();
        self.read_databases(&status);
        let health = self.status.health();
        gauge!("chancery_ready").set(if health.ready() { 1.0 } else { 0.0 });
        counter!("chancery_log_lines_dropped_total")
            .absolute(chancery_machine::stderr::dropped_lines());
        gauge!("chancery_heap_bytes").set(chancery_machine::heap_bytes() as f64);
        gauge!("chancery_records_waiting").set(self.status.records.waiting() as f64);
        gauge!("chancery_records_behind").set(if health.records_behind { 1.0 } else { 0.0 });
    }

    fn read_settings(&self) {
        let settings = self.consensus.directory().settings();
        let broken = settings.map_or(0, |settings| broken_rules(&settings).len());
        gauge!("chancery_settings_broken").set(float(broken as u64));
    }

    fn read_trust_domains(&self) {
        let (mut fresh, mut failing) = (0_u64, 0_u64);
        self.consensus.read_state(|state| {
            for record in state.trust_domains() {
                let is_failing = record.failure.is_some() || record.bundle().is_none();
                *if is_failing { &mut failing } else { &mut fresh } += 1;
            }
        });
        gauge!("chancery_trust_domains", "bundle" => "fresh").set(float(fresh));
        gauge!("chancery_trust_domains", "bundle" => "failing").set(float(failing));
    }

    #[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
    fn read_members(&self, status: &chancery_consensus::Status) {
        let voters = status.members.iter().filter(|member| member.voter).count();
        let learners = status.members.len().saturating_sub(voters);
        gauge!("chancery_members", "standing" => "voter").set(float(voters as u64));
        gauge!("chancery_members", "standing" => "learner").set(float(learners as u64));
        // Only the current leader knows these values, so other nodes report NaN.
        let unknown = f64::NAN;
        let tolerated = status.tolerated_failures;
        gauge!("chancery_tolerated_failures").set(tolerated.map_or(unknown, f64::from));
        for (role, is_voter) in [("voter", true), ("learner", false)] {
            let members = status
                .members
                .iter()
                .filter(|member| member.voter == is_voter);
            let serving = members
                .filter(|member| member.serving == Some(true))
                .count();
            gauge!("chancery_members_serving", "standing" => role)
                .set(tolerated.map_or(unknown, |_| serving as f64));
        }
        for member in &status.members {
            // Skip pool replicas. They join and leave often, and the metrics recorder cannot delete
            // the time series of a replica that has left.
            if self
                .consensus
                .read_state(|state| state.node(member.number).is_none_or(|it| it.is_pooled()))
            {
                continue;
            }
            let node = member.number.to_string();
            let ahead = member
                .clock_ahead_ms
                .map_or(unknown, |ms| ms as f64 / 1_000.0);
            gauge!("chancery_clock_ahead_seconds", "node" => node.clone()).set(ahead);
            let heard = member.heard.map_or(unknown, |ago| ago.as_secs_f64());
            gauge!("chancery_peer_silent_seconds", "node" => node.clone()).set(heard);
            let lag = member.lag.map_or(unknown, |entries| entries as f64);
            gauge!("chancery_peer_lag_entries", "node" => node).set(lag);
        }
    }

    fn read_registry(&self) {
        let (mut open, mut retired, mut revoked, mut tokens) = (0, 0, 0, 0_usize);
        let agents = self.consensus.read_state(|state| {
            for signing_key in state.signing_keys() {
                match signing_key.status {
                    SigningKeyStatus::Open => open += 1,
                    SigningKeyStatus::Retired(_) => retired += 1,
                    SigningKeyStatus::Revoked(_) => revoked += 1,
                }
                tokens = tokens.saturating_add(state.revoked_tokens(signing_key.number));
            }
            if let Some(epoch) = state.epoch() {
                let age_ms = state.log_time_ms().saturating_sub(epoch.opened_at_ms);
                gauge!("chancery_epoch_age_seconds").set(float(age_ms) / 1_000.0);
            }
            let is_suspended = state.is_suspended(&Subject::Everything);
            gauge!("chancery_everything_suspended").set(if is_suspended { 1.0 } else { 0.0 });
            state.agent_count()
        });
        gauge!("chancery_issuers", "state" => "open").set(float(open));
        gauge!("chancery_issuers", "state" => "retired").set(float(retired));
        gauge!("chancery_issuers", "state" => "revoked").set(float(revoked));
        gauge!("chancery_revoked_tokens").set(float(tokens as u64));
        gauge!("chancery_agents").set(float(agents as u64));
    }

    fn read_databases(&self, status: &chancery_consensus::Status) {
        let entries = status.last_log.0.saturating_sub(status.purged.0);
        gauge!("chancery_log_entries").set(float(entries));
        if let Some(log) = self.consensus.log_statistics() {
            counter!("chancery_log_entries_synced_total").absolute(log.entries);
            counter!("chancery_log_syncs_total").absolute(log.syncs);
            gauge!("chancery_database_bytes", "database" => "log").set(float(log.footprint.kept()));
            gauge!("chancery_memory_bytes", "part" => "log_memtables")
                .set(float(log.footprint.memtables));
        }
        if let Some(state) = self.consensus.state_footprint() {
            gauge!("chancery_database_bytes", "database" => "state").set(float(state.kept()));
            gauge!("chancery_memory_bytes", "part" => "state_memtables")
                .set(float(state.memtables));
            // Both databases share one cache.
            gauge!("chancery_memory_bytes", "part" => "block_cache").set(float(state.block_cache));
        }
        let now = SystemClock::boot();
        if let Some(known) = self.subscriptions.known(now) {
            gauge!("chancery_verifiers_applied_revision").set(float(known.0));
        }
        let registered = self.consensus.services_ahead();
        for service in self.subscriptions.ahead.services() {
            gauge!("chancery_service_ahead", "service" => service.to_string())
                .set(u8::from(registered.contains(&service)));
        }
        let verifiers = self.subscriptions.count(now);
        gauge!("chancery_verifiers").set(float(verifiers as u64));
        gauge!("chancery_memory_bytes", "part" => "recent_changes")
            .set(float(self.recent.weight() as u64));
    }
}

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
const fn float(number: u64) -> f64 {
    number as f64
}
