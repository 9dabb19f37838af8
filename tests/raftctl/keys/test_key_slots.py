"""A client makes only so many calls at once, and further calls wait for a free slot."""

import asyncio
import json

import pytest
from msgspec import msgpack

from raftctl.client.http_types import Reply
from raftctl.keys import AsyncKeys, Delete, ForwardToLeader, Keys
from raftctl.keys.tasks import AsyncioDriver
from raftctl.keys.threads import ThreadDriver
from tests.polling import DEADLINE_S, until

URL = "http://127.0.0.1:1"
HEADERS = {"x-raft-node": "1", "etag": '"7"', "content-type": "application/json"}


class Node:
    """Confirms every request, but holds back those for the key `slow` until it `is_open`."""

    def __init__(self):
        self.sent = []
        self.is_open = False

    async def send(self, driver, attempt):
        path = attempt.path.partition("?")[0]
        if "consistency=stale" not in attempt.path:
            self.sent.append((attempt.method, path.removeprefix("/v1/kv/")))
            while path.endswith("/slow") and not self.is_open:
                await driver.sleep(0.001)
        if (attempt.method, path) == ("GET", "/v1/kv"):
            return Reply(200, HEADERS, msgpack.encode({"rows": [(b"k", b"", 7)]}))
        return Reply(200, HEADERS, json.dumps({"revision": 7}).encode())


@pytest.fixture
def node(monkeypatch):
    node = Node()
    for driver in (ThreadDriver, AsyncioDriver):
        monkeypatch.setattr(driver, "send", lambda driver, attempt: node.send(driver, attempt))  # noqa: PLW0108 (a method)
    monkeypatch.setattr("raftctl.keys.driver.CALLS_AT_ONCE", 1)
    yield node
    node.is_open = True


async def call(method, *arguments, **options):
    if isinstance(method.__self__, Keys):
        return await asyncio.to_thread(method, *arguments, **options)
    return await method(*arguments, **options)


async def occupy(node, keys):
    task = asyncio.create_task(call(keys.get, "slow"))
    await until(lambda: ("GET", "slow") in node.sent)
    return task


@pytest.mark.parametrize("client", [Keys, AsyncKeys])
@pytest.mark.parametrize("arguments", [("get", "k"), ("put", "k", "v"), ("delete", "k"), ("batch", [Delete("k")])])
async def test_a_call_without_a_slot_fails_as_not_written(node, client, arguments):
    keys = client(URL, timeout_s=DEADLINE_S)
    slow = await occupy(node, keys)
    with pytest.raises(ForwardToLeader, match="not sent"):
        await call(getattr(keys, arguments[0]), *arguments[1:], timeout_s=0.01)
    assert node.sent == [("GET", "slow")]
    node.is_open = True
    await slow
    await call(getattr(keys, arguments[0]), *arguments[1:])


async def test_calls_keep_their_order_and_a_cancelled_one_passes_its_slot_on(node):
    keys = AsyncKeys(URL, timeout_s=DEADLINE_S)
    slow = await occupy(node, keys)
    waiting = {key: asyncio.create_task(keys.put(key, "v")) for key in "abcd"}
    await asyncio.sleep(0)
    waiting.pop("b").cancel()
    slow.cancel()
    await asyncio.gather(*waiting.values())
    assert [key for _, key in node.sent] == ["slow", "a", "c", "d"]


async def test_the_wait_counts_towards_the_timeout(node, monkeypatch):
    async def note_time(driver, attempt):
        times_s.append(attempt.most_s)
        return await node.send(driver, attempt)

    times_s = []
    keys = AsyncKeys(URL, timeout_s=1000)
    slow = await occupy(node, keys)
    waiting = asyncio.create_task(keys.get("k"))
    await asyncio.sleep(0)
    now = AsyncioDriver.now
    monkeypatch.setattr(AsyncioDriver, "now", lambda driver: now(driver) + 600)
    monkeypatch.setattr(AsyncioDriver, "send", note_time)
    node.is_open = True
    await asyncio.gather(slow, waiting)
    assert times_s[0] <= 400


async def test_a_held_key_is_renewed_followed_and_released_without_a_slot(node, monkeypatch):
    monkeypatch.setattr("raftctl.keys.lease._RENEWALS_PER_TTL", 1_000_000)
    keys = AsyncKeys(URL, timeout_s=DEADLINE_S)
    async with keys.lock("k", ttl_s=3600):
        slow = await occupy(node, keys)
        node.sent.clear()
        await until(lambda: {("PATCH", "k"), ("GET", "k")} <= set(node.sent))
    assert ("DELETE", "k") in node.sent
    slow.cancel()


async def test_releases_wait_for_each_other(node):
    keys = AsyncKeys(URL, timeout_s=DEADLINE_S)
    blocks = [keys.register("slow", "v", ttl_s=3600) for _ in range(3)]
    node.is_open = True
    for block in blocks:
        await block.__aenter__()
    node.is_open = False
    ending = asyncio.gather(*(block.__aexit__(None, None, None) for block in blocks))
    await until(lambda: ("DELETE", "slow") in node.sent)
    sent_at_once = node.sent.count(("DELETE", "slow"))
    node.is_open = True
    await ending
    assert (sent_at_once, node.sent.count(("DELETE", "slow"))) == (1, 3)


@pytest.mark.parametrize("arguments", [("lock", "k"), ("register", "k", "v")], ids=["lock", "register"])
async def test_the_first_write_of_a_block_waits_for_its_slot(node, arguments):
    keys = AsyncKeys(URL, timeout_s=0.01)
    slow = asyncio.create_task(keys.get("slow", timeout_s=DEADLINE_S))
    await until(lambda: node.sent)
    with pytest.raises(ForwardToLeader, match="not sent"):
        async with getattr(keys, arguments[0])(*arguments[1:]):
            pass
    slow.cancel()


def test_a_list_holds_no_slot_while_its_reader_makes_calls(node):
    keys = Keys(URL)
    keys.batch(Delete(item.key) for item in keys.list() if keys.get(item.key))
    assert [method for method, _ in node.sent] == ["GET", "GET", "POST"]
