//! Assigns functions to the layers of a server.

/// The layer of signatures, hashes and ciphers.
pub const CRYPTOGRAPHY: &str = "Cryptography";
/// The layer of functions that neither belong to a layer nor have a recorded caller that does.
pub(super) const OTHER: &str = "Other";

/// Each layer with the prefixes of its functions. The first match counts.
const LAYERS: [(&str, &[&str]); 15] = [
    (
        CRYPTOGRAPHY,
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
    ("gRPC and protobuf", &["tonic", "prost", "chancery_wire::"]),
    (
        "Logs, metrics and traces",
        &["tracing::span::", "tracing_", "metrics", "opentelemetry"],
    ),
    ("Connection", &["chancery_server_listener::listener::"]),
    (
        "Callers and fairness",
        &["chancery_server_listener::", "chancery_server::registry::"],
    ),
    (
        "Service",
        &[
            "chancery_server_api::",
            "chancery_server_replica::",
            "bench_minimal::",
        ],
    ),
    ("Minting", &["chancery_server_minting::"]),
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
        ],
    ),
    ("Raft", &["openraft", "chancery_consensus::"]),
    ("Storage", &["rocksdb", "chancery_storage::"]),
];

/// All layers, in the order of reports.
pub fn layer_names() -> impl Iterator<Item = &'static str> {
    LAYERS.into_iter().map(|(name, _)| name).chain([OTHER])
}

/// The layer of a demangled function name. `None` for shared code, such as the allocator and the
/// standard library, whose cost belongs to its caller.
pub(super) fn layer_of(function: &str) -> Option<&'static str> {
    let path = function.trim_start_matches(['<', '&']);
    let mut layers = LAYERS.into_iter();
    let (name, _) = layers.find(|(_, prefixes)| prefixes.iter().any(|it| path.starts_with(*it)))?;
    Some(name)
}
