#!/bin/sh
# Runs inside a new Debian system, and turns it into the image of the hosts.
set -eu

useradd --create-home --shell /bin/bash op
echo 'op ALL=(ALL:ALL) NOPASSWD: ALL' >/etc/sudoers.d/op
install -d -m 700 ~op/.ssh
ssh-keygen -q -t ed25519 -N '' -C rehearsal -f ~op/.ssh/id_ed25519
cp ~op/.ssh/id_ed25519.pub ~op/.ssh/authorized_keys
chown -R op: ~op

systemctl disable etcd cron haproxy # the events that need them start them

# Each host makes its own identity when it first boots.
rm -f /etc/ssh/ssh_host_* /var/lib/dbus/machine-id /var/cache/apt/archives/*.deb
truncate --size 0 /etc/machine-id /etc/resolv.conf
echo 'HostKey /etc/ssh/ssh_host_ed25519_key' >/etc/ssh/sshd_config.d/rehearsal.conf

# These units would act on the shared kernel, or need a console or the internet.
for unit in systemd-sysctl.service systemd-binfmt.service proc-sys-fs-binfmt_misc.automount systemd-pstore.service \
    systemd-modules-load.service systemd-remount-fs.service systemd-journald-audit.socket dev-hugepages.mount \
    sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount sys-fs-fuse-connections.mount \
    fstrim.timer e2scrub_all.timer e2scrub_reap.service \
    getty.target console-getty.service apt-daily.timer apt-daily-upgrade.timer; do
    ln -sf /dev/null "/etc/systemd/system/$unit"
done
