"""Processes that are not members: raft_engine/recipes/client/remote.py, endpoints.py, and their routes."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import json
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from raft_engine import AccessDenied, ConfigError, ForwardToLeader, OutcomeUnknown, Rejected, connect, sync
from raft_engine.api.call_style import AWAITED
from raft_engine.common.net.awaited_pool import AwaitedPool
from raft_engine.common.net.exchange import NoResponseError
from raft_engine.common.net.pool import Response
from raft_engine.common.net.retry_after import retry_after_s
from raft_engine.errors import TransportError
from raft_engine.recipes import LockBusy, NotYetSupported, Shared, command, query, while_leading
from raft_engine.recipes.client import batches
from raft_engine.recipes.client.endpoints import CALLS_MAX, Endpoints
from raft_engine.recipes.definition.calls import NoSuchCall
from raft_engine.types.reply import CALL_BYTES_MAX
from tests.polling import until
from tests.ports import free_ports
from tests.service.services import Counter, Services
from tests.tokens import hash_token

pytestmark = pytest.mark.slow


class SoldOutError(Exception):
    pass


class Shop(Shared):
    goods: dict[str, int]

    @command
    def add(self, name: str, count: int) -> int:
        if self.goods.get(name, 0) + count < 0:
            raise SoldOutError(f"too few {name}")
        self.goods[name] = self.goods.get(name, 0) + count
        return self.goods[name]

    @query
    def names(self) -> tuple[str, ...]:
        return tuple(self.goods)


class NewerShop(Shop):
    @command
    def close(self) -> None: ...

    @query
    def is_open(self) -> bool:
        return True


@pytest.fixture
async def start(tmp_path):
    """Start members; return them and their URLs."""
    made = []

    async def begin(count=1, machine=Shop, **options):
        services = Services(tmp_path / str(len(made)), count, machine)
        services.path.mkdir()
        made.append(services)
        await services.start(**options)
        return services, [services.url(node_id, "") for node_id in services.members]

    yield begin
    for services in made:
        await services.stop()


async def test_commands_and_queries_have_their_types_and_errors(start):
    _, urls = await start()
    shop = connect(Shop, urls, timeout_s=120)
    assert [*range(1, 41)] == sorted(await asyncio.gather(*(shop.add("apples", 1) for _ in range(40))))
    assert ("apples",) == await shop.names()
    with pytest.raises(SoldOutError, match="too few pears"):
        await shop.add("pears", -1)
    await shop.dict("large").set("value", b"x" * 2_000_000)
    assert 2_000_000 == len(await shop.dict("large").get("value"))
    with pytest.raises(Rejected, match="at most"):
        await shop.dict("large").set("value", b"x" * CALL_BYTES_MAX)


@pytest.fixture
def posts(monkeypatch):
    """The paths of the client's requests. A function under a path replaces the response to the next such request."""
    paths, replacing, post = [], {}, AwaitedPool.request
    monkeypatch.setattr(batches, "QUEUE_S", 3600)

    async def recording(pool, url, target, *rest):
        paths.append(path := target.partition("?")[0])
        return await replacing.pop(path, lambda send: send())(lambda: post(pool, url, target, *rest))

    monkeypatch.setattr(AwaitedPool, "request", recording)
    return paths, replacing


async def test_concurrent_calls_share_requests_and_keep_their_own_errors(start, posts):
    _, urls = await start()
    shop = connect(NewerShop, urls, timeout_s=120)
    await shop.add("apples", 1)
    calls = [shop.add("pears", 1), shop.add("plums", -1), shop.close(), shop.add("apples", 4)]
    results = await asyncio.gather(*calls, shop.names(), shop.is_open(), shop.names(), return_exceptions=True)
    assert [*map(type, results)] == [int, SoldOutError, NoSuchCall, int, tuple, NoSuchCall, tuple]
    assert (results[0], results[3]) == (1, 5)
    assert {"/v1/commands/batch", "/v1/queries/batch"} <= set(posts[0])


async def unknown_path(_send):
    return Response(404, b'{"type": "urn:raft-engine:problem:not_found", "code": "not_found"}')


async def lost_reply(send):
    await send()
    raise NoResponseError("reset")


async def proxy_error(send):
    await send()
    return Response(502)


async def short_reply(send):
    replies = json.loads((await send()).content)["replies"]
    return Response(200, json.dumps({"replies": replies[1:]}).encode(), node="1")


@pytest.mark.parametrize("fault", [unknown_path, lost_reply, proxy_error, short_reply])
async def test_the_commands_of_a_failed_batch_are_carried_out_once(start, posts, fault):
    _, urls = await start()
    shop = connect(Shop, urls, timeout_s=120)
    await shop.add("apples", 0)
    posts[1]["/v1/commands/batch"] = fault
    assert sorted(await asyncio.gather(*(shop.add("apples", 1) for _ in range(8)))) == [*range(1, 9)]
    assert (await shop.add("apples", 0), posts[1]) == (8, {})


@pytest.mark.parametrize(("status", "code"), [(401, "unauthorized"), (404, ""), (413, "too_large"), (503, "no_leader")])
async def test_a_gateways_page_does_not_say_that_a_command_failed(start, monkeypatch, status, code):
    _, (url,) = await start()
    shop = connect(Shop, url, timeout_s=120)
    await shop.add("apples", 0)
    post, pages = AwaitedPool.request, [Response(status, json.dumps({"code": code}).encode())]

    async def replace_reply(*arguments):
        response = await post(*arguments)
        return pages.pop() if pages else response

    monkeypatch.setattr(AwaitedPool, "request", replace_reply)
    assert await shop.add("apples", 1) == 1


@pytest.mark.parametrize(("header", "longest_s"), [("30", 30), ("7200", 60)])
async def test_a_call_waits_as_a_gateway_asks(start, monkeypatch, header, longest_s):
    _, (url,) = await start()
    shop = connect(Shop, url, timeout_s=120)
    await shop.add("apples", 0)
    post, pages, pauses_s = AwaitedPool.request, [Response(429, retry_after_s=retry_after_s({"retry-after": header}))], []

    async def answer(*arguments):
        return pages.pop() if pages else await post(*arguments)

    async def note_pause(*arguments):
        pauses_s.append(arguments[-1])

    monkeypatch.setattr(AwaitedPool, "request", answer)
    monkeypatch.setattr(type(AWAITED), "sleep", note_pause)
    assert await shop.add("apples", 1) == 1
    assert max(pauses_s) == longest_s


async def test_https_for_a_member_without_tls_gets_the_hint_to_use_http(start):
    _, (url,) = await start()
    with pytest.raises(TransportError, match="use http://"):
        await connect(Shop, url.replace("http", "https"), timeout_s=120).names()


async def test_calls_that_the_members_do_not_have_are_refused(start):
    _, urls = await start()
    shop = connect(NewerShop, urls)
    for call in (shop.close, shop.is_open):
        with pytest.raises(Rejected, match="Shop has no"):
            await call()
    with pytest.raises(TypeError, match="@query"):
        shop.look(len)
    with pytest.raises(TypeError, match=r"shared\.lock"):
        while_leading(shop, print)


@pytest.mark.parametrize("path", ["/v1/commands", "/v1/queries"])
async def test_routes_refuse_what_is_no_call(start, path):
    _, (url,) = await start()
    report = Shop.encode("", {"node": -1, "version": 9}, now_ms=0)
    for data in (b"", b"\xc1", b"\x91" * 100_000, report):
        with pytest.raises(Rejected):
            await connect(Shop, url).raft_client._process.get().endpoints.post(path, {"data": data}, 30)


async def test_a_query_goes_to_a_member_that_has_it_and_a_command_waits_for_all(tmp_path):
    services = Services(tmp_path, 2)
    await asyncio.gather(services.start(1, state_machine=Shop), services.start(2, state_machine=NewerShop))
    try:
        await until(lambda: 2 == len(services.rafts[1].state_machine.raft_state.programs.of_members))
        for first in (1, 2):
            shop = connect(NewerShop, [services.url(node, "") for node in (first, 3 - first)], timeout_s=120)
            with pytest.raises(NotYetSupported, match=r"no command 'close'; not yet on node 1"):
                await shop.close()
            assert await shop.is_open()
    finally:
        await services.stop()


async def test_the_loop_of_a_member_goes_on_during_a_query(start):
    begun, may_end = threading.Event(), threading.Event()

    class Slow(Shop):
        @query
        def report(self) -> bool:
            begun.set()
            return may_end.wait(60)

    services, urls = await start(machine=Slow())
    raft = services.rafts[1]
    await raft.state_machine.add("apples", 1)
    report = asyncio.ensure_future(connect(Slow, urls, timeout_s=120).report())
    await asyncio.to_thread(begun.wait)
    before, adding = raft.metrics().committed.index, asyncio.ensure_future(raft.state_machine.add("apples", 1))
    await raft.wait(60).metrics(lambda seen: seen.committed.index > before, "the commit of the command")
    may_end.set()
    assert (True, 2) == (await report, await adding)


async def test_renewals_do_not_wait_behind_other_calls(start):
    _, urls = await start()
    shop = connect(Shop, urls, timeout_s=120)
    await shop.queue("jobs").put(1)
    claim = await shop.queue("jobs").claim(ttl_s=600)
    async with shop.lock("nightly", ttl_s=600) as lock, contextlib.AsyncExitStack() as busy:
        for _ in range(CALLS_MAX):
            await busy.enter_async_context(shop.raft_client._gate())
        async with asyncio.timeout(60):
            assert await shop.queue("jobs").renew(claim.token)
            assert lock.token == (await shop.lock_take("nightly", lock._holder.owner, 600_000, 0)).token
            await shop._lock_stay("nightly", "other.1", 1)


async def test_the_empty_state_of_a_client_warns_and_the_engine_is_hidden():
    shop = connect(Shop, "http://127.0.0.1:9")
    with pytest.warns(RuntimeWarning, match=r"Shop\.goods is always empty"):
        assert {} == shop.goods
    assert ["add", "counter", "dict", "lock", "names", "queue", "set"] == [name for name in dir(shop) if name[0] != "_"]


async def test_calls_take_no_idempotency_key(start):
    _, (url,) = await start()
    async with httpx.AsyncClient(verify=False, trust_env=False) as client:
        reply = await client.post(f"{url}/v1/queries", json={"data": ""}, headers={"idempotency-key": "k"})
    assert (reply.status_code, reply.json()["code"]) == (400, "malformed")
    assert "Idempotency-Key" in reply.json()["detail"]


async def test_a_command_whose_reply_is_lost_is_done_once_by_another_member(start, monkeypatch):
    services, urls = await start(3)
    shop, send, used = connect(Shop, urls, timeout_s=60), Endpoints._reply, []
    await shop.add("apples", 1)

    def lose_first(self, url, response):
        used.append(url)
        return send(self, url, Response(502) if len(used) == 1 else response)

    monkeypatch.setattr(Endpoints, "_reply", lose_first)
    assert 2 == await shop.add("apples", 1)
    assert used[0] != used[1]
    await services.stop(urls.index(used[-1]) + 1)
    assert 3 == await shop.add("apples", 1)


@pytest.mark.full
async def test_a_refusal_after_a_lost_reply_leaves_the_outcome_unknown(start, monkeypatch):
    _, urls = await start()
    shop, send = connect(Shop, urls), Endpoints._reply
    await shop.add("apples", 1)
    replies = [Response(401, b'{"type": "urn:raft-engine:problem:unauthorized", "code": "unauthorized"}'), Response(502)]
    monkeypatch.setattr(Endpoints, "_reply", lambda self, url, _: send(self, url, replies.pop()))
    with pytest.raises(OutcomeUnknown):
        await shop.add("apples", 1)


async def test_an_evicted_session_is_replaced(start, monkeypatch):
    services, urls = await start()
    first, second = connect(Shop, urls), connect(Shop, urls)
    await first.add("apples", 1)
    monkeypatch.setattr(services.rafts[1].state_machine.raft_state.sessions, "_sessions_max", 1)
    assert [2, 3] == [await second.add("apples", 1), await first.add("apples", 1)]


@pytest.mark.full
async def test_a_session_is_not_used_in_another_cluster(start):
    (one, (first,)), (_, (second,)) = await start(), await start()
    shop = connect(Shop, [first, second], timeout_s=120)
    await connect(Shop, first).add("apples", 1)
    await shop.names()
    await one.stop()
    shop.raft_client._timeout_s = 2  # only the call that must fail has a short limit
    with pytest.raises(ForwardToLeader):
        await shop.add("apples", 1)
    assert () == await connect(Shop, second).names()


async def test_without_a_member_nothing_is_done():
    shop = connect(Shop, f"http://127.0.0.1:{free_ports(1)[0]}", timeout_s=0.2)
    for call in (shop.names, shop.counter("hits").add, shop.lock("nightly").__aenter__, shop.queue("jobs").claim):
        with pytest.raises(ForwardToLeader, match="cannot be reached"):
            await call()


async def test_a_node_without_a_replicated_class_says_so(start):
    _, urls = await start(machine=Counter)
    with pytest.raises(ConfigError, match='class = "Shared"'):
        await connect(Shop, urls).names()


async def test_roles_are_checked_and_a_new_token_is_read(start, tmp_path):
    tokens, token = tmp_path / "tokens", tmp_path / "token"
    tokens.write_text(f"read reader {hash_token('r' * 32)}\nwrite writer {hash_token('w' * 32)}\n")
    tokens.chmod(0o600)
    _, urls = await start(tokens=tokens)
    shop = connect(Shop, urls, token_file=token)
    with pytest.raises(ConfigError, match="token_file cannot be read"):
        await shop.names()
    with pytest.raises(AccessDenied, match="token_file"):
        await connect(Shop, urls).names()
    token.write_text("r" * 32 + "\n")
    assert () == await shop.names()
    with pytest.raises(AccessDenied, match="write") as denied:
        await shop.add("apples", 1)
    assert "r" * 32 not in str(denied.value)
    token.write_text("\ufeff" + "w" * 32 + "\r\n")
    assert 1 == await shop.add("apples", 1)


@pytest.mark.parametrize(
    ("endpoints", "options", "words"),
    [
        ([], {}, "is empty"),
        ("10.0.0.1:9101", {}, "not a URL"),
        ("https://node:port", {}, "not a URL"),
        ("https://me:secret@node", {}, "a user"),
        ("http://10.0.0.1:9101", {"token": "secret"}, "without encryption"),
        ("https://node", {"token": "secret", "token_file": "token"}, "either"),
        ("https://node", {"timeout_s": 0}, "timeout_s is 0"),
    ],
)
def test_wrong_arguments_are_refused_at_once(endpoints, options, words):
    with pytest.raises(ConfigError, match=words) as refused:
        connect(Shop, endpoints, **options)
    assert "secret" not in str(refused.value)


def test_both_kinds_of_connect_have_the_same_parameters():
    awaited, blocking = ([*inspect.signature(one).parameters.values()] for one in (connect, sync.connect))
    assert (awaited[0].name, awaited[1:]) == (blocking[0].name, blocking[1:])


@pytest.mark.full
async def test_one_client_serves_threads_and_one_serves_event_loops(start):
    _, urls = await start()
    blocking, awaited = sync.connect(Shop, urls), connect(Shop, urls)

    def work(_number: int) -> None:
        with blocking.lock("count", ttl_s=60):
            blocking.dict("d").set("n", blocking.dict("d").get("n", 0) + 1)
            with pytest.raises(LockBusy), blocking.lock("count", wait_s=0):
                pass
        asyncio.run(awaited.add("apples", 1))

    with ThreadPoolExecutor(4) as pool:
        await asyncio.to_thread(lambda: list(pool.map(work, range(8))))
    assert (8, 8) == (await awaited.dict("d").get("n"), await awaited.add("apples", 0))


FORK = """
shared.counter("n").add()
with shared.lock("nightly", ttl_s=60) as lock:
    if os.fork() == 0:
        print(lock.is_held, shared.counter("n").add(), flush=True)
        sys.exit()
    os.wait()
    print(lock.is_held, shared.counter("n").add())
    try:
        shared.lock("nightly", wait_s=0).__enter__()
    except LockBusy:
        print("busy")
"""
FORKED_GREENLETS = """
import time
with shared.lock("nightly", ttl_s=4) as lock:
    if os.fork() == 0:
        sys.stderr = open(os.devnull, 'w')  # `threading` complains when a greenlet of the parent ends
        time.sleep(2)  # the copy of the renewing greenlet wakes after 1 s
        os._exit(0)
    os.wait()
    print(lock.inspect().token == lock.token)
"""
GREENLETS = """
import gevent
def work():
    with shared.lock("nightly", ttl_s=60):
        shared.queue("jobs").put(1)
waiting = [gevent.spawn(shared.queue("jobs").take, wait_s=None) for _ in range(5)]
gevent.joinall([gevent.spawn(work) for _ in range(5)] + waiting, raise_error=True)
print(sum(one.value for one in waiting))
"""


async def run(program: str, url: str, first: str = "") -> str:
    head = "import os, sys\nfrom raft_engine.recipes import *\nfrom raft_engine.sync import connect\n"
    words = [sys.executable, "-c", f"{first}\n{head}shared = connect(Shared, {url!r}){program}"]
    ended = await asyncio.to_thread(subprocess.run, words, capture_output=True, text=True, timeout=120, check=False)
    assert (0, "") == (ended.returncode, ended.stderr)
    return ended.stdout


async def test_a_forked_child_has_its_own_session_and_not_its_parents_lock(start):
    _, (url,) = await start()
    assert "False 2\nTrue 3\nbusy\n" == await run(
        FORK, url, "import warnings; warnings.filterwarnings('ignore', '.*use of fork')"
    )


@pytest.mark.full
async def test_a_forked_child_does_not_release_its_parents_lock_in_gevent(start):
    _, (url,) = await start()
    assert "True\n" == await run(FORKED_GREENLETS, url, "from gevent import monkey; monkey.patch_all()")


@pytest.mark.full
async def test_the_client_works_in_gevent(start):
    pytest.importorskip("gevent")
    _, (url,) = await start()
    assert "5\n" == await run(GREENLETS, url, "from gevent import monkey; monkey.patch_all()")
