"""An application's nodes behind the management endpoint: raft_engine/service/host.py,
state_machine.py, management/mounted.py.
"""

from __future__ import annotations

import asyncio
import threading

import httpx
import pytest

from raft_engine import Member
from raft_engine.lifecycle.member import Member as LifecycleMember
from raft_engine.recipes import Shared
from raft_engine.recipes.stored import state_writing
from raft_engine.types.metrics import Alarm
from tests.polling import until
from tests.service.services import Counter, Services

pytestmark = pytest.mark.slow

LOCK = "/v1/kv/raftctl%2Flock"


@pytest.fixture
async def alone(started):
    services = await started(1)
    await services.leader()
    return services


@pytest.fixture
async def http():
    # Stopping an engine collects the garbage of the whole process, which is slow beside all collected tests.
    async with httpx.AsyncClient(timeout=300) as client:
        yield client


async def test_what_raftctl_keeps_in_the_cluster_never_reaches_the_application(alone, http):
    raft = alone.rafts[1]
    await raft.client_write(b"5")
    assert 200 == (await http.put(alone.url(1, LOCK), content=b"mine", headers={"if-none-match": "*"})).status_code
    assert 412 == (await http.put(alone.url(1, LOCK), content=b"theirs", headers={"if-none-match": "*"})).status_code
    barrier = (await http.post(alone.url(1, "/v1/barrier"), json={"digest": True})).json()
    await raft.trigger.snapshot()
    assert 200 == (await http.get(alone.url(1, f"/v1/digest?at={barrier['log_id']['index']}"))).status_code
    assert (5, []) == (raft.state_machine.value, raft.state_machine.strange)
    await alone.stop()
    await alone.start()
    await alone.leader()
    assert b"mine" == (await http.get(alone.url(1, LOCK))).content
    assert 5 == alone.rafts[1].state_machine.value


@pytest.mark.parametrize(
    ("method", "path"), [("GET", "/v1/kv/a"), ("PUT", "/v1/kv/a"), ("GET", "/v1/kv"), ("POST", "/v1/kv")]
)
async def test_there_is_no_store_for_clients(alone, http, method, path):
    reply = await http.request(method, alone.url(1, path))
    assert (501, "not_supported") == (reply.status_code, reply.json()["code"])


@pytest.mark.sampled(2)
@pytest.mark.parametrize("make", [lambda: Counter, Counter], ids=["class", "object"])
async def test_a_handle_outlives_a_wipe(tmp_path, http, make):
    services = Services(tmp_path)
    await asyncio.gather(*(services.start(node_id, state_machine=make()) for node_id in services.members))
    leader = await services.leader()
    await leader.client_write(b"5")
    target = leader.node_id % 3 + 1
    wiped = services.rafts[target]
    waiting = asyncio.ensure_future(wiped.wait_over())

    async def ask(node_id: int, path: str, **body) -> dict:
        reply = await http.post(services.url(node_id, path), json=body)
        assert 200 == reply.status_code, reply.text
        return reply.json()

    await ask(target, "/v1/node/stop-raft")
    barrier = await ask(leader.node_id, "/v1/barrier", exclude=[target])
    await ask(leader.node_id, "/v1/trigger/allow-next-revert", to=target)
    await ask(target, "/v1/node/wipe", confirm_node=target, confirm_cluster="shop", recover_until=barrier["log_id"])
    write = asyncio.ensure_future(wiped.client_write(b"2", forward=True, timeout_s=30))
    await ask(target, "/v1/node/start-raft")
    await wiped.wait(120).recovered()
    assert 7 == (await write).result
    await wiped.read_index()
    assert (7, False) == (wiped.state_machine.value, waiting.done())
    await services.stop()
    assert await waiting is None


@pytest.mark.parametrize("make", [lambda: Shared, Shared], ids=["class", "object"])
async def test_the_state_of_a_recipe_is_never_encoded_on_the_event_loop(started, http, monkeypatch, make):
    """A large one takes longer than a heartbeat interval."""
    services = await started(1, machine=make())
    raft = services.rafts[1]
    await until(lambda: raft.state_machine.raft_state.is_recorded)  # an earlier command would cause a further snapshot
    await raft.state_machine.counter("hits").add()
    threads, may_go_on = [], threading.Event()

    def watched(real):
        def encode(self, *arguments):
            threads.append(threading.get_ident())
            may_go_on.wait()
            return real(self, *arguments)

        return encode

    for name in ("snapshot", "content"):
        monkeypatch.setattr(state_writing, name, watched(getattr(state_writing, name)))
    barrier = (await http.post(services.url(1, "/v1/barrier"), json={"digest": True})).json()
    asked = asyncio.ensure_future(http.get(services.url(1, f"/v1/digest?at={barrier['log_id']['index']}")))
    await asyncio.wait([asked], timeout=0.2)  # it waits for the digest
    may_go_on.set()
    marked = (await asked).json()
    now = (await http.get(services.url(1, "/v1/digest"))).json()
    await raft.trigger.snapshot()
    assert (3, marked["digest"]) == (len(threads), now["digest"])
    assert not {raft._home.thread, threading.get_ident()} & {*threads}


async def test_members_tell_each_other_their_status_without_an_endpoint(tmp_path, http, monkeypatch):
    monkeypatch.setattr("raft_engine.management.routes.cluster_status.MEMBER_ANSWERS_WITHIN_S", 60)
    monkeypatch.setattr("raft_engine.lifecycle.member.STATUS_TIMEOUT_S", 60)
    services = Services(tmp_path)
    await asyncio.gather(services.start(1, 2), services.start(3, management=None))
    await services.leader()
    body = (await http.get(services.url(1, "/v1/cluster"))).json()
    assert [1, 2, 3] == [member["status"]["node_id"] for member in body["members"].values()]
    assert 3 == body["reachable"]
    assert 200 == (await http.post(services.url(2, "/v1/node/stop-raft"), json={})).status_code
    body = (await http.get(services.url(1, "/v1/cluster"))).json()
    assert ("shutdown", 2) == (body["members"]["2"]["status"]["state"], body["reachable"])
    assert 200 == (await http.post(services.url(2, "/v1/node/start-raft"), json={})).status_code
    await services.rafts[2].wait(30).leader()
    await services.stop(2)
    body = (await http.get(services.url(1, "/v1/cluster"))).json()
    assert "unreachable" == body["members"]["2"]["error"]["code"]
    await services.stop()


async def test_a_cluster_that_was_formed_without_endpoints_learns_where_they_are(tmp_path):
    services = Services(tmp_path)
    known = services.members
    services.members = {node_id: Member(address.raft) for node_id, address in known.items()}
    await services.start(management=None)
    await services.leader()
    await services.stop()
    services.members = known
    await services.start()
    await (
        services.rafts[1]
        .wait(120)
        .metrics(lambda seen: seen.committed_membership.membership.nodes == known, "the URLs of the endpoints")
    )
    await services.stop()


async def test_no_alarm_of_a_service_speaks_of_a_node_toml(alone, http, monkeypatch):
    usual = Alarm("superseded", "another cluster took its place", "raft-engine new-cluster --config node.toml")
    assert "node.toml" in usual.hint
    monkeypatch.setattr(LifecycleMember, "alarms", property(lambda _: (usual,)))
    (alarm,) = (await http.get(alone.url(1, "/v1/status"))).json()["alarms"]
    assert "raftctl member add" in alarm["hint"]
    assert "node.toml" not in alarm["hint"]
