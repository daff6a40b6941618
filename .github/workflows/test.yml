# Runs the same checks as `scripts/test --full` does on a contributor's machine.
name: test

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      # Pins the toolchain, because a newer clippy may have new warnings.
      image: rust:1.95-bookworm
      # The test of a full disk mounts a file system in a namespace of its own.
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Debian's Go is too old to build CometBFT.
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      # scripts/vault installs Vault with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            target/checked
            target/cometbft
            tests/model/target
          key: test-${{ hashFiles('Cargo.*', 'tests/model/Cargo.*', 'scripts/cometbft', '.github/workflows/test.yml') }}
      - run: .ci/run
