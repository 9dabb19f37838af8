"""An application that runs on 0.2.0 and on later versions. As a program it is one node:

    python shop.py CLASS DIRECTORY NODE_ID PORT... (raft and management of each member)

It evaluates each line of its input, and prints the `repr` of the result.
"""

from __future__ import annotations

import dataclasses
import enum
import sys
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from datetime import datetime
from decimal import Decimal
from typing import ClassVar

from raft_engine import Config, Member, RaftError
from raft_engine.recipes import Replicated, Shared, command
from raft_engine.sync import open_raft


class Size(enum.Enum):
    SMALL = "s"
    LARGE = "l"


@dataclasses.dataclass
class Order:
    item: str
    price: Decimal
    size: Size = Size.SMALL


class Shop(Shared):
    """It works on 0.2.0, apart from the order of `waiting`."""

    waiting: dict[str, Order]
    seen: set[int]
    pairs: dict[int, tuple[str, bytes]]

    @command
    def order(self, item: str, price: Decimal) -> int:
        self.waiting[item] = Order(item, price)
        self.seen.add(len(self.waiting) * 8)
        self.pairs[-len(self.waiting)] = (item, b"\xff")
        return len(self.waiting)

    @command
    def serve_oldest(self) -> str:
        item = self.waiting.pop(next(iter(self.waiting))).item
        self.queue_put("served", item)
        return item


def count_order(shop):
    shop._in_class += 1
    shop._in_init.append(shop._in_class)
    shop._only_annotated = getattr(shop, "_only_annotated", 0) + 1


class Numbered(Shop):
    """It has each kind of declaration that 0.9.0 ignores."""

    raft_local = ("guard",)
    STEP: ClassVar[int] = 1
    PRICES: ClassVar[dict[str, int]] = {"pears": 2}
    UNUSED: ClassVar[object] = threading.Lock()
    _direct: int = 0
    _in_class: int = 0
    _in_init: list[int]
    _only_annotated: int
    _unchanged: int = 7

    def __init__(self):
        super().__init__()
        self._in_init = []
        self.guard = threading.Lock()

    @command
    def number(self) -> tuple[int, int, int, int]:
        self._direct += self.STEP * self.PRICES["pears"] // 2
        count_order(self)
        return self._direct, self._in_class, len(self._in_init), vars(self)["_only_annotated"]


class Unreadable(Replicated):
    """0.2.0 writes its snapshots, and cannot read them."""

    LIMIT: ClassVar[int] = 5
    last_audit: datetime
    owner: str = None
    halves: dict[str, int]
    counts: Counter[str]
    ordered: OrderedDict[str, Order]
    lists: defaultdict[str, list[int]]
    versions: dict[str, str]

    @command
    def fill(self) -> None:
        self.halves["a"] = 5 / 2
        self.counts["a"] += 1
        self.ordered["a"] = Order("a", Decimal("1.50"))
        self.lists["a"] = [1]
        self.versions["shop"] = "1.4"


class Fatal(Shared):
    """0.2.0 stops at its command, or at its first snapshot."""

    recent: deque[int]

    @command
    def refuse(self) -> None:
        self.recent.append(2**64)
        raise PermissionError("it is taken")


class Load(threading.Thread):
    """Adds to a counter, or makes another call, until `end`, which returns each result."""

    def __init__(self, shop, call=None):
        super().__init__()
        self.call, self.ending, self.sums = call or shop.counter("hits").add, threading.Event(), []

    def run(self):
        while not self.ending.wait(0.02):
            self.sums.append(self.call())

    def end(self):
        self.ending.set()
        self.join()
        return self.sums


def main(class_name, directory, node_id, *ports):
    pairs = enumerate(zip(ports[::2], ports[1::2], strict=True), start=1)
    members = {node: Member(f"127.0.0.1:{raft}", f"http://127.0.0.1:{management}") for node, (raft, management) in pairs}
    shop = globals()[class_name]()
    management = members[int(node_id)].management.removeprefix("http://")
    calm = Config(election_timeout_min_ms=1000, election_timeout_max_ms=2000)  # a busy machine must not depose a leader
    with open_raft(
        directory, node_id=int(node_id), members=members, state_machine=shop, management=management, config=calm
    ) as raft:
        names = {"shop": shop, "raft": raft, "Load": Load}
        for line in sys.stdin:
            try:
                print(repr(eval(line, names)), flush=True)  # noqa: T201
            except RaftError as error:
                print(repr(type(error).__name__), flush=True)  # noqa: T201


if __name__ == "__main__":
    main(*sys.argv[1:])
