#!/bin/sh
# A rustc wrapper that sets the simulator's cfgs. With RUSTFLAGS, Cargo would compile every third-party
# crate again. With this as RUSTC_WRAPPER and RUSTC_WORKSPACE_WRAPPER, it keeps separate builds only of
# the workspace's crates and of those that depend on Tokio, which has its own profile.
exec "$@" --cfg simulation --cfg tokio_unstable
