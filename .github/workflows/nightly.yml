# The steps of `.ci/run --full`, the tests on other platforms, and the long runs on fresh seeds.
# A failure prints the seed that reproduces it.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yml
    with:
      full: true
      strict: true # a release relies on this run for the suites that it does not repeat

  platforms:
    uses: ./.github/workflows/platforms.yml

  macos:
    name: quick tests on macOS
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - run: go run ./cmd/spillway demo
      - run: make test
      - run: make test SUITE=unit

  long:
    name: ${{ matrix.suite }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        suite:
          - sim SIM_SEEDS=300
          - model
          - stress
          - flood-search
          - kill SPILLWAY_KILLS=200 KILL_TIMEOUT=2h
          - soak-faults SOAK=1h
          - failover
          - soak-postgres
          - fuzz FUZZTIME=2m
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - run: make test SUITE=${{ matrix.suite }}
      - uses: actions/upload-artifact@v4
        if: failure() && matrix.suite == 'stress'
        with:
          name: output-of-stress
          path: out/stress
