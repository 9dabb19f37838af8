"""Judges what the programs of depot.py have printed, against what the store has."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

OUTAGE_MAX_S: Final = 7.5
"""A holder survives an outage of half the default ttl (docs/coordination.md)."""
BALANCER_DELAY_S: Final = 2.0
"""An outage lasts longer behind the balancer, because a node must become ready, and then pass the next health check."""


class Records:
    """What one program has done so far, also before a restart."""

    def __init__(self, prefix: str) -> None:
        self.written = 0
        """The last number whose write was acknowledged."""
        self.seen = 0
        """The last number that the watcher has got."""
        self.token: int | None = None
        """The fencing token with which the holder has last acted."""
        self.write_times_s: list[float] = []
        self._prefix = prefix
        self._counter = f"{prefix}counter"
        self._copy: dict[str, str] = {}
        self._problems: list[str] = []

    def add(self, records: Iterable[Any]) -> None:
        for record in records:
            if "holds" in record:
                self.token = record["holds"]
            elif "wrote" in record:
                self._expect_next("the writer", self.written, record["wrote"])
                self.written = record["wrote"]
                self.write_times_s.append(record["took_s"])
            else:
                for number in record["counted"]:  # a new list has no changes, and may skip numbers
                    self._expect_next("the watcher", self.seen, number)
                    self.seen = number
                self._copy = record["copy"]
                copied = int(self._copy.get(self._counter, 0))
                if copied < self.seen:
                    self._problems.append(f"the copy went back from {self.seen} to {copied}")
                self.seen = copied

    def judge(self, values: Mapping[str, str]) -> list[str]:
        """Return what is wrong, given the store's values while the writer rests."""
        stored = {key: value for key, value in values.items() if key.startswith(self._prefix)}
        problems = self._problems.copy()
        if stored.get(self._counter) != str(self.written):
            problems.append(f"{self.written} was acknowledged, but the counter is {stored.get(self._counter)}")
        if self._copy != stored:
            problems.append(f"the copy is {self._copy}, but the store has {stored}")
        return problems

    def _expect_next(self, who: str, last: int, number: int) -> None:
        if number != last + 1:
            self._problems.append(f"{who} went from {last} to {number}")


def broken_leases(before: Mapping[str, int], after: Mapping[str, int]) -> list[str]:
    """Return the locks and registrations that had a break, given their revisions. A renewal keeps the revision."""
    return [key for key, revision in before.items() if after.get(key) != revision]


def judge_breaks(broken: Iterable[str], pause_s: float) -> list[str]:
    """`pause_s` is the longest write of the clients that reach the nodes directly, and share no code with raftctl."""
    if pause_s + BALANCER_DELAY_S > OUTAGE_MAX_S:
        return []
    return [f"{key} was lost, although writes paused for only {pause_s:.1f} s" for key in broken]
