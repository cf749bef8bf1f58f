//! Assigns functions to the layers of a server.

/// The layer of functions that neither belong to a layer nor have a recorded caller that does.
pub(super) const OTHER: &str = "Other";

/// Each layer with the prefixes of its functions. The first match counts.
const LAYERS: [(&str, &[&str]); 19] = [
    (
        "Cryptography",
        &[
            "aws_lc_",
            "sha2::",
            "curve25519_dalek::",
            "ed25519_dalek::",
            "p256::",
        ],
    ),
    ("Runtime", &["tokio::runtime::", "tokio::net::", "mio::"]),
    ("TLS", &["rustls::", "tokio_rustls::"]),
    ("HTTP/2", &["h2::", "hyper::", "hyper_util::"]),
    (
        "gRPC and protobuf",
        &["tonic", "chancery_wire::chancery::v1::"],
    ),
    (
        "Logs and traces",
        &["tracing::span::", "tracing_", "opentelemetry"],
    ),
    ("Connection", &["chancery_server_listener::listener::"]),
    (
        "Callers and fairness",
        &[
            "chancery_server_listener::",
            "chancery_server::registry::",
            // The caller layer's future is inlined into this.
            "tokio::task::task_local::TaskLocalFuture",
        ],
    ),
    (
        "Parsing claims",
        &["chancery_server_api::revocation::facts::"],
    ),
    ("Validation", &["chancery_revocation::validation::"]),
    (
        "Service",
        &[
            "chancery_server_api::dispatch::",
            "chancery_server_api::split",
            "chancery_server_api::tokens::",
            "chancery_server_api::cluster::member_list::",
            "chancery_server_api::revocation::",
            "chancery_server_api::registry::",
            "chancery_server_replica::command::",
            "chancery_server_replica::consistency",
            "chancery_server_replica::parse::",
            "bench_minimal::",
        ],
    ),
    (
        "Minting",
        &[
            "chancery_server_minting::tokens::",
            "chancery_server_minting::signing_keys::signer::",
        ],
    ),
    (
        "Issuance log and activity",
        &[
            "chancery_records::",
            "chancery_activity::",
            "chancery_server_activity::",
        ],
    ),
    ("Audit log", &["chancery_consensus::history::"]),
    (
        "State",
        &[
            "chancery_authority::",
            "chancery_consensus::state_machine::",
            "chancery_consensus::published::",
        ],
    ),
    (
        "Commands",
        &[
            "chancery_consensus::propose::",
            "chancery_consensus::precheck::",
            "chancery_consensus::codec::",
            "chancery_consensus::consensus::Consensus::propose",
        ],
    ),
    ("Raft", &["openraft", "chancery_consensus::"]),
    ("Storage", &["rocksdb", "chancery_storage::"]),
    ("Background tasks", &["chancery_server"]),
];

/// Lookups that requests share with commands and background tasks. They count for their caller.
const SHARED: [&str; 2] = [
    "chancery_authority::directory::",
    "chancery_server_api::health::NodeStatus::",
];

/// Whether a layer does the same work for a request on every machine and under any load. The others
/// depend on the CPU, the C++ compiler, or how threads and timers interleave.
#[must_use]
pub fn is_repeatable(layer: &str) -> bool {
    let varying = [
        "Cryptography",
        "Storage",
        "Runtime",
        "Raft",
        "Issuance log and activity",
        "Background tasks",
        OTHER,
    ];
    !varying.contains(&layer)
}

/// Whether a layer handles commands. While a node only mints, these are its periodic ones.
#[must_use]
pub fn handles_commands(layer: &str) -> bool {
    ["Commands", "State", "Audit log"].contains(&layer)
}

/// All layers, in the order of reports.
pub fn layer_names() -> impl Iterator<Item = &'static str> {
    LAYERS.into_iter().map(|(name, _)| name).chain([OTHER])
}

/// The layer of a demangled function name. `None` for shared code, such as the allocator and the
/// standard library, whose cost belongs to its caller.
pub(super) fn layer_of(function: &str) -> Option<&'static str> {
    let path = function.trim_start_matches(['<', '&']);
    if SHARED.iter().any(|prefix| path.starts_with(prefix)) {
        return None;
    }
    let mut layers = LAYERS.into_iter();
    let (name, _) = layers.find(|(_, prefixes)| prefixes.iter().any(|it| path.starts_with(*it)))?;
    Some(name)
}
