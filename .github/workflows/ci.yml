# Runs the same make targets as a contributor does: see CONTRIBUTING.md and tests/README.md.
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

env:
  # The workspace's crates are not cached, so their incremental state would never be used.
  CARGO_INCREMENTAL: "0"

jobs:
  build:
    name: Build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests need earlier releases, which are built from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          cargo-cache: build
      - run: make binary released
      # An artifact does not keep the permissions of its files.
      - run: tar -cf binary.tar target/debug/chancery
      - uses: actions/upload-artifact@v4
        with:
          name: binary
          path: binary.tar
          retention-days: 1

  sources:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: Lints, targets: check, cargo-cache: lints }
          - { name: Simulation, targets: sim-smoke, cargo-cache: simulation }
          - { name: Oldest Rust, targets: check-sdk-rust }
          - { name: Advisories and licences, targets: deny }
    container:
      image: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          cargo-cache: ${{ matrix.cargo-cache }}
      - run: make ${{ matrix.targets }}

  rust:
    name: Rust tests
    # That job caches RocksDB and the released binaries.
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      # The tests create network namespaces and mount file systems.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          cargo-cache: tests
      - run: make ci-rust

  binary:
    name: ${{ matrix.name }}
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: Client suites, targets: ci-clients conformance }
          - { name: Packages, targets: package-quick deploy-files }
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - uses: actions/download-artifact@v5
        with:
          name: binary
      - run: tar -xf binary.tar
      - run: CHANCERY_BIN="$PWD/target/debug/chancery" make ${{ matrix.targets }}
