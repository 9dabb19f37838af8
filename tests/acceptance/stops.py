"""Checks the quorum at the moment at which a node is stopped, for the failure points of both engines.

A check after the command would come too late, because a command may start the nodes again. So the stand-in for the
service manager holds each stop back until the nodes have been asked. None of raftctl's rules is used for the verdict.
"""

from __future__ import annotations

import socketserver
import threading
import traceback
from collections.abc import Callable, Collection, Hashable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple


class Voters(NamedTuple):
    """What the nodes themselves report.

    Attributes:
        configs: The sets of voters that each need a majority. There are two during a joint configuration.
        up: The voters that a quorum can rest on, each with a value that changes at its next start.
    """

    configs: Collection[Collection[int]]
    up: Mapping[int, Hashable]

    def have_quorum(self) -> bool:
        return all(2 * len(self.up.keys() & voters) > len(voters) for voters in self.configs)


class Stops:
    """Judges the stops of one cluster. `observe` returns the voters of the cluster that the given node belongs to."""

    def __init__(self, observe: Callable[[int], Voters]) -> None:
        self.seen: set[tuple[int, Hashable]] = set()
        """The stopped runs of voters. They count as down even while they still answer, as in two stops at once."""
        self._observe = observe
        self._problems: list[str] = []
        self._lock = threading.Lock()

    def judge(self, node: int) -> None:
        """Call this just before a node is stopped, in any thread. `check` raises the verdict."""
        with self._lock:
            try:
                configs, up = self._observe(node)
            except Exception:
                self._problems.append(f"the stop of node {node} could not be judged\n{traceback.format_exc()}")
                return
            if node not in up or (node, up[node]) in self.seen:
                return
            self.seen.add((node, up[node]))
            left = dict(up.items() - self.seen)
            if not Voters(configs, left).have_quorum():
                self._problems.append(
                    f"the quorum needed node {node}, but it was stopped: {sorted(left)} of {configs} were left"
                )

    def check(self, transcript: str = "") -> None:
        with self._lock:
            assert not self._problems, "\n".join([*self._problems, transcript])

    @contextmanager
    def announced_by(self, program: Path) -> Iterator[None]:
        """Write a program for other processes. It takes a node's id, and ends when the stop has been judged."""
        judge = self.judge

        class Announcement(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                judge(int(self.rfile.readline()))

        with socketserver.TCPServer(("127.0.0.1", 0), Announcement) as server:
            port = server.server_address[1]
            program.write_text(f'#!/bin/bash\nexec 3<>/dev/tcp/127.0.0.1/{port} && echo "$1" >&3 && cat <&3\n')
            program.chmod(0o755)
            threading.Thread(target=server.serve_forever, daemon=True).start()
            try:
                yield
            finally:
                server.shutdown()
