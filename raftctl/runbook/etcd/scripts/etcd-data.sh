#!/bin/sh
# What the scripts for members of etcd share: it identifies a member, checks its disk, and exchanges its data.
#
#   etcd-data.sh identify NAME < OPTIONS                     fails if RAFTCTL_MEMBER_NAME and _URL mean another member
#   etcd-data.sh check - DATA-DIR [WAL-DIR]                  changes nothing, and reports to raftctl
#   etcd-data.sh load RETIRED DATA-DIR [WAL-DIR] < ARCHIVE   renames `member` to RETIRED, and unpacks the new one
#   etcd-data.sh restore RETIRED DATA-DIR [WAL-DIR]          undoes that, unless the new data has served
#   etcd-data.sh delete RETIRED DATA-DIR [WAL-DIR]           deletes old data, while etcd runs with its present data
#
# A repeated load changes nothing: by then the member may have voted.
set -eu

# The peer URL decides, because a snapshot may lack the names. The cluster may list another peer URL than the
# options do, so the name is enough on the right host. A value with a variable in it is unknown.
if [ "${1:-}" = identify ]; then
  name=${2:-} meant=${RAFTCTL_MEMBER_NAME:-} url=${RAFTCTL_MEMBER_URL:-}
  urls=$(grep -v '^ *#' | tr '\r\n' '  ' | grep -aoiE "advertise.(peer|client).urls[^/]{1,40}//[^\"' ]+" |
    grep -aoE '[a-z]+://[^,]+' | grep -vF '$' | paste -sd , -)
  host=${url#*//}
  host=${host:+${host%:*}:}
  is_meant=no
  if [ -z "$meant" ] || [ "$name" = "$meant" ]; then
    case $urls in "" | *"//$host"*) is_meant=yes ;; esac
  fi
  case ,$urls, in *",${url:-none},"*) is_meant=yes ;; esac
  if [ $is_meant = no ]; then
    [ -n "$name$urls" ] || {
      echo "etcd's options on this machine show no name and no URL, so it may not be $meant" >&2
      exit 1
    }
    echo "this machine has ${name:-an unknown member}${urls:+ at $urls}, not $meant${url:+ at $url}" >&2
    exit 1
  fi
  [ -z "$name" ] || echo "raftctl: name=$name"
  [ -z "$urls" ] || echo "raftctl: urls=$urls"
  exit 0
fi

usage="usage: $0 check | load | restore | delete RETIRED DATA-DIR [WAL-DIR]"
verb=${1:?$usage} retired=${2:?$usage} data=${3:?$usage} wal=${4:-}

# Renames what is there, and never onto something else: move FROM TO
move() {
  if [ -e "$1" ] && [ ! -e "$2" ]; then
    mv "$1" "$2"
    echo "moved $1 to $2"
  fi
}

check_stopped() {
  if [ -e "$data/member/snap/db" ] && ! flock --nonblock "$data/member/snap/db" true; then
    echo "etcd is running on $data: stop it first" >&2
    exit 1
  fi
}

# Succeeds only if etcd is seen to hold the lock of a directory, and so not if flock is missing: is_in_use DIRECTORY
is_in_use() {
  status=0
  [ ! -e "$1/snap/db" ] || flock --nonblock "$1/snap/db" true || status=$?
  [ $status = 1 ]
}

# Prints the nearest directory that exists.
nearest() {
  if [ -e "$1" ]; then echo "$1"; else nearest "$(dirname "$1")"; fi
}

# Reports why the data cannot be moved. A restart does not need that.
report_fixed() {
  printf 'raftctl: %s=%s\n' cannot-load "$1" cannot-join "$1"
}

# Succeeds for a directory that a wipe, a load, a restore or a delete has left: is_retired NAME
is_retired() {
  case ${1#deleting-} in
  retired-*[!0-9TZ-]* | undone-*[!0-9TZ-]*) false ;;
  retired-* | undone-*) [ -d "$data/$1" ] && [ ! -L "$data/$1" ] ;;
  *) false ;;
  esac
}

# Prints NAME:KIB for each such directory. The size includes the log that was kept apart.
list_retired() {
  for path in "$data"/*; do
    name=${path##*/}
    is_retired "$name" || continue
    du -sk "$path" ${wal:+"$wal.${name#deleting-}"} 2> /dev/null | awk -v name="$name" '
      { kib += $1 } END { printf "%s:%d ", name, kib }'
  done
}

# Succeeds if the present data has been part of a cluster with a leader, and so may hold writes. A loaded log is one
# file, whose only URLs are those of the peers. A member announces its client URLs through the log before it serves.
has_served() {
  log=${wal:-$data/member/wal}
  first=$log/0000000000000000-0000000000000000.wal
  [ -e "$data/member" ] || return 1
  for file in "$log"/*.wal; do
    [ ! -e "$file" ] || [ "$file" = "$first" ] || return 0
  done
  [ -r "$first" ] && LC_ALL=C tr -cs '[:graph:]' '\n' < "$first" | LC_ALL=C grep -F :// | grep -qvF '"peerURLs":['
}

report_data() {
  echo "raftctl: retired=$(list_retired)"
  ! has_served || echo "raftctl: served=yes"
}

wal=${wal%/}
[ "$wal" != "${data%/}/member/wal" ] || wal=
if [ "$verb" = check ]; then
  for folder in "$data" ${wal:+"$(dirname "$wal")"}; do
    if [ ! -w "$(nearest "$folder")" ]; then
      report_fixed "$folder cannot be changed by $(id -un)"
    fi
  done
  if [ -n "$wal" ] && mountpoint -q "$wal"; then
    report_fixed "$wal is a mount point, so it cannot be renamed: use a directory below it for --wal-dir"
  fi
  for tool in tar flock; do
    command -v "$tool" > /dev/null || echo "raftctl: cannot-load=there is no $tool: install it"
  done
  df -Pk "$(nearest "$data")" | awk 'NR == 2 { print "raftctl: free-kib=" $(NF - 2) }'
  [ -z "$wal" ] || df -Pk "$(nearest "$wal")" | awk 'NR == 2 { print "raftctl: wal-free-kib=" $(NF - 2) }'
  [ ! -r "$data" ] || [ ! -x "$data" ] || report_data
  exit 0
fi

if [ "$verb" = delete ]; then
  if ! is_in_use "$data/member" || is_in_use "$data/$retired"; then # `member` may be a link to it
    echo "etcd is not known to run on $data without $retired, which may still be needed" >&2
    exit 1
  fi
  doomed=deleting-${retired#deleting-} # a part of the data must not pass for all of it
  ! is_retired "$retired" || move "$data/$retired" "$data/$doomed"
  if is_retired "$doomed"; then
    sync "$data"
    rm -rf ${wal:+"$wal.${doomed#deleting-}"} "${data:?}/$doomed"
  fi
  if [ -e "$data/$retired" ]; then
    echo "$data/$retired was not deleted" >&2
    exit 1
  fi
  exit 0
fi

# Makes a lost directory for the user that owns its parent: etcd may not run as root.
make_directory() {
  if [ ! -e "$1" ]; then
    make_directory "$(dirname "$1")"
    mkdir -m "${2:-755}" "$1"
    chown --reference="$(dirname "$1")" "$1"
  fi
}

umask 077
new=$data/incoming
[ "$verb" = load ] || [ -e "$data" ] || exit 0
make_directory "$data" 700
exec 9< "$data"
flock 9 # that of an interrupted run may still be at work

case $verb in
load)
  if [ -e "$data/$retired" ] && [ -e "$data/member" ]; then
    echo "$data has the restored data already"
    exit 0
  fi
  check_stopped
  if [ ! -e "$data/$retired" ] || [ ! -e "$new" ]; then # else it was interrupted after unpacking
    rm -rf "$new"
    mkdir -p "$new"
    tar -x -f - -C "$new" member || {
      status=$?
      rm -rf "$new" # it may have filled the disk
      exit "$status"
    }
    chown -R --reference="$data" "$new"
    [ -z "$wal" ] || move "$wal" "$wal.$retired"
    move "$data/member" "$data/$retired"
    mkdir -p "$data/$retired" # empty if the data was lost
  fi
  [ -z "$wal" ] || move "$new/member/wal" "$wal"
  mv "$new/member" "$data/member"
  rmdir "$new"
  sync "$data" "$data"/member/*/*
  ;;
restore)
  rm -rf "$new"
  if [ -e "$data/$retired" ]; then
    check_stopped
    if has_served; then
      report_data
      echo "the restored data in $data may hold new writes, so it stays, and the rollback must not go on" >&2
      echo "resume the run; if it has ended, start the members with restored data, and run raftctl doctor" >&2
      exit 1
    fi
    undone=undone-${retired#retired-}
    [ -z "$wal" ] || move "$wal" "$wal.$undone"
    move "$data/member" "$data/$undone"
  fi
  [ -z "$wal" ] || move "$wal.$retired" "$wal"
  rmdir "$data/$retired" 2> /dev/null || move "$data/$retired" "$data/member"
  ;;
*)
  echo "$usage" >&2
  exit 2
  ;;
esac
