#!/bin/sh
# Stops, empties and starts a member of etcd that systemd runs, for: raftctl rejoin-node N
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
# The unit must read its options from ENV_FILE, and must not have --initial-cluster or
# --initial-cluster-state on its command line: etcd ends if an option is given as a flag and as a
# variable. With --config-file, etcd reads that file only.
# If --data-dir or --wal-dir are on the command line, set DATA_DIR and WAL_DIR here.
set -eu
UNIT=${UNIT:-etcd}
ENV_FILE=${ENV_FILE:-/etc/default/etcd}

# Prints a variable of the unit; the file has precedence.
variable() {
  {
    systemctl show --property=Environment --value "$UNIT" | tr ' ' '\n'
    cat "$ENV_FILE"
  } | sed -n "s/^$1=//p" | tail -n 1 | tr -d "\"'"
}

# Moves a directory away, if it is there: retire FROM TO
retire() {
  if [ -e "$1" ]; then
    mv "$1" "$2"
    echo "moved $1 to $2"
  else
    echo "there is no $1"
  fi
}

# Sets data and wal.
find_directories() {
  data=${DATA_DIR:-$(variable ETCD_DATA_DIR)}
  if [ -z "$data" ]; then
    data=/var/lib/etcd
    set -- "$data"/retired-*
    if [ ! -e "$data/member" ] && [ ! -e "$1" ]; then
      echo "$UNIT has no ETCD_DATA_DIR, and there is no $data/member: set DATA_DIR" >&2
      exit 1
    fi
  fi
  wal=${WAL_DIR:-$(variable ETCD_WAL_DIR)}
}

fail() {
  echo "$1" >&2
  exit 1
}

case ${1:-} in
check)
  unit=$(systemctl show --property=LoadState,ExecStart,EnvironmentFiles "$UNIT")
  case $unit in
  *LoadState=not-found* | *LoadState=masked*) fail "systemd cannot start $UNIT: set UNIT" ;;
  *-initial-cluster[\ =]* | *-initial-cluster-state* | *-config-file*) fail "$UNIT has options on its command line that must be in $ENV_FILE" ;;
  esac
  case $unit in *-data-dir*) [ -n "${DATA_DIR:-}" ] || fail "$UNIT has --data-dir on its command line: set DATA_DIR" ;; esac
  case $unit in *-wal-dir*) [ -n "${WAL_DIR:-}" ] || fail "$UNIT has --wal-dir on its command line: set WAL_DIR" ;; esac
  case $unit in *"$ENV_FILE"*) ;; *LoadState=*) fail "$UNIT does not read $ENV_FILE: set ENV_FILE" ;; esac
  [ -w "$ENV_FILE" ] || fail "$ENV_FILE cannot be changed: run this as root"
  find_directories
  exchange=$(dirname "$0")/etcd-data.sh
  [ ! -e "$exchange" ] || exec sh "$exchange" check - "$data" "$wal"
  echo "raftctl: cannot-load=there is no $exchange"
  ;;
stop) systemctl stop "$UNIT" ;;
wipe)
  now=$(date -u +%Y%m%dT%H%M%SZ)
  find_directories
  if [ -n "$wal" ]; then
    retire "$wal" "$wal.retired-$now"
  fi
  retire "$data/member" "$data/retired-$now"
  ;;
load | restore)
  find_directories
  exec sh "$(dirname "$0")/etcd-data.sh" "$1" "${2:-}" "$data" "$wal"
  ;;
start)
  if [ -n "${2:-}" ]; then
    new=$(mktemp "$ENV_FILE.XXXXXX")
    awk '!/^[ \t]*ETCD_INITIAL_CLUSTER(_STATE)?[ \t]*=/' "$ENV_FILE" > "$new" # it ends the last line too
    printf 'ETCD_INITIAL_CLUSTER="%s"\nETCD_INITIAL_CLUSTER_STATE="existing"\n' "$2" >> "$new"
    chmod --reference="$ENV_FILE" "$new"
    chown --reference="$ENV_FILE" "$new"
    mv "$new" "$ENV_FILE"
  fi
  systemctl reset-failed "$UNIT" || true # one that kept crashing is not started otherwise
  systemctl start --no-block "$UNIT"
  ;;
*)
  echo "usage: $0 check | stop | wipe | start INITIAL-CLUSTER | load RETIRED | restore RETIRED" >&2
  exit 2
  ;;
esac
