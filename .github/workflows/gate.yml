# Runs the steps of .ci/run, or of `.ci/run --full`, as parallel jobs.
name: Gate

on:
  workflow_call:
    inputs:
      full:
        type: boolean
        default: false
      strict:
        type: boolean
        default: false
  workflow_dispatch:
    inputs:
      full:
        description: Run every check and every suite
        type: boolean
        default: false
      strict:
        description: Fail a step if one of its checks could not run
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  plan:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: echo "steps=$(.ci/run ${{ inputs.full && '--full' || '' }} --list | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  step:
    name: ${{ matrix.step }}
    needs: plan
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.full && 120 || 30 }}
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.plan.outputs.steps) }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true # the Go that builds a release
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      # The soak test mounts its small disk in a user namespace, which Ubuntu restricts.
      - if: contains(fromJSON('["soak-faults", "slow"]'), matrix.step)
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run ${{ inputs.full && '--full' || '' }} ${{ inputs.strict && '--strict' || '' }} ${{ matrix.step }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: output-of-${{ matrix.step }}
          path: |
            out/ci
            out/histories
