"""Versions of a bank with source text, so that its commands have fingerprints."""

from __future__ import annotations

import functools
from typing import NamedTuple

from raft_engine.recipes.versions.edits import equivalence
from raft_engine.testing.memory_cluster import MemoryCluster
from tests.recipes.versions import version

TEMPLATE = """
import heapq
from raft_engine import Replicated, command, query

FEE = #fee

class Bank(Replicated):
    #ledger: dict[int, int]
    notes: list[int]
    #attributes

    @command
    def deposit(self, key: int, amount: int) -> int:
        credit = amount - FEE#padding
        #effects
        self.#ledger[key] = credit
        return credit

    @command
    def note(self, key: int) -> None:
        self.notes.append(key)

    @query
    def credits(self) -> dict[int, int]:
        return self.#ledger
"""
SWITCH = "{0}: bool\n    @command\n    def set_{0}(self, is_on: bool) -> None: self.{0} = is_on"


class Bank(NamedTuple):
    """One version. Each flag that is on, and each retired flag, adds 1 to a credit.

    Attributes:
        padding: Changes the source of `deposit`, but not its effect.
        heaps: Attributes that `deposit` fills.
        equals: The version whose `deposit` this one declares equivalent.
    """

    fee: int = 0
    padding: int = 0
    ledger: str = "credited"
    heaps: tuple[str, ...] = ()
    flags: tuple[str, ...] = ()
    retired: tuple[str, ...] = ()
    equals: Bank | None = None

    @property
    def cls(self):
        return _class_of(self)

    @property
    def program(self):
        return self.cls().raft_state.full_program

    def then(self, *, is_declared=False, **changes):
        return self._replace(equals=self if is_declared else None, **changes)

    def retiring(self, name, *, is_declared=False):
        heaps, flags = (tuple(other for other in names if other != name) for names in (self.heaps, self.flags))
        return self.then(heaps=heaps, flags=flags, retired=(*self.retired, name), is_declared=is_declared)


@functools.cache
def _class_of(bank):
    attributes = [f"raft_retired = {bank.retired!r}", *map(SWITCH.format, bank.flags)]
    attributes += [f"{name}: list[int]" for name in bank.heaps]
    if bank.equals is not None:
        value = equivalence("deposit", bank.equals.program, bank.then().program)
        attributes.append(f"raft_equivalent = {{'deposit': {value!r}}}")
    effects = [f"if self.{name}: credit += 1" for name in bank.flags]
    effects += ["credit += 1" for name in bank.retired if name.startswith("has_")]
    effects += [f"heapq.heappush(self.{name}, credit)" for name in bank.heaps]
    edits = {
        "#fee": str(bank.fee),
        "#padding": " + 0" * bank.padding,
        "#ledger": bank.ledger,
        "#attributes": "\n    ".join(attributes),
        "#effects": "\n        ".join(effects),
    }
    return version(*edits.items(), template=TEMPLATE, has_source=True).Served


def running(bank):
    """Return a cluster of two members in memory, and its client."""
    cluster = MemoryCluster(dict.fromkeys((1, 2), bank.cls))
    return cluster, cluster.client(bank.cls)


def deploy(cluster, bank, *nodes):
    for node in nodes or (1, 2):
        cluster.restart(node, bank.cls, cluster.snapshot(node))
