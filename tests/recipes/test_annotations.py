"""A class may write its annotations as Python 3.15 allows: raft_engine/recipes/definition/attributes.py."""

import pytest

from raft_engine.storage.interface import takes_data
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import check_replicated, in_memory
from tests.recipes.applications import imported

SHOP = """
from dataclasses import dataclass
from typing import TYPE_CHECKING

from raft_engine import Replicated, command

if TYPE_CHECKING:
    from collections.abc import Buffer

class Shop(Replicated):
    orders: list[Order]

    @command
    def add(self, order: Order) -> Order:
        keep(self, order)
        return order

    def check(self, data: Buffer) -> None: ...

def keep(shop: Shop, order: Order, note: Buffer = b"") -> None:
    shop.orders.append(order)

@dataclass
class Order:
    cost: int
"""


def test_an_annotation_may_name_what_is_not_defined_yet():
    with imported({"shop.py": SHOP}) as (shop, _):
        assert in_memory(shop).add({"cost": 7}).cost == 7
        assert takes_data(shop().check)
        check_replicated(shop)


def test_a_helper_with_such_an_annotation_is_searched():
    with (
        imported({"shop.py": SHOP.replace("shop.orders.append(order)", "shop.last = order")}) as (shop, _),
        pytest.raises(TypeError, match="last is not declared"),
    ):
        in_memory(shop)


ALIASES = """
from typing import Annotated

from raft_engine import Replicated, command

type Cents = Annotated[int, "money"]
type Tags = set[str]
type Some[T] = set[T]

class Shop(Replicated):
    total: Cents
    tags: ANNOTATION

    @command
    def add(self, cost: Cents) -> Cents:
        self.total += cost
        return self.total

    @command
    def tag(self, letters: str) -> str:
        self.tags = set(letters)
        return "".join(self.tags)
"""


@pytest.mark.parametrize("annotation", ["Tags", "Some[str]", "Tags | None"])
def test_an_alias_gives_the_initial_value_and_sorts_a_set(annotation):
    with imported({"shop.py": ALIASES.replace("ANNOTATION", annotation)}) as (shop, _):
        machine = in_memory(shop)
        assert machine.tag("abcdefghijklmnop") == "abcdefghijklmnop"
        assert machine.add(7) == 7


def test_an_object_may_be_created_with_type_arguments():
    text = SHOP.replace("class Order:", "class Order[T]:").replace("append(order)", "append(Order[int](order.cost))")
    with imported({"shop.py": text}) as (shop, _):
        cluster = MemoryCluster({1: shop})
        for cost in range(100):
            cluster.client(shop).add({"cost": cost})
        restarted = cluster.restarted(shop, cluster.snapshot(1))
        assert restarted.orders == cluster.nodes[1].orders
        assert b"".join(restarted.raft_content()) == b"".join(cluster.nodes[1].raft_content())
