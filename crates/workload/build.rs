//! Compiles the protocols of SPIFFE and Envoy with protox, so that no `protoc` is needed.
//!
//! Of Envoy's messages, `proto` has only those that are used here: 26 KB of Rust. The crate `envoy-types` has
//! all of them, 4 MB, which each build of the project would compile.

use std::error::Error;

const ROOT: &str = "proto";
const FILES: [&str; 3] = ["workload.proto", "secret.proto", "authorization.proto"];

/// Messages that carry a key or a token. Their `Debug` is written by hand (`src/*/protocol.rs`).
const SECRET: [&str; 7] = [
    ".X509SVID",
    ".JWTSVID",
    ".ValidateJWTSVIDRequest",
    ".envoy.service.secret.v3.DataSource",
    ".envoy.service.secret.v3.DiscoveryResponse",
    ".envoy.service.auth.v3.HttpRequest",
    ".envoy.service.auth.v3.HeaderValue",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed={ROOT}");
    tonic_prost_build::configure()
        .build_client(false)
        .skip_debug(SECRET)
        .compile_fds(protox::compile(FILES, [ROOT])?)?;
    Ok(())
}
