# Every night, each part of .ci/full runs as a job of its own.
name: Full run

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        part: [tests, processes, etcd, simulator, specification, runbooks, crashes, storage, endurance, mutation, rehearsal,
               dependencies, release]
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      image: buildpack-deps:bookworm-scm
      options: --privileged --volume /var/tmp --volume /var/cache   # the hosts of the rehearsal cannot stack overlays
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$PWD" && bash .ci/full ${{ matrix.part }}
