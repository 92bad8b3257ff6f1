# The quick checks, for every pull request and every push to main. nightly.yml runs the rest.
name: Pull request

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        target: [check, test, race, compat]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
      # The SDKs have baselines too.
      - uses: actions/setup-node@v5
        if: matrix.target == 'compat'
        with:
          node-version: 22
      - run: make ${{ matrix.target }}
