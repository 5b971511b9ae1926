name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # The tests expect the packages of Debian 12.
      image: debian:12
      # The lab makes namespaces and cgroups. Its overlays cannot be written to the container's own overlay, so /tmp is
      # a volume.
      options: --privileged --init --volume /tmp
    steps:
      - name: Install git and make
        run: apt-get update -qq && apt-get install -qq -y --no-install-recommends ca-certificates git libatomic1 make
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Run the checks and tests
        run: |
          git config --global --add safe.directory "$PWD"
          bash .ci/run

  simulator:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: debian:12
    steps:
      - name: Install git and make
        run: apt-get update -qq && apt-get install -qq -y --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Simulate clusters with fixed seeds
        env:
          CARGO_INCREMENTAL: "0"
        run: |
          git config --global --add safe.directory "$PWD"
          make sim crossing SEEDS=3000 FROM=1 PAIRS=3000 SEED=1
