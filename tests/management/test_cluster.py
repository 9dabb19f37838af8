"""How the cluster looks from one node."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock

import httpx
import msgspec
import pytest

from raft_engine.management.app import ManagementApp
from raft_engine.management.protocol.access import Role
from raft_engine.management.protocol.schema import MemberError
from raft_engine.management.routes import cluster_status as looking
from raft_engine.management.routes.cluster_status import MEMBER_ANSWERS_WITHIN_S, Quorum, encoded_status, worst_quorum
from raft_engine.types.ids import Incarnation, NodeId
from raft_engine.types.membership import EMPTY_MEMBERSHIP, Membership, NodeAddress, StoredMembership
from raft_engine.types.metrics import ServerState
from tests.management.fakes import MEMBERSHIP, PEERS, FakeNode, address, log_id
from tests.management.secured import TOKENS, secured
from tests.recipes.virtual_time import in_virtual_time


def statuses(*running: int, **states):
    return {NodeId(n): {"incarnation": PEERS[NodeId(n)], "state": states.get(f"n{n}", "follower")} for n in running}


@pytest.mark.parametrize(
    ("running", "quorum"), [((1, 2, 3), Quorum(3, 2, 3)), ((1, 2), Quorum(3, 2, 2)), ((), Quorum(3, 2, 0))]
)
def test_a_voter_counts_when_it_answers(running, quorum):
    assert worst_quorum(MEMBERSHIP.membership, statuses(*running)) == quorum


def test_a_voter_whose_engine_is_stopped_does_not_count():
    assert worst_quorum(MEMBERSHIP.membership, statuses(1, 2, 3, n2="shutdown")) == Quorum(3, 2, 2)


def test_another_incarnation_of_a_voter_does_not_count():
    answers = statuses(1, 2, 3) | {NodeId(3): {"incarnation": "f" * 32, "state": "learner"}}
    assert worst_quorum(MEMBERSHIP.membership, answers) == Quorum(3, 2, 2)


@pytest.mark.parametrize(
    "changes",
    [
        {3: {"recovering": {"until": None, "reason": "wiped"}}},
        {3: {"excluded": "older_copy"}},
        {3: {"excluded": "a_reason_of_a_later_version"}},
        {1: {"state": "leader", "replication": {"2": {"state": "replicate"}, "3": {"state": "reverted"}}}},
        {1: {"state": "leader", "term": 2, "replication": {"2": {"state": "replicate"}, "3": {"state": "unreachable"}}}},
    ],
    ids=["recovering", "an older copy", "excluded", "fenced by the leader", "not reached by its leader"],
)
def test_a_voter_that_acknowledges_nothing_does_not_count(changes):
    answers = {node_id: answer | changes.get(node_id, {}) for node_id, answer in statuses(1, 2, 3).items()}
    assert worst_quorum(MEMBERSHIP.membership, answers) == Quorum(3, 2, 2)


def test_whom_a_former_leader_does_not_reach_counts():
    former = {"state": "leader", "term": 2, "replication": {"2": {"state": "unreachable"}, "3": {"state": "unreachable"}}}
    present = {"state": "leader", "term": 3, "replication": {"1": {"state": "unreachable"}, "3": {"state": "replicate"}}}
    answers = statuses(1, 2, 3)
    answers[NodeId(1)] |= former
    answers[NodeId(2)] |= present
    assert worst_quorum(MEMBERSHIP.membership, answers) == Quorum(3, 2, 2)


@pytest.mark.parametrize("answer", [{}, {"incarnation": ["x"]}, {"state": 3}, MemberError("timed_out", "")])
def test_nonsense_from_a_voter_does_not_count(answer):
    assert worst_quorum(MEMBERSHIP.membership, statuses(1, 2) | {NodeId(3): answer}) == Quorum(3, 2, 2)


def test_of_two_voter_sets_the_worse_one_counts():
    old = {NodeId(n): PEERS[NodeId(n)] for n in (1, 2, 3)}
    new = {NodeId(1): PEERS[NodeId(1)], NodeId(4): Incarnation("4" * 32)}
    assert worst_quorum(Membership((old, new)), statuses(1, 2, 3)) == Quorum(2, 2, 1)


def test_without_voters_there_is_no_quorum():
    assert worst_quorum(EMPTY_MEMBERSHIP, {}) == Quorum(0, 0, 0)


async def test_a_blank_node_reports_a_cluster_without_members(node, client):
    node.raft.change(membership=StoredMembership(), leader=None)
    body = (await client.get("/v1/cluster")).json()
    assert (body["members"], body["voters"], body["has_quorum"]) == ({}, 0, False)


async def test_members_that_do_not_answer_have_an_error_and_lower_the_tolerance(client):
    body = (await client.get("/v1/cluster")).json()
    assert {number: member["error"] and member["error"]["code"] for number, member in body["members"].items()} == {
        "1": None,
        "2": "unreachable",
        "3": "unreachable",
    }
    numbers = [body[name] for name in ("voters", "quorum", "reachable", "failure_tolerance", "has_quorum")]
    assert numbers == [3, 2, 1, 0, False]
    assert body["view"]["node_id"] == body["asked"] == body["members"]["1"]["status"]["node_id"] == 1


async def test_the_last_runs_are_listed_without_their_people_and_reasons(client):
    record = {"operator": "ann", "reason": "private", "command": "rejoin-node 3", "began_at": "t", "outcome": "done"}
    values = [*(record | {"run": f"r{number}"} for number in range(6)), record, record | {"run": "r" * 500}, "other text"]
    for number, value in enumerate(values):
        (await client.put(f"/v1/kv/raftctl/history/{9 - number}", json=value)).raise_for_status()
    runs = (await client.get("/v1/cluster")).json()["runs"]
    assert runs == [{"run": f"r{number}", "began_at": "t", "ended_at": "", "outcome": "done"} for number in range(1, 6)]


@pytest.mark.parametrize(("command", "outcome"), [("runs resume r", "done"), ("runs abort r", "undone")])
async def test_a_run_of_several_commands_has_the_first_start_and_the_last_result(client, command, outcome):
    killed = {"run": "r", "command": "rejoin-node 3", "began_at": "1"}
    later = {"run": "r", "command": command, "began_at": "2", "ended_at": "3", "outcome": "done"}
    for key, record in (("a", killed), ("b", later)):
        (await client.put(f"/v1/kv/raftctl/history/{key}", content=msgspec.json.encode(record))).raise_for_status()
    runs = (await client.get("/v1/cluster")).json()["runs"]
    assert runs == [{"run": "r", "began_at": "1", "ended_at": "3", "outcome": outcome}]


def members(*numbers: int) -> list[FakeNode]:
    """Return nodes that ask each other."""
    nodes = {}
    for number in map(NodeId, numbers):
        nodes[number] = node = FakeNode()
        node.node_id, node.incarnation = number, PEERS[number]
        node.ask = lambda asked: encoded_status(nodes[asked])
    configs = ({number: PEERS[number] for number in nodes},)
    membership = Membership(configs, {}, {number: address(number) for number in nodes})
    for node in nodes.values():
        node.raft.change(membership=StoredMembership(log_id(1), membership))
    return list(nodes.values())


async def test_a_skipped_member_is_not_asked():
    node, *_ = members(1, 2, 3)
    asked, ask = [], node.ask
    node.ask = lambda other: asked.append(other) or ask(other)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(ManagementApp(node)), base_url="http://testserver") as client:
        body = (await client.get("/v1/cluster?skip=3,9")).json()
        assert (await client.get("/v1/cluster?skip=3,x")).status_code == 400
    assert (asked, body["members"]["3"]["error"]["code"], body["reachable"]) == ([2], "unreachable", 2)


async def look(node, **headers: str) -> dict:
    app = ManagementApp(node)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://testserver") as client:
        return (await client.get("/v1/cluster", headers=headers)).json()


async def test_every_member_is_asked_for_its_own_status():
    nodes = members(1, 2, 3)
    nodes[2].raft.change(state=ServerState.FOLLOWER, replication=None)
    body = await look(nodes[0])
    assert [member["status"]["node_id"] for member in body["members"].values()] == [1, 2, 3]
    assert [member["status"]["state"] for member in body["members"].values()] == ["leader", "leader", "follower"]
    assert (body["reachable"], body["failure_tolerance"], body["has_quorum"]) == (3, 1, True)


async def test_no_token_travels_to_another_address():
    connected = []
    async with await asyncio.start_server(lambda _reader, writer: connected.append(writer), "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        node = FakeNode()
        node.security = secured()
        nodes = {NodeId(1): address(1), NodeId(2): NodeAddress("127.0.0.1:1", f"http://127.0.0.1:{port}")}
        node.raft.change(membership=msgspec.structs.replace(MEMBERSHIP, membership=Membership((PEERS,), {}, nodes)))
        body = await look(node, authorization=f"Bearer {TOKENS[Role.ADMIN]}")
    assert body["members"]["2"]["error"]["code"] == "unreachable"
    assert [] == connected


@pytest.mark.parametrize("data", [b"[]", b"{", b'"\xff"', b""])
async def test_a_member_that_misbehaves_is_an_error_and_never_a_failure(data):
    nodes = members(1, 2)
    nodes[0].ask = AsyncMock(return_value=data)
    assert (await look(nodes[0]))["members"]["2"]["error"]["code"] == "malformed"


async def test_a_member_that_does_not_answer_is_not_awaited_for_long(monkeypatch):
    monkeypatch.setattr(looking, "MEMBER_ANSWERS_WITHIN_S", 0.05)
    nodes = members(1, 2)
    nodes[0].ask = lambda _number: asyncio.Future()
    assert (await look(nodes[0]))["members"]["2"]["error"]["code"] == "timed_out"


@in_virtual_time
async def test_a_distant_member_has_time_for_a_new_connection_with_tls(monkeypatch):
    monkeypatch.setattr(looking, "MEMBER_ANSWERS_WITHIN_S", MEMBER_ANSWERS_WITHIN_S)  # conftest.py has lengthened it
    near, far = members(1, 2)
    status = await encoded_status(far)
    near.ask = lambda _number: asyncio.sleep(4 * 0.3, status)  # four round trips
    assert (await looking.poll_members(near)).has_quorum
