#!/bin/sh
# Stops, empties and starts a member of etcd in a container, for: raftctl rejoin-node N
#
#   [contexts.cp.nodes.1]
#   driver = "command"
#   check = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member check"
#   stop = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member stop"
#   wipe = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member wipe"
#   start = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member start {initial_cluster}"
#   load = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member load {retired}"
#   restore = "ssh root@10.0.0.1 /usr/local/sbin/etcd-member restore {retired}"
#
# The last two are for raftctl backup restore, and need etcd-data.sh beside this script.
#
# A new member list needs a new container. OPTIONS_FILE has its image and its options, and those of
# etcd:
#   IMAGE=quay.io/coreos/etcd:v3.5.26
#   RUN_OPTIONS="--network host --restart unless-stopped"
#   ETCD_OPTIONS="--name cp1 --listen-client-urls … --advertise-client-urls … --listen-peer-urls … --initial-advertise-peer-urls …"
set -eu
CONTAINER=${CONTAINER:-etcd}
DATA_DIR=${DATA_DIR:-/var/lib/etcd}
OPTIONS_FILE=${OPTIONS_FILE:-/etc/etcd-member}

case ${1:-} in
check)
  docker version > /dev/null
  # shellcheck source=/dev/null
  . "$OPTIONS_FILE"
  : "${IMAGE:?}" "${RUN_OPTIONS?}"
  case ${ETCD_OPTIONS:?} in *-wal-dir* | *-data-dir* | *-config-file*)
    echo "ETCD_OPTIONS in $OPTIONS_FILE must not have --wal-dir, --data-dir or --config-file" >&2
    exit 1
    ;;
  esac
  exchange=$(dirname "$0")/etcd-data.sh
  [ ! -e "$exchange" ] || exec sh "$exchange" check - "$DATA_DIR"
  echo "raftctl: cannot-load=there is no $exchange"
  ;;
stop)
  if docker inspect "$CONTAINER" > /dev/null 2>&1; then
    docker stop "$CONTAINER"
  fi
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
load | restore) exec sh "$(dirname "$0")/etcd-data.sh" "$1" "${2:-}" "$DATA_DIR" ;;
start)
  if [ -z "${2:-}" ]; then
    exec docker start "$CONTAINER"
  fi
  # shellcheck source=/dev/null
  . "$OPTIONS_FILE"
  docker rm --force "$CONTAINER" > /dev/null 2>&1 || true
  # shellcheck disable=SC2086 # the options are several words
  docker run --detach --name "$CONTAINER" --volume "$DATA_DIR:/data" $RUN_OPTIONS "$IMAGE" \
    etcd --data-dir /data $ETCD_OPTIONS --initial-cluster "$2" --initial-cluster-state existing
  ;;
*)
  echo "usage: $0 check | stop | wipe | start INITIAL-CLUSTER | load RETIRED | restore RETIRED" >&2
  exit 2
  ;;
esac
