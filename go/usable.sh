#!/bin/sh
# Succeeds if this machine's Go can build the module. From 1.21 on, Go downloads a newer toolchain itself.
cd "$(dirname "$0")" && go list -m -f '{{.GoVersion}}' >/dev/null 2>&1 && go env GOTOOLCHAIN | grep -q .
