"""The machines of an application that does the three jobs of docs/coordination.md, and the judges of what they record."""

from __future__ import annotations

import ast
import json
import re
import shlex
from collections.abc import Iterable, Mapping
from itertools import pairwise
from typing import Any, Final

from tests.rehearsal.balancer import Balancer
from tests.rehearsal.cluster import Cluster
from tests.rehearsal.manual import block, inline, section
from tests.rehearsal.names import NAME, NamedHost
from tests.rehearsal.programs import require, run
from tests.rehearsal.services import Service
from tests.rehearsal.wheels import ROOT
from tests.samples import not_printed, samples

PAGE: Final = "coordination.md"
INTRODUCTION: Final = "Watches, expiring keys and locks"
FOLLOW, REGISTER, ONCE = "Follow a configuration", "Register a service", "Run a cron job once"
APPLICATION: Final = "kiosk"
"""It stands for the guide's `shop`, because the rehearsal's clients have that token and that prefix."""
WORDS: Final = {"shop": APPLICATION}
CONFIGURATION, INSTANCES = f"{APPLICATION}/config/", f"{APPLICATION}/instances/"
FOLLOWERS: Final = ("config", "instances", "example")
"""The units that follow keys. Each writes its output to a file of the same name."""
_TICK: Final = 'read now _ </proc/uptime; echo "$now $RAFTCTL_LOCK_REVISION" >>~/{}.ticks; sleep 0.2'
"""Records that a holder acts. All hosts have the same uptime, because they share the kernel."""
_PROGRAMS: Final = {
    "local/bin/mailer": f"while :; do {_TICK.format('mailer')}; done",
    "local/bin/make-report": f"while {_TICK.format('report')}; [ -e ~/busy ]; do :; done; cat ~/today >>~/reports",
    "local/bin/date": "tee -a ~/checks <~/today",  # report-once calls it once
    "sbin/sendmail": "cat >>~/mail",  # cron sends it whatever a job prints
}


class Machine:
    """A machine with raftctl and the application's token. Its user `op` stands for the application's user."""

    def __init__(self, name: str, cluster: Cluster) -> None:
        self.name = name
        self.host = NamedHost(name)
        self.shell = cluster.operator.at(self.host)
        self._home = self.shell.type("pwd").strip()
        self._operator = cluster.operator
        self._urls = [f"https://{host.address}:9101" for host in cluster.hosts.values()]
        self._token = (cluster.operator.home / f"{APPLICATION}.token").read_text().strip()
        self._services: dict[str, Service] = {}
        run("cp", "-aT", cluster.operator.home / ".local", self.shell.home / ".local")  # the operator's installation
        self.host.run("ln", "-s", f"{self._home}/.local/bin/raftctl", "/usr/local/bin/")
        self._install_jobs()

    def connect_to_nodes(self) -> None:
        self._operator.type(inline(PAGE, INTRODUCTION, "raftctl context export", WORDS))
        access = f"{APPLICATION}-{NAME}.toml"
        self.write(access, (self._operator.home / access).read_text())
        self.type(inline(PAGE, INTRODUCTION, "raftctl context import", WORDS))
        self._trust((self._operator.home / "certs/ca.crt").read_text())

    def connect_to(self, balancer: Balancer) -> None:
        self._urls = [balancer.url] * len(self._urls)
        self._trust(balancer.certificate)
        endpoint = balancer.url_for_raftctl
        self.type(f"raftctl context add {NAME} --endpoint {endpoint} --cacert ca.crt --token-file {APPLICATION}.token")

    def type(self, line: str) -> str:
        """Return the output of a command of the guide, with this machine's way to the cluster."""
        line = re.sub(r"http://127\.0\.0\.1:910(\d)", lambda found: self._urls[int(found[1]) - 1], line)
        options = inline(PAGE, INTRODUCTION, "--cacert", WORDS)
        return self.shell.type_in_linux(line.replace("curl -s ", f"curl -s --show-error --fail-with-body {options} "))

    def type_sample(self, heading: str, line: str, words: Mapping[str, object]) -> str:
        """Type a command with `words` in place of its revisions, and compare its output with the guide's."""
        shown = [sample.lines for sample in samples(section(PAGE, heading, WORDS)) if sample.command == line]
        for example, real in words.items():
            line = line.replace(example, str(real))
        printed = self.type(line)
        require(not any(not_printed(lines, printed) for lines in shown), f"{line} printed {printed}, instead of {shown}")
        return printed

    def start_followers(self) -> None:
        """Start `kv watch` for both prefixes, and the guide's example, which also registers the machine."""
        example = f"{self._home}/.local/bin/python example.py {self.name} {self.host.ipv4}:8000"
        watches = (f"/usr/local/bin/raftctl kv watch --prefix {prefix} -o jsonl" for prefix in (CONFIGURATION, INSTANCES))
        for unit, line in zip(FOLLOWERS, (*watches, example), strict=True):
            settings = ("User=op", f"WorkingDirectory={self._home}", f"StandardOutput=append:{self._home}/{unit}")
            options = (f"--property={setting}" for setting in (*settings, "StandardError=journal"))
            self.host.run("systemd-run", f"--unit={unit}", *options, *shlex.split(line))
            self._services[unit] = Service.on(self.host, unit)

    def start_mailer(self) -> None:
        self.type(inline(PAGE, "Under systemd", "sudo systemctl enable"))
        self._services["mailer"] = Service.on(self.host, "mailer")

    def stop_mailer(self) -> None:
        del self._services["mailer"]
        self.type("sudo systemctl stop mailer")
        state = self.type("systemctl show mailer --property=ActiveState,ExecMainStatus").split()
        require("ActiveState=inactive" in state, f"after systemctl stop, the mailer on {self.name} has {state}")

    def power_off(self) -> None:
        self._services.clear()
        self.host.power_off()

    def require_no_failure(self) -> None:
        for unit, before in self._services.items():
            problem = Service.on(self.host, unit).problem(before)
            require(problem is None, f"the unit {unit} on {self.name} {problem}")
        require(not self.lines("mail"), "\n".join([f"cron on {self.name} has sent mail:", *self.lines("mail")]))

    def journal(self, *units: str) -> str:
        return self.host.run("journalctl", "--merge", "--output=short-precise", *(f"--unit={unit}" for unit in units))

    def cron_jobs_begun(self) -> int:
        return self.host.run("journalctl", "--merge", "--identifier=CRON").count("CMD (raftctl lock")

    def changes(self, unit: str) -> list[Any]:
        return [json.loads(line)["data"] for line in self.lines(unit)]

    def copy_of_example(self) -> dict[str, str]:
        return {key: value.decode() for key, value in ast.literal_eval(["{}", *self.lines("example")][-1]).items()}

    def ticks(self, job: str) -> list[tuple[float, int]]:
        """Return the time and the fencing token of each moment in which the job has acted here."""
        return [(float(time), int(token)) for time, token in map(str.split, self.lines(f"{job}.ticks"))]

    def lines(self, name: str) -> list[str]:
        """Return the complete lines of a file in the user's home."""
        file = self.host.path(f"{self._home}/{name}")
        return file.read_text().split("\n")[:-1] if file.exists() else []

    def write(self, name: str, text: str) -> None:
        file = self.host.path(f"{self._home}/{name}")
        file.touch(0o600)
        file.write_text(text)
        self.host.run("chown", "op:", f"{self._home}/{name}")

    def _trust(self, certificate: str) -> None:
        self.write("ca.crt", certificate)
        self.write(f"{APPLICATION}.token", self._token)

    def _install_jobs(self) -> None:
        scripts = {name: f"#!/bin/sh\n{script}\n" for name, script in _PROGRAMS.items()}
        for name, script in (scripts | {"local/bin/report-once": block(PAGE, ONCE, "sh", WORDS)}).items():
            self.host.path(f"/usr/{name}").write_text(script)
            self.host.path(f"/usr/{name}").chmod(0o755)
        self.write("crontab", block(PAGE, ONCE, "text", WORDS | {"0 3 * * *": "* * * * *"}))
        self.host.run("crontab", "-u", "op", f"{self._home}/crontab")
        unit = block(PAGE, "Under systemd", "ini", WORDS | {"User=shop": "User=op"})
        self.host.path(inline(PAGE, "Under systemd", "/etc/systemd/")).write_text(unit)
        self.write("example.py", (ROOT / "examples/coordination.py").read_text("utf-8").replace("shop/", f"{APPLICATION}/"))


def replayed(changes: Iterable[Any]) -> dict[str, str]:
    """Return the keys and values that a reader of `kv watch` has after these changes."""
    latest = {change["key"]: change for change in changes}
    return {key: change["value"] for key, change in latest.items() if change["op"] == "put"}


def holders_in_turn(ticks: Iterable[tuple[float, int]]) -> list[int]:
    """Return the fencing tokens of a lock's holders. No holder may act once a later one has."""
    tokens = [token for _time, token in sorted(ticks)]
    for earlier, later in pairwise(tokens):
        require(earlier <= later, f"the holder with the token {later} has acted after the one with {earlier}")
    return sorted(set(tokens))
