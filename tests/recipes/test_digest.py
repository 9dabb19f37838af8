"""Digests by value: recipes/values/digest.py."""

from __future__ import annotations

import copy
import enum
from collections import defaultdict, deque
from datetime import UTC, datetime
from decimal import Decimal
from types import SimpleNamespace

import pydantic
import pytest

from raft_engine.recipes import Replicated, command
from raft_engine.recipes.values.digest import Frozen
from raft_engine.recipes.values.kinds import SortedSet
from raft_engine.testing.memory_cluster import MemoryCluster

PLAN = {"seats": [1]}
Colour = enum.Enum("Colour", "RED BLUE")


class Record:
    def __init__(self, **fields):
        vars(self).update(fields)


class Flag(pydantic.BaseModel):
    share: int = 0


class Accounts(Replicated):
    plans: list[dict[str, list[int]]]

    @command
    def sign_up(self) -> None:
        self.plans.append(PLAN)


def digest(value):
    return Frozen(value).digest()


def ring(*values):
    links = [Record(value=value) for value in values]
    for at, link in enumerate(links):
        links[at - 1].next = link
    return links


def different_values():
    scalars = [None, 0, False, 0.0, "0", b"0", 2**70, "\ud800", Decimal(0), ["Decimal", "0"], *Colour, int, Flag, ring]
    times = [datetime(2030, 1, 1), datetime(2030, 1, 1, tzinfo=UTC)]
    containers = [[], (), {}, set(), {0}, {(0, "a"), None}, [[]], [[], []], [[[]]], deque([0]), bytearray(b"0")]
    dicts = [{"a": 1, "b": 2}, {"b": 2, "a": 1}, defaultdict(list), defaultdict(int)]
    records = [Record(a=1), Record(b=1), Record(a=2), Flag(), Flag(share=1), SimpleNamespace(a=1), SimpleNamespace(a=2)]
    rings = [ring(*order)[0] for order in ("abc", "acb", "bca", "abcdefgh", "abcdefgx")]
    return [
        *scalars,
        *times,
        *containers,
        *dicts,
        *records,
        *rings,
        "a" * 5000,
        b"a" * 5000,
        [*range(2500)],
        [*range(2499), 0],
    ]


def test_different_values_have_different_digests():
    assert len(different_values()) == len({*map(digest, different_values())})


def test_the_digests_stay_those_of_this_format():
    assert "0aad96897b247f93" == digest(different_values())[:16]


def test_a_shared_object_equals_its_copies():
    for value in different_values():
        assert digest([value, value]) == digest([value, copy.deepcopy(value)])
    one, other = ring(1, 2, 3), ring(1, 2, 3)
    assert digest([one[0], one[1]]) == digest([one[0], other[1]])


@pytest.mark.parametrize(
    ("one", "other"), [(Record(a=1, b=2), Record(b=2, a=1)), ({0, 8}, SortedSet([8, 0])), (Flag(), Flag(share=0))]
)
def test_the_history_of_a_value_does_not_count(one, other):
    assert digest(one) == digest(other)


def test_later_changes_do_not_count():
    values = different_values()
    frozen = Frozen(values)
    for value in values:
        if hasattr(value, "clear"):
            value.clear()
        elif isinstance(value, Record | Flag):
            value.share = 9
    assert digest(different_values()) == frozen.digest()


def test_deep_sharing_is_not_expanded():
    value = []
    for _ in range(2000):
        value = [value, value]
    assert digest(value) != digest(value[0])


def test_a_stored_constant_is_equal_after_a_restore():
    cluster = MemoryCluster({1: Accounts, 2: Accounts})
    cluster.client(Accounts).sign_up()
    cluster.restart(2, Accounts, cluster.snapshot(2))
    cluster.client(Accounts).sign_up()
    assert [*cluster.nodes[1].raft_content()] == [*cluster.nodes[2].raft_content()]
