#!/bin/sh
# What `make test-rest` runs: the slow tests with a sample of the full tier, the changed rows of the
# specification, slices of the simulators, and the wheel. Real processes and simulated clusters run on
# the compiled build. What cannot run here is left out, and the last line says so; with
# REQUIRE_TOOLS=1 that is an error.
#
# Tests wait for timeouts and disks part of the time. The compiler and the campaigns only compute
# and have no deadlines, so they run beside the tests at the lowest priority.
set -eu
cd "$(dirname "$0")/.."
left_out=""
build=plain

others=""
if command -v cc >/dev/null && .tools/bin/python -c 'import os, sys, sysconfig; sys.exit(not os.path.exists(sysconfig.get_path("include") + "/Python.h"))'; then
    build=compiled
    others="compiled "
else
    left_out="$left_out the compiled build (needs cc and Python.h; the plain one took its place)"
fi
if command -v java >/dev/null; then
    others="${others}spec CHANGED=1 "
else
    left_out="$left_out spec (needs Java)"
fi

if [ -n "$left_out" ] && [ "${REQUIRE_TOOLS:-}" = 1 ]; then
    echo "error: REQUIRE_TOOLS=1, but these checks cannot run:$left_out" >&2
    exit 1
fi

commit=$(git rev-parse HEAD 2>/dev/null || echo unknown)
make="make --no-print-directory"
tests="TESTS='--tier slow --sample-full $commit'"
sh scripts/side_by_side.sh "$make test-plain WORKERS=4 $tests" \
    "nice -n 19 $make ${others}simulate-sample simulate-operator BUILD=$build COMMANDS=500 FIRST=1"
sh scripts/side_by_side.sh "$make acceptance BUILD=$build $tests" "$make test-wheel"
[ -z "$left_out" ] || printf '\nleft out:%s\n' "$left_out"
