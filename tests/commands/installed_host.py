"""A directory that stands for a machine, with stand-ins for the programs that the installer runs."""

from __future__ import annotations

import contextlib
import importlib
import io
import json
import os
import shutil
import subprocess
import sysconfig
from pathlib import Path
from types import SimpleNamespace

from raft_engine.__main__ import main
from raft_engine.commands.addresses import check_apart
from raft_engine.common.installer import MODULES
from raft_engine.common.installer.install import install
from raft_engine.common.installer.machine import Request
from raft_engine.common.installer.settings import parse_settings
from raft_engine.errors import ConfigError
from raft_engine.server.node_config import load_node_config
from raft_engine.storage.identity import Identity, encode_identity
from raftctl.credentials.certificate_folder import CertificateFolder, wanted_client
from raftctl.credentials.machine_folder import Machine
from raftctl.credentials.tokens import new_token
from raftctl.runbook.apply.delivery import files_of
from tests.ports import free_ports

UNITS = Path(__file__).parents[2] / "deploy/systemd"
SERVICE = "raft-engine.service"


def describe(directory, cluster="orders", node=1):
    folder = CertificateFolder(directory / "certs")
    with folder.together():
        folder.make_authority(cluster)
        folder.issue([wanted_client("admin", role="admin")])
        return folder, folder.put_machine(cluster, Machine(node, "127.0.0.1", *free_ports(2)), None)


def append(path, text):
    path.write_text(path.read_text() + text)


def write_data(directory, node=1, boots=1):
    (directory / "log").mkdir(parents=True, exist_ok=True)
    (directory / "log/segment").write_text("entries")
    (directory / "lock").touch()
    (directory / "identity.json").write_bytes(encode_identity(Identity("orders", node, "1", boots, log_created=True)))


class Host:
    """The machine, with systemd's view of it. `calls` has the verbs that systemd got."""

    def __init__(self, directory, monkeypatch, capsys):
        self.root, self.calls, self.enabled, self._capsys = directory.resolve() / "machine", [], set(), capsys
        self.is_running, self.journal, self.inspected = False, [], {"problems": []}
        self.broken, self.damage, self.last_command = set(), [], ()
        """`broken` has the environments that do not start, and `damage` is what the current version finds in the data."""
        self.exec_start = ""
        self.fatal_text = "\0"
        """The node does not start while its node.toml has this text."""
        self.etc, self.data = self.root / "etc/raft", self.root / "var/lib/raft"
        for name in ("etc", "run/systemd/system"):
            (self.root / name).mkdir(parents=True)
        for module in [*map(importlib.import_module, MODULES)]:
            for name, value in vars(module).items():
                if isinstance(value, Path):
                    monkeypatch.setattr(module, name, self.root / value.relative_to("/"))
        self.folder, self.directory = describe(directory)
        self.use("0.10.0")
        monkeypatch.setattr(sysconfig, "get_path", lambda _name: str(self.environment))
        monkeypatch.setattr(subprocess, "run", self._run)

    def use(self, version):
        self.environment = self.root / f"opt/raft-{version}"
        shutil.copytree(UNITS, self.environment / "share/raftctl/deploy/systemd")
        append(self.environment / "share/raftctl/deploy/systemd" / SERVICE, f"# {version}\n")
        for name in (f"lib/python3/site-packages/raftctl-{version}.dist-info", "bin/raft-engine"):
            (self.environment / name).mkdir(parents=True)

    def _run(self, words, cwd=None, **_options):
        output = error = ""
        self.last_command = words
        match words:
            case [Path() as program, *_] if program.parents[1] in self.broken:
                error = "ModuleNotFoundError: No module named 'raft_engine'"
            case ["id", *_]:
                output = str(os.getuid())
            case [_, "check-config", _, path]:
                try:
                    with contextlib.chdir(cwd):
                        config = load_node_config(path)
                    check_apart(path, config.listen_management, config.listen_raft)
                except ConfigError as invalid:
                    error = str(invalid)
            case [_, "check-config", *options]:
                with (
                    contextlib.chdir(cwd),
                    contextlib.redirect_stdout(io.StringIO()),
                    contextlib.redirect_stderr(io.StringIO()) as said,
                ):
                    error = said.getvalue() if main(["check-config", *map(str, options)]) else ""
            case ["systemctl", "show", *_, "ExecStart", _]:
                output = self.exec_start
            case ["systemctl", "show", *_, name, unit]:
                starts = self.calls.count("start")
                known = {"ActiveState": "active" * self.is_running, "UnitFileState": "enabled" * (unit in self.enabled)}
                output = known.get(name, str(starts))
            case ["systemctl", "start" | "stop" as verb, _]:
                self.calls.append(verb)
                error = "Job failed" * (verb == "start" and self.fatal_text in (self.etc / "node.toml").read_text())
                self.is_running = verb == "start" and not error
            case ["journalctl", *_]:
                output = "\n".join(map(json.dumps, self.journal))
            case [*_, program, "inspect", _, "-o", "json"]:
                is_current = program == (self.root / "usr/local/bin/raft-engine").resolve()
                output = json.dumps({"problems": self.damage} if is_current else self.inspected)
            case ["systemctl", verb, *units]:
                self.calls.append(verb)
                self.enabled |= {*units} if verb == "enable" else set()
        return SimpleNamespace(returncode=int(bool(error)), stdout=output, stderr=error)

    def files(self):
        return {path: path.is_file() and path.read_bytes() for path in self.root.rglob("*")}

    def install(self, *options, code=0):
        before = self.files()
        assert main(["install", str(self.directory), "-o", "json", *options]) == code, self._capsys.readouterr()
        assert (code != 5 and "--dry-run" not in options) or self.files() == before
        return json.loads(self._capsys.readouterr().out)

    def systemctl(self, verb):
        self._run(["systemctl", verb, SERVICE])

    def ask(self, **fields):
        """Send a request as `cluster apply` does after its first step."""
        return install(Request(cluster="orders", node=1, environment=self.environment.name, keeps_previous=True, **fields))

    def deliver(self, **fields):
        return self.ask(files=files_of(self.folder, 1), **fields)

    def edit(self, old, new):
        file = self.directory / "node.toml"
        file.write_text(file.read_text().replace(old, new))

    @property
    def settings(self):
        return parse_settings((self.etc / "node.toml").read_text())

    @property
    def version(self):
        return (self.root / "usr/local/bin/raft-engine").resolve().parents[1].name.removeprefix("raft-")

    def add_token(self):
        self.folder.change_tokens(add=[line := new_token("read", "viewer").line])
        return line
