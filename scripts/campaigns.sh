#!/bin/sh
# What `make test-rest` runs: the slow tests, the changed rows of the specification, slices of the
# simulators, the wheel, and a tenth of the full tier. Real processes and simulated clusters run on
# the compiled build. What cannot run here is left out, and the last line says so; with
# REQUIRE_TOOLS=1 that is an error.
#
# Tests wait for timeouts and disks part of the time. The compiler and the campaigns only compute
# and have no deadlines, so they run beside the tests at the lowest priority.
set -eu
cd "$(dirname "$0")/.."
left_out=""
build=plain
log=.demo/campaigns.log

section() {
    printf '\n== %s (%s)\n' "$*" "$(date -u +%H:%M:%S)"
}

# side_by_side TESTS OTHERS: two lists of arguments for make. Waits for both; fails if either does.
# shellcheck disable=SC2086 # the lists are to be split
side_by_side() {
    failed=""
    : >"$log"
    # A background job would ignore Ctrl-C.
    env --default-signal=INT,QUIT nice -n 19 make --no-print-directory $2 >>"$log" 2>&1 &
    background=$!
    trap 'kill "$background" 2>/dev/null || :; wait; exit 130' HUP INT TERM

    section "make $1"
    make --no-print-directory $1 || failed=" [make $1]"

    section "meanwhile: make $2"
    tail -n +1 -f --pid="$background" "$log" &
    wait "$background" || failed="$failed [make $2]"
    trap - HUP INT TERM
    wait
    rm -f "$log"
    if [ -n "$failed" ]; then
        printf '\nfailed:%s\n' "$failed" >&2
        exit 1
    fi
}

others=""
if command -v cc >/dev/null && .venv/bin/python -c 'import os, sys, sysconfig; sys.exit(not os.path.exists(sysconfig.get_path("include") + "/Python.h"))'; then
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

mkdir -p .demo
side_by_side "test-plain TESTS=--tier=slow" "${others}simulate-operator COMMANDS=500 FIRST=1"
# `-o compiled` leaves the copy alone while it is in use.
side_by_side "-o compiled acceptance TESTS=--tier=slow BUILD=$build" "-o compiled simulate-sample BUILD=$build"
section "make test-wheel test-tenth"
make --no-print-directory test-wheel test-tenth
[ -z "$left_out" ] || printf '\nleft out:%s\n' "$left_out"
