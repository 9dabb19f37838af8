"""Ordinary Python in a `Replicated` class works on every node, or is refused."""

from __future__ import annotations

import asyncio
import dataclasses
import errno
import json
import random
import re
import threading
from collections import Counter, defaultdict, deque
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from typing import Any, ClassVar
from uuid import UUID

import pytest

from raft_engine import BEFORE_LOG, Refused, Rejected
from raft_engine.errors import Damaged
from raft_engine.recipes import Replicated, Shared, command, query
from raft_engine.recipes.values.exact import NESTING_MAX
from raft_engine.testing.drawn_arguments import draw
from raft_engine.testing.replicated import check_replicated, in_memory
from tests.recipes.golden import stored
from tests.recipes.nodes import Node
from tests.service.services import Services


@dataclasses.dataclass
class Order:
    item: str
    paid: bool = False


class Shop(Replicated):
    raft_local = ("node_name",)
    LIMIT: ClassVar[int] = 5
    sold: list[str]
    latest: str
    _next_id: int
    waiting: dict[str, int]
    by_name: dict[str, Order]
    orders: list[Order]
    votes: dict[str, int] = defaultdict(lambda: 10)  # noqa: RUF012
    recent: deque[str] = deque(maxlen=2)  # noqa: RUF012
    free: set[str]
    counts: Counter[str]
    last_audit: datetime
    versions: dict[str, str]

    def __init__(self):
        super().__init__()
        self.sold = []
        self._next_id = 0
        self.node_name = "any"

    @command
    def order(self, name: str, notes: list[str] = []) -> int:  # noqa: B006
        notes.append(name)
        self.waiting[name] = len(notes)
        self.by_name[name] = Order(name)
        self.orders.append(self.by_name[name])
        self.votes[name] += 1
        self.recent.append(name)
        self.counts[name] += 1
        self.versions[name] = self.node_name
        return self._new_id()

    def _new_id(self):
        self._next_id += 1
        return self._next_id

    @command
    def pay_oldest(self) -> Order:
        name = next(iter(self.waiting))
        del self.waiting[name]
        self.by_name[name].paid = True
        self.sold.append(name)
        self.latest = name
        return self.by_name[name]

    @command
    def offer(self, seats: set[str]) -> list[str]:
        self.free = {*self.free, *seats}
        return list(seats)

    @command
    def seat(self) -> tuple[str, list[str]]:
        return self.free.pop(), list(self.free - {"figs"})

    @query
    def unpaid(self) -> list[Order]:
        return [order for order in self.orders if not order.paid]


@pytest.mark.slow
@pytest.mark.parametrize("cls", [Shop, Shared])
def test_ordinary_classes_pass_the_check(cls):
    check_replicated(cls, runs=2, calls=60)


def test_a_restart_keeps_order_identity_defaults_and_private_attributes():
    node = Node(Shop)
    assert [1, 2, 3] == [node.call("order", name=name) for name in ("pears", "melons", "apples")]
    node.call("pay_oldest")
    shop = node.restart()
    assert (["pears"], "pears", {1}) == (shop.sold, shop.latest, {*shop.waiting.values()})
    assert Order("melons", paid=True) == node.call("pay_oldest") == shop.orders[1]
    assert (4, 11, ["apples", "figs"]) == (node.call("order", name="figs"), shop.votes["figs"], [*shop.recent])
    assert (None, {"pears", "melons", "apples", "figs"}) == (shop.last_audit, {*shop.versions})


def test_attributes_of_one_process_stay_out_of_snapshots():
    class Local(Shop):
        raft_local = ("sold", "guard", "node_name")
        guard: threading.Event

    node = Node(Local)
    node.machine.node_name = "first"
    node.call("order", name="pears")
    node.call("pay_oldest")
    assert ("any", []) == (node.restart().node_name, node.machine.sold)


class Faulty(Replicated):
    groups: dict[str, set[str]]
    value: Any


def takes_any_member(self, name: str):
    self.groups.setdefault("all", set()).add(name)
    return next(iter(self.groups["all"]))


def draws(self):
    self.value = random.random()


def keeps_a_generator(self):
    self.value = (number for number in range(3))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("member", "message"),
    [
        (command(takes_any_member), "the results differ"),
        (command(draws), "value differs"),
        (query(takes_any_member), "groups differs"),
        (command(keeps_a_generator), r"the snapshot fails: Broken\.value: a value of type builtins\.generator"),
    ],
)
def test_the_check_finds_what_would_split_the_nodes(member, message):
    with pytest.raises(AssertionError, match=message):
        check_replicated(type("Broken", (Faulty,), {member.name: member}), examples={"name": range_of_words(40)})


@dataclasses.dataclass
class Line:
    text: bytearray

    def __post_init__(self):
        self.text += b";"


def test_a_seed_draws_the_same_value_after_a_constructor_has_changed_its_argument():
    first = repr(draw(Line, random.Random(1), {}))
    assert first == repr(draw(Line, random.Random(1), {}))


def range_of_words(count):
    return [f"word {number}" for number in range(count)]


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ({"__annotations__": {"index": dict}}, "Bad.index: Replicated sets this"),
        ({"__annotations__": {"now_ms": str}}, "Bad.now_ms: Replicated sets this"),
        ({"__annotations__": {"snapshot": int}}, "Bad.snapshot: Replicated needs this name"),
        ({"restore": command(draws)}, "Bad.restore: Replicated needs this name"),
        ({"check": lambda self: None}, "Bad.check: the engine calls this method"),
        ({"__annotations__": {"rules": dict[str, re.Pattern]}}, "Bad.rules: a Pattern cannot be kept"),
        ({"__annotations__": {"value": Any}, "value": re.compile("a")}, "Bad.value: a value of type re.Pattern"),
        ({"__init__": lambda self: None}, "Bad.__init__ must call super"),
    ],
)
def test_a_class_that_cannot_work_is_refused(members, message):
    with pytest.raises(TypeError, match=re.escape(message)):
        type("Bad", (Replicated,), members)().raft_prepare()


@pytest.mark.parametrize(("annotation", "value"), [(object, 1), (Path, Path("/a")), (Mapping[str, int], {"a": 1})])
def test_an_annotation_may_be_more_general_than_its_values(annotation, value):
    node = Node(type("General", (Replicated,), {"__annotations__": {"value": annotation}}))
    node.machine.value = value
    assert value == node.restart().value


def test_coroutines_and_generators_are_no_commands():
    async def awaits(self): ...

    def yields(self):
        yield

    for method, message in ((awaits, "not async def"), (yields, "is a generator")):
        with pytest.raises(TypeError, match=message):
            command(method)


class Raises(Shared):
    @command
    def fail(self, number: int):
        raise ERRORS[number]

    @command
    def read_file(self, path: str):
        return Path(path).read_text()

    @command
    def leak(self, *, as_error: bool):
        if as_error:
            raise ValueError(self.dicts)
        return self.dicts


ERRORS = [PermissionError("taken"), TimeoutError(), FileNotFoundError(errno.ENOENT, "no order"), MemoryError()]
ERRORS += [SystemExit(1), KeyboardInterrupt(), asyncio.CancelledError()]


@pytest.mark.parametrize("number", range(len(ERRORS)))
def test_what_a_command_raises_is_its_callers(number):
    error = Node(Raises).call("fail", number=number).error
    assert isinstance(error, Exception)
    assert ERRORS[number] in (error, error.__cause__)


def test_an_error_of_the_system_stops_the_node_as_the_others_may_not_have_it(tmp_path):
    with pytest.raises(FileNotFoundError):
        Node(Raises).call("read_file", path=str(tmp_path / "missing"))


@pytest.fixture
async def raft(started):
    services = await started(1, machine=Raises)
    return services.rafts[1]


@pytest.mark.slow
async def test_no_reference_into_the_state_escapes(raft):
    shared = raft.state_machine
    carts = shared.dict("carts")
    await carts.set("a", ["tea"])
    with pytest.raises(ValueError) as raised:
        await shared.leak(as_error=True)
    for found in (await shared.leak(as_error=False), await shared.look(lambda state: state.dicts), raised.value.args[0]):
        found["carts"]["a"].append("milk")
    (await carts.get("a")).append("milk")
    (await carts.items())["a"].append("milk")
    assert {"carts": {"a": ["tea"]}} == shared.dicts


@pytest.mark.slow
async def test_keys_and_values_are_converted_alike_for_reads_and_writes(raft):
    values, missing = raft.state_machine.dict(UUID(int=1)), object()
    await values.set(UUID(int=2), {"b": (1,), "a": float("inf")})
    assert [("b", [1]), ("a", float("inf"))] == [*(await values.get(UUID(int=2))).items()]
    assert missing is await values.get("other", missing)
    await values.set("nan", float("nan"))
    assert await values.swap("nan", float("nan"), 1)
    for call in (values.get(5), values.set(5, 1)):
        with pytest.raises(Rejected, match="key of"):
            await call


@pytest.mark.slow
async def test_nesting_is_limited_before_the_log(raft):
    values = raft.state_machine.dict("values")
    deepest = json.loads("[" * NESTING_MAX + "]" * NESTING_MAX)
    await values.set("deep", deepest)
    assert deepest == await values.get("deep") == await values.pop("deep")
    deeper = deepest
    for extra in (1, 5000):
        for _ in range(extra):
            deeper = [deeper]
        with pytest.raises(Rejected, match=f"more than {NESTING_MAX} levels"):
            await values.set("deep", deeper)


@pytest.mark.slow
async def test_names_go_when_they_are_empty_or_deleted(raft):
    shared = raft.state_machine
    for name in ("emptied", "deleted"):
        await asyncio.gather(shared.dict(name).set("k", 1), shared.set(name).add(1), shared.queue(name).put(1))
    await asyncio.gather(shared.dict("emptied").pop("k"), shared.set("emptied").discard(1), shared.queue("emptied").take())
    await asyncio.gather(shared.dict("never").swap("k", 1, 2), shared.counter("deleted").add())
    for kind in (shared.counter, shared.dict, shared.set, shared.queue):
        assert [True, False] == [await kind("deleted").delete(), await kind("deleted").delete()]
    assert [{}] * 4 == [shared.counters, shared.dicts, shared.sets, shared.queues]


@pytest.mark.slow
async def test_a_snapshot_that_fails_is_an_alarm_until_one_succeeds(raft):
    await raft.state_machine.counter("hits").add()
    raft.state_machine.dicts["bad"] = {"a": threading.Lock()}
    with pytest.raises(Refused, match=r"Raises\.dicts: a value of type _thread\.lock"):
        await raft.trigger.snapshot()
    seen = await raft.wait().metrics(lambda seen: "snapshot_failed" in [alarm.code for alarm in seen.alarms], "the alarm")
    assert BEFORE_LOG == seen.snapshot == seen.purged
    assert await raft.state_machine.dict("bad").delete()
    await raft.trigger.snapshot()
    await raft.wait().metrics(lambda seen: not seen.alarms, "the end of the alarm")


def test_a_view_of_a_dict_is_copied_without_the_machine_that_it_refers_to():
    shop = in_memory(Shop)
    shop.order("tea")
    orders, owner = shop.look(lambda state: {"orders": state.by_name, "owner": state}.values())
    orders["tea"].paid = True
    assert not shop.look(lambda state: state.by_name["tea"].paid)
    assert shop.look(lambda state: state is owner)


@pytest.mark.parametrize("version", [3, 5])
def test_a_later_version_of_the_class_reads_the_state(version):
    @dataclasses.dataclass
    class Purchase:
        item: str
        notes: list[str] = dataclasses.field(default_factory=list)

    def later(**annotations):
        return type("Later", (Replicated,), {"__annotations__": annotations, "added": 7, "__module__": "elsewhere"})

    writer = in_memory(Shop)
    writer.order("pears")
    writer.order("figs")
    chunks = [stored.state("v3/orders")] if version == 3 else [*writer.snapshot()]
    shop = later(orders=list[Purchase], waiting=dict[str, float], added=int)()
    shop.restore(chunks, BEFORE_LOG)
    assert ([Purchase("pears"), Purchase("figs")], "{'pears': 1.0, 'figs': 1.0}", 7) == (
        shop.orders,
        repr(shop.waiting),
        shop.added,
    )
    with pytest.raises(Damaged, match=r"waiting: .* another name"):
        later(waiting=list[str])().restore(chunks, BEFORE_LOG)


class OwnNames:
    """A state machine that uses the names of optional hooks for something else."""

    opened = announce = may_take_long = 0

    def check(self):
        raise AssertionError

    def applied(self):
        return BEFORE_LOG

    def apply(self, entries):
        return [entry.data for entry in entries]

    def snapshot(self):
        return iter([])

    def restore(self, chunks, last_log_id): ...


@pytest.mark.slow
@pytest.mark.parametrize("machine", [OwnNames, OwnNames()], ids=["class", "object"])
async def test_a_state_machine_may_use_the_names_of_hooks(tmp_path, machine):
    services = Services(tmp_path, 1)
    await services.start(1, state_machine=machine)
    assert b"5" == (await services.rafts[1].client_write(b"5", forward=True)).result
    await services.stop()
