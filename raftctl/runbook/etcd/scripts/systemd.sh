#!/bin/sh
# Stops, empties and starts a member of etcd that systemd runs, for: raftctl rejoin-node N
#
# The driver ssh sends this script by itself. For the driver command, install it with etcd-data.sh beside it, as
# docs/etcd-reference.md shows. With RAFTCTL_MEMBER_NAME, every verb refuses on the machine of another member.
#
# The unit must read its options from ENV_FILE, and must not have --initial-cluster or
# --initial-cluster-state on its command line: etcd ends if an option is given as a flag and as a
# variable. With --config-file, etcd reads that file only.
# If --data-dir or --wal-dir are on the command line, set DATA_DIR and WAL_DIR here.
set -eu
UNIT=${UNIT:-etcd}
ENV_FILE=${ENV_FILE:-/etc/default/etcd}
exchange=$(dirname "$0")/etcd-data.sh

# Prints a variable of the unit; the file has precedence.
variable() {
  {
    property Environment | tr ' ' '\n'
    [ ! -e "$ENV_FILE" ] || cat "$ENV_FILE"
  } | sed -n "s/[[:space:]]*\$//; s/^[[:space:]]*$1 *= *//p" | tail -n 1 | tr -d "\"'"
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

# Succeeds if etcd would refuse or ignore ETCD_INITIAL_CLUSTER.
has_other_list() {
  for option in DISCOVERY DISCOVERY_SRV DISCOVERY_ENDPOINTS CONFIG_FILE; do
    [ -z "$(variable "ETCD_$option")" ] || return 0
  done
  echo "$unit" | grep -qE -e ' --?discovery(-srv|-endpoints)?[ =]'
}

property() {
  systemctl show --property="$1" --value "$UNIT"
}

# Reports a directory that the unit's user can neither write nor create, as on a new volume: check_access DIRECTORY...
# A unit that prepares its directories, or that has more rights than its user, is not judged.
check_access() {
  user=$(property User) group=$(property Group)
  [ -n "$user" ] || return 0
  [ -z "$(property ExecStartPre,StateDirectory,SupplementaryGroups,AmbientCapabilities)" ] || return 0
  for folder; do
    nearest=$folder
    while [ ! -e "$nearest" ]; do nearest=$(dirname "$nearest"); done
    # shellcheck disable=SC2016
    runuser -u "$user" ${group:+-g "$group"} -- sh -c '[ -w "$1" ] || echo "$2"' sh "$nearest" \
      "raftctl: cannot-write=the user $user cannot write to $folder" 2> /dev/null || true
  done
}

unit=$(systemctl show --property=LoadState,ExecStart,EnvironmentFiles "$UNIT")
unit="$unit $(variable DAEMON_ARGS)" # Debian's unit adds it to its command line
case $unit in *LoadState=not-found*) fail "systemd has no unit $UNIT on this machine: set UNIT" ;; esac
if [ -e "$exchange" ] || [ -n "${RAFTCTL_MEMBER_NAME:-}" ]; then
  urls="advertise-peer-urls=$(variable ETCD_INITIAL_ADVERTISE_PEER_URLS),$(variable ETCD_ADVERTISE_CLIENT_URLS)"
  echo "$unit $urls" | sh "$exchange" identify "$(variable ETCD_NAME)"
fi

case ${1:-} in
check)
  case $unit in
  *LoadState=masked*) fail "systemd cannot start $UNIT: set UNIT" ;;
  *-initial-cluster[\ =]* | *-initial-cluster-state* | *-config-file*) fail "$UNIT has options on its command line that must be in $ENV_FILE" ;;
  esac
  case $unit in *-data-dir*) [ -n "${DATA_DIR:-}" ] || fail "$UNIT has --data-dir on its command line: set DATA_DIR" ;; esac
  case $unit in *-wal-dir*) [ -n "${WAL_DIR:-}" ] || fail "$UNIT has --wal-dir on its command line: set WAL_DIR" ;; esac
  case $unit in *"$ENV_FILE"*) ;; *LoadState=*) fail "$UNIT does not read $ENV_FILE: set ENV_FILE" ;; esac
  [ -w "$ENV_FILE" ] || fail "$ENV_FILE cannot be changed: run this as root"
  find_directories
  case $(variable ETCD_FORCE_NEW_CLUSTER) in [1tT]*) fail "$UNIT would start as a cluster of its own: remove ETCD_FORCE_NEW_CLUSTER" ;; esac
  check_access "$data" ${wal:+"$(dirname "$wal")"}
  ! has_other_list || echo "raftctl: cannot-join=$UNIT takes its members from discovery or from ETCD_CONFIG_FILE"
  [ ! -e "$exchange" ] || exec sh "$exchange" check - "$data" "$wal"
  echo "raftctl: cannot-load=there is no $exchange"
  df -Pk "$data" 2> /dev/null | awk 'NR == 2 { print "raftctl: free-kib=" $(NF - 2) }'
  ;;
stop) systemctl stop "$UNIT" ;;
wipe)
  now=$(date -u +%Y%m%dT%H%M%SZ)
  find_directories
  if [ -e "$data/member/snap/db" ] && command -v flock > /dev/null; then
    flock --wait 2 "$data/member/snap/db" true || fail "etcd is running on $data"
  fi
  if [ -n "$wal" ]; then
    retire "$wal" "$wal.retired-$now"
  fi
  retire "$data/member" "$data/retired-$now"
  ;;
load | restore)
  find_directories
  exec sh "$exchange" "$1" "${2:-}" "$data" "$wal"
  ;;
start)
  if [ -n "${2:-}" ] && ! has_other_list; then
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
