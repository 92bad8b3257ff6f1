# A tag such as v1.2.3 publishes every artifact with that version. The logic is in tools/release, and
# docs/internals/releasing.md describes the procedure. PyPI and npm trust this file by its name.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

concurrency:
  group: release-${{ github.ref }}

jobs:
  gate:
    uses: ./.github/workflows/gate.yml
    with:
      full: true
      strict: true

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false # a release uses nothing that another run has built
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - run: make release VERSION="$GITHUB_REF_NAME"
      - run: RELEASE=out/release .ci/run --strict release-dry-run
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: out/release
          overwrite: true

  platforms:
    needs: build
    uses: ./.github/workflows/platforms.yml
    with:
      artifact: release

  publish:
    needs: [gate, build, platforms]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
      packages: write
      id-token: write # for trusted publishing on PyPI and npm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 24 # trusted publishing needs npm 11.5.1 or newer
      - uses: actions/download-artifact@v5
        with:
          name: release
          path: out/release
      - uses: docker/login-action@v3 # skopeo and Helm use Docker's credentials
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - run: go run ./tools/release publish out/release
        env:
          GH_TOKEN: ${{ github.token }}
