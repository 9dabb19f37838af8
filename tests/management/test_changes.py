"""`GET /v1/changes`, and `wait` on the read of a key."""

from __future__ import annotations

import asyncio
import base64
import json
from contextlib import AsyncExitStack

import pytest

from raft_engine.common.ttl_keys import FLAG_KEY, record_key
from raft_engine.kv import recent
from raft_engine.kv.commands import Check, Condition, Delete, Put, encode_delete, encode_operations, encode_put
from raft_engine.kv.expiry import encode_expiring_put, encode_renewal
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.recent import ChangeWindow
from raft_engine.management import admission, revocation, watchers
from raft_engine.management.protocol.access import Role
from raft_engine.management.routes import changes as routes
from raft_engine.types.entry import EntryKind
from raft_engine.types.outcomes import RefusalCode
from tests.management.fakes import FakeRaft, log_id, refused
from tests.management.samples import BEARER, access
from tests.management.wire import read_reply, request, until

CHANGES = "/v1/changes?key=k&after_revision=12&wait=10m"
KEY = "/v1/kv/k?wait=10m"
both_polls = pytest.mark.parametrize("path", [CHANGES, KEY], ids=["changes", "key"])


@pytest.fixture
def write(node):
    """Apply a command, and return its revision."""
    return lambda data: node.raft.apply(data).log_id.index


@pytest.fixture
def quick_checks(monkeypatch):
    monkeypatch.setattr(watchers, "CHECK_INTERVAL_S", 0.001)


def watches(app) -> list:
    """Return the watches whose polls are waiting."""
    feed = app.context.watchers._feed
    groups = [] if feed is None else [*feed._by_key.values(), *feed._by_prefix.values()]
    return [watch for group in groups for watch in group]


@pytest.fixture
def waiting(app, client):
    """Send a poll, and return its task once the poll waits."""

    async def start(path: str, **headers: str) -> asyncio.Task:
        before = len(watches(app))
        task = asyncio.create_task(client.get(path, headers={name.replace("_", "-"): v for name, v in headers.items()}))
        await until(lambda: len(watches(app)) > before or task.done())
        assert not task.done(), task.result().text
        return task

    return start


def brief(reply) -> tuple[list[tuple], int]:
    assert reply.status_code == 200, reply.text
    body = reply.json()
    return [(change["op"], change["key"], change["revision"]) for change in body["changes"]], body["upto_revision"]


def problem(reply) -> tuple[int, str]:
    return reply.status_code, reply.json()["code"]


# --- which changes a reply has --------------------------------------------------------------------


async def test_without_a_revision_the_reply_only_gives_the_present_one(client, write):
    write(encode_put(b"k", b"v"))
    assert brief(await client.get("/v1/changes?wait=10m")) == ([], 13)


async def test_a_prefix_has_its_puts_and_deletions_in_order(client, write):
    write(encode_put(b"app/a", b"x"))
    write(encode_put(b"other", b"app/"))
    write(encode_operations([Put(b"app/\xff", b""), Check(b"app/c", None), Delete(b"app/absent"), Put(b"z", b"")]))
    write(encode_put(b"app", b"x"))
    assert (await client.get("/v1/changes?prefix=app/&after_revision=12")).json() == {
        "changes": [
            {"op": "put", "key": "app/a", "value_base64": "eA==", "revision": 13},
            {"op": "put", "key": "app/\ufffd", "value_base64": "", "revision": 15, "key_base64": "YXBwL/8="},
            {"op": "delete", "key": "app/absent", "revision": 15},
        ],
        "upto_revision": 16,
    }


@pytest.mark.parametrize(
    ("query", "keys"),
    [("key=a", ["a"]), ("key_base64=YQ==", ["a"]), ("prefix_base64=YQ==", ["a", "ab"]), ("", ["a", "ab", "b"])],
)
async def test_the_query_selects_the_keys(client, write, query, keys):
    for key in (b"a", b"ab", b"b"):
        write(encode_put(key, b""))
    found, _ = brief(await client.get(f"/v1/changes?after_revision=12&{query}"))
    assert [key for _, key, _ in found] == keys


async def test_entries_that_changed_nothing_are_omitted(client, node, write):
    write(encode_put(b"k", b"1", idempotency_key=b"once"))
    write(encode_put(b"k", b"1", idempotency_key=b"once"))
    write(encode_put(b"k", b"2", idempotency_key=b"once"))
    write(encode_put(b"k", b"3", Condition(absent=True)))
    write(b"k is no command")
    node.raft.apply(encode_put(b"k", b"4"), EntryKind.BLANK)
    assert brief(await client.get("/v1/changes?after_revision=12")) == ([("put", "k", 13)], 18)


async def test_of_several_operations_on_a_key_only_the_last_is_a_change(client, write):
    write(encode_operations([Put(b"k", b"1"), Delete(b"k"), Check(b"k", None)]))
    assert brief(await client.get("/v1/changes?after_revision=12")) == ([("delete", "k", 13)], 13)


async def test_the_notes_about_expiring_keys_are_omitted(client, write):
    write(encode_operations([Put(b"k", b""), Put(FLAG_KEY, b""), Put(record_key(b"k"), b"{}"), Put(b"raftctl/lock", b"")]))
    assert brief(await client.get("/v1/changes?after_revision=12")) == ([("put", "k", 13), ("put", "raftctl/lock", 13)], 13)


async def test_a_put_has_its_ttl_and_a_renewal_appears_on_request(client, write):
    write(encode_renewal(b"k", write(encode_expiring_put(b"k", b"v", 5000)), 7000))
    write(encode_renewal(b"other", write(encode_put(b"other", b"v")), 7000))
    write(encode_put(b"k", b"v"))
    for query, expected in [("", []), ("&renewals=true", [("renew", 7000)])]:
        changes = (await client.get(f"/v1/changes?key=k&after_revision=12{query}")).json()["changes"]
        assert [("put", 5000), *expected, ("put", None)] == [(change["op"], change.get("ttl_ms")) for change in changes]


@pytest.mark.parametrize("query", ["renewals=yes", "renewals=true&wait=1s"])
async def test_renewals_are_not_waited_for(client, query):
    assert 400 == (await client.get(f"/v1/changes?after_revision=12&{query}")).status_code


async def test_a_reply_ends_at_its_limit_but_never_inside_a_batch(client, write):
    for batch in range(3):
        write(encode_operations([Put(b"%d/%d" % (batch, number), b"") for number in range(600)]))
    first, upto = brief(await client.get("/v1/changes?after_revision=12"))
    rest, end = brief(await client.get(f"/v1/changes?after_revision={upto}"))
    assert (len(first), upto, len(rest), end) == (1200, 14, 600, 15)


async def test_a_reply_ends_at_its_size(client, write, monkeypatch):
    monkeypatch.setattr(routes, "CHANGES_BYTES_MAX", 150)
    for _ in range(3):
        write(encode_put(b"k", bytes(100)))
    assert brief(await client.get("/v1/changes?after_revision=12")) == ([("put", "k", 13), ("put", "k", 14)], 14)


async def test_a_change_is_found_behind_many_of_other_keys(client, write, monkeypatch):
    monkeypatch.setattr(recent, "READ_ENTRIES", 2)
    monkeypatch.setattr(routes, "READ_BYTES", 1)
    for _ in range(9):
        write(encode_put(b"other", b""))
    write(encode_put(b"k", b""))
    assert brief(await client.get("/v1/changes?key=k&after_revision=12")) == ([("put", "k", 22)], 22)


@pytest.mark.parametrize(
    "path",
    [
        "/v1/changes?key=a&prefix=b",
        "/v1/changes?key=",
        "/v1/changes?after_revision=-1",
        "/v1/changes?wait=11m",
        "/v1/kv/k?wait=soon",
        "/v1/kv/k?wait=1s&consistency=stale",
    ],
)
async def test_a_bad_query_is_refused(client, path):
    assert problem(await client.get(path)) == (400, "malformed")


@pytest.mark.parametrize("path", [CHANGES, "/v1/kv/raftctl/lock?wait=1s"])
async def test_a_node_without_the_store_refuses_polls(client, node, path):
    node.has_store = False
    node.store._change_window = None
    assert problem(await client.get(path)) == (501, "not_supported")


@pytest.mark.parametrize("application", [None, object()], ids=["state machine", "class"])
async def test_only_the_refusal_of_a_served_class_advises_connect(client, node, application):
    node.has_store, node.application = False, application
    hint = (await client.put("/v1/kv/jobs/report?ttl=15s")).json()["hint"]
    assert ("connect(Shared, endpoints).lock(" in hint) == (application is not None)


# --- gaps -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("revision", [11, 13])
async def test_a_revision_outside_the_window_is_gone(client, revision):
    reply = await client.get(f"/v1/changes?after_revision={revision}&wait=10m")
    assert problem(reply) == (410, "changes_unavailable")
    assert reply.json()["measured"] == {"after_revision_min": 12, "after_revision_max": 12}


async def test_a_waiting_poll_learns_of_the_gap_that_a_snapshot_leaves(node, waiting):
    poll = await waiting(CHANGES)
    other = MemoryStore()
    other.last_applied = log_id(20)
    await asyncio.to_thread(node.store.restore, other.snapshot(), log_id(20))
    assert problem(await poll) == (410, "changes_unavailable")


@pytest.fixture
def small_window(monkeypatch):
    monkeypatch.setattr(recent, "PART_BYTES", 1)
    monkeypatch.setattr(recent, "WINDOW_BYTES", 500)


@pytest.mark.usefixtures("small_window")
async def test_a_waiting_poll_is_not_left_behind_by_writes_of_other_keys(node, waiting, write):
    poll = await waiting(CHANGES)
    for _ in range(20):
        write(encode_put(b"other", b""))
    assert node.store._change_window.after > 12
    write(encode_put(b"k", b""))
    assert brief(await poll) == ([("put", "k", 33)], 33)


@pytest.mark.usefixtures("small_window")
async def test_a_change_that_leaves_the_window_before_the_poll_runs_is_a_gap(waiting, write):
    poll = await waiting(CHANGES)
    write(encode_put(b"k", b""))
    for _ in range(20):
        write(encode_put(b"other", b""))
    assert problem(await poll) == (410, "changes_unavailable")


# --- waiting --------------------------------------------------------------------------------------


async def test_a_change_wakes_only_its_polls_and_needs_no_further_read(app, node, waiting, write):
    woken = [await waiting(f"/v1/changes?{query}&after_revision=12&wait=10m") for query in ("key=ab", "prefix=a", "prefix=")]
    others = [
        await waiting(f"/v1/changes?{query}&after_revision=12&wait=10m") for query in ("key=a", "prefix=abc", "prefix=b")
    ]
    node.raft.read_answer = "never"
    write(encode_put(b"ab", b""))
    assert [watch.selection.start for watch in watches(app)] == [b"a", b"abc", b"b"]
    assert [brief(await poll) for poll in woken] == [([("put", "ab", 13)], 13)] * 3
    assert not any(poll.done() for poll in others)


async def test_a_change_that_a_thread_applies_wakes_its_poll(node, waiting):
    poll = await waiting(CHANGES)
    await asyncio.to_thread(node.raft.apply, encode_delete(b"k"))
    assert brief(await poll) == ([("delete", "k", 13)], 13)


async def test_a_poll_without_news_advances_to_the_present(client, write):
    write(encode_put(b"other", b""))
    assert brief(await client.get("/v1/changes?key=k&after_revision=12&wait=1ms")) == ([], 13)


async def test_an_omitted_change_does_not_end_the_wait(app, waiting, write):
    poll = await waiting("/v1/changes?after_revision=12&wait=10m")
    write(encode_put(FLAG_KEY, b""))
    await until(lambda: watches(app))
    write(encode_put(b"k", b""))
    assert brief(await poll) == ([("put", "k", 14)], 14)


async def test_many_polls_are_woken_over_several_rounds(app, waiting, write, monkeypatch):
    monkeypatch.setattr(watchers, "WAKES_PER_ROUND", 2)
    polls = [await waiting(CHANGES) for _ in range(7)]
    begun = watches(app)
    write(encode_put(b"k", b""))
    assert sum(watch.woken.done() for watch in begun) == 2
    assert [brief(await poll) for poll in polls] == [([("put", "k", 13)], 13)] * 7


async def test_a_read_waits_for_a_key_to_appear(waiting, write):
    poll = await waiting(KEY)
    write(encode_put(b"k", b"v"))
    reply = await poll
    assert (reply.status_code, reply.content, reply.headers["etag"]) == (200, b"v", '"13"')


@pytest.mark.parametrize(
    ("data", "status"), [(encode_put(b"k", b"2"), 200), (encode_delete(b"k"), 404)], ids=["put", "delete"]
)
async def test_a_read_waits_for_another_revision(waiting, write, data, status):
    poll = await waiting(KEY, if_none_match=f'"{write(encode_put(b"k", b"1"))}"')
    write(data)
    assert (await poll).status_code == status


async def test_a_read_waits_for_a_deletion(app, waiting, write):
    write(encode_put(b"k", b"1"))
    poll = await waiting(KEY, if_none_match="*")
    write(encode_put(b"k", b"2"))
    await until(lambda: watches(app))
    write(encode_delete(b"k"))
    assert problem(await poll) == (404, "key_not_found")


@pytest.mark.parametrize(
    ("path", "headers", "status"),
    [
        ("k?wait=10m", {}, 200),
        ("k?wait=10m", {"If-None-Match": '"5"'}, 200),
        ("k?wait=10m", {"If-None-Match": "*", "If-Match": '"5"'}, 412),
        ("absent?wait=10m", {"If-None-Match": "*"}, 404),
        ("k?wait=1ms", {"If-None-Match": '"13"'}, 304),
        ("absent?wait=1ms", {}, 404),
        ("absent?wait=0&consistency=stale", {}, 404),
    ],
)
async def test_a_read_is_answered_if_it_has_news_or_no_time_left(client, write, path, headers, status):
    write(encode_put(b"k", b"1"))
    assert (await client.get(f"/v1/kv/{path}", headers=headers)).status_code == status


async def test_a_waiting_read_finds_what_a_snapshot_brings(node, waiting):
    poll = await waiting(KEY)
    other = MemoryStore()
    FakeRaft(other).apply(encode_put(b"k", b"v"))
    node.store.restore(other.snapshot(), other.last_applied)
    assert (await poll).content == b"v"


# --- no poll waits in vain ------------------------------------------------------------------------


@both_polls
async def test_a_poll_begins_with_a_read_that_waits_out_an_election(app, client, node, write, path):
    node.raft.read_answer = refused(RefusalCode.NO_LEADER)
    poll = asyncio.create_task(client.get(path + "&timeout=10m"))
    await node.raft.watched.wait()
    assert not watches(app)
    node.raft.read_answer = None
    write(encode_put(b"k", b""))
    assert (await poll).status_code == 200


@both_polls
async def test_a_poll_is_refused_without_a_quorum(client, node, path):
    node.raft.read_answer = "never"
    assert problem(await client.get(path + "&timeout=1ms")) == (503, "no_quorum")


@both_polls
@pytest.mark.usefixtures("quick_checks")
@pytest.mark.parametrize(
    ("answer", "code"),
    [("never", "no_quorum"), (refused(RefusalCode.NO_LEADER), "no_quorum"), (refused(RefusalCode.RECOVERING), "recovering")],
    ids=["cut off", "no leader", "damaged"],
)
async def test_a_waiting_poll_ends_when_its_node_serves_no_reads(node, waiting, monkeypatch, path, answer, code):
    poll = await waiting(path)
    monkeypatch.setattr(watchers, "NO_QUORUM_S", 0.05 if code == "no_quorum" else 600)
    node.raft.read_answer = answer
    assert problem(await poll) == (503, code)


@both_polls
@pytest.mark.usefixtures("quick_checks")
async def test_a_waiting_poll_outlasts_an_election(node, waiting, write, monkeypatch, path):
    monkeypatch.setattr(watchers, "NO_QUORUM_S", 600)
    poll = await waiting(path)
    node.raft.read_answer = refused(RefusalCode.NO_LEADER)
    await node.raft.watched.wait()
    node.raft.read_answer = None
    write(encode_put(b"k", b""))
    assert (await poll).status_code == 200


@both_polls
async def test_a_damaged_node_passes_on_no_change(node, waiting, write, path):
    poll = await waiting(path)
    node.raft.change(out_of_service="its data differs")
    write(encode_put(b"k", b""))
    assert problem(await poll) == (503, "recovering")


@pytest.mark.usefixtures("quick_checks")
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_waiting_read_ends_with_its_engine(node, waiting, restarts):
    poll = await waiting(KEY)
    await node.stop_raft()
    if restarts:
        await node.start_raft()
    assert problem(await poll) == (503, "raft_stopped")


async def test_polls_follow_the_store_of_a_new_engine(node, waiting, write):
    earlier = await waiting(CHANGES)
    node.store = MemoryStore()
    node.store._change_window = ChangeWindow(12)
    node.raft = FakeRaft(node.store)
    later = asyncio.create_task(waiting(KEY))
    assert brief(await earlier) == ([], 12)
    write(encode_put(b"k", b""))
    later.cancel()
    poll = await waiting("/v1/changes?after_revision=13&wait=10m")
    write(encode_delete(b"k"))
    assert brief(await poll) == ([("delete", "k", 14)], 14)


async def test_a_waiting_read_delays_no_shutdown(endpoint, monkeypatch):
    monkeypatch.setattr("raft_engine.management.http.server.GRACE_S", 3600)
    async with endpoint.connect() as (reader, writer):
        writer.write(request("GET", KEY))
        await until(lambda: watches(endpoint.server.app))
        await endpoint.server.stop()
        assert (await read_reply(reader)).problem == "shutting_down"


@both_polls
@pytest.mark.parametrize("is_checked", [True, False], ids=["at the next check", "before a change is passed on"])
async def test_a_poll_ends_with_its_token(endpoint, node, write, monkeypatch, path, is_checked):
    monkeypatch.setattr(revocation, "CHECK_INTERVAL_S", 0.001 if is_checked else 3600)
    node.security = access(Role.READ)
    async with endpoint.connect() as (reader, writer):
        writer.write(request("GET", path, b"", BEARER))
        await until(lambda: watches(endpoint.server.app))
        node.security = access()
        if not is_checked:
            write(encode_put(b"k", b"secret"))
        assert (await read_reply(reader)).status == 401
    assert not watches(endpoint.server.app)


@both_polls
@pytest.mark.parametrize("how", ["close", "abort"])
async def test_nothing_is_left_of_a_poll_whose_client_has_gone(endpoint, node, path, how):
    polls = endpoint.server.app.context.watchers
    async with endpoint.connect() as (_, writer):
        writer.write(request("GET", path))
        await until(lambda: watches(endpoint.server.app))
        getattr(writer.transport, how)()
        state = endpoint.server._server.server_state
        await until(lambda: not state.connections and not state.tasks)
    assert (polls.count, polls.connections, polls._feed._prefix_lengths, node.store._change_window.listener) == (
        0,
        set(),
        {},
        None,
    )


async def test_a_client_that_closes_its_half_gets_the_reply_of_a_wait_that_is_over(endpoint):
    reply = await endpoint.send(request("GET", CHANGES))
    assert json.loads(reply.partition(b"\r\n\r\n")[2]) == {"changes": [], "upto_revision": 12}


# --- clean stops ----------------------------------------------------------------------------------


@pytest.mark.usefixtures("small_window")
@pytest.mark.parametrize("what", ["engine", "endpoint"])
async def test_a_clean_stop_advances_the_cursor_once(app, client, node, waiting, write, monkeypatch, what):
    monkeypatch.setattr(watchers, "CHECK_INTERVAL_S", 3600)
    poll = await waiting(CHANGES)
    for _ in range(20):
        write(encode_put(b"other", b""))
    await (node.stop_raft() if what == "engine" else app.close())
    assert brief(await poll) == ([], 32)
    assert (await client.get("/v1/changes?after_revision=32&wait=10m")).status_code == 503


async def test_a_poll_that_a_stop_finds_between_two_watches_keeps_its_cursor(app, waiting, write):
    poll = await waiting("/v1/changes?after_revision=12&wait=10m")
    write(encode_put(FLAG_KEY, b""))
    await app.close()
    assert brief(await poll) == ([], 13)


@pytest.mark.usefixtures("quick_checks")
async def test_the_cursor_covers_the_last_batch_although_a_check_fails_first(app, node, waiting, monkeypatch):
    monkeypatch.setattr(watchers, "LAST_BATCH_S", 3600)
    poll = await waiting(CHANGES)
    raft = node.raft
    checked = asyncio.Event()
    app.context.watchers.feed()._running_engine = checked.set

    async def apply_last_batch():
        await checked.wait()
        raft.apply(encode_put(b"other", b""))

    await node.stop_raft()
    raft.shutdown = apply_last_batch
    assert brief(await poll) == ([], 13)


async def test_an_engine_that_is_slow_to_close_holds_up_no_cursor(node, waiting, monkeypatch):
    monkeypatch.setattr(watchers, "LAST_BATCH_S", 0.001)
    poll = await waiting(CHANGES)
    node.raft.shutdown = asyncio.Event().wait
    node.raft.over.set()
    assert brief(await poll) == ([], 12)


async def test_a_damaged_node_advances_no_cursor_at_its_stop(node, waiting):
    poll = await waiting(CHANGES)
    node.raft.change(out_of_service="its data differs")
    await node.stop_raft()
    assert problem(await poll) == (503, "recovering")


@pytest.mark.usefixtures("quick_checks")
async def test_a_failed_engine_advances_no_cursor(node, waiting):
    poll = await waiting(CHANGES)
    node.fail("the disk failed")
    await node.stop_raft()
    assert problem(await poll) == (500, "fatal")


async def test_an_endpoint_wakes_all_polls_before_it_stops(app, waiting, monkeypatch):
    monkeypatch.setattr(watchers, "WAKES_PER_ROUND", 1)
    polls = [await waiting(CHANGES) for _ in range(4)]
    begun = watches(app)
    await app.context.watchers.close()
    assert all(watch.woken.done() for watch in begun)
    assert [brief(await poll) for poll in polls] == [([], 12)] * 4


# --- limits ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(("descriptors", "polls"), [(64, 8), (1024, 320), (16_480, 12_000), (2**31, 12_000)])
def test_polls_leave_descriptors_for_other_clients(descriptors, polls):
    assert admission.polls_max(descriptors) == polls


@both_polls
async def test_a_poll_beyond_the_limit_is_refused_and_other_requests_are_not(client, waiting, write, monkeypatch, path):
    monkeypatch.setattr(admission, "POLLS_MAX", 1)
    poll = await waiting(path)
    assert problem(await client.get(path)) == (503, "overloaded")
    assert brief(await client.get("/v1/changes?after_revision=12")) == ([], 12)
    assert "\nraft_kv_polls 1\n" in (await client.get("/metrics")).text
    write(encode_put(b"k", b""))
    await poll
    assert (await client.get(path)).status_code == 200


async def test_polls_do_not_use_up_the_connections_of_other_clients(endpoint, monkeypatch):
    monkeypatch.setattr(admission, "CONNECTIONS_MAX", 1)
    async with AsyncExitStack() as connections:
        readers = []
        for _ in range(3):
            reader, writer = await connections.enter_async_context(endpoint.connect())
            writer.write(request("GET", CHANGES))
            readers.append(reader)
            await until(lambda: len(watches(endpoint.server.app)) == len(readers))
        [written] = await endpoint.talk([request("PUT", "/v1/kv/k", b"v")], ["PUT"])
        assert written.status == 200
        for reader in readers:
            [change] = json.loads((await read_reply(reader)).body)["changes"]
            assert base64.b64decode(change["value_base64"]) == b"v"
