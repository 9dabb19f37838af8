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
# With them, each start makes a new container, so a restart applies a new image. Without them, a restart starts the
# existing container again.
set -eu
OPTIONS_FILE=${OPTIONS_FILE:-/etc/etcd-member}
# shellcheck source=/dev/null
[ ! -e "$OPTIONS_FILE" ] || . "$OPTIONS_FILE"
CONTAINER=${CONTAINER:-etcd}
DATA_DIR=${DATA_DIR:-/var/lib/etcd}
exchange=$(dirname "$0")/etcd-data.sh

fail() {
  echo "$1" >&2
  exit 1
}

# Prints a template's text for the existing container.
inspect() {
  docker inspect --format "$1" "$CONTAINER"
}

options=$(echo " ${ETCD_OPTIONS:-}" | tr '\n\t' '  ')

# The reasons why DATA_DIR may not be the member's data, and why no new container can be made.
unknown=
case $options in *-wal-dir* | *-data-dir* | *-config-file*)
  unknown="ETCD_OPTIONS in $OPTIONS_FILE must not have --wal-dir, --data-dir or --config-file"
  ;;
esac
[ -n "${IMAGE:+${RUN_OPTIONS+${ETCD_OPTIONS:-}}}" ] || unknown="$OPTIONS_FILE must set IMAGE, RUN_OPTIONS and ETCD_OPTIONS"
fixed=$unknown
case $options in *--discovery*) fixed="ETCD_OPTIONS has an option for discovery" ;; esac

if [ -e "$exchange" ] || [ -n "${RAFTCTL_MEMBER_NAME:-}" ]; then
  case $options in *[!\ ]*) ;; *) options=$(inspect '{{range .Args}} {{.}}{{end}}{{range .Config.Env}} {{.}}{{end}}') ;; esac
  name=$(echo "$options" | sed -nE 's/.* (--?name[= ]+|ETCD_NAME=)([^ ]+).*/\2/p')
  echo "$options" | sh "$exchange" identify "$name"
fi

# A member whose container cannot be made again must keep it.
need_container() {
  [ -z "$fixed" ] || [ "$(inspect '{{.HostConfig.AutoRemove}}')" != true ] || fail "a stop would remove $CONTAINER, and $fixed"
  [ -z "$fixed" ] || echo "raftctl: cannot-join=$fixed"
  [ -z "$unknown" ] || echo "raftctl: cannot-load=$unknown"
}

case ${1:-} in
wipe | load | restore | delete) [ -z "$unknown" ] || fail "$unknown" ;;
esac
case ${1:-} in
check)
  docker version > /dev/null
  [ -z "$fixed" ] || docker inspect "$CONTAINER" > /dev/null
  need_container
  [ -z "$unknown" ] || exit 0
  [ ! -e "$exchange" ] || exec sh "$exchange" check - "$DATA_DIR"
  echo "raftctl: cannot-load=there is no $exchange: install it"
  df -Pk "$DATA_DIR" 2> /dev/null | awk 'NR == 2 { print "raftctl: free-kib=" $(NF - 2) }'
  ;;
stop)
  if docker inspect "$CONTAINER" > /dev/null 2>&1; then
    need_container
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
load | restore | delete) exec sh "$exchange" "$1" "${2:-}" "$DATA_DIR" ;;
start)
  if [ -z "${2:-}" ] || [ -n "$fixed" ]; then
    exec docker start "$CONTAINER"
  fi
  docker rm --force "$CONTAINER" > /dev/null 2>&1 || true
  # shellcheck disable=SC2086 # the options are several words
  docker run --detach --name "$CONTAINER" --volume "$DATA_DIR:/data" $RUN_OPTIONS "$IMAGE" \
    etcd --data-dir /data $ETCD_OPTIONS --initial-cluster "$2" --initial-cluster-state existing
  ;;
*)
  echo "usage: $0 check | stop | wipe | start INITIAL-CLUSTER | load RETIRED | restore RETIRED | delete RETIRED" >&2
  exit 2
  ;;
esac
