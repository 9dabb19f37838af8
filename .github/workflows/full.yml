# Every night, each part of .ci/full runs as a job of its own.
name: Full run

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash   # sets pipefail, so that tee hides no failure

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        part: [tests, processes, etcd, simulator, specification, runbooks, crashes, storage, endurance, mutation, rehearsal,
               kubernetes, dependencies, release]
    runs-on: ubuntu-latest
    timeout-minutes: ${{ (matrix.part == 'rehearsal' || matrix.part == 'kubernetes') && 150 || 60 }}
    container:
      image: python:3.15-bookworm
      options: --privileged --init --volume /var/tmp --volume /var/cache   # the hosts of the rehearsal cannot stack overlays
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: mkdir -p build && bash .ci/full ${{ matrix.part }} 2>&1 | tee build/console.log
      - run: bash .ci/pack-logs
        if: failure() || cancelled()
      - uses: actions/upload-artifact@v4
        if: failure() || cancelled()
        with:
          name: logs-${{ matrix.part }}
          path: build/logs.tar.gz
