"""`watch`: raft_engine/recipes/watching.py, and the member's side in raft_engine/service/query_watch.py."""

from __future__ import annotations

import asyncio
import dataclasses
import math
import re
import threading
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raft_engine import AccessDenied, AsyncShared, ForwardToLeader, Rejected, Shared, command, connect, query, sync, watch
from raft_engine.errors import Stopped
from raft_engine.recipes import LockInfo, watching
from raft_engine.recipes.client import remote
from raft_engine.recipes.definition.calls import NoSuchCall, NotYetSupported
from raft_engine.service import query_watch
from raft_engine.testing.memory_cluster import MemoryCluster
from raft_engine.testing.replicated import Clock, in_memory
from raft_engine.types.outcomes import Refusal, RefusalCode
from raft_engine.types.reply import Reply
from tests.core.builder import at
from tests.polling import DEADLINE_S, until
from tests.service.services import node_of
from tests.tokens import hash_token

slow = pytest.mark.slow
RUNS: list[str] = []


class Box:
    def __init__(self, content):
        self.content = content


@dataclasses.dataclass
class Order:
    number: int
    state: str = dataclasses.field(compare=False)


class Shop(Shared):
    goods: dict[str, int]

    @command
    def put(self, name: str, count: int) -> None:
        self.goods[name] = count

    @query
    def stock(self, name: str) -> int:
        RUNS.append(name)
        if self.goods.get(name, 0) < 0:
            raise LookupError(f"{name} are oversold")
        return self.goods.get(name, 0)

    @query
    def watch(self, read: Any = None) -> Any:
        return read


class NewerShop(Shop):
    @query
    def is_open(self) -> bool:
        return True


def scripted(*values):
    """Return a watch whose member answers with these values, and then closes it."""
    shop = in_memory(Shop)
    changes, replies = watch(shop.watch), [Reply(shop.raft_codec.encode_result(value)) for value in values]
    shop.raft_client.watch = lambda *_: replies.pop(0) if replies else changes.close()
    return changes


def client_of(services, *nodes, kind=Shop, how=connect, **options):
    return how(kind, [services.url(node, "") for node in nodes or services.members], **{"timeout_s": DEADLINE_S} | options)


async def waiting_step(changes, services):
    """Begin a step, and return its task once a member holds the long poll."""
    step = asyncio.ensure_future(anext(changes, "closed"))
    await until(lambda: polls(services) or step.done())
    return step


def polls(services):
    return sum(len(callers) for raft in services.rafts.values() for callers in [*raft.value_queries._waiting.values()])


def test_every_reading_method_of_a_shared_item_can_be_watched():
    shop = in_memory(Shop)
    names, jobs, lock = shop.dict("names"), shop.queue("jobs"), shop.lock("nightly")
    reads = [shop.counter("hits").value, names.items, shop.set("seen").items, jobs.size, jobs.claimed, lock.inspect]
    watches = [watch(names.get, "a", default="none"), *map(watch, reads)]
    assert ["none", 0, {}, set(), 0, 0, LockInfo(None, 0, ())] == [*map(next, watches)]
    shop.counter("hits").add(2)
    names.set("a", None)
    shop.set("seen").add("x")
    for job in range(3):
        jobs.put(job)
    jobs.claim()
    with lock:
        assert [None, 2, {"a": None}, {"x"}, 2, 1, lock.inspect()] == [*map(next, watches)]


def test_an_application_may_use_the_names_of_watch():
    assert 5 == next(watch(in_memory(Shop).watch, read=5))


def test_only_reads_can_be_watched():
    shop = in_memory(Shop)
    for wrong in (shop.put, shop.counter("hits").add, shop.counter("hits"), shop.stock("a"), Shop.stock, len, {}):
        with pytest.raises(TypeError, match="not a command"):
            watch(wrong)
    assert 0 == shop.counter("hits").value()


async def test_mistakes_are_reported_at_once():
    shop = in_memory(Shop)
    with pytest.raises(TypeError, match="name"):
        watch(shop.stock)
    with pytest.raises(Rejected, match="key"):
        watch(shop.dict("names").get, 1)
    with pytest.raises(RuntimeError, match="cannot watch"):
        shop.look(lambda it: watch(it.counter("hits").value))
    with pytest.raises(TypeError, match="not async for"):
        await anext(watch(shop.stock, "apples"))
    with pytest.raises(TypeError, match="with async for"):
        next(watch(in_memory(AsyncShared).counter("hits").value))


@pytest.mark.parametrize("part", [math.nan, {1, "a"}, Box([math.nan]), 10**5000], ids=lambda part: type(part).__name__)
def test_another_encoding_of_the_same_value_is_no_change(part):
    assert 1 == len([*scripted({"a": part, "b": [[]] * 2}, {"a": part, "b": [[], []]})])


def test_a_new_order_of_a_dict_is_a_change():
    first, second = {"a": 1, "b": 2}, {"b": 2, "a": 1}
    assert 4 == len([*scripted(first, second, Box([first]), Box([second]))])


def test_changes_that_equality_hides_are_yielded():
    loop = []
    loop.append(loop)
    values = [None, 1, True, [1, 2], [2, 1], Order(1, "new"), Order(1, "paid"), Box(1), Box(2), loop, [1, loop], None]
    assert len(values) == len([*scripted(*values)])


def test_the_caller_may_change_a_value():
    changes = scripted({"a": [[]] * 2}, {"a": [[], []]}, {})
    next(changes).clear()
    assert [{}] == [*changes]


def test_another_thread_ends_a_watch_whose_request_hangs():
    shop, has_ended = in_memory(Shop), threading.Event()
    changes = watch(shop.stock, "apples")
    next(changes)
    shop.raft_client.watch = lambda *_: changes.close() or has_ended.wait()
    assert [] == [*changes] == [*changes]
    has_ended.set()


@slow
async def test_the_example_of_the_guide_survives_an_outage(monkeypatch):
    monkeypatch.setattr(watching, "OUTAGE_S", 0)
    guide = (Path(__file__).parents[2] / "docs/recipes.md").read_text()
    code = re.search(r"## Watch for changes\s+```python\n(.*?)```", guide, re.DOTALL)[1]
    shared, printed = in_memory(AsyncShared), []
    names = {"shared": shared, "print": printed.append}
    exec("async def example():\n " + code.replace("\n", "\n "), names)
    example = asyncio.ensure_future(names["example"]())
    await until(lambda: printed)

    def fail(*_):
        del shared.raft_client.watch
        raise ForwardToLeader(Refusal(RefusalCode.NO_LEADER, "no leader"))

    shared.raft_client.watch = fail
    await until(lambda: shared.raft_client.watch is not fail)
    await shared.dict("settings").set("mode", "off")
    await example
    assert [None, "off"] == printed


@pytest.fixture(params=["member", "client"])
async def one(request, started):
    services = await started(1, Shop)
    shop = services.rafts[1].state_machine if request.param == "member" else client_of(services)
    await shop.put("apples", 1)
    changes = watch(shop.stock, "apples")
    assert 1 == await anext(changes)
    return services, shop, changes


@slow
async def test_a_watch_continues_after_a_cancellation_and_an_error_until_it_is_closed(one):
    services, shop, changes = one
    step = await waiting_step(changes, services)
    with pytest.raises(RuntimeError, match="another task"):
        await anext(changes)
    step.cancel()
    await shop.put("apples", 2)
    await shop.put("apples", 3)
    assert 3 == await anext(changes)
    step = await waiting_step(changes, services)
    await shop.put("apples", -1)
    with pytest.raises(LookupError, match="oversold"):
        await step
    await shop.put("apples", 4)
    assert 4 == await anext(changes)
    step = await waiting_step(changes, services)
    await asyncio.to_thread(changes.close)
    assert "closed" == await step
    await until(lambda: not polls(services))


@slow
async def test_renewed_polls_run_no_query(one, monkeypatch):
    services, _, changes = one
    raft, renewals = services.rafts[1], []
    changed, before = raft.value_queries.changed, raft.metrics().applied.index
    monkeypatch.setattr(raft.value_queries, "changed", lambda *args: renewals.append(1) or changed(*args))
    monkeypatch.setattr(watching, "POLL_S", 0.03)
    monkeypatch.setattr(query_watch, "CHECK_S", 0.005)
    now = time.monotonic()  # a client that is later than `POLL_S` would send a plain query
    monkeypatch.setattr(remote, "time", SimpleNamespace(monotonic=lambda: now))
    RUNS.clear()
    step = asyncio.ensure_future(anext(changes, None))
    await until(lambda: len(renewals) > 20)
    changes.close()
    await step
    assert len(RUNS) <= 1 + raft.metrics().applied.index - before < 10


@slow
async def test_renewed_polls_carry_only_the_hash_of_a_large_value(one, monkeypatch):
    services, shop, _ = one
    queries, sizes = services.rafts[1].value_queries, []
    changed = queries.changed

    async def measured(data, unless, *rest):
        reply = await changed(data, unless, *rest)
        sizes.append((len(unless), len(reply.value)))
        return reply

    monkeypatch.setattr(queries, "changed", measured)
    monkeypatch.setattr(watching, "POLL_S", 0.1)
    await shop.dict("texts").set("a", "x" * 100_000)
    changes = watch(shop.dict("texts").get, "a")
    await anext(changes)
    step = asyncio.ensure_future(anext(changes))
    await until(lambda: len(sizes) > 2)
    assert {(32, 32)} == {*sizes}
    await shop.dict("texts").set("a", "y" * 100_000)
    assert "y" * 100_000 == await step


@slow
async def test_an_unexpected_error_ends_the_step_and_not_the_watch(started, monkeypatch):
    shop = (await started(1, Shop)).rafts[1].state_machine
    changes = watch(shop.stock, "apples")
    await anext(changes)
    with monkeypatch.context() as patch:
        patch.setattr(Shop, "raft_query", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            await asyncio.wait_for(anext(changes), DEADLINE_S)
    await shop.put("apples", 1)
    assert 1 == await anext(changes)


@slow
async def test_a_poll_learns_that_other_members_have_its_query(started):
    services = await started(2, Shop)
    await services.stop(2)
    await services.start(2, state_machine=NewerShop)
    await client_of(services, 2).put("apples", 1)
    data = watch(client_of(services, kind=NewerShop).is_open)._request.data
    await services.rafts[1].state_machine.stock("apples")
    with pytest.raises(NotYetSupported, match="not yet on node 1"):
        await services.rafts[1].run(lambda raft: raft.value_queries.changed(data, b"", DEADLINE_S, True))


@slow
async def test_the_pause_after_a_query_holds_for_new_polls_but_not_for_queues(one, monkeypatch):
    services, shop, changes = one
    with monkeypatch.context() as patch:
        patch.setattr(query_watch, "BUSY_PAUSE", math.inf)
        patch.setattr(query_watch, "PAUSE_MAX_S", 3600)
        await shop.put("apples", 2)
        assert 2 == await anext(changes)
    RUNS.clear()
    await shop.put("apples", 3)
    step = await waiting_step(changes, services)
    taking = asyncio.ensure_future(shop.queue("jobs").take(wait_s=None))
    await until(lambda: services.rafts[1].queries._waiting)
    await shop.queue("jobs").put("job")
    assert ("job", []) == (await taking, RUNS)
    changes.close()
    await step


@slow
async def test_many_watches_all_get_their_turn_and_leave_room_for_calls(one):
    services, shop, _ = one
    watches = [watch(shop.stock, str(number % 10)) for number in range(120)]
    await asyncio.gather(*map(anext, watches))
    steps = asyncio.gather(*map(anext, watches))
    await until(lambda: polls(services) >= 120)
    for number in range(10):
        await shop.put(str(number), 7)
    assert [7] * 120 == await steps


@slow
async def test_the_expiry_of_a_lock_is_a_change(one):
    services, shop, _ = one
    await shop.lock_queue("nightly", "dead.1", 3_600_000, 0)
    changes = watch(shop.lock("nightly").inspect)
    assert "dead.1" == (await anext(changes)).holder
    step = await waiting_step(changes, services)
    services.rafts[1].state_machine.raft_state.leases.now = lambda: time.monotonic() + 3600
    assert LockInfo(None, 0, ()) == await step


def test_an_expired_holder_does_not_reappear_at_a_member_that_counts_from_later():
    cluster = MemoryCluster({1: Shop, 2: Shop})
    shop = cluster.client(Shop)
    for owner, ttl_ms in (("dead.1", 1000), ("dead.2", 1000), ("next.1", 60_000)):
        shop._lock_wait("nightly", owner, ttl_ms, 0)
    cluster.clock.advance(1)
    cluster.restart(2, Shop, None)
    request = watch(shop.lock("nightly").inspect)._request

    def seen():
        return [request.finish(member.raft_query(request.data)) for member in cluster.nodes.values()]

    assert [("dead.1", ("dead.2", "next.1"))] * 2 == [(info.holder, info.waiting) for info in seen()]
    expired = shop.look(lambda it: it.lock("nightly").inspect())
    cluster.note_time(1)
    assert [LockInfo(None, 0, ("next.1",))] * 3 == [expired, *seen()]


def test_a_watched_lock_expires_in_memory():
    shop = in_memory(Shop, clock := Clock())
    shop.lock_queue("nightly", "dead.1", 1000, 0)
    clock.advance(1)
    assert LockInfo(None, 0, ()) == next(sync.watch(shop.lock("nightly").inspect))


@slow
async def test_a_blocking_watch_outlives_each_member(started):
    services = await started(3, Shop)
    await client_of(services).put("pears", 1)  # waits until every member has announced its program
    changes = watch(client_of(services, how=sync.connect).stock, "apples")
    assert 0 == await asyncio.to_thread(next, changes)
    for node in services.members:
        step = asyncio.ensure_future(asyncio.to_thread(next, changes))
        await until(lambda: polls(services))
        await services.stop(node)
        await client_of(services).put("apples", node)
        assert node == await step
        await services.start(node)


@slow
async def test_a_member_without_a_quorum_is_not_silent(started, monkeypatch):
    monkeypatch.setattr(watching, "POLL_S", 0.2)
    monkeypatch.setattr(watching, "OUTAGE_S", 0)
    services = await started(2, Shop)
    shop = client_of(services, 1)
    changes = watch(shop.stock, "apples")
    await anext(changes)
    step = await waiting_step(changes, services)
    shop.raft_client._timeout_s = 0.5
    await services.stop(2)
    with pytest.raises(ForwardToLeader):
        await step
    shop.raft_client._timeout_s = DEADLINE_S
    await services.start(2)
    await shop.put("apples", 1)
    assert 1 == await anext(changes)


@slow
async def test_a_watch_ends_with_its_member(started):
    services = await started(1, Shop)
    changes = watch(services.rafts[1].state_machine.stock, "apples")
    await anext(changes)
    step = await waiting_step(changes, services)
    await services.stop()
    with pytest.raises(Stopped):
        await step


@slow
async def test_a_deploy_that_removes_the_query_is_reported(started):
    services = await started(1, NewerShop)
    changes = watch(client_of(services, kind=NewerShop).is_open)
    await anext(changes)
    await services.stop()
    await services.start(state_machine=Shop)
    await client_of(services).put("apples", 1)
    with pytest.raises(NoSuchCall):
        await anext(changes)


@slow
async def test_a_revoked_token_ends_a_watch(started, tmp_path):
    tokens, other = tmp_path / "tokens", f"write writer {hash_token('w' * 32)}\n"
    tokens.write_text(f"{other}read reader {hash_token('r' * 32)}\n")
    tokens.chmod(0o600)
    services = await started(1, Shop, tokens=tokens)
    changes = watch(client_of(services, token="r" * 32).stock, "apples")
    await anext(changes)
    step = await waiting_step(changes, services)
    tokens.write_text(other)
    with pytest.raises(AccessDenied):
        await step


@slow
async def test_a_closing_member_lets_no_poll_wait_for_another_engine(started):
    raft = (await started(1, Shop)).rafts[1]

    async def poll_while_closing(raft):
        node_of(raft)._host.begin_closing()
        await node_of(raft).member.stop_raft()
        await asyncio.wait_for(raft.forwarder.until_readable(2 * DEADLINE_S), DEADLINE_S)

    with pytest.raises(Stopped):
        await raft.run(poll_while_closing)


@slow
async def test_a_snapshot_is_a_change_but_an_earlier_state_is_not(one):
    services, shop, changes = one
    raft = services.rafts[1]
    machine = node_of(raft)._host._machine
    earlier = [*machine.snapshot()], machine.inner_applied
    await shop.put("apples", 2)
    assert 2 == await anext(changes)

    async def restore(raft, chunks, log_id):
        poll = asyncio.ensure_future(
            raft.value_queries.changed(changes._request.data, changes._fingerprint, DEADLINE_S, True)
        )
        await asyncio.sleep(0)
        machine.restore(chunks, log_id)
        return changes._request.finish(await poll)

    later = at(machine.inner_applied.term, machine.inner_applied.index + 100)
    assert 2 == await raft.run(lambda raft: restore(raft, *earlier))
    assert 1 == await raft.run(lambda raft: restore(raft, earlier[0], later))
