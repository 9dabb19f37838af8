"""Records the calls of clients and their answers, for the check of linearizability.

history = History()
write = history.call("alice", "put", "k", now=1.0, argument="a")
read = history.call("bob", "get", "k", now=1.5)
history.done(read, now=2.0, result="a")
verdict = history.check()         # the write has no answer yet: the read may see it
assert verdict.ok, verdict
"""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field

from raft_engine.testing.sim.linearizability import WORK_MAX, Action, Operation, Verdict, check, remove_latest


@dataclass
class History:
    """The operations of all clients, in the order of their calls."""

    operations: list[Operation] = field(default_factory=list)

    def call(
        self,
        process: Hashable,
        action: Action,
        key: Hashable,
        now: float,
        *,
        argument: Hashable = None,
        expected: Hashable = None,
    ) -> Operation:
        """Record a call. Without a later `done` or `refused`, it counts as never answered."""
        operation = Operation(process, action, key, now, None, argument, expected)
        self.operations.append(operation)
        return operation

    def done(self, operation: Operation, now: float, result: Hashable = None) -> None:
        """Record the answer of an operation."""
        operation.returned = now
        operation.result = result

    def refused(self, operation: Operation) -> None:
        """Remove an operation that certainly had no effect."""
        remove_latest(self.operations, operation)

    def check(self, work_max: int = WORK_MAX) -> Verdict:
        return check(self.operations, work_max)
