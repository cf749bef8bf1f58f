#!/bin/sh
# Runs cargo, after prebuilding RocksDB if possible. Use it for commands that may compile RocksDB.
set -eu
"$(dirname "$0")/rocksdb.sh"
# Release builds keep AWS-LC's default entropy source, which .cargo/config.toml turns off.
case " $* " in *" --release "* | " bench "*) export AWS_LC_SYS_NO_JITTER_ENTROPY=0 ;; esac
exec cargo "$@"
