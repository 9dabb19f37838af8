"""The depot, an application that runs through all events that keep a quorum.

Its machine has this version's wheel and a token for one prefix, and reaches only the balancer. It runs depot_program.py
with threads and with asyncio, and a job under `raftctl lock`.
"""

from __future__ import annotations

import base64
import fcntl
import json
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from tests.rehearsal.balancer import Balancer
from tests.rehearsal.deployment import install_raftctl
from tests.rehearsal.depot_records import Records, broken_leases, judge_breaks
from tests.rehearsal.names import NamedHost, keep_from_nodes
from tests.rehearsal.programs import Failure, run, wait_until
from tests.rehearsal.services import Service
from tests.rehearsal.shell import Shell
from tests.rehearsal.wheels import WHEELS

PROGRAM: Final = Path(__file__).with_name("depot_program.py")
FORMS: Final = ("threads", "asyncio")
UNITS: Final = (*FORMS, "command")
"""Each unit writes its output to a file of the same name."""
DATA, LEASES = "depot/data/", "depot/leases/"
JOB: Final = """while :; do printf '{"holds": %s}\\n' "$RAFTCTL_LOCK_REVISION"; sleep 0.5; done"""


class Depot:
    """`list_keys` returns the items with a prefix, without the client that is being judged."""

    def __init__(self, operator: Shell, balancer: Balancer, list_keys: Callable[[str], list[Any]]) -> None:
        self.summary = ""
        """The longest write before the last check, and the number of locks and registrations that had a break."""
        self._host = NamedHost("depot")
        self._shell = shell = operator.at(self._host)
        self._url = balancer.url
        self._list_keys = list_keys
        self._records = {unit: Records(f"{DATA}{unit}/") for unit in UNITS}
        self._bytes_read = dict.fromkeys(UNITS, 0)
        self._leases: dict[str, int] = {}
        keep_from_nodes(self._host)
        run("cp", "-aT", operator.home / ".local", shell.home / ".local")  # saves installing the dependencies
        install_raftctl(shell, WHEELS)
        shutil.copy(PROGRAM, shell.home)
        (shell.home / "job").write_text(JOB)
        (shell.home / "ca.crt").write_text(balancer.certificate)
        run("touch", *(shell.home / name for name in (*UNITS, *(f"{form}.turn" for form in FORMS))))
        self.use_token(operator.home / "depot.token")

    def use_token(self, file: Path) -> None:
        """Replace the token's file, without telling the programs."""
        run("cp", "-p", file, self._shell.home / "new.token")
        self._shell.type("mv new.token depot.token")

    def start(self) -> None:
        home = self._shell.type("pwd").strip()
        commands = {form: (f"{home}/.local/bin/python", PROGRAM.name, form, self._url) for form in FORMS}
        commands["command"] = (
            *("--property=Restart=always", "--property=RestartSec=3", "--property=KillMode=mixed"),
            *(f"{home}/.local/bin/raftctl", "lock", f"{LEASES}lock-command", "--endpoint", self._url),
            *("--cacert", "ca.crt", "--token-file", "depot.token", "--", "sh", "job"),
        )
        for unit, command in commands.items():
            settings = ("User=op", f"WorkingDirectory={home}", f"StandardOutput=append:{home}/{unit}")
            options = (f"--property={setting}" for setting in (*settings, "StandardError=journal"))
            self._host.run("systemd-run", "--collect", f"--unit={unit}", *options, *command)
        self._leases = self._wait_for_progress()

    @contextmanager
    def resting(self) -> Iterator[None]:
        """Let the writers finish their writes, and begin no others meanwhile."""
        with ExitStack() as held:
            for form in FORMS:
                fcntl.flock(held.enter_context((self._shell.home / f"{form}.turn").open()), fcntl.LOCK_EX)
            yield

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop the programs for a while. Their acknowledged writes must still be there afterwards."""
        with self.resting():
            self._host.run("systemctl", "stop", *UNITS)
        yield
        self.start()

    def problems(self, pause_s: float) -> list[str]:
        """Return what has gone wrong since the last call. Meanwhile, the cluster has paused writes for up to `pause_s`."""
        self.summary = ""
        before, self._leases = self._leases, self._wait_for_progress()
        writers = {form: self._records[form] for form in FORMS}
        with self.resting():
            self._wait(lambda: all(one.seen >= one.written for one in writers.values()), "has seen its last writes")
            values = {item["key"]: base64.b64decode(item["value_base64"]).decode() for item in self._list_keys(DATA)}
        broken = broken_leases(before, self._leases)
        longest_s = max(max(one.write_times_s) for one in writers.values())
        self.summary = f"{len(broken)} lost, " * bool(broken) + f"{longest_s:.2f} s"
        problems = judge_breaks(broken, pause_s)
        for form, records in writers.items():
            problems += [f"the depot with {form}: {problem}" for problem in records.judge(values)]
            records.write_times_s.clear()
        return problems

    def journal(self) -> str:
        return self._host.run("journalctl", "--merge", "--output=short-precise", *(f"--unit={unit}" for unit in UNITS))

    def _wait_for_progress(self) -> dict[str, int]:
        """Wait until each writer and each holder has acted again. Return the revisions of the locks and registrations."""
        self._read()
        written = {form: self._records[form].written for form in FORMS}
        for records in self._records.values():
            records.token = None

        def complete_leases() -> dict[str, int] | None:
            leases = {item["key"]: item["revision"] for item in self._list_keys(LEASES)}
            are_held = all(leases.get(f"{LEASES}lock-{unit}", 0) == self._records[unit].token for unit in UNITS)
            return leases if are_held and all(f"{LEASES}instance-{form}" in leases for form in FORMS) else None

        self._wait(lambda: all(self._records[form].written > written[form] for form in FORMS), "writes")
        return self._wait(complete_leases, "is registered, and acts under its locks")

    def _wait(self, condition: Callable[[], Any], what: str) -> Any:
        """Wait for a condition, but not for a program that has failed."""

        def holds() -> Any:
            for form in FORMS:
                if problem := Service.on(self._host, form).problem(None):
                    raise Failure(f"the depot with {form} {problem}:\n{self.journal()[-3000:]}")
            self._read()
            return condition()

        return wait_until(holds, f"the depot {what}", pause_s=0.3)

    def _read(self) -> None:
        for unit, records in self._records.items():
            with (self._shell.home / unit).open("rb") as file:
                file.seek(self._bytes_read[unit])
                complete, end, _unfinished = file.read().rpartition(b"\n")
            self._bytes_read[unit] += len(complete + end)
            records.add(map(json.loads, complete.splitlines()))
