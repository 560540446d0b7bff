# The same targets as on a contributor's machine (CONTRIBUTING.md).
name: CI

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    strategy:
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      - run: make check PYTHON=python

  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build released commits.
          fetch-depth: 0
      # The tests install Debian's packages and need root over the kernel's namespaces.
      - run: >
          docker run --privileged --cgroupns=host --volume "$PWD:/src" --volume /tmp --volume /var/lib --workdir /src debian:12
          sh -c 'apt-get update && apt-get install --yes git make python3 && chown -R root /src && bash .ci/run'

  # The part of Kybern that runs on a user's computer, with that system's own tar and Python.
  client:
    strategy:
      matrix:
        os: [macos-15, ubuntu-24.04, ubuntu-26.04]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - run: python3 -m venv .venv && .venv/bin/pip install --constraint constraints.txt --editable '.[dev]'
      - run: .venv/bin/pytest tests/unit/cli/compose tests/unit/cli/data/volumes
