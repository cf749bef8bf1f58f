# Runs the same make targets as a contributor does: see CONTRIBUTING.md.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  # Security advisories appear without a change in this repository.
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        target: [ci, check-sdk-rust, deny]
    container:
      image: rust:1.95-bookworm
      # The tests create network namespaces and mount file systems.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: "20"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          tests/harness/scripts/need.sh venv:python3-venv jq:jq systemd-analyze:systemd
      - name: Cache RocksDB and the released binaries
        if: matrix.target == 'ci'
        uses: actions/cache@v4
        with:
          path: |
            target-rocksdb
            target-released
          key: prebuilt-${{ hashFiles('Cargo.lock', 'Makefile', 'deploy/rocksdb.sh') }}
          restore-keys: prebuilt-
      - run: make ${{ matrix.target }}
