"""Writes of keys at a follower: raft_engine/store_access/forwarded_keys.py and api/write_forwarder.py.

No election timer runs out during these tests, and node 1 leads at first.
"""

from __future__ import annotations

import asyncio
import json
import re

import pytest

from raft_engine.api import write_forwarder
from raft_engine.errors import Rejected
from raft_engine.management.protocol.access import Role
from raft_engine.server import key_value_host
from raft_engine.store_access import forwarded_keys
from raft_engine.transport import forwarding
from raft_engine.transport.listener import Listener
from raft_engine.types.outcomes import Refusal, RefusalCode
from tests.management.samples import access
from tests.management.wire import read_reply
from tests.polling import DEADLINE_S, until
from tests.server.node_cluster import Cluster, hand_over, operations, put, verdict

pytestmark = pytest.mark.slow
BOTH_PATHS = pytest.mark.parametrize("headers", [{}, {"sec-fetch-site": "none"}], ids=["fast path", "parser"])


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    """Nodes 1 and 2 have the default, and node 3 has forwarding turned off."""
    monkeypatch.setattr(write_forwarder, "FORMER_LEADER_S", DEADLINE_S)
    cluster = Cluster(tmp_path, 3, 0, election_timeout_min_ms=400_000, election_timeout_max_ms=800_000)
    path = cluster.files.path(3)
    path.write_text(path.read_text() + "[kv]\nforward_writes = false\n")
    await cluster.start()
    nodes = cluster.nodes.values()
    await until(lambda: all(node.raft and len(node.raft._loop._engine.state.connected) == 2 for node in nodes))
    await cluster.nodes[1].raft.trigger.elect(wait_s=30)
    await cluster.settle()
    yield cluster
    await cluster.stop()
    await cluster.http.aclose()


@pytest.fixture
def arrived(monkeypatch):
    """Keep the forwarded writes that reach node 1 from its engine. Each is a function that lets it pass, and its `done`."""
    writes = []

    def keep(raft, store, data, done):
        if raft.node_id == 1:
            writes.append((lambda: forwarded_keys.take_forwarded(raft, store, data, done), done))
        else:
            forwarded_keys.take_forwarded(raft, store, data, done)

    monkeypatch.setattr(key_value_host, "take_forwarded", keep)
    return writes


@BOTH_PATHS
async def test_a_follower_forwards_by_default_or_on_request(cluster, headers):
    assert verdict(await put(cluster, 3, **headers)) == (421, "not_leader")
    for number, path in ((2, "k"), (3, "k?forward=proxy"), (1, "k")):
        reply = await put(cluster, number, path, b"%d" % number, **headers)
        assert cluster.nodes[1].store.get(b"k") == (b"%d" % number, reply.json()["revision"])


async def test_every_kind_of_write_gets_the_leader_s_reply(cluster):
    async def replies(number):
        key, found = f"/v1/kv/{number}/a", []

        async def ask(method, path=key, **options):
            reply = await cluster.ask(method, number, path, **options)
            found.append((*verdict(reply), sorted(reply.json()), "etag" in reply.headers))
            return reply.json()

        first = (await ask("PUT", content=b"1", headers={"if-none-match": "*"}))["revision"]
        await ask("PUT", content=b"2", headers={"if-none-match": "*"})
        await ask("PUT", content=b"2", headers={"if-match": f'"{first}"'})
        assert (await ask("PUT", content=b"3", headers={"if-match": f'"{first}"'}))["revision"] > first
        await ask("PUT", content=b"3", headers={"if-match": "*"})
        for value in (b"4", b"4", b"5"):
            await ask("PUT", content=value, headers={"idempotency-key": f"once-{number}"})
        await ask("PUT", content=b"x" * (1024 * 1024 + 1))
        last = await ask("POST", "/v1/kv", json=operations((f"{number}/b", b"1"), (f"{number}/c", b"1")))
        await ask("DELETE")
        assert (await ask("DELETE", f"/v1/kv?prefix={number}/&upto_revision={last['revision']}"))["deleted"] == 2
        return found

    on_leader = await replies(1)
    assert [row[0] for row in on_leader] == [200, 412, 200, 412, 200, 200, 200, 422, 413, 200, 200, 200]
    assert await replies(2) == on_leader
    assert cluster.nodes[1].store.key_count == 0


async def test_a_remembered_412_is_marked_on_every_node(cluster):
    ops = {"ops": [{"op": "check", "key": "k", "revision": None}, {"op": "delete", "key": "other"}]}

    async def attempts(number):
        return [
            await put(cluster, number, **{"if-none-match": "*", "idempotency-key": "put"}),
            await cluster.ask("POST", number, "/v1/kv", json=ops, headers={"idempotency-key": "batch"}),
        ]

    await put(cluster, 1)
    assert [(reply.status_code, "duplicate" in reply.json()) for reply in await attempts(2)] == [(412, False)] * 2
    await cluster.ask("DELETE", 1, "/v1/kv/k")
    for reply in [*await attempts(1), *await attempts(2)]:
        assert (reply.status_code, reply.json()["duplicate"]) == (412, True)
        assert "new Idempotency-Key" in reply.json()["hint"]


@BOTH_PATHS
async def test_a_hint_advises_only_the_kinds_of_forwarding_that_work_for_the_request(cluster, headers):
    async def advised(method, path):
        reply = await cluster.ask(method, 3, path, headers=headers)
        assert reply.status_code == 421
        return re.findall(r"forward=(\w+)", reply.json()["hint"])

    term = cluster.nodes[3].raft.metrics().term
    assert await advised("PUT", "/v1/kv/k") == ["redirect", "proxy"]
    assert await advised("PUT", f'/v1/kv/k?expect={{"term":{term}}}') == ["redirect"]
    assert await advised("POST", "/v1/trigger/heartbeat") == ["redirect"]
    assert await advised("GET", "/v1/kv/k?consistency=lease") == []


async def test_what_concerns_one_node_is_not_forwarded(cluster):
    term = cluster.nodes[2].raft.metrics().term
    before = cluster.nodes[1].raft.metrics().last_log
    refused = [
        await put(cluster, 2, f'k?forward=proxy&expect={{"term":{term}}}'),
        await cluster.ask("POST", 2, "/v1/kv", json=operations(("k", b"v")) | {"expect": {"term": term}}),
        await put(cluster, 2, **{"x-raft-node": "2"}),
        await cluster.ask("POST", 2, "/v1/trigger/heartbeat", json={}),
    ]
    assert {verdict(reply) for reply in refused} == {(421, "not_leader")}
    assert verdict(await cluster.ask("POST", 2, "/v1/trigger/heartbeat?forward=proxy", json={})) == (400, "malformed")
    assert (await put(cluster, 2, "k?forward=redirect")).status_code == 307
    assert cluster.nodes[1].raft.metrics().last_log == before


@BOTH_PATHS
async def test_with_a_leader_that_takes_no_forwarded_writes_the_reply_stays_421(cluster, headers, monkeypatch):
    real, hellos = Listener._on_forward, []

    def as_released(listener, connection, hello):
        hellos.append(hello)
        listener.forwarded = None
        real(listener, connection, hello)

    monkeypatch.setattr(Listener, "_on_forward", as_released)
    monkeypatch.setattr(forwarding, "REFUSAL_S", DEADLINE_S)
    for _ in range(3):
        reply = await put(cluster, 2, **headers)
        assert (*verdict(reply), reply.json()["leader"]["id"]) == (421, "not_leader", 1)
    assert len(hellos) == 1


@BOTH_PATHS
@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (RefusalCode.OVERLOADED, (503, "overloaded")),
        (RefusalCode.NO_QUORUM, (503, "no_quorum")),
        (RefusalCode.OUTCOME_UNKNOWN, (504, "outcome_unknown")),
        (RefusalCode.TARGET_REFUSED, (500, "storage_failed")),
    ],
)
async def test_a_refusal_of_the_leader_is_the_reply_and_nothing_is_sent_again(cluster, arrived, headers, code, expected):
    write = put(cluster, 2, **headers)
    await until(lambda: arrived)
    arrived[0][1](Refusal(code, "so it is"))
    assert (verdict(await write), len(arrived)) == (expected, 1)


async def test_a_write_without_an_answer_has_an_unknown_outcome(cluster, arrived):
    first = put(cluster, 2)  # it opens the connection, so that the second write is sent at once
    await until(lambda: arrived)
    assert verdict(await put(cluster, 2, "k?timeout=10ms")) == (504, "outcome_unknown")
    await cluster.nodes[1].stop_raft()
    assert verdict(await first) == (504, "outcome_unknown")
    assert cluster.nodes[cluster.leader()].store.get(b"k") is None


@BOTH_PATHS
async def test_a_former_leader_refuses_a_write_and_the_next_one_applies_it_once(cluster, arrived, headers):
    early = put(cluster, 2, "early", **headers)
    await until(lambda: arrived)
    await hand_over(cluster, 3)
    later = (await put(cluster, 2, "later")).json()["revision"]  # the follower has turned to the new leader
    arrived[0][0]()
    assert (await early).json()["revision"] == later + 1 == cluster.nodes[3].raft.metrics().last_log.index


async def test_a_follower_that_becomes_the_leader_applies_the_write_itself(cluster, arrived):
    write = put(cluster, 2)
    await until(lambda: arrived)
    await hand_over(cluster, 2)
    arrived[0][0]()
    assert (await write).json()["log_id"]["node_id"] == 2


@BOTH_PATHS
async def test_a_leader_that_hands_over_forwards_the_writes_that_it_has_held(cluster, headers):
    async def writer(name):
        revisions = []
        while not moved.done():
            revisions.append((await put(cluster, 1, name, **headers)).json()["revision"])
        return revisions

    async def move():
        for to in (3, 1, 2):
            await hand_over(cluster, to)

    moved = asyncio.ensure_future(move())
    written = await asyncio.gather(*(writer(name) for name in "abcd"))
    await moved
    assert [cluster.nodes[2].store.get(name.encode())[1] for name in "abcd"] == [revisions[-1] for revisions in written]


async def test_a_write_does_not_wait_for_a_hung_leader_that_has_been_replaced(cluster, arrived, monkeypatch):
    monkeypatch.setattr(write_forwarder, "FORMER_LEADER_S", 0)
    write = put(cluster, 2, "k?timeout=10m")
    await until(lambda: arrived)
    await hand_over(cluster, 3)
    assert verdict(await write) == (504, "outcome_unknown")


async def test_a_write_waits_for_a_leader_and_is_refused_if_none_comes(cluster):
    await cluster.nodes[1].member.stop_raft()  # without a transfer, so the others still take it for the leader
    assert verdict(await put(cluster, 2, "k?timeout=100ms")) == (503, "no_leader")
    await cluster.nodes[2].stop_raft()
    await cluster.nodes[2].start_raft()
    assert verdict(await put(cluster, 2, "k?timeout=100ms")) == (503, "no_leader")


async def test_a_follower_that_applies_nothing_still_forwards(cluster):
    cluster.nodes[2].raft._loop.apply_worker._is_halted = True
    first = (await put(cluster, 2)).json()["revision"]
    assert (await put(cluster, 2, **{"if-match": "*"})).json()["revision"] > first
    assert cluster.nodes[2].store.get(b"k") is None


async def test_a_stopping_follower_delivers_the_leader_s_answer(cluster, arrived, monkeypatch):
    monkeypatch.setattr("raft_engine.management.http.server.GRACE_S", DEADLINE_S)
    node, write = cluster.nodes[2], put(cluster, 2)
    await until(lambda: arrived)
    stopping = asyncio.ensure_future(cluster.stop(2))
    await until(lambda: node._server.app.context.stopping)
    arrived[0][0]()
    assert (await write).status_code == 200
    await stopping


def puts(*values, path=b"k"):
    return b"".join(b"PUT /v1/kv/%s HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n\r\n%d" % (path, n) for n in values)


async def connect(cluster, number):
    return await asyncio.open_connection("127.0.0.1", int(cluster.files.addresses[number].management.rpartition(":")[2]))


@pytest.fixture
def held(cluster, monkeypatch):
    """Keep the writes of node 1's clients from its engine. Each is a function that lets it pass, and its `done`."""
    raft, writes = cluster.nodes[1].raft, []
    submit = raft._write_unchecked

    def keep(data, done):
        writes.append((lambda: submit(data, done), done))
        return 0

    monkeypatch.setattr(raft, "_write_unchecked", keep)
    return writes


@pytest.mark.parametrize("path", [b"k", b"k?forward=proxy"])
async def test_a_former_leader_forwards_pipelined_writes_in_their_order(cluster, held, monkeypatch, path):
    await hand_over(cluster, 2)
    reader, writer = await connect(cluster, 1)
    with monkeypatch.context() as patch:
        patch.setattr(forwarded_keys.KeyForwarder, "has_other_leader", False)  # these writes arrive just before the change
        writer.write(puts(1, 2, 3, path=path))
        await until(lambda: len(held) == 3)
    writer.write(puts(4, 5, path=path))
    await until(lambda: len(held) == 5)
    for let_pass, _done in held:
        let_pass()
    replies = [await read_reply(reader) for _ in range(5)]
    assert [reply.status for reply in replies] == [200] * 5
    revisions = [json.loads(reply.body)["revision"] for reply in replies]
    assert (revisions, cluster.nodes[2].store.get(b"k")[0]) == (sorted(revisions), b"5")
    writer.close()


async def test_a_refused_write_is_not_forwarded_behind_a_later_one_of_its_connection(cluster, held):
    reader, writer = await connect(cluster, 1)
    writer.write(puts(1, 2))
    await until(lambda: len(held) == 2)
    held[0][1](Refusal(RefusalCode.NO_LEADER, "not yet"))
    held[1][0]()
    assert [(await read_reply(reader)).status for _ in range(2)] == [503, 200]
    assert cluster.nodes[1].store.get(b"k")[0] == b"2"
    writer.close()


async def test_a_write_whose_time_ends_before_its_turn_was_not_applied(cluster, monkeypatch):
    refusals = [Refusal(RefusalCode.NO_LEADER, "not yet")]

    def refuse_only_the_first(_data, done):
        if refusals:
            asyncio.get_running_loop().call_soon(done, refusals.pop())
        return 0

    monkeypatch.setattr(cluster.nodes[1].raft, "_write_unchecked", refuse_only_the_first)
    reader, writer = await connect(cluster, 1)
    writer.write(puts(1, path=b"k?timeout=500ms") + puts(2))
    assert (await read_reply(reader)).status == 503
    writer.close()


async def test_a_pipelined_write_does_not_overtake_one_that_is_sent_again(cluster, arrived):
    reader, writer = await connect(cluster, 2)
    writer.write(puts(1, 2))
    await until(lambda: arrived)
    arrived[0][1](Refusal(RefusalCode.NO_LEADER, "not yet"))
    for position in (1, 2):
        await until(lambda position=position: len(arrived) > position)
        arrived[position][0]()
    assert [(await read_reply(reader)).status for _ in range(2)] == [200, 200]
    assert cluster.nodes[1].store.get(b"k")[0] == b"2"
    writer.close()


async def test_writes_beyond_the_connection_s_queue_are_refused_and_the_others_go_on(cluster, arrived, monkeypatch):
    first = put(cluster, 2, value=b"x" * 600)
    await until(lambda: arrived)
    monkeypatch.setattr(forwarding, "FRAME_BYTES_MAX", 1000)
    assert verdict(await put(cluster, 2, value=b"x" * 600)) == (503, "overloaded")
    arrived[0][0]()
    assert (await first).status_code == 200


async def test_the_store_takes_no_forwarded_data_of_another_state_machine(cluster):
    before = cluster.nodes[1].raft.metrics().last_log
    with pytest.raises(Rejected):
        await cluster.nodes[2].forwarder.write(b"add 1", DEADLINE_S)
    assert cluster.nodes[1].raft.metrics().last_log == before


async def test_the_setting_takes_effect_when_the_engine_restarts(cluster):
    path = cluster.files.path(3)
    path.write_text(path.read_text().replace("forward_writes = false", ""))
    await cluster.nodes[3].stop_raft()
    assert verdict(await put(cluster, 3)) == (503, "raft_stopped")
    await cluster.nodes[3].start_raft()
    assert (await put(cluster, 3)).status_code == 200
    assert cluster.nodes[3].settings["kv.forward_writes"] is True


@BOTH_PATHS
async def test_a_write_counts_once_at_the_node_that_knows_its_client(cluster, headers):
    for node in cluster.nodes.values():
        node.security = access(Role.WRITE)
    headers = headers | {"authorization": "Bearer secret"}
    assert [(await put(cluster, number, **headers)).status_code for number in (2, 2, 3, 3)] == [200, 200, 421, 421]
    pages = [(await cluster.ask("GET", number, "/metrics", headers=headers)).text for number in (1, 2, 3)]
    counted = [re.findall(r'raft_client_writes_total{credential="(.*)"} ([1-9].*)', page) for page in pages]
    assert counted == [[], [("s", "2")], []]
