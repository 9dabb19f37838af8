# All checks are in .ci/, so that they are the same on every machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

defaults:
  run:
    shell: bash   # sets pipefail, so that tee hides no failure

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: python:3.15-bookworm          # Debian 12 with git, which the checkout needs for the history
      options: --privileged --init         # tests mount disks and inject failing system calls; init reaps stopped nodes
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0                   # the tests of upgrades run earlier releases
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - run: mkdir -p build && bash .ci/run 2>&1 | tee build/console.log
      - run: bash .ci/pack-logs
        if: failure() || cancelled()
      - uses: actions/upload-artifact@v4
        if: failure() || cancelled()
        with:
          name: logs-ci
          path: build/logs.tar.gz
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: durations
          path: build/junit
