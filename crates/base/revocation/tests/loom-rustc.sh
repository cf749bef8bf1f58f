#!/bin/sh
# A RUSTC_WORKSPACE_WRAPPER that sets loom's cfg. With RUSTFLAGS, Cargo would compile every third-party
# crate again.
exec "$@" --cfg loom
