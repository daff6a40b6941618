# Publishes what scripts/package makes of a tag. CONTRIBUTING.md says how to do the same by hand.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  release:
    needs: test
    permissions:
      contents: write
    runs-on: ubuntu-latest
    container: rust:1.95-bookworm
    steps:
      - run: apt-get update && apt-get install -y debhelper python3-venv gh
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: The tag is the version in Cargo.toml
        run: |
          version=$(sed -n 's/^version = "\(.*\)"$/\1/p;T;q' Cargo.toml)
          test "$GITHUB_REF_NAME" = "v$version" || { echo "the tag must be v$version"; exit 1; }
      - name: scripts/package, signed if the repository has the secret RELEASE_KEY
        shell: bash
        env:
          RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
        run: |
          (umask 077 && printf '%s\n' "$RELEASE_KEY" >"$RUNNER_TEMP/key")
          env -u RELEASE_KEY scripts/package ${RELEASE_KEY:+--sign "$RUNNER_TEMP/key"}
      - name: Publish, as a pre-release if the version has a hyphen
        shell: bash
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          flags=(--notes-file target/package/NOTES.md)
          if [[ $GITHUB_REF_NAME == *-* ]]; then flags+=(--prerelease); fi
          gh release create "$GITHUB_REF_NAME" "${flags[@]}" target/package/cosigner_* target/package/SHA256SUMS*
