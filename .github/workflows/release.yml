# Publishes a tag once every step has passed. Only the last job has the key and a write token, and it
# builds nothing. CONTRIBUTING.md says how to do the same by hand.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  version:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: The tag is the version in Cargo.toml
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p;T;q' Cargo.toml)
          test "$GITHUB_REF_NAME" = "v$version" || { echo "the tag must be v$version"; exit 1; }

  checks:
    needs: version
    uses: ./.github/workflows/nightly.yml

  # This job starts after the tests and uses no cache, so that they cannot change what is published.
  build:
    needs: checks
    runs-on: ubuntu-latest
    container: rust:1.95-bookworm
    steps:
      - run: apt-get update && apt-get install -y debhelper python3-venv
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: scripts/package
      - uses: actions/upload-artifact@v4
        with:
          name: package
          path: target/package
          if-no-files-found: error

  publish:
    needs: build
    runs-on: ubuntu-latest
    environment: release
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Outside the checkout, where no file can replace a script.
      - uses: actions/download-artifact@v5
        with:
          name: package
          path: ${{ runner.temp }}/package
      - name: Sign and publish
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          (umask 077 && printf '%s\n' "$RELEASE_KEY" >"$RUNNER_TEMP/key")
          env -u RELEASE_KEY scripts/publish "$GITHUB_REF_NAME" "$RUNNER_TEMP/package" "$RUNNER_TEMP/key"
