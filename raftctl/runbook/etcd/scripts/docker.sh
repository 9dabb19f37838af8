#!/bin/sh
# Stops, empties and starts a member of etcd in a container, for: raftctl rejoin-node N
#
# The driver ssh sends this script by itself. For the driver command, install it with etcd-data.sh beside it, as
# docs/etcd-reference.md shows. With RAFTCTL_MEMBER_NAME, every verb refuses on the machine of another member.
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
exchange=$(dirname "$0")/etcd-data.sh

fail() {
  echo "$1" >&2
  exit 1
}

if { [ -e "$exchange" ] && [ -e "$OPTIONS_FILE" ]; } || [ -n "${RAFTCTL_MEMBER_NAME:-}" ]; then
  # shellcheck source=/dev/null
  options=$(. "$OPTIONS_FILE" && echo " ${ETCD_OPTIONS:-}" | tr '\n\t' '  ')
  echo "$options" | sh "$exchange" identify "$(echo "$options" | sed -nE 's/.* --?name[= ]+([^ ]+).*/\1/p')"
fi

case ${1:-} in
check)
  docker version > /dev/null
  # shellcheck source=/dev/null
  . "$OPTIONS_FILE"
  : "${IMAGE:?}" "${RUN_OPTIONS?}"
  case ${ETCD_OPTIONS:?} in *-wal-dir* | *-data-dir* | *-config-file*)
    fail "ETCD_OPTIONS in $OPTIONS_FILE must not have --wal-dir, --data-dir or --config-file"
    ;;
  esac
  case $ETCD_OPTIONS in *--discovery*) echo "raftctl: cannot-join=ETCD_OPTIONS has an option for discovery" ;; esac
  [ ! -e "$exchange" ] || exec sh "$exchange" check - "$DATA_DIR"
  echo "raftctl: cannot-load=there is no $exchange"
  df -Pk "$DATA_DIR" 2> /dev/null | awk 'NR == 2 { print "raftctl: free-kib=" $(NF - 2) }'
  ;;
stop)
  if docker inspect "$CONTAINER" > /dev/null 2>&1; then
    docker stop "$CONTAINER"
  fi
  ;;
wipe)
  if [ -e "$DATA_DIR/member/snap/db" ] && command -v flock > /dev/null; then
    flock --wait 2 "$DATA_DIR/member/snap/db" true || fail "etcd is running on $DATA_DIR"
  fi
  retired=$DATA_DIR/retired-$(date -u +%Y%m%dT%H%M%SZ)
  if [ -e "$DATA_DIR/member" ]; then
    mv "$DATA_DIR/member" "$retired"
    echo "moved $DATA_DIR/member to $retired"
  else
    echo "there is no $DATA_DIR/member"
  fi
  ;;
load | restore) exec sh "$exchange" "$1" "${2:-}" "$DATA_DIR" ;;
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
