name: Prepare the container
description: Installs what make cannot, and restores the caches of a job that runs Cargo.

inputs:
  cargo-cache:
    description: The name of the job's cache of Cargo output. Without one, nothing is cached.
    default: ""

runs:
  using: composite
  steps:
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
    - shell: sh
      run: |
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add clippy rustfmt
        tests/harness/scripts/need.sh venv:python3-venv jq:jq systemd-analyze:systemd
    - name: Cache RocksDB
      if: inputs.cargo-cache != ''
      uses: actions/cache@v4
      with:
        path: target-rocksdb
        key: rocksdb-${{ hashFiles('Cargo.lock', 'deploy/rocksdb.sh') }}
        restore-keys: rocksdb-
    - name: Cache the released binaries
      if: inputs.cargo-cache == 'build' || inputs.cargo-cache == 'tests'
      uses: actions/cache@v4
      with:
        path: target-released
        key: released-${{ hashFiles('Makefile') }}
        restore-keys: released-
    - name: Cache the third-party crates
      if: inputs.cargo-cache != ''
      uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cargo-cache }}
        save-if: ${{ github.ref == 'refs/heads/main' }}
