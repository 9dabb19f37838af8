"""Shared data, locks, commands and work for the leader: raft_engine/recipes."""

from __future__ import annotations

import asyncio
import threading
import time

import pytest
from msgspec import ValidationError

from raft_engine import Rejected
from raft_engine.api.exactly_once import OPEN, write_data
from raft_engine.errors import Damaged
from raft_engine.recipes import NotYetSupported, Replicated, Shared, command, while_leading
from raft_engine.recipes.replicated import UnknownCall
from raft_engine.sync import open_raft
from raft_engine.testing.simulator import Faults, Simulation
from tests.core.builder import at, entry
from tests.polling import DEADLINE_S
from tests.ports import free_ports
from tests.runtime.cluster import transfer
from tests.service.services import CONFIG, REPLAYING, Services

pytestmark = pytest.mark.slow


@pytest.fixture
async def three(tmp_path):
    """Three nodes, each with a `Shared` of its own."""
    services = Services(tmp_path)
    shared = {node_id: Shared() for node_id in services.members}
    await asyncio.gather(*(services.start(node_id, state_machine=shared[node_id]) for node_id in shared))
    await services.leader()
    yield services, [*shared.values()]
    await services.stop()


async def test_what_one_node_writes_all_nodes_read(three):
    _, (one, two, other) = three
    assert 5 == await one.counter("hits").add(5)
    assert 6 == await two.counter("hits").add()
    assert 6 == await other.counter("hits").value()
    await one.dict("names").set("a", [1, {"b": 2}])
    assert (True, False) == (await two.dict("names").swap("c", None, 3), await two.dict("names").swap("c", None, 4))
    assert {"a": [1, {"b": 2}], "c": 3} == await other.dict("names").items()
    assert (True, False) == (await one.set("seen").add("x"), await two.set("seen").add("x"))
    assert {"x"} == await other.set("seen").items()
    for item in ("first", "second"):
        await one.queue("jobs").put(item)
    assert ["first", "second", None] == [await node.queue("jobs").take() for node in (two, other, one)]


async def test_work_for_the_leader_runs_on_one_node_and_moves_with_the_leadership(three):
    services, _ = three
    running: dict[int, int] = {}
    changed = asyncio.Event()

    def work_of(node_id: int):
        async def work(token: int) -> None:
            running[node_id] = token
            changed.set()
            try:
                await asyncio.Event().wait()
            finally:
                del running[node_id]

        return work

    jobs = [asyncio.create_task(while_leading(raft, work_of(node_id))) for node_id, raft in services.rafts.items()]
    await changed.wait()
    ((first, token),) = running.items()
    changed.clear()
    await services.stop(first)
    await changed.wait()
    ((second, later),) = running.items()
    assert (second != first, later > token) == (True, True)
    await services.stop()
    await asyncio.gather(*jobs)
    assert {} == running


async def test_work_that_returns_is_not_run_again_before_the_next_leadership(three):
    services, _ = three
    runs: list[int] = []
    has_run = asyncio.Event()

    async def work(token: int) -> None:
        runs.append(token)
        has_run.set()

    leader = await services.leader()
    job = asyncio.create_task(while_leading(leader, work))
    await has_run.wait()
    other = leader.node_id % 3 + 1
    for _ in range(3):  # whatever happens in this term
        await leader.client_write(Shared.encode("counter_add", {"name": "any", "number": 1}, now_ms=1))
    assert [leader.metrics().term] == runs
    assert not job.done()
    has_run.clear()
    await transfer(leader, other)
    await leader.client_write(Shared.encode("counter_add", {"name": "any", "number": 1}, now_ms=1), forward=True)
    await transfer(services.rafts[other], leader.node_id)
    await has_run.wait()
    assert [runs[0], leader.metrics().term] == runs
    job.cancel()


class Stock(Replicated):
    """Version 1."""

    goods: dict[str, int]

    @command
    def add(self, name: str, count: int) -> int:
        if count < 0 and self.goods.get(name, 0) + count < 0:
            raise ValueError(f"there are only {self.goods.get(name, 0)}")
        self.goods[name] = self.goods.get(name, 0) + count
        return self.goods[name]


class NewStock(Stock):
    """Version 2."""

    @command(since=2)
    def double(self, name: str) -> int:
        return self.add(name, self.goods[name])


async def test_a_command_that_fails_fails_for_its_caller_alone(started):
    services = await started(1, machine=Stock, config=REPLAYING)
    stock = services.rafts[1].state_machine
    assert 5 == await stock.add("apples", 5)
    with pytest.raises(ValueError, match="only 5"):
        await stock.add("apples", -6)
    with pytest.raises(TypeError):
        await stock.add("apples")
    with pytest.raises(Rejected, match="count of add: Expected `int`"):
        await stock.add("apples", "many")
    assert 6 == await stock.add("apples", count=1)
    await services.stop()
    await services.start()
    assert {"apples": 6} == await services.rafts[1].state_machine.look(lambda stock: stock.goods)


class Shop(Shared):
    goods: dict[str, int]

    @command
    def add(self, name: str, count: int = 1, *, note: str = "") -> str:
        self.goods[name] = self.goods.get(name, 0) + count
        return note

    @command
    def sum(self, *numbers: int) -> int:
        return sum(numbers)


async def test_shared_data_and_commands_of_ones_own_live_in_one_class(started):
    services = await started(1, machine=Shop)
    shop = services.rafts[1].state_machine
    assert 1 == await shop.counter("hits").add()
    assert "new" == await shop.add("apples", note="new")
    assert 6 == await shop.sum(1, 2, 3)
    assert {"apples": 1} == await shop.look(lambda state: state.goods)


async def test_a_new_command_is_refused_until_every_member_knows_it(tmp_path):
    services = Services(tmp_path)
    await asyncio.gather(services.start(1, 2, state_machine=Stock), services.start(3, state_machine=NewStock))
    new = services.rafts[3].state_machine
    await new.add("apples", 5)
    with pytest.raises(NotYetSupported, match=r"not yet on nodes 1(,| and) 2"):
        await new.double("apples")
    for node_id in (1, 2):
        await services.stop(node_id)
        await services.start(node_id, state_machine=NewStock)
    wait = services.rafts[3].wait(DEADLINE_S)
    state = new.raft_state
    await wait.metrics(lambda _: not state.has_other_programs, "the new program on all members")
    assert 10 == await services.rafts[3].state_machine.double("apples")
    await services.stop()


def test_the_same_without_asyncio(tmp_path):
    (port,) = free_ports(1)
    shared = Shared()
    with open_raft(tmp_path / "1", node_id=1, members={1: f"127.0.0.1:{port}"}, state_machine=shared, config=CONFIG):
        assert 3 == shared.counter("hits").add(3)
        with shared.lock("nightly") as lock:
            assert lock.is_held
        assert 3 == shared.counter("hits").value()


def test_work_for_the_leader_without_asyncio(tmp_path):
    (port,) = free_ports(1)
    tokens = []
    with open_raft(
        tmp_path / "1", node_id=1, members={1: f"127.0.0.1:{port}"}, state_machine=Shared(), config=CONFIG
    ) as raft:

        def work(token):
            tokens.append(token)
            ending = threading.Thread(target=raft.shutdown)
            ending.start()
            while raft.is_leader:
                time.sleep(0.01)
            ending.join()

        async def awaited(token):
            tokens.append(token)

        with pytest.raises(TypeError, match="ordinary function"):
            while_leading(raft, awaited)
        with pytest.raises(ZeroDivisionError):
            while_leading(raft, lambda token: token // 0)
        while_leading(raft, work)  # returns, as the engine was shut down
    assert 1 == len(tokens)


class OtherStock(Replicated):
    """A later version that changed a command's parameters, without a name of its own for it."""

    goods: dict[str, int]

    @command
    def add(self, name: str, count: int, place: str, *, urgent: bool = False) -> int:
        self.goods[name] = self.goods.get(name, 0) + count
        return self.goods[name]


class TextStock(Replicated):
    """A later version with another type."""

    goods: dict[str, int]

    @command
    def add(self, name: str, count: str) -> None:
        self.goods[name] = len(count)


@pytest.mark.parametrize(
    ("machine", "name", "arguments", "message"),
    [
        (Stock, "remove", {"name": "apples"}, "no command 'remove'"),
        (Stock, "add", {"name": "apples", "count": 1, "place": "A"}, "add does not take place here"),
        (OtherStock, "add", {"name": "apples", "count": 1}, "add requires place here"),
        (TextStock, "add", {"name": "apples", "count": 1}, "count of add: Expected `str`"),
    ],
)
def test_a_call_of_another_version_ends_the_node_instead_of_changing_its_state_alone(machine, name, arguments, message):
    data = machine.encode(name, arguments, now_ms=1)
    with pytest.raises((UnknownCall, ValidationError), match=message):
        machine().check(data)
    for written in (data, write_data(1, 1, 1, data)):
        stock = machine()
        stock.apply([entry(1, 1, OPEN)])
        with pytest.raises(UnknownCall, match=message):
            stock.apply([entry(1, 2, written)])
        assert {} == stock.goods


class ListedStock(Replicated):
    """A later version that changed the type of an attribute."""

    goods: dict[str, list[int]]


def test_a_state_whose_attribute_had_another_type_is_refused_with_its_name():
    stock = Stock()
    stock.goods = {"apples": 1}
    with pytest.raises(Damaged, match=r"not a state of ListedStock: goods: Expected `array`.* another name"):
        ListedStock().restore(stock.snapshot(), at(1, 1))


class SharedWork:
    """A workload for the simulator."""

    def new_machine(self) -> Shared:
        return Shared()

    def command(self, number: int, chance) -> bytes:
        calls = [
            ("counter_add", {"name": "a", "number": number}),
            ("dict_set", {"name": "a", "key": chance.choice("abc"), "value": number}),
            ("set_add", {"name": "a", "item": number % 7}),
            ("queue_put", {"name": "a", "item": number}),
            ("queue_take", {"name": "a"}),
            ("lock_take", {"name": "a", "owner": chance.choice("abc"), "ttl_ms": 10, "expired": chance.randrange(9)}),
            ("lock_queue", {"name": "a", "owner": chance.choice("abc"), "ttl_ms": 10, "expired": chance.randrange(9)}),
            ("lock_release", {"name": "a", "owner": chance.choice("abc")}),
        ]
        name, arguments = chance.choice(calls)
        data = Shared.encode(name, arguments, now_ms=number)
        numbered = write_data(chance.randrange(9), chance.randrange(99), chance.randrange(9), data)
        return chance.choice([OPEN, data, numbered, numbered])

    def content(self, machine: Shared) -> bytes:
        return b"".join(machine.snapshot())


@pytest.mark.parametrize("seed", range(3))
def test_shared_data_stays_the_same_on_all_nodes_under_faults(seed):
    simulation = Simulation(seed, faults=Faults(crashes_per_s=1), workload=SharedWork())
    simulation.run(5)
    assert simulation.clients.acknowledged
