# Publishes the files of `make release` for a tag such as v0.7.0 (CONTRIBUTING.md).
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        system: ["debian:12", "debian:13"]
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container: ${{ matrix.system }}
    timeout-minutes: 30
    steps:
      - run: apt-get update && apt-get install --yes ca-certificates git make python3-venv
      - uses: actions/checkout@v4
      - name: Check that the tag names the version
        run: test "$GITHUB_REF_NAME" = "v$(python3 -c 'from kybern.version import RELEASE; print(RELEASE)')"
      - run: git config --global --add safe.directory '*' && make release
      - uses: actions/upload-artifact@v4
        with:
          name: dist-${{ strategy.job-index }}
          path: dist

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          path: builds
      # Every job has built the wheel and the source archive. If two of them differ, one of the checksums fails.
      - run: |
          mkdir dist
          for build in builds/*; do cp "$build"/kybern-* dist; done
          sort --unique builds/*/SHA256SUMS >dist/SHA256SUMS
          cd dist && sha256sum --check SHA256SUMS
      - run: >
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --title "Kybern ${GITHUB_REF_NAME#v}"
          --notes "[What has changed]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/changelog.md)"
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
