# shellcheck shell=sh
# What control.sh and worker.sh begin with.
set -eu

# service NAME COMMAND [SETTING…]: starts a service now, and with each later boot.
service() {
    name=$1 command=$2
    shift 2
    printf '%s\n' '[Install]' WantedBy=multi-user.target '[Service]' "ExecStart=$command" Restart=always RestartSec=2 "$@" \
        >"/etc/systemd/system/lab-$name.service"
    systemctl enable --quiet --now "lab-$name"
}
