"""Locks and registrations of the client, on a model of one key whose requests a test can disturb."""

# ruff: noqa: PT012 (the end of a block raises)

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import os
import signal
import threading
from unittest import mock

import pytest

from raftctl.client.http_types import Reply
from raftctl.client.transport import NoReplyError
from raftctl.keys import AsyncKeys, ForwardToLeader, Keys, LockBusy, LockLost, Put, Rejected, blocks, lease, locking
from raftctl.keys.tasks import AsyncioDriver
from raftctl.keys.threads import ThreadDriver
from tests.polling import until, wait_until
from tests.raftctl.fake_cluster import log_id, with_type

URLS = ["http://127.0.0.1:1", "http://127.0.0.1:2"]
HOUR = 3600
DEADLINE_S = 60


class Model:
    """The key `k`. `faults` has for each method the coroutines that answer its next requests."""

    def __init__(self):
        self.value, self.revision, self.index = None, 0, 10
        self.cluster = "a" * 32
        self.remembered = {}
        self.faults = {}
        self.sent = []
        self.ahead_s = 0.0

    def write(self, value):
        self.index += 1
        self.value, self.revision = value, 0 if value is None else self.index

    def reply(self, status, body=None, **fields):
        headers = {"x-raft-cluster": self.cluster, "x-raft-node": "1", "etag": f'"{self.revision}"'}
        headers["content-type"] = "application/json" if status < 400 else "application/problem+json"
        return Reply(
            status, headers, body or json.dumps(with_type({"detail": "as planned", "status": status, **fields})).encode()
        )

    def apply(self, attempt):
        headers = attempt.headers
        if headers.get("x-raft-cluster", self.cluster) != self.cluster:
            return self.reply(409, code="other_cluster")
        if attempt.method == "GET":
            return self.reply(200, self.value) if self.revision else self.reply(404, code="key_not_found")
        if first := self.remembered.get(headers.get("idempotency-key")):
            return self.reply(200, log_id=log_id(first), revision=first, duplicate=True)
        if headers.get("if-match") not in {None, f'"{self.revision}"'} or ("if-none-match" in headers and self.revision):
            return self.reply(412, code="precondition_failed")
        if attempt.method != "PATCH":
            self.write(attempt.body if attempt.method == "PUT" else None)
            self.remembered[headers["idempotency-key"]] = self.index
        return self.reply(200, log_id=log_id(self.index), revision=self.index)

    async def send(self, driver, attempt):
        if attempt.path.endswith("consistency=stale"):
            return self.reply(200)
        self.sent.append(attempt)
        if faults := self.faults.get(attempt.method):
            return await faults.pop(0)(driver, attempt)
        return self.apply(attempt)

    def endpoints_of(self, method):
        return [attempt.endpoint for attempt in self.sent if attempt.method == method]

    async def answer(self, _driver, attempt):
        return self.apply(attempt)

    async def hang(self, driver, _attempt):
        await driver.event().wait()

    async def refuse(self, _driver, _attempt):
        return self.reply(503, code="overloaded")

    async def lose_reply(self, _driver, attempt):
        self.apply(attempt)
        raise NoReplyError("lost")


@pytest.fixture(autouse=True)
def model(monkeypatch):
    model, now = Model(), lease.now

    async def send(driver, attempt):
        return await model.send(driver, attempt)

    for driver in (ThreadDriver, AsyncioDriver):
        monkeypatch.setattr(driver, "send", send)
    monkeypatch.setattr(lease, "now", lambda: now() + model.ahead_s)
    for module in ("blocks", "awaited_blocks"):
        monkeypatch.setattr(f"raftctl.keys.{module}.now", lease.now)
    blocks._locks.get().clear()
    for module in (lease, locking):
        monkeypatch.setattr(module, "LOOK_EVERY_S", 0.002)
        monkeypatch.setattr(module, "RETRY_AFTER_S", 0.002)
    monkeypatch.setattr(locking, "_FOLLOW_AFTER_S", 0.0)
    yield model
    wait_until(lambda: not any(one.name.endswith("-k") for one in threading.enumerate()), "the end of the tasks")


def lock(**options):
    return Keys(URLS).lock("k", **{"ttl_s": HOUR} | options)


def test_a_lock_gives_its_revision_and_is_released(model):
    with lock() as held:
        assert (held.token, held.is_held, held.wait_lost(0)) == (model.revision, True, False)
    assert (model.value, held.is_held) == (None, False)


@pytest.mark.parametrize("client", [Keys, AsyncKeys])
def test_a_forgotten_with_is_reported_at_its_line(client):
    keys = client(URLS)
    with pytest.warns(RuntimeWarning, match=r"lock\(\) had no effect") as caught:
        keys.lock("k")
    assert caught.pop(RuntimeWarning).filename == __file__
    with pytest.warns(RuntimeWarning, match=r"register\(\) had no effect"):
        keys.register("k", "v")


def test_a_thread_that_waits_for_its_own_lock_is_warned(model, caplog):
    keys = Keys(URLS)
    with keys.lock("k"):
        pass
    with pytest.raises(LockLost), keys.lock("k"):
        before = caplog.text
        model.write(None)  # or the wait would not end
        with keys.lock("k"):
            pass
    assert ("not reentrant" in before, "not reentrant" in caplog.text) == (False, True)


async def test_only_the_task_that_holds_a_lock_is_warned(caplog):
    keys = AsyncKeys(URLS)

    async def is_warned():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0), keys.lock("k"):
                pass
        return "not reentrant" in caplog.text

    async with keys.lock("k", ttl_s=HOUR):
        assert not await asyncio.create_task(is_warned())
        assert await is_warned()


def test_a_busy_lock_is_left_alone(model):
    model.write(b"theirs")
    with pytest.raises(LockBusy), lock(wait_s=0.01):
        pass
    assert model.value == b"theirs"


@pytest.mark.parametrize("options", [{"ttl_s": 4}, {"ttl_s": math.nan}, {"wait_s": -1}, {"wait_s": math.nan}])
def test_a_wrong_time_sends_nothing(model, options):
    with pytest.raises(Rejected), lock(**options):
        pass
    assert model.sent == []


@pytest.mark.parametrize(
    ("call", "arguments", "name"),
    [
        ("lock", ["k"], "ttl_s"),
        ("lock", ["k"], "wait_s"),
        ("register", ["k", "v"], "ttl_s"),
        ("put", ["k", "v"], "ttl_s"),
        ("get", ["k"], "timeout_s"),
        ("follow", ["k"], "outage_s"),
    ],
)
def test_a_time_with_a_unit_is_refused_by_name(model, call, arguments, name):
    refused = pytest.raises(TypeError, match=f"{name} must be a number of seconds, not str")
    with refused, getattr(Keys(URLS), call)(*arguments, **{name: "10s"}):
        pass
    assert model.sent == []


@pytest.mark.parametrize("name", ["key", "value", "if_revision", "endpoints", "token"])
def test_another_wrong_type_is_refused_by_name(name):
    given = {"endpoints": URLS, "token": None, "key": "k", "value": "v", name: 1.5}
    with pytest.raises(TypeError, match=f"^{name} must be"):
        Keys(given.pop("endpoints"), token=given.pop("token")).put(**given)


@pytest.mark.parametrize("name", ["token_file", "ca_file", "cert_file", "key_file"])
def test_a_wrong_type_of_path_is_refused_by_name(name):
    with pytest.raises(TypeError, match=f"^{name} must be"):
        Keys("https://127.0.0.1:1", **{name: 3})


def test_a_batch_without_a_list_is_refused_by_name():
    with pytest.raises(TypeError, match=r"^operations must be"):
        Keys(URLS).batch(Put("k", "v"))


def test_a_wait_for_the_loss_names_its_wrong_time():
    with lock() as held, pytest.raises(TypeError, match="timeout_s"):
        held.wait_lost("1s")


def test_a_block_is_entered_only_once():
    block = lock()
    with block as held:
        with pytest.raises(RuntimeError, match="only once"), block:
            pass
        assert held.is_held


def test_signals_are_left_to_the_threads_of_the_program(model):
    async def note_mask(_driver, attempt):
        masks.append(signal.pthread_sigmask(signal.SIG_BLOCK, ()))
        return model.apply(attempt)

    masks = []
    model.faults = {"PATCH": [note_mask], "DELETE": [note_mask]}
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    with lock():
        pass
    of_renewal, of_caller = masks
    assert {signal.SIGINT, signal.SIGTERM} <= of_renewal
    assert of_caller == before


def test_a_holder_follows_its_key(model):
    with pytest.raises(LockLost, match="changed"), lock() as held:
        model.write(b"theirs")
        assert held.wait_lost(DEADLINE_S)
    assert model.value == b"theirs"


def test_a_release_tells_of_a_loss_that_no_poll_saw(model):
    model.faults["GET"] = [model.hang]
    with pytest.raises(LockLost), lock():
        model.write(None)


def test_a_loss_does_not_replace_the_error_of_the_block(model):
    with pytest.raises(KeyError), lock():
        model.write(None)
        raise KeyError


def test_a_refused_poll_is_no_loss_and_does_not_move_the_renewals(model):
    model.faults["GET"] = [model.refuse, model.hang]
    with lock():
        wait_until(lambda: not model.faults["GET"], "the polls")
        model.ahead_s = 0.21 * HOUR
        wait_until(lambda: len(model.endpoints_of("PATCH")) == 2, "a renewal")
    assert model.endpoints_of("PATCH") == [URLS[0]] * 2


@pytest.mark.parametrize("etag", ["", '"1"'], ids=["dropped", "cached"])
def test_a_poll_without_a_later_revision_is_no_loss(model, etag):
    async def through_proxy(_driver, attempt):
        reply = model.apply(attempt)
        return Reply(reply.status, {**reply.headers, "etag": etag}, reply.body)

    model.faults["GET"] = [through_proxy, model.hang]
    with lock() as held:
        wait_until(lambda: not model.faults["GET"] or not held.is_held, "the polls")


def test_a_waiter_takes_a_free_lock_while_its_only_endpoint_refuses_polls(model, monkeypatch):
    async def without_room(driver, attempt):
        if model.value == b"theirs":
            model.write(None)
        return model.apply(attempt) if "wait=0ms" in attempt.path else await model.refuse(driver, attempt)

    monkeypatch.setattr(locking, "_RETRY_WAIT_AFTER_S", 0.0)
    model.write(b"theirs")
    model.faults["GET"] = [without_room] * 10
    with Keys(URLS[0]).lock("k", ttl_s=HOUR):
        assert [attempt.method for attempt in model.sent[:4]] == ["PUT", "GET", "GET", "PUT"]


@pytest.mark.parametrize("arguments", [("lock", "k"), ("register", "k", "v")], ids=["lock", "register"])
def test_renewals_go_on_while_no_thread_can_be_started(model, monkeypatch, arguments):
    with getattr(Keys(URLS), arguments[0])(*arguments[1:], ttl_s=HOUR), monkeypatch.context() as patch:
        before = len(model.endpoints_of("PATCH"))
        patch.setattr(threading.Thread, "start", mock.Mock(side_effect=RuntimeError("can't start new thread")))
        model.faults["PATCH"] = [model.refuse]
        model.ahead_s = 0.21 * HOUR
        wait_until(lambda: model.endpoints_of("PATCH")[before:] == URLS, "a renewal")


def test_a_release_that_a_balancer_repeats_is_no_loss(model):
    async def repeat_and_fail(driver, attempt):
        model.apply(attempt)
        return await model.refuse(driver, attempt)

    model.faults["DELETE"] = [repeat_and_fail]
    with lock():
        pass
    assert model.endpoints_of("DELETE") == URLS


def test_a_refused_release_does_not_hide_a_loss(model):
    model.faults = {"GET": [model.hang], "DELETE": [model.refuse]}
    with pytest.raises(LockLost), lock():
        model.write(None)


def test_a_thread_learns_of_a_loss_while_all_requests_hang(model):
    with pytest.raises(LockLost, match="no renewal"), lock() as held:
        model.faults = {"GET": [model.hang], "PATCH": [model.hang] * 100}
        model.ahead_s = 0.6 * HOUR
        wait_until(lambda: len(model.endpoints_of("PATCH")) > 1, "a renewal")
        assert held.is_held
        model.ahead_s = 0.7 * HOUR
        assert held.wait_lost(0)


async def test_a_task_is_interrupted_while_all_requests_hang(model):
    with pytest.raises(LockLost, match="no renewal"):
        async with AsyncKeys(URLS).lock("k", ttl_s=HOUR):
            model.faults = {"GET": [model.hang], "PATCH": [model.hang] * 100}
            model.ahead_s = 0.6 * HOUR
            asyncio.get_running_loop().call_later(0.01, setattr, model, "ahead_s", 0.7 * HOUR)
            await asyncio.Event().wait()
    assert asyncio.current_task().cancelling() == 0


async def swallow_cancellations(count=3):
    for _ in range(count):
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()
    await asyncio.Event().wait()


async def swallow_in_groups(depth=2):
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(swallow_in_groups(depth - 1) if depth > 1 else swallow_cancellations())


@pytest.mark.slow
@pytest.mark.parametrize("work", [swallow_cancellations, swallow_in_groups])
async def test_a_block_that_swallows_a_cancellation_is_cancelled_again(model, caplog, work):
    with pytest.raises(LockLost, match="no renewal"):
        async with AsyncKeys(URLS).lock("k", ttl_s=5):
            model.ahead_s = 4.5
            await work()
    assert asyncio.current_task().cancelling() == 0
    assert "still running" in caplog.text


@contextlib.asynccontextmanager
async def group_of(work):
    async with asyncio.TaskGroup() as tasks:
        yield tasks.create_task(work)


async def in_group(work):
    async with group_of(work):
        pass


class Delegating:
    def __init__(self, work):
        self.work = work

    def __await__(self):
        return self.work.__await__()


class Yielding(Delegating):
    def __await__(self):
        return (yield from self.work.__await__())


class Stepping(Delegating):
    def __await__(self):
        steps = self.work.__await__()
        awaited = next(steps)
        while True:
            try:
                yield awaited
            except asyncio.CancelledError as error:
                awaited = steps.throw(error)
            else:
                awaited = next(steps)


class Iterating(Delegating):
    def __await__(self):
        self.steps = self.work.__await__()
        return self

    def __next__(self):
        return next(self.steps)

    def throw(self, *error):
        return self.steps.throw(*error)


async def generate_after(work):
    yield await work


WAYS_TO_AWAIT = {
    "a group behind __await__": lambda work: Delegating(in_group(work)),
    "a group behind a generator": lambda work: Yielding(in_group(work)),
    "a group behind a loop": lambda work: Stepping(in_group(work)),
    "a group behind an iterator": lambda work: Iterating(in_group(work)),
    "a group behind anext": lambda work: anext(generate_after(in_group(work)), None),
    "gather": lambda work: asyncio.gather(work, asyncio.Event().wait()),
    "wait_for": lambda work: asyncio.wait_for(work, HOUR),
    "a group in a context manager": in_group,
    "a group in a task": lambda work: asyncio.create_task(in_group(work)),
}


@pytest.mark.slow
@pytest.mark.parametrize("way", WAYS_TO_AWAIT)
async def test_a_task_that_the_block_awaits_is_cancelled_until_it_ends(model, way):
    async def work():
        model.ahead_s = 4.5
        try:
            await swallow_cancellations()
        finally:
            ended.set()

    ended = asyncio.Event()
    with pytest.raises(LockLost):
        async with AsyncKeys(URLS).lock("k", ttl_s=5):
            await WAYS_TO_AWAIT[way](work())
    await asyncio.wait_for(ended.wait(), DEADLINE_S)
    assert asyncio.current_task().cancelling() == 0


@pytest.mark.slow
async def test_a_shielded_task_outlives_a_loss(model):
    shielded = asyncio.create_task(asyncio.Event().wait())
    with pytest.raises(LockLost):
        async with AsyncKeys(URLS).lock("k", ttl_s=5):
            model.ahead_s = 4.5
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.shield(shielded)
            await asyncio.shield(shielded)
    assert shielded.cancelling() == 0
    shielded.cancel()


async def test_the_loss_of_a_second_lock_does_not_end_the_clean_up(model):
    model.faults = {"GET": [model.hang]}  # the first holder does not see that its key is gone
    with pytest.raises(LockLost):
        async with AsyncKeys(URLS).lock("k", ttl_s=2 * HOUR):
            await until(lambda: model.endpoints_of("GET"))
            model.write(None)
            async with AsyncKeys(URLS).lock("k", ttl_s=HOUR):
                try:
                    model.write(None)
                    await asyncio.Event().wait()
                finally:
                    model.ahead_s = 1.4 * HOUR
                    cleaned = await asyncio.sleep(0.05, "up")
    assert cleaned == "up"


async def test_catching_the_loss_of_an_inner_lock_does_not_hide_that_of_the_outer_one(model):
    model.faults = {"GET": [model.hang]}
    events = []
    with pytest.raises(LockLost):
        async with AsyncKeys(URLS).lock("k", ttl_s=2 * HOUR) as outer:
            await until(lambda: model.endpoints_of("GET"))
            model.write(None)
            try:
                async with AsyncKeys(URLS).lock("k", ttl_s=HOUR):
                    try:
                        model.write(None)
                        await asyncio.Event().wait()
                    finally:
                        model.ahead_s = 1.4 * HOUR
                        await asyncio.sleep(0.05)
            except LockLost:
                events.append("worked on")
            finally:
                events.append(await asyncio.sleep(0, "cleaned up"))
    assert (events, outer.is_held, asyncio.current_task().cancelling()) == (["cleaned up"], False, 0)


@pytest.mark.parametrize("share", [0.7, 2], ids=["in time", "after a pause"])
async def test_a_finally_clause_gets_time(model, share):
    with pytest.raises(LockLost):
        async with AsyncKeys(URLS).lock("k", ttl_s=HOUR):
            try:
                model.ahead_s = share * HOUR
                await asyncio.Event().wait()
            finally:
                cleaned = await asyncio.sleep(0.05, "up")
    assert cleaned == "up"


async def test_a_loss_leaves_another_cancellation_intact(model):
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(None) as limit, AsyncKeys(URLS).lock("k", ttl_s=HOUR):
            model.write(None)
            try:
                await asyncio.Event().wait()
            finally:
                limit.reschedule(0)
                await asyncio.Event().wait()


def test_an_overdue_lock_is_not_passed_on_before_the_program_knows(model):
    with pytest.raises(LockLost), lock():
        model.ahead_s = 0.7 * HOUR
    assert model.endpoints_of("DELETE") == []


@pytest.mark.parametrize("is_inner", [True, False], ids=["inner", "outer"])
@pytest.mark.parametrize("client", [Keys, AsyncKeys])
async def test_the_release_of_another_block_does_not_delay_a_loss(model, client, is_inner):
    """The model has one key, so the other block's key is only pretended. Its deletion ends after the loss is known."""
    is_known = threading.Event()
    deleted = []

    async def pretend(_driver, _attempt):
        return model.reply(200, log_id=log_id(5), revision=5)

    async def delete_late(driver, attempt):
        while not is_known.is_set():
            await driver.sleep(0.002)
        deleted.append(attempt.path)
        return await pretend(driver, attempt)

    nested = [client(URLS).lock("k", ttl_s=HOUR), client(URLS).register("other-k", "v", ttl_s=24 * HOUR)]
    model.faults = {"PUT": [model.answer, pretend], "DELETE": [delete_late]}
    if not is_inner:
        nested.reverse()
        model.faults["PUT"].reverse()
    with pytest.raises(LockLost):
        async with contextlib.AsyncExitStack() as stack:
            for block in nested:
                stack.enter_context(block) if client is Keys else await stack.enter_async_context(block)
            model.ahead_s = 0.7 * HOUR
    is_known.set()
    await asyncio.to_thread(wait_until, lambda: deleted, "the deletion")


def test_a_release_is_awaited_while_the_other_locks_are_held(model):
    async def slowly(driver, attempt):
        await driver.sleep(0.02)
        return model.apply(attempt)

    model.faults = {"GET": [model.hang], "DELETE": [slowly]}
    with pytest.raises(LockLost), lock():
        with Keys(URLS).register("k", "v"):
            pass
        assert model.value is None


async def test_a_timeout_inside_the_block_is_no_loss():
    with pytest.raises(TimeoutError):
        async with AsyncKeys(URLS).lock("k"), asyncio.timeout(0):
            await asyncio.Event().wait()


def test_a_renewal_that_is_confirmed_too_late_revives_nothing(model):
    async def late(_driver, attempt):
        model.ahead_s = 0.7 * HOUR
        return model.apply(attempt)

    with pytest.raises(LockLost), lock() as held:
        model.faults["PATCH"] = [late]
        model.ahead_s = 0.6 * HOUR
        wait_until(lambda: all(one.name != "renew-k" for one in threading.enumerate()), "the end of the renewals")
        assert not held.is_held


@pytest.mark.parametrize("answering", [0, 1], ids=["slow", "hanging"])
async def test_a_silent_node_may_still_confirm_while_the_next_is_asked(model, monkeypatch, answering):
    async def answer_after_the_second(driver, attempt):
        while len(model.endpoints_of("PATCH")) < 2:
            await driver.sleep(0)
        return model.apply(attempt)

    monkeypatch.setattr("raftctl.keys.store.Store.attempt_s", 0.01)
    model.faults["PATCH"] = [model.hang] * 10_000
    model.faults["PATCH"][answering] = answer_after_the_second
    async with AsyncKeys(URLS).lock("k", ttl_s=HOUR):
        assert model.endpoints_of("PATCH")[:2] == URLS


@pytest.mark.slow
def test_a_waiter_whose_renewals_are_not_confirmed_lets_go(model):
    async def recover(_driver, attempt):
        model.faults.clear()
        return model.apply(attempt)

    model.faults = {"PATCH": [model.lose_reply] * 100_000, "DELETE": [recover]}
    with lock(ttl_s=5, wait_s=DEADLINE_S):
        assert len(model.endpoints_of("DELETE")) == 1


def test_a_failed_acquisition_leaves_no_key(model):
    model.faults["PATCH"] = [model.lose_reply] * 1000
    with pytest.raises(ForwardToLeader), Keys(URLS, timeout_s=0.02).lock("k", wait_s=0):
        pass
    assert model.value is None


@pytest.mark.parametrize("method", ["PUT", "PATCH"])
def test_a_key_that_a_restore_brings_back_gives_no_token(model, method):
    """The backup has the key and its idempotency key, and the old cluster may have given higher tokens since."""

    async def restore(_driver, attempt):
        model.apply(attempt)
        model.cluster, model.index = "b" * 32, 1000
        raise NoReplyError("lost")

    model.faults[method] = [restore]
    with lock() as held:
        assert held.token > 1000


def test_a_holder_neither_renews_nor_deletes_in_another_cluster(model):
    with pytest.raises(LockLost, match="no renewal"), lock():
        model.cluster, model.ahead_s = "b" * 32, 0.6 * HOUR
        wait_until(lambda: len(model.endpoints_of("PATCH")) > 3, "repeated renewals")
        model.ahead_s = 0.7 * HOUR
    assert model.value is not None


@pytest.mark.parametrize("arrives_late", [False, True])
@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize("block", [lock, lambda: Keys(URLS).register("k", "v")], ids=["lock", "register"])
def test_ctrl_c_leaves_no_key(model, block, method, arrives_late):
    async def interrupt(_driver, attempt):
        if not arrives_late:
            model.apply(attempt)
        raise KeyboardInterrupt

    model.faults[method] = [interrupt]
    with pytest.raises(KeyboardInterrupt), block():
        pass
    model.apply(model.sent[0])
    assert model.value is None


@pytest.mark.parametrize("arguments", [("lock", "k"), ("register", "k", "v")], ids=["lock", "register"])
async def test_a_cancellation_at_any_step_leaves_no_key_and_no_task(model, arguments):
    async def stepwise(driver, attempt):
        await driver.sleep(0)
        reply = model.apply(attempt)
        await driver.sleep(0)
        return reply

    async def use():
        async with getattr(keys, arguments[0])(*arguments[1:]):
            await asyncio.sleep(0)

    keys, before = AsyncKeys(URLS), asyncio.all_tasks()
    for steps in range(1000):
        model.faults = {method: [stepwise] * 9 for method in ("PUT", "PATCH", "DELETE")}
        task = asyncio.create_task(use())
        for _ in range(steps):
            await asyncio.sleep(0)
        if not task.cancel():
            break
        await asyncio.wait([task])
        assert (task.cancelled(), model.value, asyncio.all_tasks()) == (True, None, before), steps
    assert task.result() is None


def test_a_forked_child_neither_holds_nor_releases(model, monkeypatch):
    with lock() as held:
        monkeypatch.setattr(lease, "os", type("Child", (), {"getpid": lambda: os.getpid() + 1}))
        assert not held.is_held
        model.ahead_s = 0.5 * HOUR
    assert model.value is not None


@pytest.mark.parametrize("cluster", ["a", "b"], ids=["expired", "restored"])
def test_a_registration_comes_back(model, cluster):
    with Keys(URLS).register("k", "v", ttl_s=HOUR):
        assert model.value == b"v"
        model.write(None)
        model.faults = {"PATCH": [model.refuse], "PUT": [model.lose_reply]}
        model.cluster, model.ahead_s = cluster * 32, 0.21 * HOUR
        wait_until(lambda: model.value == b"v", "the key")
    assert model.value is None


def test_the_end_of_a_registration_spares_a_successor(model):
    with Keys(URLS).register("k", "v", ttl_s=HOUR):
        model.write(b"theirs")
    assert model.value == b"theirs"
