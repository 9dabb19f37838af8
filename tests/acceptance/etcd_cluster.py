"""Real clusters of etcd for the acceptance tests, and raftctl beside them.

The program is the one on PATH, or that in the directory that ETCD_BIN names.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Self

import grpc
import pytest

from raftctl.client.etcd import etcd_client
from raftctl.client.etcd.messages import Status, members_of, status_of
from raftctl.client.etcd.protobuf import encode
from raftctl.client.listening import accepts_connections
from raftctl.runbook.journal import Journal
from tests.acceptance import forked
from tests.acceptance.cluster import DEADLINE_S, wait_until
from tests.default_config import as_default
from tests.ports import free_ports, is_free

PROGRAM = shutil.which("etcd", path=os.environ.get("ETCD_BIN")) or shutil.which("etcd")
OTHER_PROGRAMS = [path for path in (Path(sys.prefix, "etcd-3.5", "etcd"),) if path.exists()]
"""Versions beside the usual one: `sh scripts/install_etcd.sh`."""
CURRENT = next((path for path in (Path(PROGRAM or "etcd"), *OTHER_PROGRAMS) if path.with_name("etcdutl").exists()), None)
"""A version with etcdutl beside it."""
needs_etcdutl = pytest.mark.skipif(CURRENT is None, reason="there is no etcd with etcdutl: sh scripts/install_etcd.sh")
needs_etcdctl = pytest.mark.skipif(
    shutil.which("etcdctl") is None, reason="there is no etcdctl on PATH (Debian: etcd-client)"
)
needs_etcd = pytest.mark.skipif(PROGRAM is None, reason="there is no etcd on PATH (Debian: etcd-server), nor in $ETCD_BIN")
YES = ("--yes", "--confirm", "cp")
CALM = ("--election-timeout", "5000")
"""For clusters whose tests rely on the same leader from one line to the next, and kill no leader."""
_CORRUPT = 2


_SCRIPT = """\
cd {folder} || exit 1
runs() {{ [ "/proc/$(cat "$1.pid")/cwd" -ef . ]; }} 2>/dev/null
case $1 in
stop) while runs "$2"; do kill -9 "$(cat "$2.pid")" 2>/dev/null; sleep 0.02; done ;;
wipe) rm -rf "$2" ;;
start)
  ! runs "$2" || exit 0
  read -r client peer advertised < "$2.urls"
  {program} --name "$2" --data-dir {folder}/"$2" --listen-client-urls "$client" --advertise-client-urls "${{advertised:-$client}}" \\
    --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" \\
    --initial-cluster "$3" --initial-cluster-state existing >> "$2.log" 2>&1 &
  echo $! > "$2.pid" ;;
esac
"""
"""Each verb is safe to repeat, as a resumed run requires."""
_STEADY = {"ETCD_UNSAFE_NO_FSYNC": "true", "ETCD_INITIAL_ELECTION_TICK_ADVANCE": "false"}
"""Prevents the elections that no test asks for: after a stall of the disk, and by a member that has just started.
No test cuts the power of the real machine, so no write is lost without fsync.
"""


def environment(folder: Path) -> dict[str, str]:
    """etcd reads every ETCD_ variable as an option."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD_", "ETCDCTL_", "RAFTCTL_"))}
    kept |= _STEADY | {"GOMAXPROCS": "1", "GOGC": "400"}  # idle members need less CPU time
    # A status poll waits only 1 s by default. A longer limit than this one would slow the tests with a silent member.
    kept |= {"RAFTCTL_REQUEST_TIMEOUT": "5s", "ETCDCTL_DIAL_TIMEOUT": "30s", "ETCDCTL_COMMAND_TIMEOUT": "30s"}
    return kept | as_default(folder / "config.toml") | {"RAFTCTL_STATE": str(folder / "state"), "COLUMNS": "200"}


def _spoil_last_comparison() -> None:
    """Give each hash of the step `prove` another basis, as if the members had compacted differently."""
    basis_of, write = etcd_client._basis_of, Journal.write

    def spoilt(reply):
        return basis_of(reply)._replace(compacted_at=id(reply))

    def write_and_spoil(journal, event, /, **fields):
        if fields.get("step") == "prove":
            etcd_client._basis_of = spoilt
        return write(journal, event, **fields)

    Journal.write = write_and_spoil


class EtcdCluster:
    """Members m1, m2, …, each a process of its own.

    Args:
        options: of every member.
        scheme: of the client URLs.
        program: another version of etcd than the usual one.
    """

    def __init__(
        self, folder: Path, count: int = 3, options: tuple[str, ...] = (), scheme: str = "http", program: Path | None = None
    ) -> None:
        self.folder = folder
        self.options = options
        self.program = str(program or PROGRAM)
        ports = free_ports(2 * count)
        self.clients = {number: f"{scheme}://127.0.0.1:{ports[number - 1]}" for number in range(1, count + 1)}
        self.peers = {number: f"http://127.0.0.1:{ports[count + number - 1]}" for number in range(1, count + 1)}
        self.tls: dict[str, Path] = {}
        """The options of etcdctl for TLS."""
        self.running: dict[int, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        for number in list(self.running):
            self._end(number)
        for process in Path("/proc").glob("[0-9]*"):  # started by raftctl's drivers, in the folder of this cluster
            with suppress(OSError):
                if (process / "cwd").readlink() == self.folder.resolve() and (process / "exe").samefile(self.program):
                    os.kill(int(process.name), signal.SIGKILL)

    def fill(self, count: int, size: int = 10) -> bool:
        """Write values of this size to some keys; return whether all were accepted."""
        return all(self.etcdctl("put", f"key-{number % 3}", "x" * size).returncode == 0 for number in range(count))

    def fill_up(self) -> None:
        """Write until etcd refuses. It measures its database only now and then, so no number of writes is sure to do."""
        wait_until(lambda: "space exceeded" in self.etcdctl("put", "large", "x" * 120_000).stderr, "the database is full")
        self.wait_until_settled(len(self.clients))

    def etcdctl(self, *words: str, everywhere: bool = False) -> subprocess.CompletedProcess[str]:
        """Run etcdctl on one running member, or on whichever answers."""
        env = environment(self.folder) | {"ETCDCTL_API": "3"}
        endpoints = ",".join(self.clients.values()) if everywhere else self.clients[next(iter(self.running), 1)]
        command = ["etcdctl", "--endpoints", endpoints, *(f"--{name}={path}" for name, path in self.tls.items()), *words]
        return subprocess.run(command, env=env, check=False, capture_output=True, text=True, timeout=60)

    @property
    def initial(self) -> str:
        """The value of --initial-cluster with all members."""
        return ",".join(f"m{number}={url}" for number, url in self.peers.items())

    def urls_of(self, number: int) -> dict[str, str]:
        """Return the options of etcd that have URLs of this member."""
        client, peer = self.clients[number], self.peers[number]
        return {
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": peer,
            "initial-advertise-peer-urls": peer,
        }

    def start(self, *numbers: int, initial: str | None = None, state: str = "new") -> None:
        """Start members. `initial`: the value of --initial-cluster; default: all members."""
        for number in numbers or tuple(self.clients):
            command = [self.program, "--name", f"m{number}", "--data-dir", str(self.folder / f"m{number}")]
            command += [word for name, url in self.urls_of(number).items() for word in (f"--{name}", url)]
            command += ["--initial-cluster", initial or self.initial, "--initial-cluster-state", state, *self.options]
            with (self.folder / f"m{number}.log").open("ab") as log:
                self.running[number] = subprocess.Popen(
                    command, stdout=log, stderr=log, env=environment(self.folder), cwd=self.folder
                )

    def add_driver(self) -> None:
        """Let raftctl stop, empty and start members with a script, as an operator's would."""
        script = self.folder / "member.sh"
        script.write_text(_SCRIPT.format(folder=self.folder, program=self.program), "utf-8")
        for number, process in self.running.items():
            (self.folder / f"m{number}.pid").write_text(f"{process.pid}\n", "utf-8")
            urls = f"{self.clients[number]} {self.peers[number]} {self.urls_of(number)['advertise-client-urls']}"
            (self.folder / f"m{number}.urls").write_text(urls, "utf-8")
        self.add_commands({verb: f"sh {script} {verb} {{name}}" for verb in ("stop", "wipe", "start")})

    def add_commands(self, commands: Mapping[str, str]) -> None:
        """Write commands of the driver `command` for all members. `start` gets the member list."""
        config = self.folder / "config.toml"
        commands = {**commands, "start": f"{commands['start']} {{initial_cluster}}"}
        lines = "".join(f'{verb} = "{command}"\n' for verb, command in commands.items())
        text = config.read_text("utf-8").replace("\nmember = ", f'\ndriver = "command"\n{lines}member = ')
        config.write_text(text, "utf-8")

    def damage(self, number: int, old: bytes, new: bytes, *, blamed: int | None) -> None:
        """Change bytes in the database of a member, and raise the alarm with which etcd's own check
        answers that.

        Args:
            blamed: the member that the alarm names. Up to 3.5.1 it names none, and a leader whose
                data is damaged blames the others.
        """
        ids = self.ids()
        database = self.folder / f"m{number}" / "member" / "snap" / "db"
        self.wait_until_settled(len(ids))
        assert self.ask(number, "Maintenance/Hash", wait_s=DEADLINE_S)  # it writes what the member has applied to the file
        self.restart(number, lambda: database.write_bytes(database.read_bytes().replace(old, new)))
        self.wait_for_health()
        self.raise_alarm("0" if blamed is None else ids[blamed], at=number)

    def raise_alarm(self, member_id: str, at: int = 1) -> None:
        assert self.ask(at, "Maintenance/Alarm", {1: 1, 2: int(member_id, 16), 3: _CORRUPT}, wait_s=DEADLINE_S)
        self.wait_until_settled(len(self.clients))

    def restart(self, number: int, meanwhile: Callable[[], object] = bool) -> None:
        """Kill a member that has a driver, and start it again with its data.

        Args:
            meanwhile: what is done between the two.
        """
        self.stop(number)
        meanwhile()
        self._drive("start", f"m{number}", self.initial)

    def stop(self, number: int) -> None:
        """Kill a member with its driver, which also knows the process of a member that was started again."""
        self._drive("stop", f"m{number}")
        for url in (self.clients[number], self.peers[number]):
            wait_until(partial(is_free, int(url.rpartition(":")[2])), f"m{number} has ended")

    def _drive(self, *words: str) -> None:
        subprocess.run(["sh", self.folder / "member.sh", *words], env=environment(self.folder), check=True, timeout=60)

    def kill(self, number: int) -> None:
        """End a member, and return when the others have noticed."""
        self._end(number)
        self.wait_until_settled(len(self.running))

    def _end(self, number: int) -> None:
        process = self.running.pop(number)
        process.kill()
        process.wait()

    def raftctl(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return forked.run(words, environment(self.folder) | variables)

    def done(self, *words: str, **variables: str) -> str:
        """Return what a command printed that must succeed."""
        result = self.raftctl(*words, **variables)
        assert result.returncode == 0, (words, result.returncode, result.stdout, result.stderr)
        return result.stdout

    def data(self, *words: str) -> Any:
        return json.loads(self.done("-o", "json", *words))["data"]

    def finish_unproved(self, *words: str) -> None:
        """Run a runbook whose last comparison gets hashes that are not comparable, and check that it finishes."""
        result = forked.run(["-o", "json", *words], environment(self.folder), _spoil_last_comparison)
        assert result.returncode == 10, result
        document = json.loads(result.stdout)
        assert "raftctl verify digest" in str(document["warnings"])
        assert [document["data"][field] for field in ("outcome", "retry", "hash")] == ["done", False, None]
        assert "same data" not in self.raftctl("runs", "resume", document["data"]["run"]).stdout

    def fix(self) -> list[str]:
        """Run `doctor --fix`, and return the commands of its fixes, which must all succeed.

        The only problems that may remain are those that the machine and earlier tests cause: one slow commit,
        or four changes of the leader, make `doctor` exit with code 10. Earlier rebuilds of a member do not count.
        """
        result = self.raftctl("-o", "json", "doctor", "--fix", "--rebuild-interval", "0", *YES)
        assert result.returncode in {0, 10}, result
        report = json.loads(result.stdout)["data"]
        problems = {one["rule"] for one in report["findings"] if one["severity"] != "info"}
        assert problems <= {"slow-disk", "elections"}, result
        assert result.returncode == (10 if problems else 0), result
        assert {one["exit_code"] for one in report["fixes"]} == {0}, result
        return [one["command"] for one in report["fixes"]]

    def begun(self, mark: str, *words: str) -> tuple[subprocess.Popen[bytes], Path]:
        """Start a run, and return it with its journal once that matches `mark`. It prints to the file `output`."""
        runs = self.folder / "state" / "runs"
        known = {*runs.glob("*.jsonl")}
        with (self.folder / "output").open("wb") as output:
            command = [sys.executable, "-m", "raftctl", *words, *YES]
            process = subprocess.Popen(command, env=environment(self.folder), stdout=output, stderr=output)

        def journal() -> Path | None:
            new = {*runs.glob("*.jsonl")} - known
            return next((path for path in new if re.search(mark, path.read_text("utf-8"))), None)

        return process, wait_until(journal, f"the journal has {mark}")

    def killed(self, mark: str, *words: str) -> Path:
        """Kill a run that has `begun`, and return its journal."""
        process, journal = self.begun(mark, *words)
        process.kill()
        process.wait()
        return journal

    def ids(self) -> dict[int, str]:
        return {node["node_id"]: node["status"]["incarnation"] for node in self.data("nodes")["nodes"]}

    def add_context(self, *options: str) -> None:
        endpoints = [word for url in self.clients.values() for word in ("-e", url)]
        self.done("context", "add", "cp", "--engine", "etcd", *endpoints, *options)

    def form(self) -> None:
        """Start all members, and make them a healthy cluster with a context of raftctl."""
        self.start()
        self.add_context()
        self.wait_for_health()

    def form_without_the_last(self) -> None:
        """The last member can be added later; its endpoint is silent."""
        self.start(*list(self.clients)[:-1], initial=self.initial.rpartition(",")[0])
        self.add_context()
        self.wait_until_settled(len(self.running))
        wait_until(lambda: self.data("status")["failure_tolerance"] == 1, "all members answer")

    def listens(self, number: int) -> bool:
        return accepts_connections(self.peers[number], 5)

    def ask(self, number: int, method: str, request: dict | None = None, wait_s: float = 4) -> bytes | None:
        """Return the reply of a member; None if there is none."""
        target = self.clients[number].partition("://")[2]
        options = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
        if self.tls:
            files = (self.tls[name].read_bytes() for name in ("cacert", "key", "cert"))
            channel = grpc.secure_channel(target, grpc.ssl_channel_credentials(*files), options)
        else:
            channel = grpc.insecure_channel(target, options)
        with channel, suppress(grpc.RpcError):
            return channel.unary_unary(f"/etcdserverpb.{method}")(encode(request or {}), timeout=wait_s)
        return None

    def answers(self, wait_s: float = 1) -> dict[int, Status]:
        """Return the status of each member that answers."""
        replies = {one: self.ask(one, "Maintenance/Status", wait_s=wait_s) for one in filter(self.listens, self.clients)}
        return {number: status_of(reply) for number, reply in replies.items() if reply is not None}

    def wait_until_settled(self, count: int = 0) -> None:
        """Wait until at least `count` members answer, and every voter that answers is up to date.

        With a quorum, a voter follows a leader that answers, and has applied what that leader has committed. Without
        a quorum, it names no leader. For an election timeout after a failure, neither is true.
        """

        def is_settled() -> bool:
            answers = self.answers(wait_s=4)
            by_id = {status.header.member: status for status in answers.values()}

            def is_up_to_date(number: int, status: Status) -> bool:
                members = members_of(self.ask(number, "Cluster/MemberList") or b"")
                voters = {member.id for member in members if not member.is_learner}
                if 2 * len(voters & by_id.keys()) <= len(voters):
                    return bool(voters) and not status.leader
                leader = by_id.get(status.leader)
                return leader is not None and leader.leader == status.leader and status.applied >= leader.committed

            return len(answers) >= count and all(one.is_learner or is_up_to_date(at, one) for at, one in answers.items())

        wait_until(is_settled, "the members have settled")

    def wait_for_health(self) -> None:
        wait_until(lambda: self.raftctl("health", "--wait").returncode == 0, "etcd is healthy")
