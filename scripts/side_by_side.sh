#!/bin/sh
# side_by_side.sh FIRST SECOND: runs two command lines at the same time, waits for both, and fails if either does.
# The output of the second one follows that of the first.
set -eu
mkdir -p build
log=$(mktemp build/side-by-side-XXXXXX.log)
failed=""

section() {
    printf '\n== %s (%s)\n' "$*" "$(date -u +%H:%M:%S)"
}

# A background job would ignore Ctrl-C.
env --default-signal=INT,QUIT sh -c "exec $2" >"$log" 2>&1 &
background=$!
trap 'kill "$background" 2>/dev/null || :; wait; exit 130' HUP INT TERM

section "$1"
sh -c "$1" || failed=" [$1]"

section "meanwhile: $2"
tail -n +1 -f --pid="$background" "$log" &
wait "$background" || failed="$failed [$2]"
trap - HUP INT TERM
wait
rm -f "$log"
if [ -n "$failed" ]; then
    printf '\nfailed:%s\n' "$failed" >&2
    exit 1
fi
