name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      suites: ${{ steps.list.outputs.suites }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - id: list
        run: echo "suites=$(e2e/test-all.sh --list | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make advisories

  # Each suite is a job, because together they exceed GitHub's limit of six hours.
  test-all:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        suite: ${{ fromJSON(needs.list.outputs.suites) }}
    runs-on: ubuntu-24.04
    container:
      # ci.yml has the reasons for these.
      image: debian:12
      options: --privileged --init --volume /tmp
    steps:
      - name: Install git and make
        run: apt-get update -qq && apt-get install -qq -y --no-install-recommends ca-certificates git libatomic1 make
      - uses: actions/checkout@v4
        with:
          # `make upgrade-test` builds the previous release.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Run the suite
        # A timeout of the job would skip the upload of the logs.
        timeout-minutes: 340
        env:
          SUITES: ${{ matrix.suite }}
        run: |
          git config --global --add safe.directory "$PWD"
          make deps test-all
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ${{ matrix.suite }}
          path: |
            target/test-all
            /tmp/hafen-chaos.*
            /var/tmp/hafen-*/run/*.console
            /var/tmp/hafen-*/run/*.log
