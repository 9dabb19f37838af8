#!/bin/sh
# install_etcd.sh [FOLDER [SUITE]]: unpacks etcd, etcdctl and etcdutl of a Debian suite into FOLDER.
# By default that is etcd 3.5.16 of Debian 13 (trixie), in .tools/etcd-3.5, where the tests look for
# it. Nothing is installed, root is not needed, and the system's package lists stay as they are.
# Once it is there, nothing is done; where it cannot be had, its tests are skipped,
# or with REQUIRE_TOOLS=1 this script fails.
set -u
cd "$(dirname "$0")/.." || exit 1
folder=${1:-.tools/etcd-3.5}
suite=${2:-trixie}

[ ! -x "$folder/etcdutl" ] || exit 0
work=$(mktemp -d) || exit 1
trap 'rm -rf "$work"' EXIT

download() (
  # shellcheck disable=SC2016 # apt replaces it
  mirror=$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | grep -m1 '/debian/$') || exit 1
  cd "$work" && mkdir -p lists/partial parts || exit 1
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" > sources.list
  set -- -qq -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts="$work/parts" \
    -o Dir::State::Lists="$work/lists" -o Dir::Cache="$work" -o Acquire::Languages=none -o APT::Sandbox::User="$(id -un)"
  apt-get "$@" update && apt-get "$@" download "etcd-server/$suite" "etcd-client/$suite" || exit 1
  for package in etcd-*.deb; do dpkg-deb -x "$package" . || exit 1; done
  usr/bin/etcd --version
)

if download > "$work/log" 2>&1; then
  mkdir -p "$folder" && mv "$work/usr/bin/etcd" "$work/usr/bin/etcdctl" "$work/usr/bin/etcdutl" "$folder"
else
  tail -n 3 "$work/log" >&2
  echo "etcd of Debian $suite cannot be had here (it needs apt and a Debian mirror): it is left out" >&2
  [ "${REQUIRE_TOOLS:-}" != 1 ]
fi
