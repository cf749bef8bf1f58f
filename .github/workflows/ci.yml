# Runs the same make targets as a contributor does: see CONTRIBUTING.md and tests/README.md.
# A pull request runs the gate. Every other event adds the full tier and the report on dependencies.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  # Advisories and new versions appear without a change in this repository.
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  # The workspace's crates are not cached, so their incremental state would never be used.
  CARGO_INCREMENTAL: "0"

# GitHub sets CI=true, which makes a skipped test a failure. The timeouts allow for two cores and no cache.
jobs:
  gate:
    name: Gate
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      # The tests create namespaces, mount file systems, and listen on IPv6 loopback.
      options: --privileged --init --sysctl net.ipv6.conf.all.disable_ipv6=0
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - uses: actions/checkout@v5
        with:
          # The released binary is built from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          namespaces: "true"
          cargo-cache: gate
          released: "true"
      - run: make ci

  # Builds what the jobs of the full tier share: the tested binary, and the caches of RocksDB and the latest release.
  build:
    name: Build
    if: github.event_name != 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          cargo-cache: build
          released: "true"
      - run: make binary released
      # An artifact does not keep the permissions of its files.
      - run: tar -cf binary.tar target/optimized/debug/chancery
      - uses: actions/upload-artifact@v4
        with:
          name: binary
          path: binary.tar
          if-no-files-found: error
          retention-days: 7

  full:
    name: ${{ matrix.name }}
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: Slow Rust tests, targets: full-rust, cargo-cache: full-rust, released: "true" }
          - { name: Simulation and other suites, targets: full-rest, cargo-cache: full-rest, released: "true" }
          - { name: Client suites, targets: full-clients, binary: true }
          - { name: Packages, targets: package-quick suite-deploy-files, binary: true }
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --sysctl net.ipv6.conf.all.disable_ipv6=0
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/prepare
        with:
          namespaces: "true"
          cargo-cache: ${{ matrix.cargo-cache }}
          released: ${{ matrix.released }}
      - if: matrix.binary
        uses: actions/download-artifact@v5
        with:
          name: binary
      - if: matrix.binary
        run: |
          tar -xf binary.tar
          rm binary.tar
          echo "CHANCERY_BIN=$PWD/target/optimized/debug/chancery" >>"$GITHUB_ENV"
      - run: make ${{ matrix.targets }}

  dependencies:
    name: Advisories and newer versions
    if: github.event_name != 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: make outdated
