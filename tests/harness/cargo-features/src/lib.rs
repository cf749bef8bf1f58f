//! An empty crate that depends on every library of the workspace.
//!
//! Cargo resolves features for the selected packages only, so `cargo test -p CRATE` would compile
//! third-party crates again with fewer features. With `-p chancery-features` beside it, Cargo
//! resolves the features of the whole workspace and still builds only `CRATE`.
