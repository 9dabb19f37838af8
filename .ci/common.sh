# shellcheck shell=bash
# What .ci/run and .ci/full share. Both run without a terminal, on Debian 12 with Python 3.15 and Node.js 26, as root,
# and install every other tool that they need.
# A check that cannot run fails there, where `make test` alone would skip it.
set -euo pipefail
export CI=true REQUIRE_TOOLS=1
exec </dev/null

# In a container job, root works in a clone of another user, which git refuses by default. The exception is in a
# file of its own, because the tests have another HOME, and `git clone` drops settings that are in the environment.
GIT_CONFIG_GLOBAL=$(mktemp)
export GIT_CONFIG_GLOBAL
trap 'rm -f "$GIT_CONFIG_GLOBAL"' EXIT
printf '[safe]\ndirectory = "%s"\n' "$(pwd -P)" "$(pwd -P)/.git" >"$GIT_CONFIG_GLOBAL"
chmod a+r "$GIT_CONFIG_GLOBAL"

section() {
    printf '\n== %s (after %d:%02d)\n' "$*" $((SECONDS / 60)) $((SECONDS % 60))
}

fail() {
    printf 'error: %s\n' "$1" >&2
    exit 1
}

step() {
    section "$@"
    "$@"
}

missing_packages() {
    local row
    for row; do
        command -v "${row%% *}" >/dev/null || [ -e "${row%% *}" ] || printf '%s ' "${row#* }"
    done
}

# from_debian ROW…: each row names a program or a file, and the package that has it.
from_debian() {
    local missing
    read -ra missing <<<"$(missing_packages "$@")"
    [ "${#missing[@]}" -gt 0 ] || return 0
    [ "$(id -u)" = 0 ] || fail "run this script as root, or first: sudo apt-get install ${missing[*]}"
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
    # Debian starts the nginx that it installs, on port 80. The tests start their own, and one that was there before stays.
    if [[ " ${missing[*]} " = *" nginx-light "* ]]; then
        update-rc.d nginx disable
        service nginx stop
    fi
    [ -z "$(missing_packages "$@")" ] || fail "these packages are still missing: $(missing_packages "$@")"
}

install_tools() {
    from_debian "make make" "git git" "curl curl" "jq jq" "gcc gcc" \
        "java default-jre-headless" "javac default-jdk-headless" \
        "strace strace" "zsh zsh" "mount mount" "nginx nginx-light" "haproxy haproxy" \
        "etcd etcd-server" "etcdctl etcd-client" "mkfs.ext4 e2fsprogs" "mkfs.xfs xfsprogs" \
        "mkfs.btrfs btrfs-progs" "shellcheck shellcheck" "systemd-analyze systemd" "groff groff-base"
    make .tools/tools-installed
    sh scripts/install_etcd.sh
}
