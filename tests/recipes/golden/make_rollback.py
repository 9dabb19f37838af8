"""The classes of the golden log and state of version 5 of the recipes, in the directory v5.

With 0.5.0, a node of `Later` has sold "before", has prepared a rollback to `Earlier`, and has sold "after".
"""

from __future__ import annotations

from pathlib import Path

from raft_engine import Shared, command

LOG, STATE = (Path(__file__).parent / "v5" / name for name in ("rollback.entries", "rollback.state"))


def count(shop):
    shop._number += 1


class Earlier(Shared):
    _number: int

    def __init__(self):
        super().__init__()
        self._number = 0

    @command
    def sell(self, order: str) -> None:
        count(self)


class Later(Earlier):
    receipts: list[str]

    @command
    def sell(self, order: str) -> None:
        count(self)
        self.receipts.append(order)


def later():
    shop = Later()
    shop.raft_state.code = "0123abcd"  # the real hash would change with this file
    return shop
