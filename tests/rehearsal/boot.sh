#!/bin/sh
# boot.sh NAME IMAGE DIRECTORY: the first process of a host. It mounts the file systems, and becomes systemd.
set -eu
name=$1 image=$2 directory=$3

cd "$directory"
mkdir -p upper overlay-work merged
mount -t overlay -o "lowerdir=$image,upperdir=upper,workdir=overlay-work" overlay merged
cd merged
mount --mkdir -t ext4 -o loop "$directory/volume" var/lib/raft

echo "$name" >etc/hostname
echo "127.0.0.1 localhost $name" >etc/hosts
key=etc/ssh/ssh_host_ed25519_key
[ -e $key ] || chroot . ssh-keygen -q -t ed25519 -N '' -f $key

# The kernel is shared, so a host can change neither its settings nor its clock, and sees none of its disks.
mount -t proc proc proc
mount -o bind,ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev/
mkdir dev/pts dev/shm run/outside
mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
ln -s pts/ptmx dev/ptmx
cat proc/sys/kernel/random/uuid >run/boot_id
mount -o bind,ro run/boot_id proc/sys/kernel/random/boot_id

pivot_root . run/outside
umount --lazy /run/outside
mount --make-rshared /
export container=rehearsal
exec setpriv --bounding-set -sys_time,-sys_module,-sys_rawio,-syslog,-audit_control /lib/systemd/systemd
