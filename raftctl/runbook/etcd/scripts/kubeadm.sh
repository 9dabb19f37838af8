#!/bin/sh
# Stops, empties and starts a member of etcd that the kubelet runs as a static pod, for:
# raftctl rejoin-node N. The driver kubeadm runs it on its own machine.
#
# The driver ssh sends this script by itself. For the driver command, install it with etcd-data.sh beside it, as
# docs/etcd-reference.md shows. With RAFTCTL_MEMBER_NAME, every verb refuses on the machine of another member.
#
# This script edits no manifest. `check` and `stop` send the manifest to raftctl in a line of their
# output, and `start` of an empty member reads the edited one from standard input, after a line with
# its SHA-256.
# DATA_DIR and WAL_DIR name the directories on this machine. Without them, the script asks raftctl.
set -eu
MANIFEST=${MANIFEST:-/etc/kubernetes/manifests/etcd.yaml}
ASIDE=${ASIDE:-/etc/kubernetes/etcd.yaml.stopped}
exchange=$(dirname "$0")/etcd-data.sh

fail() {
  echo "$1" >&2
  exit 1
}

# Sets answer to what raftctl has read in a file, or else sends it the file and fails: ask_raftctl KIND FILE
# raftctl then repeats the command, with the answer in the first line of its input (raftctl/runbook/etcd/script_files.py).
ask_raftctl() {
  sum=$(sha256sum < "$2")
  # shellcheck disable=SC2016 # the inner shell expands it
  if [ -t 0 ] || ! answer=$(timeout 20 sh -c 'read -r sum rest && [ "$sum  -" = "$1" ] && echo "$rest"' - "$sum"); then
    printf 'raftctl: read-%s=%s\n' "$1" "$(base64 < "$2" | tr -d '\n')"
    fail "raftctl must read $2 first, unless DATA_DIR and WAL_DIR are set"
  fi
}

# Sets data and wal to directories of this machine. "?" means that the pod mounts no hostPath for one.
find_directories() {
  data=${DATA_DIR:-} wal=${WAL_DIR:-}
  if [ -z "$data" ] || { [ -z "${WAL_DIR+set}" ] && grep -qi wal.dir "$pod"; }; then
    ask_raftctl manifest "$pod"
    data=${data:-$(echo "$answer" | base64 -d | sed -n 's/^data-dir=//p')}
    wal=${wal:-$(echo "$answer" | base64 -d | sed -n 's/^wal-dir=//p')}
  fi
}

need_directories() {
  find_directories
  [ "$data" != "?" ] || fail "the hostPath of --data-dir was not found in $pod: set DATA_DIR"
  [ "$wal" != "?" ] || fail "the hostPath of --wal-dir was not found in $pod: set WAL_DIR"
}

# Prints the address that follows an option in a file: address_in FILE OPTION
address_in() {
  tr '\r\n' '  ' < "$1" | grep -aoiE "$2[^/]*//[^/\"', ]+" | sed 's#.*//##' | tail -n 1
}

# The kubelet runs every file whose name does not begin with a dot, so a copy would keep etcd running.
need_no_copy() {
  for other in "$(dirname "$MANIFEST")"/*; do
    if [ ! -f "$other" ] || [ "$other" = "$MANIFEST" ] || [ "$other" = "$ASIDE" ]; then
      continue
    fi
    for option in listen.peer.urls advertise.peer.urls advertise.client.urls; do
      own=$(address_in "$pod" "$option")
      if [ -n "$own" ] && [ "$own" = "$(address_in "$other" "$option")" ]; then
        fail "$other also defines this member, and the kubelet runs it: move it out of that directory"
      fi
    done
  done
}

need_tools() {
  for tool in flock base64 sha256sum timeout; do
    command -v "$tool" > /dev/null || fail "there is no $tool on this machine"
  done
  for folder in "$(dirname "$MANIFEST")" "$(dirname "$ASIDE")"; do
    [ -w "$folder" ] || fail "$folder cannot be changed: run this as root"
  done
}

need_stopped() {
  [ "$pod" = "$ASIDE" ] || fail "$MANIFEST is in place: the member must be stopped first"
  need_directories
  need_no_copy
  [ ! -e "$data/member/snap/db" ] || flock --nonblock "$data/member/snap/db" true || fail "etcd is running on $data"
}

has_log() {
  ls "${wal:-$data/member/wal}"/*.wal > /dev/null 2>&1
}

# An emptied member learns its new id only with --initial-cluster-state=existing. If it was started without that, it has
# written a log under another id, and can never join with that log. The option has many spellings, so any mention counts.
was_started_without_joining() {
  has_log && [ "$(grep -c existing "$pod")" = 0 ]
}

# Prints what raftctl reads. The manifest comes last, so that it marks the end.
report() {
  [ -n "${DATA_DIR:-}" ] || echo "raftctl: data-dir=$data"
  [ -n "${WAL_DIR+set}" ] || echo "raftctl: wal-dir=$wal"
  echo "raftctl: manifest=$(base64 < "$pod" | tr -d '\n')"
}

# Renames what is there: retire FROM TO
# It is not shared through etcd-data.sh, because a wipe must work where that file is missing or older.
retire() {
  if [ -e "$1" ]; then
    mv "$1" "$2"
    echo "moved $1 to $2"
  else
    echo "there is no $1"
  fi
}

case ${1:-} in
check | stop | load | restore | delete | wipe | start) ;;
*)
  echo "usage: $0 check | stop | wipe [RETIRED] | start INITIAL-CLUSTER | load RETIRED | restore RETIRED | delete RETIRED" >&2
  exit 2
  ;;
esac
pod=$MANIFEST
[ -e "$pod" ] || pod=$ASIDE
[ -e "$pod" ] || fail "there is no $MANIFEST"
if [ -n "${RAFTCTL_MEMBER_NAME:-}" ]; then
  name=$(sed -nE "s/^[^#]*--name=([^]\"',[:space:]]+).*/\1/p" "$pod" | head -n 1)
  sh "$exchange" identify "$name" < "$pod" > /dev/null
fi

case $1 in
check)
  need_tools
  find_directories
  need_no_copy
  echo "raftctl: changes=$MANIFEST"
  if [ ! -e "$exchange" ]; then
    echo "raftctl: cannot-load=there is no $exchange: install it"
    df -Pk "$data" 2> /dev/null | awk 'NR == 2 { print "raftctl: free-kib=" $(NF - 2) }'
  elif [ "$data" != "?" ] && [ "$wal" != "?" ]; then
    sh "$exchange" check - "$data" "$wal"
  fi
  report
  ;;
stop)
  need_tools
  need_directories
  need_no_copy
  [ "$pod" = "$ASIDE" ] || mv "$MANIFEST" "$ASIDE"
  pod=$ASIDE
  echo "moved the manifest to $ASIDE"
  echo "waiting for etcd to exit (if this takes long, check that the kubelet runs)"
  # A crictl that is missing or fails ends this wait. The next one does not need it.
  while [ -n "$(timeout 5 crictl ps --quiet --name '^etcd$' 2> /dev/null || true)" ]; do
    sleep 1
  done
  # etcd holds this lock until it has ended.
  [ ! -e "$data/member/snap/db" ] || flock "$data/member/snap/db" true
  [ "${2:-}" = --quiet ] || report
  ;;
load | restore | delete)
  # etcd-data.sh looks at the lock itself: a repeated load must pass.
  [ "$1" = delete ] || [ "$pod" = "$ASIDE" ] || fail "$MANIFEST is in place: the member must be stopped first"
  need_directories
  need_no_copy
  exec sh "$exchange" "$1" "${2:-}" "$data" "$wal"
  ;;
wipe)
  need_stopped
  retired=${2:-retired-$(date -u +%Y%m%dT%H%M%SZ)}
  # What the member has stored under its new id must stay.
  if [ -n "${2:-}" ] && [ -e "$data/$retired" ] && ! was_started_without_joining; then
    echo "$data was emptied before"
    exit 0
  fi
  [ ! -e "$data/member" ] || [ ! -e "$data/$retired" ] || retired=$retired-$$
  [ -z "$wal" ] || retire "$wal" "$wal.$retired"
  retire "$data/member" "$data/$retired"
  [ -z "${2:-}" ] || [ ! -d "$data" ] || mkdir -p "$data/$retired"
  ;;
start)
  [ "$pod" = "$ASIDE" ] || exit 0
  need_directories
  # With a log, etcd ignores --initial-cluster. Without one, that option decides which cluster it is in.
  if ! has_log; then
    empty="the member has no data, and stays stopped"
    [ -n "${2:-}" ] || fail "$empty: rebuild it with raftctl rejoin-node"
    new=$ASIDE.new
    trap 'rm -f "$new"' EXIT
    cp -p "$ASIDE" "$new"
    # shellcheck disable=SC2016 # the inner shell expands it
    sum=$(timeout 20 sh -c 'read -r sum && cat > "$1" && echo "$sum"' - "$new") || sum=
    if [ "$sum  -" != "$(sha256sum < "$new")" ] || ! grep -qF -e "$2" "$new"; then
      fail "$empty: raftctl rejoin-node sends the manifest for joining on standard input, and it has not arrived"
    fi
    sync "$new"
    mv "$new" "$ASIDE"
  fi
  mv "$ASIDE" "$MANIFEST"
  ;;
esac
