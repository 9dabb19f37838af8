"""A class is refused if a command names a clock or randomness, and only then."""

from __future__ import annotations

import pytest

from raft_engine.testing.replicated import in_memory
from tests.recipes.applications import imported

SHOP = """
import dataclasses, datetime as dates, os, random, secrets, time, uuid
from datetime import date, datetime
from random import Random, choice as pick
import helpers
from raft_engine import Replicated, command, query

STARTED = time.time()
STATISTICS = {}
clock = time

@dataclasses.dataclass
class Order:
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)
    size: int = 0
    def age(self): return time.time()
    def double(self): return self.size * 2
    @classmethod
    def new(cls): return cls()

@dataclasses.dataclass
class Stamp:
    def __post_init__(self): self.at = time.time()

class Meter:
    def tick(self): return time.perf_counter()

class Base(Replicated):
    def replaced(self): return time.time()

class Shop(Base):
    raft_local = ("meter",)
    meter: Meter
    orders: dict[str, Order]

    @command
    def run(self, order: Order, stamp: Stamp):
        BODY

    def replaced(self): return 0

    @query
    def get(self):
        STATISTICS["read"] = time.time()
        return time.time() - STARTED
"""
HELPERS = "from uuid import uuid4\ndef new_id():\n    return uuid4()\ndef ask(shop): return shop.get()\ndef size(shop): return shop.orders.get(1)"


def start(body: str) -> None:
    with imported({"shop.py": SHOP.replace("BODY", body), "helpers.py": HELPERS}) as (shop, _):
        in_memory(shop)


@pytest.mark.parametrize(
    "body",
    [
        *("time.time()", "time.time_ns()", "clock.monotonic()", "time.gmtime()", "time.strftime('%Y')", "STARTED"),
        *("datetime.now().year", "dates.datetime.utcnow()", "date.today()", "from time import time as now; now()"),
        *("random.random()", "pick([1])", "Random()", "Random(None)", "random.SystemRandom(1)", "R = Random; R()"),
        *("secrets.token_hex()", "uuid.uuid1()", "os.urandom(1)", "helpers.new_id()", "helpers.ask(self)", "self.get()"),
        *(
            "Order()",
            "Order(size=1)",
            "Order.new()",
            "Stamp()",
            "order.age()",
            "self.orders['a'].age()",
            "super().replaced()",
        ),
    ],
)
def test_a_source_of_difference_is_refused(body):
    with pytest.raises(TypeError, match="run uses"):
        start(body)


@pytest.mark.parametrize(
    "body",
    [
        *("Random(self.index).random()", "dice: Random = random.Random(x=1)", "isinstance(order, Random)"),
        *("time.gmtime(self.now_ms / 1000)", "datetime.fromtimestamp(1)", "uuid.uuid5(order.id, 'a')"),
        *("secrets.compare_digest('a', 'b')", "time = order; time.time()", "STATISTICS['runs'] = 1"),
        *("self.orders[order.id] = order.double()", "isinstance(order, Order)", "Order(id=order.id)", "Order(order.id)"),
        *("self.orders.get('a')", "helpers.size(self)", "self.replaced()", "self.meter.tick()", "stamp.at"),
    ],
)
def test_repeatable_code_is_accepted(body):
    start(body)


def test_the_error_names_each_place_and_its_replacement():
    with pytest.raises(
        TypeError, match=r"uuid.uuid4 at \S+helpers.py:3; pass .*\n.*time.time at \S+shop.py:8; use self.now_ms"
    ):
        start("helpers.new_id(), STARTED")
