"""Arguments and results arrive as they were sent: raft_engine/recipes/calling/codec.py, values/coercion.py."""

from __future__ import annotations

import dataclasses
import decimal
import enum
import random
import sys
import threading
import types
from collections import Counter, defaultdict, deque
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NewType, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from raft_engine import AsyncShared, Awaited, Claim, NotAllowed, Rejected, Replicated, Shared, command, query
from raft_engine.api.backup import kind_of
from raft_engine.recipes.calling.codec import ExactCall, Request
from raft_engine.recipes.values import exact
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import Clock, check_replicated, check_upgrade, in_memory
from tests.recipes.nodes import Node

BUILT = []


@dataclasses.dataclass
class Ticket:
    seat: str
    price: Decimal = Decimal(1)
    paid_at: datetime = None


@dataclasses.dataclass(slots=True)
class Reduced(Ticket):
    percent: Annotated[int, msgspec.Meta(le=100)] = 0


@dataclasses.dataclass
class Taken:
    seat: str


@dataclasses.dataclass
class Order:
    cents: int

    def __post_init__(self):
        BUILT.append(self)
        self.cents += 150
        self.euros = Fraction(self.cents, 100)


class Fee(msgspec.Struct):
    cents: int

    def __post_init__(self):
        BUILT.append(self)
        self.cents += 150


class Model(pydantic.BaseModel):
    cents: int
    tags: list[str] = []

    @pydantic.field_validator("cents")
    @classmethod
    def add_fee(cls, cents):
        BUILT.append(cents)
        return cents + 150


class Vat(enum.Enum):
    FULL = Decimal("0.19")
    PAIR = (1, 2)


class Rights(enum.Flag):
    READ = 1
    WRITE = 2**70


class Colour(enum.StrEnum):
    RED = "red"


class Name(str):
    __slots__ = ()


class Point(NamedTuple):
    x: Decimal
    y: int = 0


T = TypeVar("T")


@dataclasses.dataclass
class Page[T]:
    items: list[T]


class Row(TypedDict):
    ticket: Ticket


@dataclasses.dataclass
class Unnamed:
    """No annotation leads to it."""


def echo_class(annotation):
    def echo(self, value):
        self.seen = repr(value)
        return value

    def ask(self, value):
        return value

    echo.__annotations__ = ask.__annotations__ = {"value": annotation, "return": annotation}
    members = {"echo": command(echo), "ask": query(ask), "__annotations__": {"seen": str}, "__module__": __name__}
    return type("Echo", (Replicated,), members)


def echoed(annotation, value):
    """Return what the command saw, and what a client gets back from it and from a query."""
    cls = echo_class(annotation)
    cluster = MemoryCluster({1: cls})
    client = cluster.client(cls)
    results = repr(client.echo(value)), repr(client.ask(value))
    return {cluster.nodes[1].seen, cluster.restarted(cls, None).seen, *results}


EAST = datetime(2030, 1, 2, tzinfo=timezone(timedelta(hours=2)))
KEPT = [
    (Ticket, Reduced("1A", percent=50)),
    (Ticket | Taken, Taken("1A")),
    (list[Ticket], [Ticket("1A"), Ticket("2A", paid_at=EAST)]),
    (dict[Vat, Rights], {Vat.FULL: Rights.READ | Rights.WRITE, Vat.PAIR: Rights(0)}),
    (Literal[Vat.FULL, "none"], Vat.FULL),
    (list[int] | list[str], ["a"]),
    (Decimal | str, "1.50"),
    (Name, Name("ann")),
    (Page[Ticket], Page([Reduced("1A")])),
    (datetime, datetime(2030, 1, 2, tzinfo=ZoneInfo("Europe/Paris"))),
    (int, 2**80),
    (tuple[Point, Fraction, Path], (Point(Decimal(1)), Fraction(1, 3), Path("/a"))),
    (Sequence[Ticket], (Reduced("1A"),)),
    (Mapping[str, Row], {"a": {"ticket": Reduced("1A")}}),
    (deque[int], deque([1], 5)),
    (Counter[str], Counter("aa")),
    (defaultdict[str, list[int]], defaultdict(list, a=[1])),
    (NewType("Seats", frozenset[int]), frozenset({1})),
]
CONVERTED = [
    (Decimal, "1.50", Decimal("1.50")),
    (float, 1, 1.0),
    (str, UUID(int=1), str(UUID(int=1))),
    (str, Colour.RED, "red"),
    (str, Name("ann"), "ann"),
    (Colour | None, "red", Colour.RED),
    (Ticket, {"seat": "1A", "price": "2", "other": 1}, Ticket("1A", Decimal(2))),
    (Ticket, Reduced("1A", "2.50"), Reduced("1A", Decimal("2.50"))),
    (list[Ticket] | None, (Reduced("1A"),), [Reduced("1A")]),
    (list[str], {"b", "a"}, ["a", "b"]),
    (dict[str, int], defaultdict(int, a=1), {"a": 1}),
    (Point, ["1", 2], Point(Decimal(1), 2)),
    (Any, {(1, 2): (Decimal(1), Taken("1A"), EAST)}, {(1, 2): ["1", {"seat": "1A"}, EAST.astimezone(UTC)]}),
]


@pytest.mark.parametrize(("annotation", "value", "expected"), [*((*row, row[1]) for row in KEPT), *CONVERTED])
def test_a_value_has_its_annotated_type_everywhere(annotation, value, expected):
    before = repr(value)
    assert {repr(expected)} == echoed(annotation, value)
    assert before == repr(value)


@pytest.mark.parametrize("cls", [Order, Fee, Model])
def test_no_constructor_runs_again(cls):
    value = cls(cents=1000)
    BUILT.clear()
    assert ({repr(value)}, 1150, []) == (echoed(cls, value), value.cents, BUILT)


def test_a_call_in_the_plain_form_is_refused():
    cls = echo_class(Order)
    cluster = MemoryCluster({1: cls})
    with pytest.raises(Rejected, match="plain form"):
        cluster.call(1, cls.encode("echo", {"value": {"cents": 1000}}, now_ms=1))
    with pytest.raises(Rejected, match="plain form"):
        cluster.nodes[1].raft_outcome(cls.encode("ask", {"value": {"cents": 1000}}, now_ms=1))


def test_an_object_of_a_subclass_that_was_defined_after_the_first_call_is_refused():
    @dataclasses.dataclass
    class Event:
        name: str

    app = in_memory(echo_class(Event))
    app.echo(Event("sale"))

    @dataclasses.dataclass
    class Refund(Event):
        amount: int

    with pytest.raises(TypeError, match="import the subclass"):
        app.echo(Refund("refund", 500))
    assert repr(Event("sale")) == app.seen


def test_an_object_with_a_part_that_cannot_be_encoded_is_refused():
    ticket = Reduced("1A")
    object.__setattr__(ticket, "guard", threading.Lock())
    with pytest.raises(TypeError, match="cannot be sent"):
        in_memory(echo_class(Ticket)).echo(ticket)


def test_a_plain_entry_is_applied_although_its_validator_refuses_it_today():
    @dataclasses.dataclass
    class Show:
        starts: datetime

        def __post_init__(self):
            raise ValueError("a show must start in the future")

    assert EAST == Node(echo_class(Show)).call("echo", value={"starts": EAST}).starts


@pytest.mark.parametrize(
    ("annotation", "value", "error", "message"),
    [
        (int, True, Rejected, "value of echo: Expected `int`, got `bool`"),
        (Ticket, Ticket(5), Rejected, "Expected `str`, got `int`"),
        (Ticket, Reduced("1A", percent=101), Rejected, "<= 100"),
        (Ticket, None, Rejected, "got `null`"),
        (tuple[int, int], (1,), Rejected, "length 2"),
        (Row, {}, Rejected, "missing required field `ticket`"),
        (Any, threading.Lock(), TypeError, "value of echo cannot be sent"),
        (defaultdict, defaultdict(lambda: 1), TypeError, "no annotation of the class names"),
    ],
)
def test_a_value_that_cannot_be_kept_is_refused_at_the_call(annotation, value, error, message):
    with pytest.raises(error, match=message):
        in_memory(echo_class(annotation)).echo(value)


def call_with(*tokens):
    frame = msgspec.msgpack.encode(tokens)
    return ExactCall("echo", ["value"], len(frame).to_bytes(4, "big") + frame).encoded()


@pytest.mark.parametrize(
    "tokens",
    [
        [[exact.SHAPE, "object", "Unnamed", [], True], [exact.WHOLE, 0, []]],
        [[exact.SHAPE, "object", "tests.recipes.test_calls:Order", [], True], [exact.WHOLE, 0, []]],
        [[exact.NAMED, "echo_class()"]],
        [[exact.SHAPE, "partial", None, [], False], [exact.WHOLE, 0, []]],
        [[exact.SHAPE, "bytes", None, [], False], [exact.WHOLE, 0, [5]]],
    ],
)
def test_only_named_types_are_built_from_a_call(tokens):
    cluster = MemoryCluster({1: echo_class(Any)})
    with pytest.raises(Rejected):
        cluster.call(1, call_with(*tokens))


def test_a_member_checks_the_types_of_a_client_with_another_class():
    cluster = MemoryCluster({1: echo_class(dict[str, list[int]])})
    with pytest.raises(Rejected, match="value of echo does not take this value"):
        cluster.client(echo_class(dict[str, list[str]])).echo({"a": ["1"]})


@pytest.mark.slow
def test_a_corrupted_call_is_refused_or_applied_by_all():
    cls, chance = echo_class(list[Ticket | Taken | Vat | Point | Fee | dict[str, Any]]), random.Random(1)
    cluster, refused = MemoryCluster({1: cls}), 0
    value = [Reduced("1A", paid_at=EAST), Taken("2A"), Vat.PAIR, Point(Decimal(1)), Fee(1), {"a": [1]}]
    data = Request(cluster.nodes[1].raft_codec, cls.echo, {"value": value}).data
    for _ in range(1000):
        at = chance.randrange(len(data))
        try:
            cluster.call(
                1, data[:at] + bytes([chance.choice([chance.randrange(8), chance.randrange(256)])]) + data[at + 1 :]
            )
        except Rejected:
            refused += 1
    assert 500 < refused < 1000


def test_a_class_of_the_application_may_have_the_name_of_one_of_the_engine():
    claim = dataclasses.make_dataclass("Claim", [("seat", str)])
    app = type("App", (Shared,), {"__annotations__": {"claims": list[claim]}})
    jobs = MemoryCluster({1: Shared}).client(app).queue("jobs")
    jobs.put("a")
    assert Claim is type(jobs.claim())


def positive(method):
    def wrapper(self, cents: int):
        return method(self, cents)

    return wrapper


class Account(Shared):
    cents: int
    free: set[str]
    _calls: list[int]

    def __init__(self):
        super().__init__()
        self._calls = []

    @command
    @positive
    def deposit(self, cents):
        self._calls.append(cents)
        self.cents += cents

    @command
    @positive
    def withdraw(self, cents):
        self.cents -= cents

    @command
    def seat(self) -> str:
        self.free = {f"seat {number:03}" for number in range(200)}
        return self.free.pop()

    @command
    def now(self) -> int:
        return self.now_ms

    @command
    def claim_inside(self):
        self.queue("jobs").claim()

    @command
    def fail(self, module: str):
        raise sys.modules[module].NotAllowed("no")


def test_a_command_has_the_name_of_its_attribute():
    cluster = MemoryCluster({1: Account})
    cluster.client(Account).deposit(100)
    restored = cluster.restarted(Account, cluster.snapshot(1))
    assert (100, [100]) == (restored.cents, restored._calls)


def test_a_command_calls_that_of_its_base_class():
    class Generous(Account):
        @command
        def deposit(self, cents: int):
            Account.deposit(self, cents)
            super().deposit(1)

    account = in_memory(Generous)
    account.deposit(5)
    assert 6 == account.cents


def test_an_assigned_set_pops_in_order_within_the_command():
    assert "seat 000" == in_memory(Account).seat()


def test_a_command_cannot_claim():
    with pytest.raises(RuntimeError, match="command or query"):
        in_memory(Account).claim_inside()


def test_an_exception_is_found_in_its_module(monkeypatch):
    errors = types.ModuleType("shop_errors")
    errors.NotAllowed = type("NotAllowed", (Exception,), {"__module__": "shop_errors"})
    monkeypatch.setitem(sys.modules, "shop_errors", errors)
    with pytest.raises(errors.NotAllowed) as raised:
        MemoryCluster({1: Account}).client(Account).fail("shop_errors")
    assert not isinstance(raised.value, NotAllowed)


def test_commands_and_queries_have_one_decimal_context_on_every_thread():
    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):

        class Till(Replicated):
            @command
            def charge(self) -> Decimal:
                rounded = self.rounded()
                decimal.getcontext().rounding = decimal.ROUND_DOWN
                return rounded

            @query
            def rounded(self) -> Decimal:
                return Decimal("2.665").quantize(Decimal("0.01"))

    with ThreadPoolExecutor(1) as pool:
        till = pool.submit(in_memory, Till).result()
        amounts = [till.charge(), till.charge(), pool.submit(till.charge).result(), till.rounded()]
    assert [Decimal("2.67")] * 4 == amounts


def test_an_override_that_its_recipe_cannot_call_causes_a_warning():
    members = {"lock_release": command(lambda self, seat: 0)}
    with pytest.warns(UserWarning, match="Shared needs"):
        type("App", (Shared,), members)
    type("App", (Replicated,), members)


def test_awaited_alone_does_not_change_the_kind_of_a_backup():
    class Own(AsyncShared):
        seats: int

    assert kind_of(Shared()) == kind_of(AsyncShared()) != kind_of(Own())


async def test_a_class_in_memory_follows_its_clock_in_either_style():
    class AsyncAccount(Account, Awaited): ...

    clock = Clock(5000)
    account = in_memory(AsyncAccount, clock)
    clock.advance(1.5)
    assert 6500 == await account.now() == in_memory(Account, clock).now()


@pytest.mark.parametrize(
    ("mistake", "kind", "words"),
    [
        (lambda: in_memory(Account()), TypeError, "derived from Replicated"),
        (lambda: check_replicated(dict), TypeError, "derived from Replicated"),
        (lambda: check_upgrade(Account, Account()), TypeError, "derived from Replicated"),
        (lambda: Clock(datetime(2030, 1, 1, tzinfo=UTC)), TypeError, "milliseconds since 1970"),
        (lambda: Clock().advance(timedelta(hours=1)), TypeError, "total_seconds"),
        (lambda: Clock().advance(-1), ValueError, "goes back"),
    ],
)
def test_a_mistake_in_a_unit_test_is_named(mistake, kind, words):
    with pytest.raises(kind, match=words):
        mistake()
