#!/bin/sh
# Stops, empties and starts a member of etcd that the kubelet runs as a static pod, for:
# raftctl rejoin-node N
#
#   [contexts.cp.nodes.1]
#   driver = "command"
#   stop = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member stop"
#   wipe = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member wipe"
#   start = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member start {initial_cluster}"
set -eu
MANIFEST=${MANIFEST:-/etc/kubernetes/manifests/etcd.yaml}
ASIDE=${ASIDE:-/etc/kubernetes/etcd.yaml.stopped}
DATA_DIR=${DATA_DIR:-/var/lib/etcd}

case ${1:-} in
stop)
  if [ -e "$MANIFEST" ]; then
    mv "$MANIFEST" "$ASIDE"
  elif [ ! -e "$ASIDE" ]; then
    echo "there is no $MANIFEST" >&2
    exit 1
  fi
  running=$(crictl ps --quiet --name '^etcd$')
  while [ -n "$running" ]; do
    sleep 1
    running=$(crictl ps --quiet --name '^etcd$')
  done
  ;;
wipe)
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
  echo "usage: $0 stop | wipe | start INITIAL-CLUSTER" >&2
  exit 2
  ;;
esac
