# The slow tier and the suites that take too long for every change (CONTRIBUTING.md), each on a machine of its own.
name: Long suites

on:
  schedule:
    - cron: "17 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  slow:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: >
          docker run --privileged --cgroupns=host --volume "$PWD:/src" --volume /tmp --volume /var/lib --workdir /src debian:12
          sh -c 'apt-get update && apt-get install --yes git make python3 && chown -R root /src && CI=true make test-slow'

  suite:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # Every suite that needs no outside input, and no program but those installed below.
        suite:
          - more-cases
          - policies
          - tenants
          - workloads
          - volumes
          - promises
          - planted
          - deploys
          - requests
          - mutants
          - store-faults
          - ca-replacement
          - isolation
          - endurance
          - kubectl
          - promises-lab
          - helm
          - login
          - alerts
          - quiet-alerts
          - outcomes
          - quiet-outcomes
          - churn
          - starved
          - databases
          - backup-faults
          - cluster-faults
          - providers
          - compare-control-plane
          - compare-node
          - applications
          - compose-deploys
          - application-backups
          - compare-compose
          - moving
          - reboots
          - drains
          - fresh-install
          - from-laptop
          - team
          - year
          - replication-faults
          - replication-kernels
          - replication-guide
          - replication-stock
          - conformance
          - newest
          - stock
          - fresh-machine
          - stock-applications
          - stock-upgrade
          - floods
          - cgroup2
          - arm64
          - vagrant
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade tests build released commits.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/tools/micromamba
      - run: '"$RUNNER_TEMP/tools/micromamba" create --yes --prefix "$RUNNER_TEMP/conda" -c conda-forge kubernetes-helm minio-server oauth2-proxy'
      # The suites install Debian's packages and need root over the kernel's namespaces.
      - run: >
          docker run --privileged --cgroupns=host --volume "$PWD:/src" --volume /tmp --volume /var/lib --workdir /src
          --volume "$RUNNER_TEMP/tools/micromamba:/usr/local/bin/micromamba:ro"
          --volume "$RUNNER_TEMP/conda/bin/minio:/usr/local/bin/minio:ro"
          --volume "$RUNNER_TEMP/conda/bin/oauth2-proxy:/usr/local/bin/oauth2-proxy:ro"
          --volume "$RUNNER_TEMP/conda/bin/helm:/usr/local/bin/helm:ro" debian:12
          sh -c 'apt-get update && apt-get install --yes bubblewrap git make python3 python3-venv && chown -R root /src
          && make test-long SUITES=${{ matrix.suite }}'
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: ${{ matrix.suite }}
          path: .kybern/long
          include-hidden-files: true
