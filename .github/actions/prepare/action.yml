name: Prepare the container
description: Installs what make cannot, and restores the caches of a job that runs Cargo.

inputs:
  namespaces:
    description: Set it to "true" if the job creates namespaces. Its container must be privileged.
    default: "false"
  cargo-cache:
    description: The name of the job's cache of Cargo output. Without one, nothing is cached.
    default: ""
  released:
    description: Set if the job builds the binary of the latest release, which is then cached.
    default: ""

runs:
  using: composite
  steps:
    # Ubuntu 24.04 gives no capabilities to a user namespace that an ordinary user creates, or that is
    # nested in another. The setting belongs to the runner's kernel, so it applies inside containers too.
    # Only a privileged container can change it.
    - name: Allow user namespaces
      if: inputs.namespaces == 'true'
      shell: sh
      run: |
        setting=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
        [ ! -e $setting ] || echo 0 >$setting
        setpriv --reuid 65534 --regid 65534 --clear-groups unshare --map-root-user --mount --net true
    # GitHub promises only 14 GB. A job that needs more mounts the runner's unused SDKs below /unused.
    - name: Free disk space
      shell: sh
      run: |
        [ ! -d /unused ] || find /unused -mindepth 2 -delete
        df -h .
    - name: Install Debian packages and Rust components
      shell: sh
      # The workspace belongs to the runner's user, and some tests run Git with another home directory.
      # The cache actions use zstd if it is present, and find only what was saved with the same compression.
      run: |
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
        rustup component add clippy rustfmt
        tests/harness/scripts/need.sh venv:python3-venv ip:iproute2 jq:jq systemd-analyze:systemd zstd:zstd
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: actions/setup-java@v5
      with:
        distribution: temurin
        java-version: "25"
    - uses: actions/setup-node@v5
      with:
        node-version: "26"
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        # govulncheck also reports the advisories of an outdated standard library.
        check-latest: true
        cache: false
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - name: Cache RocksDB
      if: inputs.cargo-cache != ''
      uses: actions/cache@v4
      with:
        path: target-rocksdb
        key: rocksdb-${{ hashFiles('Cargo.lock', 'deploy/rocksdb.sh') }}
        restore-keys: rocksdb-
    - name: Cache the released binary
      if: inputs.released != ''
      uses: actions/cache@v4
      with:
        path: target-released
        key: released-${{ hashFiles('tests/harness/rust/released.rs') }}
    - name: Cache the third-party crates
      if: inputs.cargo-cache != ''
      uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cargo-cache }}
        save-if: ${{ github.ref == 'refs/heads/main' }}
        cache-on-failure: true
