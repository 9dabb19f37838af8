"""What a Python service gets from `connect`, compared with ZooKeeper and kazoo. Both have three members and fsync."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from rows import Group, Options, Row, trees_of, turns
from systems import HERE, BenchError, Ours, System, free_ports

PEER = "ZooKeeper with kazoo"
JAR = Path("/usr/share/java/zookeeper.jar")
WAITERS = 1000
WARM_UP_S = 10.0
"""The JVM compiles its hot code meanwhile."""
EMPTY = "empty requests through httpx alone, beside kazoo's reads"
RATES = (
    ("writes", "write", "threads", {1: 1.0, 16: 4.0}),
    ("writes", "write", "tasks", {1: 1.0, 16: 4.0}),
    ("linearizable reads", "read", "threads", {1: 1.0, 16: 4.0}),
    ("linearizable reads", "read", "tasks", {1: 1.0, 16: 4.0}),
    ("lock and release", "lock", "threads", {1: 1.0, 16: 2.5}),
    ("put, claim and ack", "job", "threads", {1: 1.0, 16: 2.5}),
    (EMPTY, "empty", "threads", {1: None}),
    (EMPTY, "empty", "tasks", {1: None}),
)
"""The name of a row, its action and kind of callers in connect_client.py, and the goal by number of callers."""


class Shared(Ours):
    def command(self, number: int) -> list[str]:
        return [*super().command(number), "--state-machine", "Shared"]


class ZooKeeper(System):
    name = "zookeeper"

    def prepare(self) -> None:
        if not JAR.exists():
            raise BenchError("there is no ZooKeeper (Debian: apt-get install zookeeper; or sh benchmarks/install.sh)")
        ports = free_ports(9)
        self.urls = [f"127.0.0.1:{port}" for port in ports[:3]]
        servers = "".join(f"server.{n + 1}=127.0.0.1:{ports[3 + n]}:{ports[6 + n]}\n" for n in range(3))
        for n in range(3):
            (data := self.directory / f"z{n}").mkdir()
            (data / "myid").write_text(str(n + 1))
            (self.directory / f"{n}.cfg").write_text(
                f"tickTime=2000\ninitLimit=20\nsyncLimit=10\ndataDir={data}\nclientPort={ports[n]}\n"
                f"clientPortAddress=127.0.0.1\nadmin.enableServer=false\n{servers}"
            )

    def command(self, number: int) -> list[str]:
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return ["java", "-Xmx256m", "-Djava.net.preferIPv4Stack=true", "-cp", str(JAR), main, f"./{number}.cfg"]

    def who_leads(self) -> int | None:
        for number, url in enumerate(self.urls):
            with socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2])), 1) as connection:
                connection.sendall(b"srvr")
                if b"Mode: leader" in connection.makefile("rb").read():
                    return number
        return None


def measure(system: System, kind: str, action: str, callers: int, seconds: float) -> tuple[int, float]:
    """Return how many actions a new client process finished, and in how many seconds. Its first member is a follower."""
    leader = system.leader()
    endpoints = ",".join([*system.urls[leader + 1 :], *system.urls[: leader + 1]])
    words = ["kazoo" if isinstance(system, ZooKeeper) else kind, endpoints, action, str(callers), str(seconds)]
    done = subprocess.run(
        [sys.executable, HERE / "connect_client.py", *words], capture_output=True, env=system.environment(), check=False
    )
    if done.returncode:
        raise BenchError(f"the client of {system.name} failed: {done.stderr.decode().strip()[-300:]}")
    result = json.loads(done.stdout)
    return result["count"], result["seconds"]


def connect(options: Options) -> Iterator[Row]:
    """Calls through `connect` from one process, compared with ZooKeeper and kazoo."""
    with ExitStack() as stack:
        systems: dict[str, System] = {name: Shared(tree=tree) for name, tree in trees_of(options).items()}
        systems[PEER] = ZooKeeper()
        for system in systems.values():
            measure(stack.enter_context(system), "threads", "write", 16, min(WARM_UP_S, options.seconds * options.rounds))
        for title, action, kind, goals in RATES:
            for callers, goal in goals.items():
                row = Row(
                    f"connect: {title}, {callers} {kind if callers > 1 else kind[:-1]}", "1/s", {PEER: goal} if goal else {}
                )
                for name in turns(list(systems), options.rounds):
                    count, seconds = measure(systems[name], kind, action, callers, options.seconds)
                    row.add(name, count / seconds)
                if kind == "tasks":
                    row.notes.append("kazoo has no asyncio interface, so its callers are threads")
                yield row
        row = Row(f"connect: a lock passes through {WAITERS:,} waiting threads", "s", {PEER: 0.5}, below=True)
        for name in turns(list(systems), min(options.rounds, 3)):
            row.add(name, measure(systems[name], "threads", "pass", WAITERS, 0)[1])
        yield row


CONNECT_GROUPS: dict[str, Group] = {"connect": connect}
