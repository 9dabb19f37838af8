"""What an operator does with a full cluster, in the commands of each system.

Both have their default settings, except that etcd has a quota of 8 GiB, allows transactions of
1,000 puts, and shortens its log every 10,000 entries, so that a new member receives the database.
"""

from __future__ import annotations

import base64
import http.client
import json
import select
import shutil
import ssl
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from load import proto_field
from systems import CLUSTER, BenchError, Etcd, Ours, System, call, free_ports

WITHIN_S: Final = 900
"""For one operation."""
ETCD_CALM_S: Final = 5.5
"""etcd refuses to change its members for five seconds after one has connected."""

Items = Sequence[tuple[bytes, bytes]]


class Progress(NamedTuple):
    """Two log indexes, as the leader knows them."""

    committed: int
    stored: int
    """Every follower has stored the log up to here."""


def until(what: str, holds: Callable[[], object], within_s: float = WITHIN_S) -> None:
    """Return when `holds` is true. A node that does not answer counts as false."""
    end = time.monotonic() + within_s
    while time.monotonic() < end:
        with suppress(OSError):
            if holds():
                return
        time.sleep(0.03)
    raise BenchError(f"no {what} after {within_s:g} s")


class Operated(System):
    """What the operations of both systems have in common."""

    @cached_property
    def _connections(self) -> list[http.client.HTTPConnection]:
        if self.context is None:
            return [http.client.HTTPConnection(_address(url), timeout=5) for url in self.urls]
        return [http.client.HTTPSConnection(_address(url), timeout=5, context=self.context) for url in self.urls]

    def __exit__(self, *details: object) -> None:
        for connection in self._connections:
            connection.close()
        super().__exit__(*details)

    def poll(self, number: int, path: str) -> Any:
        """GET JSON over a connection that stays open, which costs both sides little CPU time. May raise OSError."""
        connection = self._connections[number]
        if connection.sock is not None and select.select([connection.sock], [], [], 0)[0]:
            connection.close()  # the node has ended an idle connection, so the request opens a new one
        try:
            connection.request("GET", path)
            reply = connection.getresponse()
            body = reply.read()
        except (OSError, http.client.HTTPException) as error:
            connection.close()
            raise OSError(f"GET {path}: {error!r}") from error
        if reply.status != 200:
            raise OSError(f"GET {path}: status {reply.status}")
        return json.loads(body)

    _last_leader = 0

    def progress(self) -> Progress:
        """Ask the leader how far the log is committed and stored. May raise OSError."""
        for step in range(len(self.urls)):
            number = (self._last_leader + step) % len(self.urls)
            with suppress(OSError):
                if (found := self._progress_at(number)) is not None:
                    self._last_leader = number
                    return found
        raise OSError(f"{self.name} has no leader")

    def _progress_at(self, number: int) -> Progress | None:
        """Return None unless the node leads."""
        raise BenchError(f"{self.name} does not say what the followers of node {number} store")

    def run(self, *words: object, also_good: int = 0) -> bytes:
        """Run a command that must succeed, or end with the code `also_good`, and return its output."""
        command = [str(word) for word in words]
        environment = self.environment() | {
            "ETCDCTL_API": "3",
            "RAFTCTL_STATE": str(self.directory / "raftctl"),
            "RAFTCTL_CONFIG": str(self.directory / "raftctl.toml"),
        }
        environment.pop("PYTHONDONTWRITEBYTECODE", None)  # an installation does not compile at each start
        done = subprocess.run(
            command, capture_output=True, check=False, env=environment, cwd=self.directory, timeout=WITHIN_S
        )
        if done.returncode not in {0, also_good}:
            said = (done.stderr or done.stdout)[-300:].decode(errors="replace").strip()
            raise BenchError(f"{' '.join(command[:6])} ended with {done.returncode}: {said}")
        return done.stdout

    def follower(self) -> int:
        return (self.leader() + 1) % len(self.urls)

    def settle(self) -> None:
        """Wait until every node has applied what the leader has."""
        goal = self.applied(self.leader())
        until("node that has caught up", lambda: all(self.applied(number) >= goal for number in range(len(self.urls))), 120)

    def await_calm(self) -> None:
        """Wait until the cluster accepts a change of its members, so that this wait is no part of a rebuild."""

    def start_alone(self, command: Sequence[object], serves: Callable[[], object]) -> None:
        """Start a further process, which ends with the cluster, and wait until it serves."""
        with (self.directory / "alone.log").open("ab") as log:
            process = subprocess.Popen(
                [*map(str, command)], stdout=log, stderr=log, cwd=self.directory, env=self.environment()
            )
        self.processes.append(process)
        until("restored node that serves", lambda: process.poll() is not None or serves())
        if process.poll() is not None:
            raise BenchError(f"the restored node has ended: {self._last_words()}")

    def remove_alone(self) -> None:
        """End the process of `start_alone`, and remove its data."""
        self.kill(-1)
        self.processes.pop()
        shutil.rmtree(self.directory / "alone")

    def applied(self, number: int) -> int:
        raise BenchError(f"{self.name} does not say what node {number} has applied")


class OperatedOurs(Operated, Ours):
    """Through raftctl."""

    def prepare(self) -> None:
        """Also compile the bytecode, as an installation does. Otherwise the first use of each command would."""
        super().prepare()
        self.run(sys.executable, "-m", "compileall", "-q", self.tree / "raft_engine", self.tree / "raftctl")

    def control_command(self, *words: object) -> list[object]:
        options = ("-e", ",".join(self.urls), *(("--cacert", self.ca_file) if self.context else ()))
        return [sys.executable, "-m", "raftctl", *words, *options]

    def control(self, *words: object, also_good: int = 0) -> bytes:
        return self.run(*self.control_command(*words), also_good=also_good)

    def change(self, *words: object) -> None:
        self.control(*words, "--yes", "--confirm", CLUSTER)

    def applied(self, number: int) -> int:
        return _index(self.status(number)["applied"])

    def data_directory(self, number: int) -> Path:
        return self.directory / f"n{number + 1}"

    def databases(self) -> list[Path]:
        return list(self.directory.glob("n?/**/*.db"))

    def write(self, leader: int, items: Items) -> None:
        puts = [{"op": "put", "key": key.decode(), "value_base64": base64.b64encode(value).decode()} for key, value in items]
        self.call(leader, "/v1/kv", {"ops": puts}, timeout_s=60)

    def snapshot(self) -> None:
        self.control("trigger", "snapshot", "--all", "--yes")

    def shorten_log(self) -> None:
        self.snapshot()
        self.change("purge-log", "--upto", "snapshot", "--all")

    def digest(self) -> None:
        self.control("verify", "digest")

    def list_keys(self) -> int:
        return self.control("kv", "list", "key", "-o", "name").count(b"\n")

    def delete_prefix(self, prefix: str) -> None:
        """Delete keys. The exit code is 10 if a writer has changed some of them since the plan."""
        self.control("kv", "delete", "--prefix", prefix, "--yes", "--confirm", CLUSTER, also_good=10)

    def backup(self, file: Path) -> None:
        self.control("backup", "save", file)

    def verify(self, file: Path) -> None:
        self.run(sys.executable, "-m", "raftctl", "backup", "verify", file)

    def rejoin(self, number: int) -> None:
        """Rebuild a follower and compare its data."""
        self.change("rejoin-node", number + 1)

    def voting_run(self, number: int) -> int | None:
        """Return a number that changes with each start of the node's engine, or None unless the node is a full voter."""
        status = self.poll(number, "/v1/status")
        is_voter = status["state"] in {"follower", "leader"} and not status["recovering"]
        return int(status["engine_starts"]) if is_voter else None

    def _progress_at(self, number: int) -> Progress | None:
        status = self.poll(number, "/v1/status")
        if status["state"] != "leader":
            return None
        followers = [seen for node, seen in status["replication"].items() if int(node) != number + 1]
        return Progress(_index(status["committed"]), min(_index(seen["matching"]) for seen in followers))

    def serves(self, number: int) -> bool:
        return _serves_ours(self.urls[number], self.context)

    def clean_up(self) -> None:
        for retired in self.directory.glob("n*/retired-*"):
            shutil.rmtree(retired)

    def restore(self, file: Path) -> None:
        """Begin a new cluster of one node from a backup, and wait until it serves."""
        management, raft = (f"127.0.0.1:{port}" for port in free_ports(2))
        settings = f'cluster = "{CLUSTER}"\nnode_id = 1\ndata_dir = "alone"\n[listen]\nmanagement = "{management}"\nraft = "{raft}"\n'
        (self.directory / "alone.toml").write_text(settings)
        program = [sys.executable, "-m", "raft_engine"]
        self.run(*program, "new-cluster", "--config", "alone.toml", "--from", file)
        self.start_alone([*program, "serve", "--config", "alone.toml"], lambda: _serves_ours(f"http://{management}"))


class OperatedEtcd(Operated, Etcd):
    """Through the etcdctl and etcdutl beside the server. Keys are loaded through gRPC."""

    _connected_at = 0.0
    _rebuilt: int | None = None

    def __enter__(self) -> Self:
        super().__enter__()
        self._connected_at = time.monotonic()
        return self

    def command(self, number: int) -> list[str]:
        state = "new" if self._rebuilt is None else "existing"
        limits = [f"--quota-backend-bytes={8 << 30}", "--max-txn-ops=1000", "--snapshot-count=10000"]
        return [*super().command(number), *limits, f"--initial-cluster-state={state}"]

    def control(self, numbers: Sequence[int], *words: object) -> bytes:
        endpoints = ",".join(self.urls[number] for number in numbers)
        trust = ("--cacert", self.ca_file) if self.context else ()
        return self.run(self._tool("etcdctl"), *words, *trust, "--endpoints", endpoints, f"--command-timeout={WITHIN_S}s")

    def _tool(self, *names: str) -> Path:
        for name in names:
            if (path := Path(self.binary).with_name(name)).exists():
                return path
        raise BenchError(f"there is no {names[-1]} beside {self.binary}")

    def applied(self, number: int) -> int:
        return int(str(self.status(number).get("raftAppliedIndex", 0)))

    def data_directory(self, number: int) -> Path:
        return self.directory / f"n{number}"

    def databases(self) -> list[Path]:
        return list(self.directory.glob("n?/member/snap/db"))

    def write(self, leader: int, items: Items) -> None:
        import grpc

        # TxnRequest.success, RequestOp.request_put, PutRequest.key and .value
        request = b"".join(
            proto_field(2, proto_field(2, proto_field(1, key) + proto_field(2, value))) for key, value in items
        )
        address, options = _address(self.urls[leader]), [("grpc.enable_http_proxy", 0)]
        if self.context is None:
            channel = grpc.insecure_channel(address, options)
        else:
            channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(self.ca_file.read_bytes()), options)
        with channel:
            try:
                channel.unary_unary("/etcdserverpb.KV/Txn")(request, timeout=60)
            except grpc.RpcError as error:
                raise OSError(str(error)) from error

    def await_calm(self) -> None:
        time.sleep(max(0.0, self._connected_at + ETCD_CALM_S - time.monotonic()))

    def shorten_log(self) -> None:
        """Do nothing: etcd has no command for it."""

    def digest(self, numbers: Sequence[int] = (0, 1, 2)) -> None:
        statuses: list[Any] = [self.status(number, 60) for number in numbers]
        revision = min(int(status["header"]["revision"]) for status in statuses)
        replies = json.loads(self.control(numbers, "endpoint", "hashkv", "--rev", revision, "-w", "json"))
        if len({reply["HashKV"]["hash"] for reply in replies}) != 1:
            raise BenchError("the members of etcd have different hashes")

    def list_keys(self) -> int:
        return len(self.control([self.leader()], "get", "key", "--prefix", "--keys-only").split())

    def delete_prefix(self, prefix: str) -> None:
        self.control([self.leader()], "del", prefix, "--prefix")

    def backup(self, file: Path) -> None:
        self.control([self.follower()], "snapshot", "save", file)

    def verify(self, file: Path) -> None:
        self.run(self._tool("etcdutl", "etcdctl"), "snapshot", "status", file)

    def rejoin(self, number: int) -> None:
        """Replace a follower by an empty member and compare its data."""
        leader = self.leader()
        status: Any = self.status(number)
        self._rebuilt = number
        self.kill(number)
        self.data_directory(number).rename(self.data_directory(number).with_name("retired"))
        self._change_members(leader, "remove", f"{int(status['header']['member_id']):x}")
        self._change_members(leader, "add", f"n{number}", "--peer-urls", self._peers[number])
        self.restart(number)
        until("new member that serves", lambda: self.serves(number))
        self._connected_at = time.monotonic()
        self.digest([leader, number])

    def voting_run(self, number: int) -> int | None:
        """Return the id of the member's process, or None if it has ended. A member is added as a voter before it starts."""
        process = self.processes[number]
        return process.pid if process.poll() is None else None

    def _progress_at(self, number: int) -> Progress | None:
        if number == self._rebuilt:  # a new member accepts connections long before it answers
            return None
        status = self.poll(number, "/debug/vars")["raft.status"]
        if status["raftState"] != "StateLeader":
            return None
        followers = [seen for member, seen in status["progress"].items() if member != status["id"]]
        return Progress(status["commit"], min(seen["match"] for seen in followers))

    def serves(self, number: int) -> bool:
        return _serves_etcd(self.urls[number], self.context)

    def _change_members(self, leader: int, *words: str) -> None:
        def is_done() -> bool:
            try:
                self.control([leader], "member", *words)
            except BenchError as error:
                if "unhealthy cluster" in str(error):
                    return False
                raise
            return True

        until("change of members", is_done, 60)

    def clean_up(self) -> None:
        for number in range(len(self.urls)):
            shutil.rmtree(self.data_directory(number).with_name("retired"), ignore_errors=True)

    def restore(self, file: Path) -> None:
        """Begin a new cluster of one member from a snapshot, and wait until it serves."""
        client, peer = (f"http://127.0.0.1:{port}" for port in free_ports(2))
        member = [
            "--name=alone",
            "--data-dir=alone",
            f"--initial-cluster=alone={peer}",
            f"--initial-advertise-peer-urls={peer}",
        ]
        self.run(self._tool("etcdutl", "etcdctl"), "snapshot", "restore", file, *member)
        urls = [f"--listen-peer-urls={peer}", f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
        self.start_alone([self.binary, *member, *urls, f"--quota-backend-bytes={8 << 30}"], lambda: _serves_etcd(client))


def _address(url: str) -> str:
    return url.partition("://")[2]


def _index(log_id: Any) -> int:
    return int(log_id["index"]) if log_id else 0


def _serves_ours(url: str, context: ssl.SSLContext | None = None) -> bool:
    """Return whether a linearizable read finds a key."""
    return bool(call(f"{url}/v1/kv?prefix=key&limit=1&timeout=1s", context=context)["items"])


def _serves_etcd(url: str, context: ssl.SSLContext | None = None) -> bool:
    return "kvs" in call(
        f"{url}/v3/kv/range", {"key": base64.b64encode(b"key00000000").decode()}, timeout_s=0.3, context=context
    )
