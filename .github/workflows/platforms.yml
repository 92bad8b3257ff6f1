# Runs the smoke test of tests/platform on a real machine of each platform that a release has a program for.
name: Platforms

on:
  workflow_call:
    inputs:
      artifact:
        description: The artifact with a release's programs. Without it, the test builds the program
        type: string
        default: ""
  workflow_dispatch:

permissions:
  contents: read

jobs:
  smoke:
    name: ${{ matrix.program }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        include:
          - { program: spillway-linux-amd64, runner: ubuntu-24.04 }
          - { program: spillway-linux-arm64, runner: ubuntu-24.04-arm }
          - { program: spillway-darwin-amd64, runner: macos-15-intel }
          - { program: spillway-darwin-arm64, runner: macos-15 }
          - { program: spillway-windows-amd64.exe, runner: windows-2025 }
          - { program: spillway-windows-arm64.exe, runner: windows-11-arm }
    env:
      CGO_ENABLED: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - uses: actions/download-artifact@v5
        if: inputs.artifact
        with:
          name: ${{ inputs.artifact }}
          path: out/release
      - run: go test -count=1 -timeout 30m -v ./tests/platform
        env:
          SPILLWAY_TEST_PROGRAM: ${{ inputs.artifact && format('{0}/out/release/{1}', github.workspace, matrix.program) || '' }}
      # The functions run on arm64 by default.
      - if: matrix.program == 'spillway-linux-arm64'
        run: make test SUITE=rie
