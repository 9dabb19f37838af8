"""Results by columns are the same as results that are encoded and converted value by value."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import functools
import sys
from collections import OrderedDict, defaultdict, deque
from collections.abc import Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from random import Random
from types import SimpleNamespace
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from raft_engine import Replicated
from raft_engine.errors import Rejected
from raft_engine.recipes.calling.codec import EXACT_MAGIC, WANTS_COLUMNS, ExactCall, Request
from raft_engine.recipes.values import coercion
from raft_engine.recipes.values.columns import COLUMN, PICKED, RAGGED, TABLE, VALUES
from raft_engine.recipes.values.exact import BEGIN, END, SHAPE, CannotKeep, Purpose, Writer, frame_of
from raft_engine.testing.memory_cluster import MemoryCluster
from tests.recipes.golden.make_columns import RESULT, Orders, orders
from tests.recipes.versions import RECORDS, version


class Colour(enum.Enum):
    RED = 1
    GREY = (1, 2)


class OtherZone(tzinfo):
    def utcoffset(self, _when):
        return timedelta(hours=3)


@dataclasses.dataclass
class Row:
    number: int
    price: float = 0.0

    @functools.cached_property
    def cached(self):
        return 1


@dataclasses.dataclass
class Derived(Row):
    tags: list[str] = dataclasses.field(default_factory=list)


@dataclasses.dataclass(frozen=True, slots=True)
class Frozen:
    item: Row | Decimal | None = None


@dataclasses.dataclass
class Tree:
    children: list[Tree]


class Record(msgspec.Struct):
    number: int
    row: Row | None = None


class Counted(msgspec.Struct):
    number: int

    def __post_init__(self):
        self.number += 1


class Pair(NamedTuple):
    number: int
    price: float


class Typed(TypedDict, total=False):
    price: float


class Model(pydantic.BaseModel):
    number: int = 0


class Private(Model):
    _secret: int = 1


class Inheriting(Private):
    pass


class Tags(list):
    pass


class App(Replicated):
    pass


def odd_row(random):
    row = random.choice([Row, Derived])(1, random.choice([0.0, -0.0, 1.5]))
    vars(row).update(random.sample([("cached", 2), ("extra", 3), ("other", 4)], random.randrange(3)))
    return row


def cycle(_random):
    tree = Tree([])
    tree.children.append(tree)
    return tree


ZONES = [None, UTC, timezone(timedelta(0), "Z"), timezone(timedelta(hours=1)), ZoneInfo("Europe/Berlin")]
LEAVES = [
    (int, lambda r: r.choice([0, 1, 2**70])),
    (float, lambda r: r.choice([0.0, -0.0, float("nan")])),
    (str, lambda r: r.choice(["", "1.5", "\udc80"])),
    (bool, lambda r: r.random() < 0.5),
    (Literal[1, "a"], lambda r: r.choice([1, "a"])),
    (Annotated[int, msgspec.Meta(ge=1)], lambda r: r.randrange(9)),
    (Decimal, lambda r: Decimal(r.choice(["1.50", "1.5", "-0", "NaN"]))),
    (UUID, lambda r: UUID(int=r.getrandbits(128))),
    (date, lambda r: date(2026, 1, r.randint(1, 9))),
    (time, lambda r: time(1, tzinfo=r.choice(ZONES))),
    (timedelta, lambda r: timedelta(r.uniform(-1, 1))),
    (datetime, lambda r: datetime(2026, 10, 25, 2, 30, 1, 5, r.choice(ZONES), fold=int(r.random() < 0.03))),
    (datetime, lambda r: datetime(1, 2, 3, tzinfo=r.choice([UTC, OtherZone()]))),
    (Colour, lambda r: r.choice([*Colour])),
    (Row, lambda r: Row(1, r.choice([0.0, 2.5] * 20 + [2]))),
    (Row, odd_row),
    (Frozen, lambda r: Frozen(r.choice([None, Row(1), Decimal(1)] * 20 + ["1"]))),
    (Tree, lambda r: Tree([Tree([]) for _ in range(r.randrange(3))])),
    (Tree, cycle),
    (Record, lambda r: Record(1, r.choice([None, Row(2)]))),
    (Counted, lambda _: Counted(1)),
    (Pair, lambda r: Pair(1, r.choice([2.5] * 40 + [2]))),
    (Typed, lambda r: r.choice([{}, {"price": 1.5}] * 30 + [{"price": 1}, {"other": (1,)}]).copy()),
    (Model, lambda r: r.choice([Model, Private])(**r.choice([{}, {"number": 1}]))),
    (Tags, lambda r: Tags("a" * r.randrange(3))),
    (set[int], lambda r: {*r.sample(range(99), r.randrange(4))}),
    (frozenset[Colour], lambda r: frozenset(r.sample([*Colour], r.randrange(3)))),
    (dict, lambda r: {r.choice([1, None, (1, 2), Colour.RED]): 1}),
    (defaultdict[str, int], lambda _: defaultdict(int, a=1)),
    (SimpleNamespace, lambda _: SimpleNamespace(a=1)),
    (tuple[()], lambda _: ()),
]


def random_type(random, sizes):
    """Return an annotation, and a function that makes values. Some values are shared, or do not fit."""
    if not sizes:
        annotation, make = random.choice(LEAVES)
    else:
        (one, first), (two, second) = random_type(random, sizes[1:]), random_type(random, [])

        def many(r):
            return [first(r) for _ in range(r.choice(sizes[0]))]

        annotation, make = random.choice(
            [
                (list[one], many),
                (Sequence[one], many),
                (tuple[one, ...], lambda r: tuple(many(r))),
                (deque[one], lambda r: deque(many(r), 5000)),
                (dict[int, one], lambda r: dict(enumerate(many(r)))),
                (Mapping[int, one], lambda r: OrderedDict(enumerate(many(r)))),
                (list[tuple[one, two]], lambda r: [(item, second(r)) for item in many(r)]),
                (list[one | two | None], lambda r: [r.choice([item, second(r), None]) for item in many(r)]),
                (tuple[one, list[one], one], lambda r: (first(r), many(r), first(r))),
            ]
        )
    made, oddity = [], random.choice([0, 0, 0.05])

    def sometimes_odd(r):
        made.append(r.choice([r.choice(made), r.choice(LEAVES)[1](r)]) if made and r.random() < oddity else make(r))
        return made[-1]

    return random.choice([annotation] * 20 + [Any, random.choice(LEAVES)[0]]), sometimes_odd


def returning(annotation):
    return SimpleNamespace(types={"return": annotation}, is_built_in=False)


def assert_same(value, method, member, client):
    """Compare both ways by the bytes of a snapshot, which show types, order and shared objects."""

    def received(*, by_columns):
        result = client.decode_result(method, member.encode_result(value, by_columns=by_columns))
        writer = Writer(client.state.names, Purpose.SNAPSHOT)
        writer.write(result)
        return writer.finish()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(coercion, "ROWS_MIN", sys.maxsize)
        expected = received(by_columns=False)
    assert received(by_columns=True) == expected


@pytest.fixture(scope="module")
def codec():
    return App().raft_codec


@pytest.mark.sampled(7)
@pytest.mark.parametrize("seed", range(70))
def test_random_results_are_the_same(codec, seed):
    random = Random(seed)
    for sizes in [[(30, 60)], [(30,)], [(30,), (0, 1, 2)], [(2,), (30,)]] * 2:
        annotation, make = random_type(random, sizes)
        assert_same(make(random), returning(annotation), codec, codec)


EDITS = [
    (),
    (("#field", "row: int = 0"),),
    (("#field", "row: float"),),
    (("#member", 'VOUCHER = "voucher"'),),
    (("Booking", "Reservation"),),
    (("Method", "Means"),),
]


@pytest.mark.sampled(7)
@pytest.mark.parametrize("seed", range(70))
def test_results_of_another_version_are_the_same(seed):
    random = Random(seed)
    member, client = (version(*random.choice(EDITS), record=random.choice([*RECORDS])) for _ in range(2))
    cls, methods = (vars(member).get(old) or vars(member)[new] for ((old, new),) in EDITS[-2:])
    extra = cls.__annotations__.keys() & {"row"}
    rows = [cls(seat="a", paid=random.choice([None, *methods]), **dict.fromkeys(extra, n % 2)) for n in range(30)]
    assert_same(rows, client.Served.unpaid, member.Served().raft_codec, client.Served().raft_codec)


def test_a_missing_class_is_not_taken_for_a_class_of_an_earlier_row():
    both = ("-> list[Booking]", "-> list[Booking | Visit]")
    member, client = version(both, ("#subclass", "#record\nclass Other:\n    seat: str")), version(both)
    rows = [member.Visit(None), member.Booking(seat="a"), *(member.Visit(member.Other(seat="b")) for _ in range(30))]
    rows += [member.Other(seat="c") for _ in range(30)]
    assert_same(rows, client.Served.unpaid, member.Served().raft_codec, client.Served().raft_codec)


@pytest.mark.parametrize("places", [(0, 1), (1, 2), (1, 1050), (1, -1), (0, -1), (-2, -1)])
def test_an_object_stays_shared_in_and_around_columns(codec, places):
    rows = [Derived(n) for n in range(1100)]
    rows[places[0]].tags = rows[places[1]].tags
    data = codec.encode_result((rows[:1], rows[1:-2], rows[-2:]), by_columns=True)
    found = [row for part in codec.decode_result(returning(...), data) for row in part]
    assert found == rows
    assert found[places[0]].tags is found[places[1]].tags


def test_deep_and_long_columns_are_encoded_value_by_value(codec):
    deep = functools.reduce(lambda inner, _: [inner], range(2000), [])
    for rows in ([Frozen(deep), *[Frozen()] * 30], [tuple(range(5000))] * 30, [Frozen([0] * 5000) for _ in range(30)]):
        assert codec.encode_result(rows, by_columns=True) == codec.encode_result(rows)


def test_a_value_that_cannot_be_kept_is_named(codec):
    with pytest.raises(CannotKeep, match="module"):
        codec.encode_result([Frozen(sys)] * 30, by_columns=True)


def python_calls(function):
    events, before = [], sys.getprofile()
    sys.setprofile(lambda _frame, event, _argument: events.append(event))
    try:
        function()
    finally:
        sys.setprofile(before)
    return events.count("call")


@pytest.mark.parametrize(
    ("annotation", "make"),
    [
        (Row, Derived),
        (Frozen, lambda n: Frozen(Decimal(n))),
        (Record, lambda n: Record(n, Row(n) if n % 2 else None)),
        (Pair, lambda n: Pair(n, 0.5)),
        (dict[str, int], lambda n: {"a": n}),
        (tuple[Colour, datetime], lambda n: (Colour.RED, datetime.fromtimestamp(n, UTC))),
    ],
)
def test_rows_need_less_than_one_python_call_each(codec, annotation, make):
    rows, method = {n: make(n) for n in range(2000)}, returning(dict[int, annotation])
    assert python_calls(lambda: codec.decode_result(method, codec.encode_result(rows, by_columns=True))) < len(rows)


def test_the_golden_result_is_read():
    assert Orders().raft_codec.decode_result(Orders.first, RESULT.read_bytes()) == orders(30)


def test_only_a_query_that_asks_gets_columns():
    cluster = MemoryCluster({1: Orders})
    node = cluster.nodes[1]
    old, new = (Request(node.raft_codec, Orders.first, {"count": 30}, form).data for form in ("", WANTS_COLUMNS))
    assert node.raft_outcome(new).value == RESULT.read_bytes()
    assert node.raft_outcome(old).value == node.raft_codec.encode_result(orders(30)) != RESULT.read_bytes()


def test_a_client_gets_columns_for_queries_but_not_for_commands(monkeypatch):
    client = MemoryCluster({1: Orders}).client(Orders)
    monkeypatch.setattr(client.raft_codec, "decode_result", lambda _method, data, **_: data)
    assert client.first(30) == RESULT.read_bytes()
    assert client.take(30) == client.raft_codec.encode_result(orders(30))


def test_arguments_cannot_have_columns():
    call = ExactCall("first", ["count"], frame_of([(COLUMN, (VALUES, [1]))]))
    with pytest.raises(Rejected, match="unknown token"):
        MemoryCluster({1: Orders}).nodes[1].raft_outcome(call.encoded())


@pytest.mark.parametrize(
    "column",
    [
        (),
        (9, []),
        (VALUES, 2**60),
        (VALUES, "text"),
        (PICKED, [1], [(VALUES, [1])]),
        (TABLE, [7], []),
        (TABLE, [1], [(VALUES, [1])]),
        (TABLE, [1], [(VALUES, [1]), (VALUES, [1, 2])]),
        (RAGGED, [0], [(VALUES, [1])], [2**60]),
        (RAGGED, [0, 0], [(VALUES, [1])], [2, -1]),
        (RAGGED, [0, 0], [(VALUES, [1])], [1]),
    ],
)
def test_a_malformed_column_is_refused(codec, column):
    shapes = [(SHAPE, "list", None, [], True), (SHAPE, "object", "Row", ["number", "price"], True, "--")]
    with pytest.raises((ValueError, TypeError, IndexError)):
        codec.decode_result(returning(...), EXACT_MAGIC + frame_of([*shapes, (BEGIN, 0), (COLUMN, column), (END,)]))


def test_a_damaged_result_gives_a_value_or_an_ordinary_error():
    random, codec = Random(0), Orders().raft_codec
    for _ in range(200):
        data = bytearray(RESULT.read_bytes())
        data[random.randrange(len(EXACT_MAGIC), len(data))] = random.randrange(256)
        with contextlib.suppress(ValueError, TypeError, LookupError, ArithmeticError, AttributeError, msgspec.DecodeError):
            codec.decode_result(Orders.first, bytes(data))


def test_models_get_the_default_of_an_inherited_private_attribute(codec):
    rows = [Inheriting() for _ in range(30)]
    for row in rows:
        del row._secret
    assert codec.decode_result(returning(...), codec.encode_result(rows, by_columns=True))[0]._secret == 1
