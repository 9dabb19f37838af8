"""Hosts with systemd as their first process, sshd, and an ext4 volume at /var/lib/raft. They exist only in the sandbox."""

from __future__ import annotations

import json
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tests.rehearsal.image import IMAGE
from tests.rehearsal.programs import CLEAN_ENVIRONMENT, attempt, require, run, wait_until
from tests.rehearsal.sandbox import HOSTS, cgroup, remove_cgroup

BOOT: Final = Path(__file__).with_name("boot.sh")
DATA: Final = "/var/lib/raft"
VOLUME_SIZE: Final = "4G"


def create_network() -> None:
    """Create the bridge between the hosts. The rehearsal has an address on it for its clients."""
    run("mount", "-t", "tmpfs", "tmpfs", "/run")  # keeps the names of the network namespaces private
    run("ip", "link", "add", "switch", "up", "type", "bridge")
    run("ip", "link", "set", "switch", "address", "02:00:00:00:00:fe")  # would otherwise change with the hosts
    run("ip", "address", "add", "10.0.0.254/24", "dev", "switch")


class Host:
    """A machine with the address 10.0.0.NUMBER, as in the manual. Its disks outlast `power_off`."""

    image: object = IMAGE
    """The directory with its files, or several with colons between them, the top one first."""

    def __init__(self, name: str, number: int, volume_size: str = VOLUME_SIZE) -> None:
        self.name = name
        self._volume_size = volume_size
        self.ipv4 = self.address = f"10.0.0.{number}"
        self._directory = HOSTS / name
        self._cgroup = cgroup() / name
        self._directory.mkdir(parents=True)
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "up", "master", "switch", "type", "veth", "peer", "eth0", "netns", name)
        run("ip", "-n", name, "address", "add", f"{self.ipv4}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run("ip", "-n", name, "link", "set", device, "up")
        self.replace_volume()
        self.boot()

    def replace_volume(self) -> None:
        """Give the host an empty volume for its next boot."""
        (self._directory / "volume").unlink(missing_ok=True)
        run("mkfs.ext4", "-q", "-T", "default", self._directory / "volume", self._volume_size)

    def boot(self) -> None:
        """Start systemd, and wait until it has started every enabled unit."""
        self._cgroup.mkdir(parents=True)
        command = [
            *("sh", "-c", 'echo $$ >"$0" && exec "$@"', self._cgroup / "cgroup.procs"),
            *("nsenter", f"--net=/run/netns/{self.name}"),
            *("unshare", "--mount", "--uts", "--ipc", "--cgroup", "--pid", "--kill-child"),
            *(*CLEAN_ENVIRONMENT, "sh", BOOT, self.name, self.image, self._directory),
        ]
        console = self._directory / "console"
        with console.open("w") as output:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

        def has_booted() -> bool:
            require(self._process.poll() is None, f"the host {self.name} cannot boot:\n{console.read_text()}")
            return self.is_on() and self.attempt("systemctl", "is-active", "multi-user.target").returncode == 0

        threading.Thread(target=self._follow_a_reboot, args=(self._process,), daemon=True).start()
        wait_until(has_booted, f"the host {self.name} has booted")

    def _follow_a_reboot(self, process: subprocess.Popen[bytes]) -> None:
        """In a PID namespace, reboot(2) only ends the first process, with SIGHUP."""
        if process.wait() == -signal.SIGHUP:
            remove_cgroup(self._cgroup)
            self.boot()

    def power_off(self) -> None:
        """Kill all processes at once. Unlike in a real loss of power, what they have not synced survives."""
        self._process.kill()
        self._process.wait()
        remove_cgroup(self._cgroup)

    @contextmanager
    def frozen_volume(self) -> Iterator[None]:
        """Make every write to the volume hang."""
        self.run("fsfreeze", "--freeze", DATA)
        try:
            yield
        finally:
            self.run("fsfreeze", "--unfreeze", DATA)

    @contextmanager
    def slow_syncs(self, unit: str, delay_ms: int) -> Iterator[None]:
        """Delay each sync in the present threads of a service. The main thread is not traced, so that it keeps its speed."""
        (pid,) = (self._cgroup / f"system.slice/{unit}.service/cgroup.procs").read_text().split()
        threads = ",".join(task.name for task in Path("/proc", pid, "task").iterdir() if task.name != pid)
        delay = f"--inject=fsync,fdatasync:delay_enter={delay_ms}ms"
        command = ["strace", "-qq", "--output=/dev/null", "--trace=fsync,fdatasync", delay, f"--attach={threads}"]
        with subprocess.Popen(command) as tracer:
            try:
                yield
            finally:
                tracer.terminate()

    @contextmanager
    def narrow_link(self, mbit: int) -> Iterator[Callable[[], int]]:
        """Limit the rate at which the host receives. Yield a function that returns the bytes received since."""
        device = ("dev", self.name, "root")
        run("tc", "qdisc", "add", *device, "tbf", "rate", f"{mbit}mbit", "burst", "128k", "latency", "50ms")
        try:
            yield lambda: json.loads(run("tc", "-json", "-statistics", "qdisc", "show", *device))[0]["bytes"]
        finally:
            run("tc", "qdisc", "delete", *device)

    def is_on(self) -> bool:
        return self._systemd() is not None

    def attempt(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Run a program as root, and leave its exit code to the caller."""
        return attempt(*self._entrance(), *words)

    def run(self, *words: object) -> str:
        """Return the output of a program that runs as root and must succeed."""
        return run(*self._entrance(), *words)

    def journal(self) -> str:
        """Return what the package's units and etcd have logged, in all boots."""
        return self.attempt("journalctl", "--merge", "--output=short-precise", "--unit=raft-*", "--unit=etcd").stdout

    def path(self, path: str) -> Path:
        """Return the path under which the rehearsal reaches a file of the host."""
        return Path("/proc", str(self._systemd()), "root", path.lstrip("/"))

    def _entrance(self) -> list[object]:
        require(self.is_on(), f"the host {self.name} is off")
        return ["nsenter", "--all", "--target", self._systemd(), *CLEAN_ENVIRONMENT]

    def _systemd(self) -> int | None:
        """Return the PID of systemd, which puts itself into init.scope."""
        try:
            pids = (self._cgroup / "init.scope/cgroup.procs").read_text().split()
        except FileNotFoundError:
            return None
        return min({int(pid) for pid in pids} - {self._process.pid}, default=None)
