"""The disk reserve, on nodes whose free space the tests choose."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

import msgspec
import pytest

from raft_engine.common.limits import BULK_RESERVE_BYTES
from raft_engine.config import Config
from raft_engine.kv.commands import Delete, encode_operations, encode_put
from raft_engine.kv.growth import Growth
from raft_engine.server import node as node_module
from raft_engine.server.node_config import RESERVE_BYTES
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.store_access import reserve, voter_rooms
from raft_engine.store_access.own_space import purges_automatically, unneeded_upto
from raft_engine.store_access.room import Room, RoomReport, Space
from raft_engine.types.log_id import LogId
from tests.polling import DEADLINE_S, until
from tests.server.node_cluster import Cluster, hand_over, operations, put, verdict

pytestmark = pytest.mark.slow
MIB = 2**20
AMPLE, NEAR, FULL, LEFT_FOR_LOCKS, EXHAUSTED = 10_000 * MIB, 60 * MIB, 45 * MIB, 40 * MIB, 24 * MIB
OK, REFUSED = (200, None), (507, "no_space")


class Disks(Cluster):
    """Node 1 leads, and node 2 forwards writes."""

    def __init__(self, path, size, **raft):
        super().__init__(path, size, 0, election_timeout_min_ms=400_000, election_timeout_max_ms=800_000, **raft)
        self.free = dict.fromkeys(range(1, size + 1), AMPLE)

    async def leave(self, *free_bytes):
        """Set the free space, and wait until the leader can only act on reports of it."""
        self.free.update(enumerate(free_bytes, 1))
        for number, node in self.nodes.items():
            if node.reserve is not None:
                own = node.reserve.own
                await until(lambda own=own, number=number: own.last and own.last.free_bytes == self.free[number])
                await until(lambda own=own: own.last.reclaimable_bytes < MIB or own.last.free_bytes == AMPLE)
        if (guard := self.nodes[self.leader()].reserve) is not None:
            guard._voters.forget()
            guard.credit_bytes = 0


@pytest.fixture
async def started(tmp_path, monkeypatch):
    made = []
    monkeypatch.setattr(reserve, "TICK_AMPLE_S", 0.05)
    monkeypatch.setattr(reserve, "WAIT_MAX_S", DEADLINE_S)
    monkeypatch.setattr(voter_rooms, "ASSUMED_BYTES", 0)
    monkeypatch.setattr(DataDir, "free_bytes", lambda directory: made[0].free[directory.identity.node_id])

    async def start(size=3, kv="", **raft):
        cluster = Disks(tmp_path, size, **raft)
        made.append(cluster)
        for number in cluster.free:
            path = cluster.files.path(number)
            path.write_text(f"{path.read_text()}[kv]\nforward_writes = {str(number == 2).lower()}\n{kv}\n")
        await cluster.start()
        nodes = cluster.nodes.values()
        await until(lambda: all(node.raft and len(node.raft._loop._engine.state.connected) == size - 1 for node in nodes))
        if not cluster.leader():
            await cluster.nodes[1].raft.trigger.elect(wait_s=30)
        await cluster.settle()
        return cluster

    yield start
    for cluster in made:
        await cluster.stop()
        await cluster.http.aclose()


async def test_growth_is_refused_before_the_log_on_every_path(started):
    cluster = await started()
    await cluster.leave(FULL, FULL, FULL)
    last = cluster.nodes[1].raft.metrics().last_log
    for number in (1, 2):
        assert verdict(await put(cluster, number)) == REFUSED
        assert verdict(await put(cluster, number, "k?timeout=20s")) == REFUSED
        assert verdict(await cluster.ask("POST", number, "/v1/kv", json=operations(("k", b"v")))) == REFUSED
    assert verdict(await put(cluster, 3)) == (421, "not_leader")
    assert cluster.nodes[1].raft.metrics().last_log == last
    shown = (await cluster.ask("GET", 1, "/v1/status")).json()["reserve"]
    assert (shown["reserve_bytes"], shown["refuses_writes"], shown["has_space"]) == (48 * MIB, True, False)
    assert "\nraft_kv_refused_writes_total 6\n" in (await cluster.ask("GET", 1, "/metrics")).text


async def test_writes_resume_by_themselves(started):
    cluster = await started()
    await cluster.leave(FULL, FULL, FULL)
    assert verdict(await put(cluster, 1)) == REFUSED
    cluster.free.update({2: AMPLE, 3: AMPLE})
    await until(lambda: not cluster.nodes[1].reserve.refuses_writes)
    assert verdict(await put(cluster, 1)) == OK


async def test_only_new_ttls_need_the_allowance(started):
    cluster = await started()
    permanent = (await put(cluster, 1)).json()["revision"]
    await cluster.leave(FULL, FULL, FULL)
    held = (await put(cluster, 2, "lock?ttl=1h")).json()["revision"]
    await cluster.leave(EXHAUSTED, EXHAUSTED, EXHAUSTED)
    assert verdict(await put(cluster, 1, "other?ttl=1h")) == REFUSED
    for key, revision, status in [("k", permanent, 507), ("lock", held, 200), ("gone", held, 412)]:
        reply = await cluster.ask("PATCH", 2, f"/v1/kv/{key}?ttl=1h", headers={"if-match": f'"{revision}"'})
        assert reply.status_code == status
    assert verdict(await put(cluster, 1, "raftctl/runs")) == OK
    assert verdict(await cluster.ask("DELETE", 2, "/v1/kv/k")) == OK


@pytest.mark.parametrize("headers", [{}, {"sec-fetch-site": "none"}], ids=["fast path", "parser"])
async def test_a_remembered_key_gets_its_first_result_from_a_new_leader(started, headers):
    cluster = await started()
    key = {"idempotency-key": "a", **headers}
    first = (await put(cluster, 1, **key)).json()
    await cluster.leave(FULL, FULL, FULL)
    await hand_over(cluster, 3)
    for number in (2, 3):
        assert (await put(cluster, number, **key)).json() == first | {"duplicate": True}
        assert verdict(await put(cluster, number, value=b"other", **key)) == (422, "idempotency_key_reused")
        assert verdict(await put(cluster, number, **{"idempotency-key": "b"})) == REFUSED


async def test_remembered_results_cannot_use_up_the_reserve(started):
    cluster = await started(1)
    await put(cluster, 1)

    async def delete(idempotency_key, **headers):
        return (
            await cluster.ask("DELETE", 1, "/v1/kv/k", headers={"idempotency-key": idempotency_key, **headers})
        ).status_code

    stale = {"if-match": '"999"'}
    await cluster.leave(FULL)
    assert await delete("a" * 255, **stale) == 412
    await cluster.leave(EXHAUSTED)
    await until(lambda: cluster.nodes[1].reserve._voters.of_quorum(Growth.NONE).room.soon == 0)
    assert [await delete("b", **stale), await delete("b" * 255)] == [507, 507]
    assert [await delete("b"), await delete("b"), await delete("c")] == [200, 200, 507]


async def test_large_deletions_without_room_pass_one_at_a_time(started):
    cluster = await started(1)
    await cluster.leave(EXHAUSTED)
    node = cluster.nodes[1]
    await until(lambda: node.reserve._voters.of_quorum(Growth.NONE).room.soon == 0)
    data = encode_operations([Delete(bytes(1000))] * 2000)
    assert await node.reserve.admit(data) is None
    node.raft.submit_write(data, lambda _: None)
    assert (await node.reserve.admit(data, timeout_s=0)).code == "overloaded"


async def test_a_large_deletion_waits_for_the_purge_that_the_next_segment_needs(started, monkeypatch):
    cluster = await started(1)
    await cluster.leave(10 * MIB)
    node = cluster.nodes[1]
    data = encode_operations([Delete(bytes(1000))] * 20)
    with monkeypatch.context() as patch:
        patch.setattr(node.reserve.own, "_log", Mock(sizes=lambda: [(1, 0), (2, 0)]))
        assert (await node.reserve.admit(data, timeout_s=0)).code == "overloaded"
    assert await node.reserve.admit(data) is None


async def test_missing_reports_refuse_nothing_on_an_ample_disk(started):
    cluster = await started()
    guard, data = cluster.nodes[1].reserve, encode_put(b"k", b"v")
    await cluster.leave(AMPLE, AMPLE, AMPLE)  # like an election, this drops the reports
    assert await guard.admit(data, timeout_s=0) is None
    await cluster.stop(2)
    await cluster.stop(3)
    await until(lambda: not guard._voters.of_quorum().does_answer)
    await cluster.leave(AMPLE)
    assert await guard.admit(data) is None


def test_puts_with_a_ttl_leave_the_space_for_a_rebuild():
    space = Space(0, BULK_RESERVE_BYTES + 5 * MIB, reclaimable_bytes=0, unwritten_bytes=0, setting_bytes=RESERVE_BYTES)
    assert space.report(space.surplus_bytes).locking == Room(0, 0)


async def test_other_puts_with_a_ttl_leave_room_for_locks(started):
    cluster = await started()
    await cluster.leave(LEFT_FOR_LOCKS, LEFT_FOR_LOCKS, LEFT_FOR_LOCKS)
    for number in (1, 2):
        assert verdict(await put(cluster, number, "session?ttl=1h")) == REFUSED
        assert verdict(await put(cluster, number, f"lock{number}?ttl=1h", **{"if-none-match": "*"})) == OK


def test_a_report_of_release_08_has_one_room_for_all_puts_with_a_ttl():
    rooms = {name: {"now": size, "soon": size} for size, name in enumerate(["lasting", "expiring", "deleting"])}
    report = msgspec.convert({"applied": 7, **rooms}, RoomReport)
    assert report.room_for(Growth.LOCKING) == report.room_for(Growth.EXPIRING) == Room(1, 1)
    assert rooms.items() <= msgspec.to_builtins(report).items()


async def test_the_quorum_decides(started):
    cluster = await started()
    for free, expected in [((FULL, AMPLE, AMPLE), OK), ((AMPLE, FULL, FULL), REFUSED), ((AMPLE, FULL, AMPLE), OK)]:
        await cluster.leave(*free)
        assert verdict(await put(cluster, 1)) == expected
    await cluster.stop(3)
    await until(lambda: cluster.nodes[1].reserve.refuses_writes)
    await cluster.stop(2)
    await until(lambda: not cluster.nodes[1].reserve.refuses_writes)
    await cluster.leave(FULL)
    assert verdict(await put(cluster, 1)) == (503, "no_quorum")


async def test_a_node_that_does_not_know_the_question_has_space(started, monkeypatch):
    monkeypatch.setattr(node_module, "ASK_ROOM", object())
    cluster = await started()
    await cluster.leave(FULL, FULL, FULL)
    assert verdict(await put(cluster, 1)) == OK


async def test_the_reserve_can_be_switched_off(started):
    cluster = await started(1, kv="reserve_bytes = 0")
    await cluster.leave(EXHAUSTED)
    assert verdict(await put(cluster, 1)) == OK
    assert "reserve" not in (await cluster.ask("GET", 1, "/v1/status")).json()


async def test_a_burst_cannot_outrun_the_measurements(started, monkeypatch):
    cluster = await started(1)
    await cluster.leave(NEAR)
    assert verdict(await put(cluster, 1)) == OK
    monkeypatch.setattr(voter_rooms.VoterRooms, "refresh", lambda *_, **__: None)
    monkeypatch.setattr(reserve, "WAIT_MAX_S", 0)
    replies = await asyncio.gather(*(put(cluster, 1, f"k{number}", bytes(MIB)) for number in range(8)))
    assert sorted(reply.status_code for reply in replies) == [200] * 3 + [503] * 5


@pytest.mark.parametrize("interval", [5000, 0], ids=["snapshots on", "snapshots off"])
async def test_a_node_near_its_reserve_gives_up_its_log_if_it_may(started, interval):
    cluster = await started(1, snapshot_logs_since_last=interval)
    for _ in range(17):
        await cluster.put("k", bytes(MIB))
    node = cluster.nodes[1]
    await cluster.leave(NEAR)
    assert (node.data_dir.log_bytes() // MIB, node.reserve.own.keeps_log) == ((16, False) if interval else (32, True))


async def test_the_log_is_kept_only_for_answering_followers(started):
    metrics = (await started()).nodes[1].raft.metrics()
    replace = msgspec.structs.replace

    def unneeded(ago_ms, reserved_at=0):
        target = replace(metrics.replication[2], matching=LogId(1, 1, 5), last_ack_ms_ago=ago_ms)
        return unneeded_upto(replace(metrics, applied=LogId(1, 1, 9), replication={2: target}), reserved_at)

    assert (unneeded(10), unneeded(60_000), unneeded(60_000, reserved_at=7)) == (5, 9, 7)


def test_purges_can_be_switched_off_by_their_limits():
    assert purges_automatically(Config(max_in_snapshot_log_to_keep=10**9))
    assert not purges_automatically(Config(max_in_snapshot_log_to_keep=10**9, max_in_snapshot_log_bytes_to_keep=10**12))
    assert not purges_automatically(Config(purge_batch_size=10**9))


def test_reclaimable_space_delays_a_write_instead_of_refusing_it():
    space = Space(0, free_bytes=30 * MIB, reclaimable_bytes=21 * MIB, unwritten_bytes=0, setting_bytes=48 * MIB)
    assert space.report(space.surplus_bytes).lasting == Room(now=0, soon=2 * MIB)
