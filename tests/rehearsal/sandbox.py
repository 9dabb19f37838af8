"""Confines a rehearsal, so that nothing of it stays on this machine.

The rehearsal is the first process of new PID, mount and network namespaces. However it ends, the kernel then
removes its processes, mounts, loop devices and network. That leaves one directory and one cgroup, which are
removed after each run, and before each run in case the last one was killed.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.rehearsal.programs import Failure, attempt, require, run, wait_until

CACHE: Final = Path("/var/cache", os.environ.get("REHEARSAL_NAME", "raftctl-rehearsal"))
"""Rehearsals with different names share no directory, lock or cgroup, so they can run side by side."""
SCRATCH: Final = CACHE / "run"
HOSTS: Final = SCRATCH / "hosts"
CONFINED: Final = ("setpriv", "--pdeathsig", "KILL", "unshare", "--pid", "--kill-child", "--mount-proc")
"""Before a command: its processes and mounts end when the caller does."""
FREE_GB_MIN: Final = 6
DEBIAN_PACKAGES: Final = {
    "debootstrap": "debootstrap",
    "dnsmasq": "dnsmasq-base",
    "ip": "iproute2",
    "mkfs.ext4": "e2fsprogs",
    "nft": "nftables",
    "strace": "strace",
}
"""The package of each program that is needed besides those of util-linux."""


@contextmanager
def prepared() -> Iterator[None]:
    """Check that this machine can boot hosts, install what it lacks, and provide an empty `SCRATCH`."""
    require(os.geteuid() == 0, "only root can boot the hosts\nhint: run the rehearsal with sudo")
    trial = attempt(*CONFINED, "--net", "true")
    require(trial.returncode == 0, f"the hosts need namespaces, which a container may forbid: {trial.stderr}")
    require(os.access(cgroup().parent, os.W_OK), f"the hosts need cgroups, but {cgroup().parent} is read-only")
    require(Path("/dev/loop-control").exists(), "the hosts' volumes need loop devices, but /dev/loop-control is missing")
    CACHE.mkdir(mode=0o700, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise Failure("another rehearsal is running on this machine\nhint: wait until it has ended") from None
        _clean_up()
        require(shutil.disk_usage(CACHE).free >= FREE_GB_MIN * 1e9, f"the hosts need {FREE_GB_MIN} GB of space in {CACHE}")
        _install_programs()
        try:
            SCRATCH.mkdir()
            yield
        finally:
            _clean_up()


def run_inside(*command: str) -> int:
    """Run a command in the namespaces, and return its exit code. Ctrl-C reaches only the caller, which kills it."""
    _remove_hosts()
    return subprocess.call([*CONFINED, "--net", *command], stdin=subprocess.DEVNULL, process_group=0)


def cgroup() -> Path:
    """Return the cgroup that contains those of the hosts."""
    mounted = attempt("findmnt", "--first-only", "--noheadings", "--types", "cgroup2", "--output", "TARGET").stdout.strip()
    require(mounted, "systemd on the hosts needs cgroup2, which is not mounted")
    return Path(mounted, CACHE.name)


def remove_cgroup(group: Path) -> None:
    """Wait until the killed processes of a cgroup are gone, and remove it."""
    if group.exists():
        wait_until(lambda: "populated 0" in (group / "cgroup.events").read_text(), f"the processes of {group} have ended")
        run("find", group, "-depth", "-type", "d", "-delete")


def _remove_hosts() -> None:
    """A frozen volume outlasts its host, and keeps killed processes alive. It is thawed through a mount of our own."""
    for volume in HOSTS.glob("*/volume"):
        for device in run("losetup", "--associated", volume, "--noheadings", "--output", "NAME").split():
            attempt("unshare", "--mount", "sh", "-c", 'mount "$0" "$1" && fsfreeze --unfreeze "$1"', device, volume.parent)
    remove_cgroup(cgroup())
    run("rm", "-rf", "--one-file-system", HOSTS)


def _clean_up() -> None:
    _remove_hosts()
    run("rm", "-rf", "--one-file-system", SCRATCH)


def _install_programs() -> None:
    if missing := [package for program, package in DEBIAN_PACKAGES.items() if not shutil.which(program)]:
        require(shutil.which("apt-get"), f"the hosts need these packages: {', '.join(missing)}\nhint: install them")
        print(f"Installing {', '.join(missing)}.")
        run("apt-get", "update")
        run("env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "--yes", *missing)
