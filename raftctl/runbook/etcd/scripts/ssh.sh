#!/bin/sh
# Runs one verb for the driver ssh, with the script that fits this machine. It leaves no file behind.
#
#   ssh.sh [FILE-NAME TEXT]... -- VERB [ARGUMENT]
#
# The scripts arrive as arguments, because standard input carries a manifest or the restored data.
# OPTIONS_FILE is optional, and may set the variables of the scripts.
set -eu
export OPTIONS_FILE="${OPTIONS_FILE:-/etc/etcd-member}"
if [ -e "$OPTIONS_FILE" ]; then
  set -a
  # shellcheck source=/dev/null
  . "$OPTIONS_FILE"
  set +a
fi

scripts=$(mktemp -d -p /run 2> /dev/null || mktemp -d) # /run has room even if the disk is full
trap 'rm -r "$scripts"' EXIT
trap 'exit 1' HUP INT PIPE TERM
while [ "$1" != -- ]; do
  printf %s "$2" > "$scripts/$1"
  shift 2
done
shift

if [ -n "${IMAGE:-}${CONTAINER:-}" ]; then
  manager=docker
elif [ -n "${UNIT:-}" ]; then
  manager=systemd
elif [ -e "${MANIFEST:-/etc/kubernetes/manifests/etcd.yaml}" ] || [ -e "${ASIDE:-/etc/kubernetes/etcd.yaml.stopped}" ]; then
  manager=kubeadm
else
  manager=systemd
fi
sh "$scripts/$manager.sh" "$@"
