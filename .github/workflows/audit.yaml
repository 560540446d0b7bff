# Checks the pinned libraries against published advisories (SECURITY.md). Advisories appear without any commit here.
name: Audit

on:
  schedule:
    - cron: "43 4 * * *"
  pull_request:
    paths: [constraints.txt, .github/workflows/audit.yaml]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  libraries:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          # For the tags.
          fetch-depth: 0
      - run: pipx install 'pip-audit>=2.9,<3'
      # Nothing is installed or resolved, and a library that cannot be checked is a failure.
      - name: The pins of this commit
        run: pip-audit --strict --no-deps --disable-pip --requirement constraints.txt
      # A pull request cannot mend what users run: that takes a release.
      - name: The pins of the latest release
        if: ${{ !cancelled() && github.event_name != 'pull_request' }}
        run: |
          tag=$(git tag --list 'v[0-9]*' --sort=version:refname | tail -n 1)
          [ -n "$tag" ] || { echo "::warning::No release has a tag, so none was audited."; exit 0; }
          git show "$tag:constraints.txt" >released.txt
          pip-audit --strict --no-deps --disable-pip --requirement released.txt
