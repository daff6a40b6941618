# Runs `scripts/test --full`, as on a contributor's machine, or one step for nightly.yml.
name: test

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
    inputs:
      step:
        description: A step of scripts/test
        type: string
        required: true

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: ${{ inputs.step && 300 || 90 }}
    container:
      # Pins the toolchain, because a newer clippy may have new warnings.
      image: rust:1.95-bookworm
      # Tests create namespaces, mount file systems and start systemd. They keep disk images in /dev/shm.
      options: --privileged --init --shm-size 4g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # `upgrade` builds the previous release.
          fetch-depth: 0
      # Debian's Go is too old to build CometBFT.
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      # For scripts/conda and Kubernetes.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - if: ${{ !inputs.step }}
        uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            target/checked
            target/cometbft
            target/fuzz
            target/released
            tests/model/target
          key: test-${{ hashFiles('Cargo.*', 'tests/*/Cargo.*', 'scripts/cometbft', 'scripts/released', '.github/workflows/test.yml') }}
      - if: ${{ !inputs.step }}
        run: .ci/run
      - if: ${{ inputs.step }}
        run: scripts/test --all "$STEP"
        env:
          STEP: ${{ inputs.step }}
      # The logs have the seeds, and the artifacts have the inputs that crash a fuzzer.
      - if: ${{ failure() || cancelled() }}
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ inputs.step || 'full' }}
          overwrite: true
          path: |
            target/test-logs
            target/fuzz/artifacts
