#!/bin/sh
# nightly.sh CLUSTER [NODE]: rebuilds NODE if one is named, and then purges the log on every node.
# CLUSTER is the name of both the context and the cluster. Needs jq.
set -eu
cluster=${1:?usage: nightly.sh CLUSTER [NODE]}
node=${2:-}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Runs raftctl, with up to 5 attempts if the exit code says that the failure may pass.
ctl() {
    for attempt in 1 2 3 4 5; do
        status=0
        raftctl -c "$cluster" -o json "$@" >"$work/result" 2>"$work/error" || status=$?
        case $status:$attempt in
            4:[1-4] | 6:[1-4] | 11:[1-4]) sleep "$attempt" ;;
            *) return "$status" ;;
        esac
    done
}

fail() {
    cat "$work/result" "$work/error" >&2
    exit "$status"
}

# The rebuild comes first: a purge fails on a node whose engine is stopped, as after a killed run.
if [ -n "$node" ]; then
    ctl rejoin-node "$node" --yes --confirm "$cluster" || fail
    jq -r '.data | "node \(.node): rebuilt, and equal to the leader at entry \(.proof.index)"' "$work/result"
fi

ctl purge-log --upto snapshot --snapshot --all --yes || fail
jq -r '.data.items[] | "node \(.node): \(if .changed then "" else "already " end)purged up to \(.effective.upto)"' "$work/result"
