//! Cluster settings that shorten token lifetimes and cache ages for tests.

/// Options of `chancery settings set`: the shortest durations that are allowed with epochs of ten
/// seconds.
pub const SHORT: [&str; 10] = [
    "--ttl",
    "60s",
    "--ttl-cap",
    "60s",
    "--jwks-max-age",
    "2s",
    "--verifier-default-age",
    "3s",
    "--verifier-max-age",
    "4s",
];
