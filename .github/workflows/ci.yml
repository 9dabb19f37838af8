# All checks are in .ci/run, so that they are the same on every machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: buildpack-deps:bookworm-scm   # Debian 12 with git, which the checkout needs for the history
      options: --privileged                # tests mount small disks and inject failing system calls
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0                   # the tests of upgrades run earlier releases
      - run: git config --global --add safe.directory "$PWD" && bash .ci/run
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: durations
          path: build/junit
