"""The lab's hosts, which outlast the command that has booted them."""

from __future__ import annotations

import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Final

from tests.rehearsal.hosts import Host
from tests.rehearsal.image import IMAGE
from tests.rehearsal.kubernetes.layers import RUNTIME, TOOLS
from tests.rehearsal.sandbox import HOSTS, cgroup, remove_cgroup

DESK: Final = 100
"""The number of the host that has the control plane, CoreDNS and the operator."""
WORKERS: Final = {"n1": 1, "n2": 2, "n3": 3}


class Machine(Host):
    """Boots a host if it is new, and otherwise takes it as it is."""

    image = f"{RUNTIME}:{TOOLS}:{IMAGE}"

    def __init__(self, name: str, number: int) -> None:
        self.number = number
        self.name = name
        self.address = f"10.0.0.{number}"
        self._directory = HOSTS / name
        self._cgroup = cgroup() / name
        if not self._directory.exists():
            super().__init__(name, number)

    def power_off(self) -> None:
        (self._cgroup / "cgroup.kill").write_text("1")
        remove_cgroup(self._cgroup)

    def converse(self, *words: object) -> int:
        """Run a program as root with this command's input and output, and return its exit code."""
        return subprocess.call([str(word) for word in (*self._entrance(), *words)])

    def journal(self) -> str:
        """Return what the parts of Kubernetes have logged."""
        return self.attempt("journalctl", "--merge", "--output=short-precise", "--unit=lab-*").stdout

    def _systemd(self) -> int | None:
        with suppress(FileNotFoundError, ProcessLookupError):
            for pid in (self._cgroup / "init.scope/cgroup.procs").read_text().split():
                if Path("/proc", pid, "comm").read_text() == "systemd\n":
                    return int(pid)
        return None
