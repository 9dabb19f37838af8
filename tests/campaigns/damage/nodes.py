"""The cluster of the damage campaign: its files, its processes and requests to them.

`tests/acceptance/cluster.py` starts a new interpreter for each node, as a user does. This
cluster forks them from a process that has imported both programs (`programs.py`), for two reasons.
Imports would take most of the CPU time of a round. And a forked child can change the engine before it
runs: it makes the log segments small, and can take out one layer of the protection against damage.
"""

from __future__ import annotations

import functools
import http.client
import itertools
import json
import shutil
import threading
import time
from pathlib import Path
from typing import NamedTuple

from tests.campaigns.damage.programs import Program
from tests.default_config import as_default
from tests.polling import DEADLINE_S, wait_until
from tests.ports import free_ports

NAME = "orders"
NO_CHECKSUMS = "state_unchecked"
"""The alarm of every node while layer 1 is taken out."""
RAFT = {
    "election_timeout_min_ms": 1200,
    "election_timeout_max_ms": 2400,
    "heartbeat_interval_ms": 400,
    "busy_poll_us": 0,
    "snapshot_logs_since_last": 0,
    "max_in_snapshot_log_to_keep": 40,
}
SLOW_TRANSFERS = {"snapshot_send_bytes_per_s": 128 * 1024, "snapshot_max_chunk_size_bytes": 16 * 1024}


class Shape(NamedTuple):
    """The settings of a cluster. `is_slow`: a transfer lasts long enough to damage a file meanwhile."""

    voters: int
    keeps_snapshots: bool
    is_slow: bool


class Reply(NamedTuple):
    """`status` is 0 if there was no reply."""

    status: int
    body: bytes

    @property
    def json(self):
        return json.loads(self.body)


until = functools.partial(wait_until, pause_s=0.08, pause_max_s=0.5)
"""Polls less and less often, because each poll costs the nodes CPU time."""


class Node:
    def __init__(self, cluster: Cluster, node_id: int) -> None:
        self.id = node_id
        self.cluster = cluster
        self.data = cluster.root / f"n{node_id}"
        self.config = cluster.root / f"n{node_id}.toml"
        self.port, self.raft_port = free_ports(2)
        self.url = f"http://127.0.0.1:{self.port}"
        self.process: Program | None = None
        self._connections: dict[int, http.client.HTTPConnection] = {}
        raft = RAFT | (SLOW_TRANSFERS if cluster.shape.is_slow else {})
        lines = [
            f'cluster = "{NAME}"\nnode_id = {node_id}\ndata_dir = {json.dumps(str(self.data))}',
            f'[listen]\nmanagement = "127.0.0.1:{self.port}"\nraft = "127.0.0.1:{self.raft_port}"',
            f"[storage]\nsnapshots_to_keep = {1 + cluster.shape.keeps_snapshots}",
            "[raft]",
            *(f"{name} = {value}" for name, value in raft.items()),
        ]
        self.config.write_text("\n".join(lines) + "\n")

    def __str__(self) -> str:
        return f"node {self.id}"

    @property
    def is_alive(self) -> bool:
        return self.process is not None and self.process.code is None

    def start(self, *options: str) -> bool:
        """Return whether the process has come up. Otherwise it has refused to start."""
        self.cluster.note(f"start {self} {' '.join(options)}")
        self.process = self.cluster.spawn("raft-engine", "serve", "--config", self.config, *options, log=f"n{self.id}.log")
        until(lambda: not self.is_alive or self.status(), f"{self} answers or ends")
        assert self.process.code in {None, 4}, f"{self} ends with {self.process.code}:\n{self.process.err[-2000:]}"
        return self.is_alive

    def stop(self, *, kills: bool = False) -> None:
        if self.is_alive:
            self.cluster.note(f"{'kill' if kills else 'stop'} {self}")
            (self.process.kill if kills else self.process.terminate)()
            assert kills or self.process.code == 0, f"{self} ends with {self.process.code}:\n{self.process.err[-2000:]}"

    def ask(self, method: str, path: str, body=None, headers=None) -> Reply:
        """Send a request on the connection of this thread."""
        headers = dict(headers or {})
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
        thread = threading.get_ident()
        if thread not in self._connections:
            self._connections[thread] = http.client.HTTPConnection("127.0.0.1", self.port, timeout=DEADLINE_S)
        connection = self._connections[thread]
        try:
            connection.request(method, path, body, headers)
            reply = connection.getresponse()
            return Reply(reply.status, reply.read())
        except OSError, http.client.HTTPException:
            connection.close()
            return Reply(0, b"")

    def status(self):
        """Return the status, or None if the process gives none."""
        reply = self.ask("GET", "/v1/status")
        return reply.json if reply.status == 200 else None

    def index(self, field: str) -> int:
        return ((self.status() or {}).get(field) or {}).get("index", 0)

    def close(self) -> None:
        self.stop(kills=True)
        for connection in self._connections.values():
            connection.close()


class Cluster:
    """Nodes 1 to n under `root`. `story`: what was done to them, for the report of a failure."""

    def __init__(self, root: Path, shape: Shape, without: int | None) -> None:
        shutil.rmtree(root, ignore_errors=True)
        root.mkdir(parents=True)
        self.root, self.shape, self._without = root, shape, without
        self.story: list[str] = []
        self._begun = time.monotonic()
        self._runs = 0
        self.nodes = [Node(self, node_id) for node_id in range(1, shape.voters + 1)]
        endpoints = json.dumps([node.url for node in self.nodes])
        (root / "raftctl.toml").write_text(f'current-context = "{NAME}"\n[contexts.{NAME}]\nendpoints = {endpoints}\n')

    def note(self, line: str) -> None:
        self.story.append(f"{time.monotonic() - self._begun:6.1f} s  {line.replace(f'{self.root}/', '')}")

    def begin(self) -> None:
        for node in self.nodes:
            assert node.start()
        members = {str(node.id): {"raft": f"127.0.0.1:{node.raft_port}", "management": node.url} for node in self.nodes}
        until(lambda: self.nodes[0].ask("POST", "/v1/init?wait=0", {"members": members}).status in {200, 202, 409}, "init")
        self.leader()

    def close(self) -> None:
        for node in self.nodes:
            node.close()

    def spawn(self, *words, log: str = "") -> Program:
        self._runs += 1
        environment = {
            "HOME": str(self.root),
            **as_default(self.root / "raftctl.toml"),
            "RAFTCTL_STATE": str(self.root / "state"),
            "RAFTCTL_REQUEST_TIMEOUT": "30s",
            "RAFTCTL_TIMEOUT": f"{DEADLINE_S / 2:g}s",
        }
        return Program(words, self.root / (log or f"run{self._runs}.log"), environment, self._without)

    def run(self, *words) -> Program:
        return self.ended(self.spawn(*words), *words)

    def ended(self, program: Program, *words) -> Program:
        """Wait for a command, which must not crash."""
        program.wait()
        self.note(
            f"$ {' '.join(map(str, words))}: exit {program.code}  {program.err.strip()[-700:] if program.code else ''}"
        )
        assert "Traceback" not in program.err, program.err
        return program

    def current_leader(self) -> Node | None:
        """Return the leader of the highest term, once it has committed an entry of its own."""
        statuses = [(status["term"], node.id, status) for node in self.nodes if (status := node.status())]
        term, node_id, status = max(statuses, key=lambda one: (one[0], one[2]["state"] == "leader"), default=(0, 0, {}))
        is_ready = status.get("state") == "leader" and (status["committed"] or {}).get("term") == term
        return self.nodes[node_id - 1] if is_ready else None

    def leader(self) -> Node:
        """Wait for a leader. An election is asked for, as the timeouts are long."""
        turns = itertools.cycle(self.nodes)

        def found():
            if leader := self.current_leader():
                return leader
            if (status := (node := next(turns)).status()) and status["state"] == "follower" and not status["alarms"]:
                node.ask("POST", "/v1/trigger/elect?wait=500ms", {})
            return None

        return until(found, "a leader")

    def ask_leader(self, path: str, body: dict):
        def answer():
            reply = self.leader().ask("POST", path, body)
            return reply.status == 200 and reply.json

        return until(answer, f"the leader answers {path}")

    def troubles(self) -> list[str]:
        """Return what the nodes themselves report to be wrong."""
        found = []
        for node in self.nodes:
            status = node.status() or node.status()  # the first may meet a connection that has ended
            if status is None:
                found.append(f"{node}: no process")
                continue
            found += [f"node {alarm['node'] or node.id}: {alarm['code']}" for alarm in status["alarms"]]
            if status["state"] == "shutdown" or status["birth"] != "started":
                found.append(f"{node}: no engine")
        return [one for one in found if not one.endswith(("no_quorum", "disk_stalled", NO_CHECKSUMS))]
