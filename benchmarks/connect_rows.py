"""What a Python service gets from `connect`, compared with ZooKeeper and kazoo. Both have three members and fsync."""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE, Popen

from rows import Group, Options, Row, trees_of, turns
from systems import HERE, BenchError, Ours, System, free_ports

PEER = "ZooKeeper with kazoo"
PEER_AT_LEADER = f"{PEER} at its leader"
JAR = Path("/usr/share/java/zookeeper.jar")
WARM_UP = ("write", "read", "lock", "job", "write", "write")
"""The JVM compiles its hot code meanwhile. After only ten seconds, single writes have about half their final rate."""
RATES = (
    ("writes", "write", "threads", {1: 1.3, 16: 2.0}),
    ("writes", "write", "tasks", {1: 1.1, 16: 1.0}),
    ("linearizable reads", "read", "threads", {1: 1.5, 16: 3.0}),
    ("linearizable reads", "read", "tasks", {1: 1.0, 16: 1.0}),
    ("lock and release", "lock", "threads", {1: 1.5, 16: 1.0}),
    ("put, claim and ack", "job", "threads", {1: 1.3, 16: 1.0}),
    ("hand-overs of one lock", "lock", "processes", {3: 1.2}),
    ("hand-overs of one lock", "pass", "threads", {1000: 1.2}),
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


def measure(system: System, kind: str, action: str, callers: int, seconds: float, *, at_leader: bool = False) -> float:
    """Return the actions a second of new client processes. Their first member is a follower, unless `at_leader` is set."""
    first = system.leader() + (0 if at_leader else 1)
    endpoints = ",".join([*system.urls[first:], *system.urls[:first]])
    processes, kind, callers = (callers, "threads", 1) if kind == "processes" else (1, kind, callers)
    words = ["kazoo" if isinstance(system, ZooKeeper) else kind, endpoints, action, str(callers), str(seconds)]
    command = [sys.executable, HERE / "connect_client.py", *words]
    with ExitStack() as stack:
        clients = [
            stack.enter_context(Popen(command, stdin=PIPE, stdout=PIPE, env=system.environment())) for _ in range(processes)
        ]
        for client in clients:
            stack.callback(client.kill)
        for client in clients:
            client.stdout.readline()
        for client in clients:
            client.stdin.close()
        rates = [client.stdout.readline() for client in clients]
        if any(client.wait() for client in clients):
            raise BenchError(f"a client of {system.name} failed; its message is above")
    return sum(map(float, rates))


def connect(options: Options) -> Iterator[Row]:
    """Calls through `connect`, compared with ZooKeeper and kazoo."""
    with ExitStack() as stack:
        systems: dict[str, System] = {name: Shared(tree=tree) for name, tree in trees_of(options).items()}
        systems[PEER] = ZooKeeper()
        for system in systems.values():
            stack.enter_context(system)
        for action in WARM_UP:
            measure(systems[PEER], "threads", action, 16, options.seconds * options.rounds)
        systems[PEER_AT_LEADER] = systems[PEER]
        for title, action, kind, goals in RATES:
            for callers, goal in goals.items():
                row = Row(f"connect: {title}, {callers:,} {kind if callers > 1 else kind[:-1]}", "1/s", {PEER: goal})
                for name in turns(list(systems), options.rounds):
                    at_leader = name == PEER_AT_LEADER
                    row.add(name, measure(systems[name], kind, action, callers, options.seconds, at_leader=at_leader))
                if kind == "tasks":
                    row.notes.append("kazoo has no asyncio interface, so its callers are threads")
                yield row


CONNECT_GROUPS: dict[str, Group] = {"connect": connect}
