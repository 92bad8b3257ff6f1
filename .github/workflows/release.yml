# Pushing a tag such as v1.2.3 publishes every artifact with that version, and the site. A manual run is a rehearsal: it
# builds and checks the same, and skips the jobs that have write permissions. The logic is in tools/release, and
# docs/internals/releasing.md describes the procedure. PyPI and npm trust this file by its name.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:
    inputs:
      version:
        description: The version to rehearse, such as v1.2.3. Its tag need not exist, and nothing is published
        type: string
        required: true

permissions:
  contents: read

concurrency:
  group: release-${{ github.event_name }}-${{ github.ref }}

env:
  RELEASE_TAG: ${{ inputs.version || github.ref_name }}

jobs:
  gate:
    uses: ./.github/workflows/gate.yml
    with:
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
          go-version: "1.27"
          check-latest: true # the runner's own Go may lack security fixes
          cache: false # a release uses nothing that another run has built
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      # In this job, so that the standard library that is scanned is the one that is released.
      - run: .ci/run --strict vuln
      - run: make release VERSION="$RELEASE_TAG"
      - run: RELEASE=out/release .ci/run --strict release-dry-run
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: out/release
          overwrite: true

  build-site:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: make docs VERSION="$RELEASE_TAG"
      - uses: actions/upload-pages-artifact@v4
        with:
          path: out/site
          retention-days: 30 # the default of one day would not outlast a late approval or a repeated job

  platforms:
    needs: build
    uses: ./.github/workflows/platforms.yml
    with:
      artifact: release

  # What the two publishing jobs do before their first upload, so that a rehearsal covers it too.
  preflight:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/download-artifact@v5
        with:
          name: release
          path: out/release
      - run: |
          go run ./tools/release preflight out/release
          go run ./tools/release site "$RELEASE_TAG"
        env:
          GH_TOKEN: ${{ github.token }}

  publish:
    # The event decides and not the ref, because a rehearsal can be started on a tag.
    if: github.event_name == 'push'
    needs: [gate, build, build-site, platforms, preflight]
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
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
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

  publish-site:
    if: github.event_name == 'push'
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: github-pages
    concurrency: site
    permissions:
      contents: read
      pages: write
      id-token: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          cache: false
      # Deciding in this job keeps a repeated run of an old release from replacing a newer site.
      - id: site
        run: go run ./tools/release site "$RELEASE_TAG" >>"$GITHUB_OUTPUT"
        env:
          GH_TOKEN: ${{ github.token }}
      - if: steps.site.outputs.deploy == 'true'
        uses: actions/deploy-pages@v4
