"""Records what the clients wrote, and judges what they read.

Each key has one writer, which repeats a write until it is acknowledged. The values of a key therefore have one
order. A read must return the last value that was acknowledged before the read began, or a later one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable


class Ledger:
    """May be used by several threads."""

    def __init__(self) -> None:
        self.keys: list[str] = []
        """The key of each acknowledged write, oldest first."""
        self._sent: dict[str, list[int]] = {}
        """The hashes of the values of each key."""
        self._acknowledged: dict[str, int] = {}
        """How many values of each key were acknowledged."""

    def sending(self, key: str, value: bytes) -> None:
        self._sent.setdefault(key, []).append(hash(value))

    def acknowledged(self, key: str) -> None:
        self._acknowledged[key] = len(self._sent[key])
        self.keys.append(key)

    def judge_read(self, key: str, read: Callable[[], bytes | None]) -> list[str]:
        """Call `read`, and return what is wrong with its result. None stands for an absent key."""
        acknowledged = self._acknowledged.get(key, 0)
        return self._judge(key, read(), acknowledged)

    def judge_copy(self, read_all: Callable[[], Iterable[tuple[str, bytes]]]) -> list[str]:
        """Call `read_all`, and return what is wrong with its keys and values as a copy of all data."""
        unseen = self._acknowledged.copy()
        problems = [problem for key, value in read_all() for problem in self._judge(key, value, unseen.pop(key, 0))]
        return problems + [problem for key, count in unseen.items() for problem in self._judge(key, None, count)]

    def _judge(self, key: str, value: bytes | None, acknowledged: int) -> list[str]:
        if value is None:
            return [f"the acknowledged key {key} is missing"] if acknowledged else []
        sent = self._sent.get(key, [])
        if hash(value) in sent[max(acknowledged - 1, 0) :]:
            return []
        if hash(value) in sent:
            return [f"{key} is stale: it has value {sent.index(hash(value)) + 1}, but {acknowledged} was acknowledged"]
        return [f"{key} has a value that no client wrote"]
