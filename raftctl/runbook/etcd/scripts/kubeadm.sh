#!/bin/sh
# Stops, empties and starts a member of etcd that the kubelet runs as a static pod, for:
# raftctl rejoin-node N. The driver kubeadm runs it on its own machine; to reach the others too:
#
#   [contexts.cp.nodes.1]
#   driver = "command"
#   stop = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member stop"
#   wipe = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member wipe"
#   start = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member start {initial_cluster}"
#   load = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member load {retired}"
#   restore = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member restore {retired}"
#
# The last two are for raftctl backup restore, and need etcd-data.sh beside this script.
set -eu
MANIFEST=${MANIFEST:-/etc/kubernetes/manifests/etcd.yaml}
ASIDE=${ASIDE:-/etc/kubernetes/etcd.yaml.stopped}

# Prints the directory of this machine that a manifest mounts for etcd's --data-dir.
data_dir_in() {
  awk '
    { gsub(/["\047\r]/, ""); sub(/ +#.*/, "") }
    /^ *- --data-dir=/ { data = $0; sub(/^[^=]*=/, "", data) }
    /^ *- --wal-dir=/ { has_wal = 1 }
    /^ *- / { item++; sub(/- /, "") }
    { value = $0; sub(/^[^:]*: */, "", value) }
    $1 == "name:" && !(item in name) { name[item] = value }
    $1 == "mountPath:" { sub(/\/$/, "", value); mount[item] = value }
    $1 == "subPath:" { below[item] = "/" value }
    $1 == "hostPath:" { is_host[item] = 1 }
    $1 == "path:" && (item in is_host) { host[item] = value }
    END {
      for (i in mount)
        if (index(data "/", mount[i] "/") == 1 && (!best || length(mount[i]) > length(mount[best]))) best = i
      for (i in host)
        if (best && !has_wal && name[i] == name[best]) print host[i] below[best] substr(data, length(mount[best]) + 1)
    }' "$1"
}

# Sets DATA_DIR from a manifest, unless it is given.
find_data_dir() {
  if [ ! -e "$1" ]; then
    echo "there is no $1: the member must be stopped first" >&2
    exit 1
  fi
  DATA_DIR=${DATA_DIR:-$(data_dir_in "$1")}
  if [ -z "$DATA_DIR" ]; then
    echo "$1 has a --wal-dir, or no hostPath for its --data-dir: set DATA_DIR, or adapt $0" >&2
    exit 1
  fi
}

case ${1:-} in
stop)
  if [ -e "$MANIFEST" ]; then
    find_data_dir "$MANIFEST" # fails while nothing is changed
    mv "$MANIFEST" "$ASIDE"
  elif [ ! -e "$ASIDE" ]; then
    echo "there is no $MANIFEST" >&2
    exit 1
  fi
  find_data_dir "$ASIDE"
  while command -v crictl > /dev/null; do
    running=$(crictl ps --quiet --name '^etcd$')
    [ -n "$running" ] || break
    sleep 1
  done
  # etcd holds this lock until it has ended.
  [ ! -e "$DATA_DIR/member/snap/db" ] || flock "$DATA_DIR/member/snap/db" true
  ;;
data-dir)
  [ -e "$MANIFEST" ] || MANIFEST=$ASIDE
  find_data_dir "$MANIFEST"
  echo "$DATA_DIR"
  ;;
load | restore)
  find_data_dir "$ASIDE"
  exec sh "$(dirname "$0")/etcd-data.sh" "$1" "${2:-}" "$DATA_DIR"
  ;;
wipe)
  find_data_dir "$ASIDE"
  retired=$DATA_DIR/retired-$(date -u +%Y%m%dT%H%M%SZ)
  if [ -e "$DATA_DIR/member" ]; then
    mv "$DATA_DIR/member" "$retired"
    echo "moved $DATA_DIR/member to $retired"
  else
    echo "there is no $DATA_DIR/member"
  fi
  ;;
start)
  if [ -e "$ASIDE" ]; then
    if [ -n "${2:-}" ]; then
      sed -i '/- --initial-cluster=/d; /- --initial-cluster-state=/d' "$ASIDE"
      sed -i "s|^\( *\)- etcd\$|&\n\1- --initial-cluster=$2\n\1- --initial-cluster-state=existing|" "$ASIDE"
    fi
    mv "$ASIDE" "$MANIFEST"
  fi
  ;;
*)
  echo "usage: $0 stop | wipe | start INITIAL-CLUSTER | load RETIRED | restore RETIRED" >&2
  exit 2
  ;;
esac
