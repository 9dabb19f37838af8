"""A linearizable read over HTTP waits out a change of leader."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.errors import ForwardToLeader
from raft_engine.kv.commands import encode_put
from raft_engine.management import leader_changes
from raft_engine.management.http import connection, fast_slots
from raft_engine.types.outcomes import ReadOutcome, RefusalCode
from tests.management.fakes import refused
from tests.management.samples import GET
from tests.management.wire import until

pytestmark = pytest.mark.slow

CHANGED = refused(RefusalCode.NOT_LEADER, leader=2)
ELECTING = refused(RefusalCode.NO_LEADER)
READS = pytest.mark.parametrize(
    "path",
    ["/v1/kv/key", "/v1/kv/key?timeout=1m", "/v1/kv?prefix=k", "/v1/kv?packed=count"],
    ids=["fast path", "parser", "list", "count"],
)


@pytest.fixture
def answers(node, monkeypatch):
    """The engine's answers to the next reads. Further reads get no answer."""
    monkeypatch.setattr(leader_changes, "RETRY_S", 0)
    node.raft.apply(encode_put(b"key", b"v"))
    answers = []
    submit_read = node.raft.submit_read

    def answer_next(*arguments):
        node.raft.read_answer = answers.pop(0) if answers else "never"
        return submit_read(*arguments)

    node.raft.submit_read = answer_next
    return answers


@READS
async def test_an_interrupted_read_is_served_once_the_next_leader_confirms_it(http, answers, path):
    answers += [CHANGED, CHANGED, ELECTING, ReadOutcome(13)]
    assert ((await http.get(path)).status_code, answers) == (200, [])


async def test_a_deletion_by_prefix_waits_for_its_read_too(http, answers):
    answers += [CHANGED, ReadOutcome(13)]
    assert (await http.delete("/v1/kv?prefix=k&upto_revision=13")).json()["deleted"] == 1


@READS
@pytest.mark.parametrize(
    ("given", "code"), [([ELECTING], "no_leader"), ([CHANGED, refused(RefusalCode.RECOVERING)], "recovering")]
)
async def test_any_other_refusal_is_the_reply(http, answers, path, given, code):
    answers += given
    reply = await http.get(path)
    assert (reply.status_code, reply.json()["code"]) == (503, code)


@pytest.mark.parametrize("query", ["?consistency=lease", "?consistency=lease&timeout=1m"])
async def test_a_lease_read_is_still_referred_to_the_leader(http, answers, query):
    answers += [CHANGED, ReadOutcome(13)]
    assert (await http.get(f"/v1/kv/key{query}")).status_code == 421


@pytest.mark.parametrize("query", ["", "?timeout=20ms"])
async def test_a_change_that_does_not_end_is_a_timeout(http, node, monkeypatch, query):
    monkeypatch.setattr(fast_slots, "DEFAULT_WAIT_S", 0.02)
    node.raft.read_answer = CHANGED
    reply = await http.get(f"/v1/kv/key{query}")
    assert (reply.status_code, reply.json()["code"]) == (504, "timed_out")


@READS
async def test_an_engine_that_fails_meanwhile_ends_the_wait(http, node, path):
    node.raft.read_answer = CHANGED
    reading = asyncio.ensure_future(http.get(path))
    await node.raft.watched.wait()
    node.fail("the disk is full")
    assert (await reading).status_code in {500, 503}


async def test_a_repeated_read_is_dropped_when_its_client_disconnects(endpoint, node, answers, monkeypatch):
    monkeypatch.setattr(connection, "HALF_CLOSED_S", 0.0)
    monkeypatch.setattr(fast_slots, "DEFAULT_WAIT_S", 600.0)
    answers += [CHANGED, "never"]
    _, writer = await asyncio.open_connection("127.0.0.1", endpoint.port)
    writer.write(GET)
    await until(lambda: not answers)
    writer.close()
    await until(lambda: 2 in node.raft.forgotten)


@pytest.mark.parametrize("path", ["/v1/backup", "/v1/backup-stream"])
async def test_a_backup_begins_again_with_the_next_leader(http, node, path):
    def confirm(_lease, _wait_ms, done):
        node.raft.trigger.outcome = None
        done(ReadOutcome(13))

    node.raft.trigger.outcome = ForwardToLeader(CHANGED)
    node.raft.submit_read = confirm
    assert (await http.post(f"{path}?wait=1m")).status_code == 200


@pytest.mark.parametrize("answer", [ELECTING, refused(RefusalCode.TIMED_OUT)])
async def test_a_backup_that_finds_no_next_leader_gets_503(http, node, monkeypatch, answer):
    monkeypatch.setattr(leader_changes, "CONFIRMED_WITHIN_S", 0.02)
    node.raft.trigger.outcome = ForwardToLeader(CHANGED)
    node.raft.read_answer = answer
    reply = await http.post("/v1/backup?wait=1m")
    assert (reply.status_code, reply.json()["code"]) == (503, "no_leader")


async def test_a_query_that_has_waited_in_vain_gets_503(http, node):
    class Leaderless:
        async def query(self, *_):
            raise ForwardToLeader(CHANGED)

        short_queries = query

    node.application = Leaderless()
    alone = await http.post("/v1/queries", json={"data": ""})
    [in_batch] = (await http.post("/v1/queries/batch", json={"calls": [{"data": ""}]})).json()["replies"]
    assert (
        (alone.status_code, alone.json()["code"]) == (in_batch["status"], in_batch["problem"]["code"]) == (503, "no_leader")
    )
