"""A class works the same whether its module imports lazily or not: raft_engine/recipes/values/names.py."""

import pytest

from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import in_memory
from raft_engine.types.reply import Reply
from tests.recipes.applications import imported

MODELS = """
class Order:
    def __init__(self, cost):
        self.cost = cost

class SoldOut(Exception): ...
"""
SHOP = """
from raft_engine import Replicated, command, query
lazy from missing import Optional
lazy from models import Order, SoldOut
lazy from time import time

class Shop(Replicated):
    orders: list

    def __init__(self):
        super().__init__()
        self.orders = []

    @command
    def add(self, cost: int) -> None:
        self.orders.append(Order(cost))

    @query
    def total(self) -> int:
        return sum(order.cost for order in self.orders)
"""
FILES = {"models.py": MODELS, "shop.py": SHOP}


def test_a_snapshot_is_read_before_any_command_has_used_the_import():
    with imported(FILES) as (shop, _):
        cluster = MemoryCluster({1: shop})
        cluster.client(shop).add(7)
        snapshot = cluster.snapshot(1)
    with imported(FILES) as (shop, _):
        cluster = MemoryCluster({1: shop})
        assert [order.cost for order in cluster.restarted(shop, snapshot).orders] == [7]


def test_a_client_raises_an_error_whose_import_it_has_not_used():
    with imported(FILES) as (shop, _):
        assert type(shop.add.error_of(Reply(error="SoldOut", origin="models:SoldOut"))).__name__ == "SoldOut"


def test_a_clock_is_found():
    with (
        imported(FILES | {"shop.py": SHOP.replace("(cost))", "(time()))")}) as (shop, _),
        pytest.raises(TypeError, match="time"),
    ):
        in_memory(shop)


STORE = {
    "store/__init__.py": "",
    "store/models.py": "import dataclasses\n@dataclasses.dataclass\nclass Order:\n    cost: int",
    "helper.py": "lazy from store.models import Order\ndef make(cost):\n    return Order(cost)",
}


@pytest.mark.parametrize(
    ("line", "make"), [("lazy import store.models", "store.models.Order"), ("import helper", "helper.make")]
)
def test_a_snapshot_is_read_if_the_class_comes_from_a_submodule_or_a_helper(line, make):
    files = STORE | {"shop.py": SHOP.replace("lazy from models import Order, SoldOut", line).replace("Order(", f"{make}(")}
    with imported(files) as (shop, _):
        cluster = MemoryCluster({1: shop})
        cluster.client(shop).add(7)
        snapshot = cluster.snapshot(1)
    with imported(files) as (shop, _):
        assert [order.cost for order in MemoryCluster({1: shop}).restarted(shop, snapshot).orders] == [7]


@pytest.mark.parametrize(
    ("line", "keep"),
    [
        ("lazy from store.helper import keep", "keep"),
        ("lazy from store import helper", "helper.keep"),
        ("lazy import store.helper", "store.helper.keep"),
    ],
)
def test_a_helper_is_searched_before_any_command_has_used_it(line, keep):
    files = {
        "store/__init__.py": "",
        "store/helper.py": "def keep(shop, cost):\n    shop.last = cost",
        "shop.py": line + SHOP.replace("self.orders.append(Order(cost))", f"{keep}(self, cost)"),
    }
    with imported(files) as (shop, _), pytest.raises(TypeError, match="last is not declared"):
        in_memory(shop)
