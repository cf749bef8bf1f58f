//! Every metric of a node, as `docs/reference/metrics.md` lists them.

use chancery_server_api::{IN_FORCE, REFUSED};
use metrics::{Unit, counter, describe_counter, describe_gauge, describe_histogram};

use super::{budgets, quotas};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A counter. It is initialized to 0, so that its first event shows as an increase.
    Counter,
    Gauge,
    /// A histogram of durations.
    Histogram,
}

struct Metric {
    kind: Kind,
    name: &'static str,
    /// The metric's label name, and the label values for which a counter is initialized to 0.
    label: Option<(&'static str, &'static [&'static str])>,
    help: &'static str,
}

const fn metric(kind: Kind, name: &'static str, help: &'static str) -> Metric {
    Metric {
        kind,
        name,
        label: None,
        help,
    }
}

impl Metric {
    const fn by(self, label: &'static str, known: &'static [&'static str]) -> Self {
        let label = Some((label, known));
        Self { label, ..self }
    }

    fn unit(&self) -> Unit {
        match self.name.trim_end_matches("_total") {
            name if name.ends_with("_seconds") => Unit::Seconds,
            name if name.ends_with("_bytes") => Unit::Bytes,
            _ => Unit::Count,
        }
    }
}

use Kind::{Counter, Gauge, Histogram};

/// The name and help text of the histogram that the listener keeps.
pub(super) const REQUEST_SECONDS: (&str, &str) = (
    "chancery_request_seconds",
    "Request latency, in seconds. The `method` label is the request's path. Each request in a \
     stream of mints or checks is measured separately.",
);

const METRICS: &[(&str, &[Metric])] = &[
    ("Service", SERVICE),
    ("Revocation", REVOCATION),
    ("Cluster", CLUSTER),
    ("Raft log and disk", LOG),
    ("Issuance log", RECORDS),
    ("Call log", CALLS),
    ("Budgets", BUDGETS),
    ("Connections", CONNECTIONS),
    ("Keys and certificates", KEYS),
    ("Traces", TRACES),
];

const SERVICE: &[Metric] = &[
    metric(
        Gauge,
        "chancery_ready",
        "1 if this node is ready for new requests, as `/readyz` reports; otherwise 0.",
    ),
    metric(
        Gauge,
        "chancery_build_info",
        "Always 1. The labels are the version and the commit of this node's build.",
    )
    .by("version,commit", &[]),
    metric(
        Counter,
        "chancery_log_lines_dropped_total",
        "Number of log lines that were dropped, because standard error was not read or could not be \
         written.",
    ),
    metric(Histogram, REQUEST_SECONDS.0, REQUEST_SECONDS.1).by("method", &[]),
    metric(
        Counter,
        "chancery_mints_total",
        "Number of tokens that this node minted.",
    ),
    metric(
        Counter,
        "chancery_mint_refusals_total",
        "Number of mint requests that this node refused. The `reason` label is the reason code.",
    )
    .by("reason", &[]),
    metric(
        Counter,
        "chancery_checks_total",
        "Number of credentials that this node checked for callers. The `result` label is \
         `in_force` (valid) or `refused`.",
    )
    .by("result", &[IN_FORCE, REFUSED]),
    metric(
        Counter,
        "chancery_requests_shed_total",
        "Number of requests that this node refused with `OVERLOADED` to shed load.",
    ),
    metric(
        Counter,
        "chancery_requests_refused_total",
        "Number of requests that were refused before they reached an API handler, for example by \
         authentication or a quota. The `reason` label is the reason code.",
    )
    .by("reason", &[]),
    metric(Gauge, "chancery_agents", "Number of registered agents."),
];

const REVOCATION: &[Metric] = &[
    metric(
        Gauge,
        "chancery_freshness_age_seconds",
        "Age of this node's read lease, in seconds: an upper bound on how stale its state is. \
         Absent until the node gets its first read lease.",
    ),
    metric(
        Histogram,
        "chancery_enforcement_seconds",
        "Time that callers waited between the commit of a change and its enforcement everywhere, \
         in seconds.",
    ),
    metric(
        Gauge,
        "chancery_revoked_tokens",
        "Number of individually revoked tokens whose signing keys have not expired yet.",
    ),
    metric(
        Gauge,
        "chancery_everything_suspended",
        "1 while everything is suspended, as it is after a restore; otherwise 0.",
    ),
    metric(
        Gauge,
        "chancery_service_ahead",
        "1 for each service or gateway that resumed from a revision that the cluster had not \
         committed. The node was probably reverted to a snapshot: run `chancery doctor`.",
    )
    .by("service", &[]),
    metric(
        Gauge,
        "chancery_subscribers",
        "Number of clients that are connected to this node and watching revocations.",
    ),
    metric(
        Gauge,
        "chancery_verifiers",
        "Number of verifiers that can still accept tokens based on revocation state from this \
         node.",
    ),
    metric(
        Counter,
        "chancery_leases_granted_total",
        "Number of leases under which services may reuse this node's verdicts. `verdicts` is \
         `forgotten` if the service had to empty its cache, and otherwise `kept`.",
    )
    .by("verdicts", &["kept", "forgotten"]),
    metric(
        Counter,
        "chancery_lease_renewals_total",
        "Number of renewals of such leases. A busy process makes about two a second.",
    ),
    metric(
        Gauge,
        "chancery_verifiers_applied_revision",
        "The latest revision that every verifier counted in `chancery_verifiers` has applied. \
         Absent until this process has run long enough to know that revision.",
    ),
    metric(
        Counter,
        "chancery_tokens_beyond_total",
        "Number of checked tokens with a valid signature and a revision newer than any committed \
         one. Such a token is forged, or from another cluster.",
    ),
];

const CLUSTER: &[Metric] = &[
    metric(
        Gauge,
        "chancery_is_leader",
        "1 if this node is the Raft leader; otherwise 0.",
    ),
    metric(
        Gauge,
        "chancery_raft_term",
        "This node's current Raft term.",
    ),
    metric(
        Gauge,
        "chancery_leader_unfit",
        "1 while this node is the leader although it should hand over, because no other voter can \
         take over; otherwise 0. The `reason` label is `unreachable`, `quarantined`, `leaving`, \
         `stalled` or `wrong_clock`.",
    )
    .by("reason", &[]),
    metric(
        Gauge,
        "chancery_members",
        "Number of nodes in the cluster. The `standing` label is their role: `voter` or `learner`.",
    )
    .by("standing", &[]),
    metric(
        Gauge,
        "chancery_members_serving",
        "Number of nodes that hold a read lease and that the leader can reach. The `standing` label \
         is their role: `voter` or `learner`. NaN except on the leader.",
    )
    .by("standing", &[]),
    metric(
        Gauge,
        "chancery_tolerated_failures",
        "Number of serving voters that can fail without an outage. NaN except on the leader.",
    ),
    metric(
        Gauge,
        "chancery_clock_step_seconds",
        "Size of a jump of this machine's wall clock in the last minute, in seconds; otherwise 0. \
         The node adopts the new time after that minute.",
    ),
    metric(
        Gauge,
        "chancery_peer_silent_seconds",
        "Time since the leader last heard from a peer, in seconds. The `node` label is the peer's \
         number. NaN except on the leader.",
    )
    .by("node", &[]),
    metric(
        Gauge,
        "chancery_peer_lag_entries",
        "Number of Raft log entries that a peer does not have yet. The `node` label is the peer's \
         number. NaN except on the leader.",
    )
    .by("node", &[]),
    metric(
        Counter,
        "chancery_peer_requests_total",
        "Number of requests that this node received from its peers. The `kind` label is the \
         request's name in the peer protocol, such as `Append` or `StoreCalls`.",
    )
    .by("kind", &["Append"]),
    metric(
        Counter,
        "chancery_peer_bytes_total",
        "Bytes that this node exchanged with its peers. The `direction` label is `sent` or \
         `received`.",
    )
    .by("direction", &["sent", "received"]),
    metric(
        Counter,
        "chancery_activity_rows_merged_total",
        "Number of rows that this node merged into its table of agents' activity. A row counts \
         one agent's mints or calls for one audience, at one node, within three seconds.",
    ),
    metric(
        Gauge,
        "chancery_clock_ahead_seconds",
        "How far a node's clock is ahead of the clocks of most voters, in seconds; negative if it \
         is behind. The `node` label is the node's number. NaN except on the leader.",
    )
    .by("node", &[]),
    metric(
        Gauge,
        "chancery_settings_broken",
        "Number of this build's validation rules that the stored cluster settings violate. \
         `chancery settings explain` lists them.",
    ),
    metric(
        Gauge,
        "chancery_trust_domains",
        "Number of federated trust domains. The `bundle` label is `fresh`, or `failing` if the \
         domain's trust bundle is missing or cannot be fetched. `chancery trust-domain list` shows \
         the cause.",
    )
    .by("bundle", &[]),
];

const LOG: &[Metric] = &[
    metric(
        Histogram,
        "chancery_commit_seconds",
        "Time from when the leader appends a command to the Raft log until it has committed and \
         applied the command, in seconds.",
    ),
    metric(
        Histogram,
        "chancery_apply_seconds",
        "Time to apply one batch of Raft log entries to the state and make it visible to reads, in \
         seconds.",
    ),
    metric(
        Histogram,
        "chancery_log_sync_seconds",
        "Time of one write to the Raft log, including the sync to disk, in seconds.",
    ),
    metric(
        Gauge,
        "chancery_log_sync_recent_seconds",
        "Mean time of the Raft log writes of the last 15 to 30 seconds, in seconds.",
    ),
    metric(
        Counter,
        "chancery_log_syncs_total",
        "Number of times that this node synced its Raft log to disk. Entries that are queued at \
         the same time share one sync.",
    ),
    metric(
        Counter,
        "chancery_log_entries_synced_total",
        "Number of Raft log entries that this node synced to disk.",
    ),
    metric(
        Gauge,
        "chancery_log_entries",
        "Number of Raft log entries stored on this node's disk.",
    ),
    metric(
        Gauge,
        "chancery_applied_revision",
        "Revision (Raft log index) of the last entry that this node applied.",
    ),
    metric(
        Gauge,
        "chancery_disk_free_bytes",
        "Free space on the disk that holds the data directory, in bytes.",
    ),
    metric(
        Gauge,
        "chancery_disk_free_inodes",
        "How many more files the disk of the data directory can hold. Absent if the file system has \
         no such limit.",
    ),
    metric(
        Gauge,
        "chancery_disk_bytes",
        "Size of the disk that holds the data directory, in bytes; 0 if the file system has no \
         size limit.",
    ),
    metric(
        Gauge,
        "chancery_database_bytes",
        "Approximate size of a database, in bytes, including data not yet flushed to its table \
         files. The `database` label is `log` (the Raft log) or `state`.",
    )
    .by("database", &[]),
    metric(
        Gauge,
        "chancery_memory_bytes",
        "Approximate memory use of the node's bounded buffers and caches, in bytes. The `part` \
         label is `log_memtables` or `state_memtables` (database write buffers), `block_cache` \
         (database read cache), or `recent_changes` (changes kept for clients that watch \
         revocations).",
    )
    .by("part", &[]),
    metric(
        Gauge,
        "chancery_heap_bytes",
        "Memory that the node has allocated and not freed, in bytes. It excludes the databases' \
         buffers and cache, and what the allocator keeps for reuse.",
    ),
];

const RECORDS: &[Metric] = &[
    metric(
        Counter,
        "chancery_records_written_total",
        "Number of records written to this node's issuance log.",
    ),
    metric(
        Counter,
        "chancery_records_bytes_total",
        "Bytes written to this node's issuance log.",
    ),
    metric(
        Counter,
        "chancery_records_read_bytes_total",
        "Bytes read from issuance log segments, to hash, roll up, compress or search them.",
    ),
    metric(
        Counter,
        "chancery_records_dropped_total",
        "Number of issuance records dropped because the write queue was full. The issuance log \
         reports them as gaps.",
    ),
    metric(
        Gauge,
        "chancery_records_waiting",
        "Number of issuance records that are queued to be written.",
    ),
    metric(
        Gauge,
        "chancery_records_behind",
        "1 while writing the issuance log lags behind minting; otherwise 0.",
    ),
];

const CALLS: &[Metric] = &[
    metric(
        Counter,
        "chancery_calls_reported_total",
        "Number of calls that this node accepted from reporters, without peers' copies.",
    ),
    metric(
        Counter,
        "chancery_calls_lost_total",
        "Number of calls that became gaps: the reporter dropped them, they exceeded its quota or \
         were for another audience, or no node could write them.",
    )
    .by("cause", &["reporter", "quota", "disk", "audience"]),
    metric(
        Counter,
        "chancery_call_batches_underreplicated_total",
        "Number of batches of calls that were stored on fewer than a majority of the voters.",
    ),
    metric(
        Counter,
        "chancery_call_log_errors_total",
        "Number of I/O errors while writing this node's call log.",
    ),
    metric(
        Gauge,
        "chancery_call_log_writable",
        "1 if this node can store calls; 0 after an I/O error, or while its disk is nearly full.",
    ),
    metric(
        Gauge,
        "chancery_call_log_bytes",
        "Size of this node's call log on disk.",
    ),
    metric(
        Gauge,
        "chancery_call_log_retention_seconds",
        "How long this node will keep a call if calls keep arriving at the rate of the last ten \
         minutes, in seconds.",
    ),
];

const CONNECTIONS: &[Metric] = &[
    metric(
        Gauge,
        "chancery_connections",
        "Number of open client connections.",
    ),
    metric(
        Counter,
        "chancery_connections_accepted_total",
        "Number of client connections that were accepted after a TLS handshake.",
    ),
    metric(Gauge, quotas::USED.0, quotas::USED.1).by("caller", &[]),
    metric(
        Gauge,
        "chancery_open_files_limit",
        "The node's limit on open files, which bounds its connections.",
    ),
    metric(Gauge, super::server_names::MISSING.0, super::server_names::MISSING.1).by("name", &[]),
    metric(
        Gauge,
        "chancery_dns_lookup_seconds",
        "How long the slowest of the latest lookups of the voters' names took, in seconds.",
    ),
    metric(
        Gauge,
        "chancery_handshakes",
        "Number of client TLS handshakes in progress.",
    ),
    metric(
        Counter,
        "chancery_connections_refused_total",
        "Number of client connections refused because of a limit. The `reason` label is `crowded` \
         (a quota of connections is used up, so the connection gets one response), `full` (the connections that are reserved for \
         operators are in use too), or `system` (the operating system could not accept a connection, as at the \
         open-file limit).",
    )
    .by("reason", &["crowded", "full", "system"]),
    metric(
        Counter,
        "chancery_connections_evicted_total",
        "Number of idle connections of unauthenticated callers that were closed to make room for \
         new connections. If it rises steadily behind a load balancer, set `shared_addresses`.",
    ),
    metric(
        Counter,
        "chancery_handshakes_failed_total",
        "Number of client TLS handshakes that failed. The `reason` label is `certificate` \
         (unreadable client certificate), `crowded` (evicted by a newer handshake), `time` \
         (timeout), or `tls` (any other TLS or connection error).",
    )
    .by("reason", &["certificate", "crowded", "time", "tls"]),
];

const KEYS: &[Metric] = &[
    metric(
        Gauge,
        "chancery_epoch_age_seconds",
        "Time since the newest epoch (generation of signing keys) began, in seconds.",
    ),
    metric(
        Gauge,
        "chancery_issuers",
        "Number of the cluster's signing keys (issuers) that have not expired. The `state` label \
         is `open` (signs new tokens), `retired` (used only for verification), or `revoked`.",
    )
    .by("state", &[]),
    metric(
        Gauge,
        "chancery_shared_keys_sealed",
        "1 if the node has stored the shared signing keys on its disk, otherwise 0.",
    ),
    metric(
        Gauge,
        "chancery_es256_in_use",
        "1 if the node was asked for an ES256 token in the last 24 hours, otherwise 0.",
    ),
    metric(
        Counter,
        "chancery_signing_keys_exposed_total",
        "Number of signing keys whose memory the operating system did not fully protect. The \
         node's log says which protection failed.",
    ),
    metric(
        Gauge,
        "chancery_server_certificate_remaining_seconds",
        "Time until this node's server certificate expires, in seconds.",
    ),
    metric(
        Gauge,
        "chancery_issuing_ca_remaining_seconds",
        "Time until the certificate of this node's issuing CA, which signs agents' certificates, \
         expires, in seconds. Absent while the node has no such certificate.",
    ),
    metric(
        Gauge,
        "chancery_root_ca_remaining_seconds",
        "Time until the root CA's certificate expires, in seconds.",
    ),
    metric(
        Gauge,
        "chancery_workload_root_remaining_seconds",
        "Time until the workload root's certificate expires, in seconds. Absent while the cluster \
         has no workload root.",
    ),
];

const BUDGETS: &[Metric] = &[
    metric(Gauge, budgets::LIMIT.0, budgets::LIMIT.1).by(budgets::LABELS, &[]),
    metric(Gauge, budgets::SPENT.0, budgets::SPENT.1).by(budgets::LABELS, &[]),
    metric(Gauge, budgets::BLOCKED.0, budgets::BLOCKED.1).by(budgets::LABELS, &[]),
];

const TRACES: &[Metric] = &[
    metric(
        Counter,
        "chancery_spans_sent_total",
        "Number of trace spans that the OpenTelemetry collector accepted.",
    ),
    metric(
        Counter,
        "chancery_spans_dropped_total",
        "Number of trace spans dropped because the OpenTelemetry collector refused them or did not \
         accept them in time.",
    ),
];

/// Registers every metric's description with the recorder, and initializes counters to 0.
pub(super) fn describe() {
    for metric in METRICS.iter().flat_map(|(_, metrics)| *metrics) {
        let Metric { name, help, .. } = *metric;
        match metric.kind {
            Counter => describe_counter!(name, metric.unit(), help),
            Gauge => describe_gauge!(name, metric.unit(), help),
            Histogram => describe_histogram!(name, metric.unit(), help),
        }
        match metric.label {
            _ if metric.kind != Counter => {}
            None => counter!(name).increment(0),
            Some((label, known)) => {
                for value in known {
                    counter!(name, label => *value).increment(0);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chancery_testing::{assert_generated_section, markdown_table};

    fn row(metric: &Metric) -> [String; 3] {
        let label = metric.label.map(|(label, _)| format!("{{{label}}}"));
        let kind = match metric.kind {
            Counter => "counter",
            Gauge => "gauge",
            Histogram => "histogram",
        };
        let name = format!("`{}{}`", metric.name, label.unwrap_or_default());
        [name, kind.to_owned(), metric.help.to_owned()]
    }

    #[test]
    fn the_reference_is_current() {
        let mut page = String::new();
        for (topic, metrics) in METRICS {
            page += &format!("\n## {topic}\n");
            page += &markdown_table(["Metric", "Type", "Meaning"], metrics.iter().map(row));
        }
        assert_generated_section("docs/reference/metrics.md", &page);
    }
}
