# Finds what the vendors have added to their APIs: see docs/internals/extending.md.
name: Upstream

on:
  schedule:
    - cron: "43 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  drift:
    name: Vendors' SDKs and schemas
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: make suite NAME=upstream
