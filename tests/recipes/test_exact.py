"""A restored state cannot be told from the original: raft_engine/recipes/values/exact.py, kinds.py."""

from __future__ import annotations

import dataclasses
import enum
import functools
import ipaddress
import random
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePosixPath
from types import SimpleNamespace
from typing import Any, NamedTuple
from uuid import UUID

import msgspec
import pytest

from raft_engine.errors import Damaged, NewerFormat
from raft_engine.recipes import Replicated, command
from raft_engine.recipes.definition.calls import Failure
from raft_engine.recipes.stored.state_writing import content
from raft_engine.recipes.values import exact
from tests.core.builder import at
from tests.recipes.nodes import Node


class Colour(enum.Enum):
    RED = "red"
    PAIR = (1, 2)


class Rights(enum.IntFlag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass
class Order:
    items: Any
    paid: bool = False


@dataclasses.dataclass(frozen=True, slots=True)
class Seat:
    row: Any


class Point(NamedTuple):
    x: Any
    y: int = 0


class Record(msgspec.Struct):
    value: Any


class Plain:
    def __init__(self, value):
        self.value = value


class Tags(list):
    """A subclass with an attribute."""


class Name(str):
    __slots__ = ()


ATOMS = [
    *(None, True, 0, -1, 2**64, -(10**40), 0.0, -0.0, float("inf"), float("nan"), "", "a", "\ud800", b"\xff", 1j, Name("n")),
    *(Decimal("1.50"), Fraction(1, 3), UUID(int=7), range(1, 9, 2), PurePosixPath("/a"), ipaddress.ip_network("10.0.0.0/8")),
    *(date(2030, 1, 2), time(1, 2, fold=1), timedelta(days=-1, microseconds=5), datetime(2030, 1, 2, 3)),
    *(datetime(2030, 1, 2, tzinfo=UTC), datetime(2030, 1, 2, tzinfo=timezone(timedelta(hours=2), "east"))),
    *(Colour.RED, Colour.PAIR, Rights.READ | Rights.WRITE, int, Order),
]


def draw_key(chance, depth):
    if depth <= 0 or chance.random() < 0.7:
        return chance.choice(ATOMS)
    inner = draw_key(chance, depth - 1)
    return chance.choice([(inner, 1), Seat(inner), Point(inner), frozenset({inner, "x"})])


def draw(chance, depth, earlier):
    """Draw a value, which may contain mutable values of `earlier`."""
    if depth <= 0 or chance.random() < 0.2:
        return chance.choice(earlier) if earlier and chance.random() < 0.3 else draw_key(chance, 2)
    items = [draw(chance, depth - 1, earlier) for _ in range(chance.choice([0, 1, 2, 5]))]
    pairs = {draw_key(chance, 2): item for item in items}
    tags = Tags(items)
    tags.note = "note"
    value = chance.choice(
        [
            *(items, tuple(items), pairs, set(pairs), OrderedDict(pairs), Counter(list(pairs)), deque(items, 7), tags),
            *(defaultdict(list, pairs), defaultdict(lambda: 5, pairs), defaultdict(functools.partial(deque, maxlen=2))),
            *(Order(items), Record(items), Plain(pairs), SimpleNamespace(value=items), bytearray(b"ab"), random.Random(1)),
        ]
    )
    if isinstance(value, list | dict | Order | Plain | Record):
        earlier.append(value)
    return value


def picture(value, seen):
    """Describe all that a program can observe, independently of the code under test."""
    if isinstance(value, list | dict | set | deque | Order | Record | Plain | SimpleNamespace | bytearray):
        if id(value) in seen:
            return "the same as", seen[id(value)]
        seen[id(value)] = len(seen)
    if isinstance(value, set | frozenset):
        return type(value), sorted(repr(picture(item, seen)) for item in value)
    if isinstance(value, dict):
        default = repr(value.default_factory()) if isinstance(value, defaultdict) else None
        return type(value), default, [(picture(key, seen), picture(item, seen)) for key, item in value.items()]
    if isinstance(value, list | tuple | deque):
        extra = getattr(value, "maxlen", None), getattr(value, "note", None)
        return type(value), extra, [picture(item, seen) for item in value]
    for field in ("items", "row", "value"):
        if isinstance(value, Order | Seat | Record | Plain | SimpleNamespace) and hasattr(value, field):
            return type(value), picture(getattr(value, field), seen)
    return type(value), value.getstate() if isinstance(value, random.Random) else repr(value)


def drawn_class(chance):
    """Return a class whose attributes have annotations that need not fit their values."""
    annotations = [Any, dict, list[int], dict[str, Order], datetime, deque[str], Counter[str], float, Seat | None]
    names = ["a", "b", "c", "d"][: chance.randint(1, 4)]

    def change(self, seed: int):
        dice = random.Random(seed)
        name, earlier = dice.choice(names), [getattr(self, name) for name in names]
        value, new = getattr(self, name), draw(dice, 3, [found for found in earlier if isinstance(found, list | dict)])
        self._calls += 1
        if type(value) is list and dice.random() < 0.7:
            value.append(new)  # so it may contain itself
        elif type(value) is dict and dice.random() < 0.7:
            value[draw_key(dice, 1)] = new
        else:
            setattr(self, name, new)
        if dice.random() < 0.1:
            raise dice.choice([KeyError, PermissionError, SystemExit])("after a change")
        return self._calls

    def init(self):
        Replicated.__init__(self)
        self._calls = 0

    members = {
        "__annotations__": {name: chance.choice(annotations) for name in names} | {"_calls": int},
        "__module__": __name__,
    }
    return type("Drawn", (Replicated,), {**members, "change": command(change), "__init__": init}), names


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30))
def test_a_node_that_restarts_equals_one_that_never_did(seed, monkeypatch):
    chance = random.Random(seed)
    monkeypatch.setattr(exact, "SLICE", chance.choice([4, 1000]))
    monkeypatch.setattr(exact, "FRAME_WEIGHT", chance.choice([100, 65536]))
    cls, names = drawn_class(chance)
    steady, restarted = Node(cls), Node(cls)
    for _ in range(12):
        number = chance.randrange(10**6)
        one, other = steady.call("change", seed=number), restarted.call("change", seed=number)
        assert type(one.error) is type(other.error) if isinstance(one, Failure) else one == other
        if chance.random() < 0.4:
            restarted.restart(chunk_bytes=chance.choice([1, 50, 10**6]))
        pictures = [picture([getattr(node.machine, name) for name in names], {}) for node in (steady, restarted)]
        assert pictures[0] == pictures[1]
    assert [*content(steady.machine.raft_state, {})] == [*content(restarted.machine.raft_state, {})]


class Box(Replicated):
    value: Any


def box_with(value):
    node = Node(Box)
    node.machine.value = value
    return node


@pytest.mark.slow
def test_nesting_has_no_limit():
    value = None
    for _ in range(5000):
        value = [value]
    value, depth = box_with(value).restart().value, 0
    while value is not None:
        value, depth = value[0], depth + 1
    assert 5000 == depth


@pytest.mark.slow
def test_a_large_container_at_any_depth_is_encoded_in_small_frames():
    value = {"one": [{str(number): number for number in range(30_000)}, set(range(30_000)), ["x" * 9999] * 999]}
    node = box_with(value)
    assert max(map(len, node.machine.snapshot())) < 100_000
    assert value == node.restart().value


def test_sets_have_the_same_bytes_in_any_order():
    items = [*(f"word {number}" for number in range(3000)), *set(ATOMS)]
    assert [*box_with({*items}).machine.snapshot()] == [*box_with({*reversed(items)}).machine.snapshot()]


def test_a_value_that_cannot_be_kept_is_named_with_its_attribute():
    with pytest.raises(TypeError, match=r"Box\.value: a value of type _thread\.lock"):
        box_with({"a": threading.Lock()}).machine.snapshot()


def test_a_snapshot_that_cannot_be_read_back_yields_nothing():
    record = Record([])
    record.value.append(record)
    with pytest.raises(ValueError, match="contains itself"):
        next(box_with(record).machine.snapshot())


def test_a_later_version_is_refused():
    with pytest.raises(NewerFormat):
        Box().restore([b"\xc1\x06"], at(1, 1))


def test_a_snapshot_cannot_name_a_class_that_the_application_does_not_use():
    frame = msgspec.msgpack.encode(
        ["value", "", [exact.SHAPE, "object", "subprocess:Popen", [], True], [exact.WHOLE, 0, []]]
    )
    with pytest.raises(Damaged, match="class subprocess:Popen"):
        Box().restore([b"\xc1\x03", len(frame).to_bytes(4, "big"), frame], at(1, 1))


@pytest.mark.slow
def test_a_corrupted_snapshot_is_refused_or_read():
    chance = random.Random(1)
    data = b"".join(box_with([draw(chance, 2, []) for _ in range(9)]).machine.snapshot())
    box, refused = Box(), 0
    for _ in range(300):
        at_byte = chance.randrange(2, len(data))
        try:
            box.restore([data[:at_byte] + bytes([chance.randrange(256)]) + data[at_byte + chance.randrange(3) :]], at(1, 1))
        except Damaged:
            refused += 1
    assert refused > 100
