# Builds and tests the packages for a tag, and attaches them to a draft release: see docs/internals/releasing.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    name: Packages for ${{ matrix.architecture }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    strategy:
      matrix:
        include:
          - { architecture: amd64, runner: ubuntu-24.04 }
          - { architecture: arm64, runner: ubuntu-24.04-arm }
    container:
      # The oldest C library that the packages support.
      image: rust:1.100-bookworm
      # The packages are tested in a chroot, with its own mounts and network.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names the version
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: ./.github/actions/prepare
        with:
          namespaces: "true"
      - run: rustup component add llvm-tools
      - run: make package package-test
        env:
          CI: "true"
      - name: Collect the files
        env:
          ARCHITECTURE: ${{ matrix.architecture }}
        run: |
          mkdir release
          cd target/package
          cp ./*.deb ./*.tar.gz ../../release/
          for file in *-image.tar *.spdx; do
            cp "$file" "../../release/${file%.*}-$ARCHITECTURE.${file##*.}"
          done
          # The client packages are the same for every architecture.
          [ "$ARCHITECTURE" != amd64 ] || find clients -maxdepth 1 -type f ! -name SHA256SUMS -exec cp {} ../../release/ \;
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.architecture }}
          path: release
          if-no-files-found: error

  publish:
    name: Draft the release
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - name: Create the draft
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum -- * >"$RUNNER_TEMP/SHA256SUMS"
          gh release create "$GITHUB_REF_NAME" ./* "$RUNNER_TEMP/SHA256SUMS" --draft --verify-tag \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
