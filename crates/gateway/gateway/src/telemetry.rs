//! Prometheus metrics. Labels name only registered connections and fixed outcomes.

use chancery_budget::Usage;
use chancery_connection::{GatewayStatus, Refusal};
use http::StatusCode;
use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram, with_local_recorder,
};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

use crate::{
    Error,
    refusals::{ADDRESS, UNREACHABLE, UPSTREAM_FAILED},
};

const REQUESTS: &str = "chancery_gateway_requests_total";
const STREAMS_CUT: &str = "chancery_gateway_streams_cut_total";
const UPSTREAM_FAILURES: &str = "chancery_gateway_upstream_failures_total";
const RECORDS_LOST: &str = "chancery_gateway_call_records_lost_total";
const LOG_LINES_DROPPED: &str = "chancery_gateway_log_lines_dropped_total";
const SCRUBBED: &str = "chancery_gateway_secrets_scrubbed_total";
const UPSTREAM_SECONDS: &str = "chancery_gateway_upstream_response_seconds";
const FETCHES: &str = "chancery_gateway_credential_fetches_total";
const BUDGET_SPENT: &str = "chancery_gateway_budget_spent_total";
const BUDGET_LEASES: &str = "chancery_gateway_budget_leases_total";
const MODEL_TOKENS: &str = "chancery_gateway_model_tokens_total";
const READY: &str = "chancery_gateway_ready";
const UNUSABLE: &str = "chancery_gateway_unusable_connections";
const SIGN_IN_NEEDED: &str = "chancery_gateway_account_sign_in_needed";
const OPEN_STREAMS: &str = "chancery_gateway_open_streams";
const CLIENT_SOCKETS: &str = "chancery_gateway_client_sockets";
const UPSTREAM_SOCKETS: &str = "chancery_gateway_upstream_sockets";

const BUCKETS: [f64; 10] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0, 300.0];

/// The metrics of one gateway. It installs no global recorder.
pub(crate) struct Telemetry {
    recorder: PrometheusRecorder,
    /// For requests that name no registered connection.
    pub(crate) unknown: Meters,
}

/// The values that are sampled at each scrape.
pub(crate) struct Gauges {
    pub(crate) status: GatewayStatus,
    pub(crate) lost_calls: u64,
    pub(crate) open_streams: usize,
    pub(crate) client_sockets: usize,
    pub(crate) upstream_sockets: usize,
}

impl Telemetry {
    pub(crate) fn new() -> Result<Self, Error> {
        let builder = PrometheusBuilder::new().set_buckets(&BUCKETS);
        let recorder = builder.map_err(Error::setup)?.build_recorder();
        let unknown = with_local_recorder(&recorder, || {
            describe_counter!(REQUESTS, "Requests, by connection and outcome.");
            describe_counter!(STREAMS_CUT, "Responses that were cut after they began.");
            describe_counter!(UPSTREAM_FAILURES, "Requests without an upstream response.");
            describe_counter!(RECORDS_LOST, "Calls that are missing from the call log.");
            describe_counter!(LOG_LINES_DROPPED, "Log lines that could not be written.");
            describe_counter!(SCRUBBED, "Occurrences of a secret removed from responses.");
            describe_counter!(
                MODEL_TOKENS,
                "Model tokens that responses reported, by kind."
            );
            describe_counter!(FETCHES, "Fetches of short-lived credentials, by outcome.");
            describe_counter!(BUDGET_SPENT, "Calls, tokens and money charged to budgets.");
            describe_counter!(BUDGET_LEASES, "Requests to lease slices of budgets.");
            describe_histogram!(
                UPSTREAM_SECONDS,
                "Time until the upstream's response headers."
            );
            describe_gauge!(READY, "1 if the gateway can serve requests.");
            describe_gauge!(
                UNUSABLE,
                "Connections whose latest secret cannot be opened."
            );
            describe_gauge!(SIGN_IN_NEEDED, "1 if an OAuth account needs a new sign-in.");
            describe_gauge!(OPEN_STREAMS, "Open requests, streams and WebSockets.");
            describe_gauge!(CLIENT_SOCKETS, "Open sockets from agents.");
            describe_gauge!(UPSTREAM_SOCKETS, "Open sockets to upstream servers.");
            Meters::register("")
        });
        Ok(Self { recorder, unknown })
    }

    pub(crate) fn meters(&self, connection: &str) -> Meters {
        with_local_recorder(&self.recorder, || Meters::register(connection))
    }

    pub(crate) fn budget_spent(&self, connection: &str, unit: &'static str) -> Counter {
        let register =
            || counter!(BUDGET_SPENT, "connection" => connection.to_owned(), "unit" => unit);
        with_local_recorder(&self.recorder, register)
    }

    pub(crate) fn sign_in_needed(&self, connection: &str) -> Gauge {
        let register = || gauge!(SIGN_IN_NEEDED, "connection" => connection.to_owned());
        with_local_recorder(&self.recorder, register)
    }

    pub(crate) fn budget_leases(&self) -> Counter {
        with_local_recorder(&self.recorder, || counter!(BUDGET_LEASES))
    }

    /// Moves the histograms' samples into their buckets.
    pub(crate) fn upkeep(&self) {
        self.recorder.handle().run_upkeep();
    }

    pub(crate) fn render(&self, gauges: &Gauges) -> String {
        let status = &gauges.status;
        with_local_recorder(&self.recorder, || {
            counter!(RECORDS_LOST).absolute(gauges.lost_calls);
            counter!(LOG_LINES_DROPPED).absolute(chancery_machine::stderr::dropped_lines());
            gauge!(READY).set(u8::from(status.ready));
            gauge!(UNUSABLE).set(status.unusable_revisions.len() as f64);
            gauge!(OPEN_STREAMS).set(gauges.open_streams as f64);
            gauge!(CLIENT_SOCKETS).set(gauges.client_sockets as f64);
            gauge!(UPSTREAM_SOCKETS).set(gauges.upstream_sockets as f64);
        });
        self.recorder.handle().render()
    }
}

/// The metrics of one connection.
#[derive(Clone)]
pub(crate) struct Meters {
    pub(crate) forwarded: Counter,
    refused: Counter,
    throttled: Counter,
    failed: Counter,
    upstream_unreachable: Counter,
    upstream_failed: Counter,
    pub(crate) cut_expired: Counter,
    pub(crate) cut_revoked: Counter,
    pub(crate) cut_stale: Counter,
    pub(crate) cut_too_old: Counter,
    pub(crate) cut_failed: Counter,
    pub(crate) fetch_issued: Counter,
    pub(crate) fetch_refused: Counter,
    pub(crate) fetch_unavailable: Counter,
    pub(crate) scrubbed: Counter,
    model_tokens: [Counter; 4],
    pub(crate) upstream_seconds: Histogram,
}

impl Meters {
    fn register(connection: &str) -> Self {
        let name = || connection.to_owned();
        let outcome = |metric: &'static str, outcome: &'static str| counter!(metric, "connection" => name(), "outcome" => outcome);
        Self {
            forwarded: outcome(REQUESTS, "forwarded"),
            refused: outcome(REQUESTS, "refused"),
            throttled: outcome(REQUESTS, "throttled"),
            failed: outcome(REQUESTS, "failed"),
            upstream_unreachable: outcome(UPSTREAM_FAILURES, "unreachable"),
            upstream_failed: outcome(UPSTREAM_FAILURES, "failed"),
            cut_expired: outcome(STREAMS_CUT, "expired"),
            cut_revoked: outcome(STREAMS_CUT, "revoked"),
            cut_stale: outcome(STREAMS_CUT, "stale"),
            cut_too_old: outcome(STREAMS_CUT, "too_old"),
            cut_failed: outcome(STREAMS_CUT, "failed"),
            fetch_issued: outcome(FETCHES, "issued"),
            fetch_refused: outcome(FETCHES, "refused"),
            fetch_unavailable: outcome(FETCHES, "unavailable"),
            scrubbed: counter!(SCRUBBED, "connection" => name()),
            model_tokens: ["input", "cached", "cache_write", "output"]
                .map(|kind| counter!(MODEL_TOKENS, "connection" => name(), "kind" => kind)),
            upstream_seconds: histogram!(UPSTREAM_SECONDS, "connection" => name()),
        }
    }

    pub(crate) fn count_usage(&self, usage: &Usage) {
        let counts = [usage.input, usage.cached, usage.cache_write, usage.output];
        for (counter, count) in self.model_tokens.iter().zip(counts) {
            counter.increment(count);
        }
    }

    pub(crate) fn count_refusal(&self, refusal: &Refusal) {
        let counter = match refusal.status {
            StatusCode::TOO_MANY_REQUESTS => &self.throttled,
            status if status.is_server_error() => &self.failed,
            _ => &self.refused,
        };
        counter.increment(1);
        if refusal.reason == UNREACHABLE.as_str() || refusal.reason == ADDRESS.as_str() {
            self.upstream_unreachable.increment(1);
        } else if refusal.reason == UPSTREAM_FAILED.as_str() {
            self.upstream_failed.increment(1);
        }
    }
}
