#!/bin/sh
# What `make test-all` runs after the tests of the plain source: real processes and simulated
# clusters, on the compiled build, and the specification. What cannot run here is left out, and the
# last line says so.
#
# Real processes wait for timeouts and disks much of the time. The campaigns only compute and have
# no deadlines, so they run beside them at the lowest priority. A failure of either fails the whole.
set -eu
cd "$(dirname "$0")/.."
left_out=""
build=plain
campaigns="simulate-slice simulate-rejoins"
log=.demo/campaigns.log

section() {
    printf '\n== %s (%s)\n' "$*" "$(date -u +%H:%M:%S)"
}

if command -v cc >/dev/null && .venv/bin/python -c 'import os, sys, sysconfig; sys.exit(not os.path.exists(sysconfig.get_path("include") + "/Python.h"))'; then
    build=compiled
    section make compiled
    make --no-print-directory compiled
else
    left_out="$left_out the compiled build (needs cc and Python.h; the plain one took its place)"
fi
if command -v java >/dev/null; then
    campaigns="$campaigns traces spec"
else
    left_out="$left_out spec, traces (need Java)"
fi

mkdir -p .demo
: >"$log"
# A background job would ignore Ctrl-C. `-o compiled` leaves the copy alone while it is in use.
# shellcheck disable=SC2086 # a list of targets
env --default-signal=INT,QUIT nice -n 19 \
    make --no-print-directory -o compiled $campaigns BUILD=$build CHANGED=1 >>"$log" 2>&1 &
background=$!
trap 'kill "$background" 2>/dev/null || :; wait; exit 130' HUP INT TERM

failed=""
section "make acceptance BUILD=$build, with the campaigns beside it"
make --no-print-directory -o compiled acceptance BUILD=$build || failed=" acceptance"

section "make $campaigns BUILD=$build CHANGED=1"
tail -n +1 -f --pid="$background" "$log" &
wait "$background" || failed="$failed campaigns"
wait
rm -f "$log"

[ -z "$failed" ] || printf '\nfailed:%s\n' "$failed" >&2
[ -z "$left_out" ] || printf '\nleft out:%s\n' "$left_out"
[ -z "$failed" ]
