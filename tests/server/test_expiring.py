"""Expiring keys on whole nodes: raft_engine/server/expiring.py and management/routes/kv_expiry.py.

The tests move the clock and call each tick themselves. No election timer runs out, and node 1 leads at first.
"""

from __future__ import annotations

import asyncio
import errno
import os
import shutil
import time
from contextlib import asynccontextmanager, suppress

import pytest
from msgspec.structs import replace

from raft_engine.__main__ import main
from raft_engine.common.ttl_keys import FLAG_KEY, RECORD_PREFIX, record_key
from raft_engine.errors import RaftError
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.server import expiring, key_value_host
from raft_engine.storage.directory import clock_file
from raft_engine.storage.directory.data_dir import CLOCK_FILE
from raft_engine.types.log_id import LogId
from tests.polling import until
from tests.server.node_cluster import Cluster

pytestmark = pytest.mark.slow


class TimedCluster(Cluster):
    """A cluster whose expirers see the time `now_s`, and work only in `pass_time`."""

    def __init__(self, path, size):
        super().__init__(path, size, 0, election_timeout_min_ms=400_000, election_timeout_max_ms=800_000)
        self.now_s = 0.0
        self.expirers = {}

    def make_expirer(self, raft, store, counts, file):
        expirer = self.expirers[raft.node_id] = expiring.Expirer(raft, store, counts, file, lambda: self.now_s)
        expirer.run = raft.wait_over
        return expirer

    async def pass_time(self, seconds, *, step_s=1, sweeps=True):
        """Tick now, and then after each step. So a write that was just made is `seconds` old at the end."""
        for step in range(round(seconds / step_s) + 1):
            self.now_s += step_s if step else 0
            for number in self.nodes:
                with suppress(RaftError):
                    if await self.expirers[number].tick() and sweeps:
                        await self.expirers[number].sweep()

    async def write(self, key, ttl="5s", at=None, **headers):
        path = f"/v1/kv/{key}?forward=proxy" + (f"&ttl={ttl}" if ttl else "")
        reply = await self.ask("PUT", at or self.leader(), path, content=b"v", headers=headers)
        await self.settle()
        return reply.raise_for_status().json()["revision"]

    async def renew(self, key, revision, ttl="5s", at=None):
        path = f"/v1/kv/{key}?ttl={ttl}&forward=proxy"
        reply = await self.ask("PATCH", at or self.leader(), path, headers={"if-match": f'"{revision}"'})
        await self.settle()
        return reply

    def stored(self):
        return [key for key, _, _ in self.nodes[self.leader()].store.scan(b"", b"", 1000)[0]]

    async def hand_over(self, to):
        await self.settle()
        leader = self.nodes[self.leader()].raft
        await until(lambda: leader.node_id == to or leader.metrics().replication[to].lag == 0)
        # A request for a vote is dropped while the target still dials, and no timeout here would repeat it.
        others = {node.member.me for number, node in self.nodes.items() if number != to}
        await until(lambda: others <= self.nodes[to].member._connected_peers())
        await leader.trigger.transfer_leader(to, wait_s=30)
        await until(lambda: {node.raft.current_leader for node in self.nodes.values()} == {to})
        await self.settle()

    def clock_file(self, number=1):
        return self.files.directory(number) / "sm" / CLOCK_FILE

    @asynccontextmanager
    async def down(self, number=1):
        """Keep a node stopped for an hour."""
        await self.stop(number)
        yield
        self.now_s += 3600
        await self.start(number)
        await self.connect()
        await self.settle()

    async def connect(self):
        """Wait for all links, because no election is repeated."""
        nodes = self.nodes.values()
        await until(lambda: all(one.raft and len(one.raft._loop._engine.state.connected) == len(nodes) - 1 for one in nodes))

    async def expect_end_after(self, seconds, key=b"k"):
        await self.pass_time(seconds - 1)
        assert key in self.stored()
        await self.pass_time(1)
        assert key not in self.stored()


@asynccontextmanager
async def started(path, monkeypatch, size, store="disk"):
    cluster = TimedCluster(path, size)
    monkeypatch.setattr(key_value_host, "Expirer", cluster.make_expirer)
    for number in cluster.files.addresses:
        file = cluster.files.path(number)
        file.write_text(f'state_machine.kind = "{store}"\n{file.read_text()}')
    await cluster.start()
    try:
        await cluster.connect()
        if not cluster.leader():
            await cluster.nodes[1].raft.trigger.elect(wait_s=30)
        await cluster.settle()
        yield cluster
    finally:
        await cluster.stop()
        await cluster.http.aclose()


@pytest.fixture(params=["disk", "memory"])
async def one(request, tmp_path, monkeypatch):
    async with started(tmp_path, monkeypatch, 1, request.param) as cluster:
        yield cluster


@pytest.fixture
async def three(tmp_path, monkeypatch):
    async with started(tmp_path, monkeypatch, 3) as cluster:
        yield cluster


def before_next_write(cluster, action):
    """Run `action` after the leader has planned its next deletion, and before that deletion reaches the log."""
    expirer = cluster.expirers[cluster.leader()]

    async def write(data):
        del expirer._write
        await action()
        return await expirer._write(data)

    expirer._write = write


async def test_a_list_counts_the_time_left_from_the_last_renewal(one):
    async def times():
        items = (await one.ask("GET", 1, "/v1/kv?expiry=only")).json()["items"]
        return [(item["key"], item["ttl_ms"], item["ttl_left_ms"]) for item in items]

    revision = await one.write("k")
    await one.pass_time(2)
    assert await times() == [("k", 5000, 3000)]
    await one.renew("k", revision, "3s")
    await one.pass_time(1)
    assert await times() == [("k", 3000, 2000)]
    await one.pass_time(3, sweeps=False)
    assert await times() == [("k", 3000, 0)]


async def test_a_key_goes_at_its_ttl_and_leaves_nothing(one):
    await one.write("k")
    assert one.stored() == [b"k", FLAG_KEY, record_key(b"k")]
    await one.pass_time(4.75, step_s=0.25)
    assert b"k" in one.stored()
    assert "\nraft_kv_ttl_records 1\n" in (await one.ask("GET", 1, "/metrics")).text
    await one.pass_time(0.25, step_s=0.25)
    assert one.stored() == []
    assert "\nraft_kv_expired_keys_total 1\n" in (await one.ask("GET", 1, "/metrics")).text


async def test_the_lag_grows_only_on_a_leader_that_completes_no_pass(three):
    def lags():
        return [node.expiry.lag_s for node in three.nodes.values()]

    await three.write("k", "1m")
    await three.pass_time(3)
    assert lags() == [0, 0, 0]
    await three.pass_time(4, sweeps=False)
    assert lags() == [4, 0, 0]
    assert "\nraft_kv_expiry_lag_seconds 4\n" in (await three.ask("GET", 1, "/metrics")).text
    await three.write("other")
    await three.pass_time(0)
    assert lags() == [0, 0, 0]


async def test_a_renewal_keeps_the_revision_and_begins_a_new_ttl(one):
    revision = await one.write("k")
    await one.pass_time(4)
    reply = (await one.renew("k", revision, "3s")).json()
    assert reply["revision"] == revision < reply["log_id"]["index"]
    assert (await one.ask("GET", 1, "/v1/kv/k")).headers["etag"] == f'"{revision}"'
    await one.expect_end_after(3)
    late = await one.renew("k", revision)
    assert (late.status_code, late.json()["revision"], one.stored()) == (412, None, [])


async def test_a_write_without_ttl_makes_the_key_permanent(one):
    revision = await one.write("k")
    await one.write("k", ttl=None)
    assert (await one.renew("k", revision)).status_code == 412
    await one.pass_time(5)
    assert one.stored() == [b"k"]


async def test_the_record_of_a_deleted_key_goes_when_it_is_due(one):
    await one.write("k")
    await one.ask("DELETE", 1, "/v1/kv/k")
    await one.pass_time(5)
    assert (one.stored(), one.nodes[1].expiry.expired) == ([], 0)


async def remove_orphans(cluster, passes=2):
    for _ in range(passes):
        await cluster.pass_time(0)
        await cluster.expirers[cluster.leader()].remove_orphans()
    await cluster.pass_time(0)


@pytest.mark.parametrize("is_stored", [False, True])
async def test_the_records_of_deleted_keys_go_long_before_they_are_due(one, monkeypatch, is_stored):
    monkeypatch.setattr(expiring, "PAGE_RECORDS", 2)
    for key in "abcde":
        await one.write(key, "24h")
    await remove_orphans(one)
    for key in "abce":
        await one.ask("DELETE", 1, f"/v1/kv/{key}")
    if is_stored and one.nodes[1].store.is_on_disk:
        one.nodes[1].store.flush()
    await remove_orphans(one, passes=1)
    assert one.stored() == [b"d", FLAG_KEY, record_key(b"d")]
    await one.ask("DELETE", 1, "/v1/kv/d")
    await remove_orphans(one, passes=1)
    assert one.stored() == []
    assert one.nodes[1].expiry.expired == 0


async def test_a_new_record_of_a_deleted_key_waits_for_the_second_pass(one):
    await one.write("k", "24h")
    await one.ask("DELETE", 1, "/v1/kv/k")
    await remove_orphans(one, passes=1)
    assert record_key(b"k") in one.stored()
    await remove_orphans(one, passes=1)
    assert one.stored() == []


async def test_a_key_that_returns_just_ahead_of_the_removal_keeps_its_ttl(one):
    await one.write("k", "24h")
    await one.ask("DELETE", 1, "/v1/kv/k")
    before_next_write(one, lambda: one.write("k"))
    await remove_orphans(one)
    await one.expect_end_after(5)


async def test_a_key_that_the_read_has_missed_keeps_its_ttl(one, monkeypatch):
    await one.write("k")
    monkeypatch.setattr(one.nodes[1].store, "find_absent", set)
    await remove_orphans(one)
    await one.expect_end_after(5)


async def test_an_idle_node_stops_looking_for_orphans(one, monkeypatch):
    await one.write("k", "24h")
    await remove_orphans(one)
    monkeypatch.setattr(expiring, "read_records", None)
    await remove_orphans(one)
    assert b"k" in one.stored()


async def test_a_short_ttl_is_noticed_beside_a_long_one(one):
    await one.write("long", "24h")
    await one.pass_time(2)
    await one.write("k", "2s")
    await one.expect_end_after(2)
    assert b"long" in one.stored()


async def test_conditions_and_idempotency_keys_apply(one):
    first = await one.write("k", **{"if-none-match": "*", "idempotency-key": "once"})
    await one.pass_time(2)
    assert await one.write("k", **{"if-none-match": "*", "idempotency-key": "once"}) == first
    for condition in ({"if-none-match": "*"}, {"if-match": '"1", "999"'}):
        assert (await one.ask("PUT", 1, "/v1/kv/k?ttl=1h", headers=condition)).status_code == 412
    await one.expect_end_after(3)


async def test_bad_requests_write_nothing(one):
    revision = {"if-match": str(await one.write("k", ttl=None))}
    requests = [
        *(("PUT", f"k?ttl={ttl}", {}, b"") for ttl in ("", "0", "999ms", "24h1s", "-5s", "soon", "%ff")),
        ("PUT", "raftctl/lock?ttl=5s", {}, b""),
        ("PATCH", "raftctl/lock?ttl=5s", revision, b""),
        ("PATCH", "k", revision, b""),
        ("PATCH", "k?ttl=5s", revision, b"value"),
        ("PATCH", "k?ttl=5s", revision | {"idempotency-key": "a"}, b""),
        *(
            ("PATCH", "k?ttl=5s", tags, b"")
            for tags in ({}, {"if-match": "*"}, {"if-match": "1, 2"}, {"if-none-match": "*"})
        ),
    ]
    for method, path, headers, body in requests:
        reply = await one.ask(method, 1, f"/v1/kv/{path}", headers=headers, content=body)
        assert (reply.status_code, reply.json()["code"]) == (400, "malformed"), (method, path, headers)
    assert one.stored() == [b"k"]


@pytest.mark.parametrize("race", ["renewal", "write with ttl", "write without ttl"])
async def test_a_client_that_is_just_ahead_of_the_deletion_keeps_its_key(one, race):
    revision = await one.write("k")
    await one.write("other")
    races = {
        "renewal": lambda: one.renew("k", revision),
        "write with ttl": lambda: one.write("k"),
        "write without ttl": lambda: one.write("k", ttl=None),
    }
    before_next_write(one, races[race])
    await one.pass_time(5)
    assert (b"k" in one.stored(), b"other" in one.stored()) == (True, False)


async def test_a_key_that_is_written_during_an_empty_pass_keeps_the_flag(one):
    await one.ask("PUT", 1, "/v1/kv/raftctl/ttl")
    before_next_write(one, lambda: one.write("k"))
    await one.pass_time(0)
    await one.expect_end_after(5)


async def test_many_keys_go_in_pages(one, monkeypatch):
    monkeypatch.setattr(expiring, "PAGE_RECORDS", 4)
    for number in range(12):
        await one.write(f"k{number}")
    before = one.nodes[1].store.last_applied.index
    await one.pass_time(5)
    assert (one.stored(), one.nodes[1].store.last_applied.index - before) == ([], 3 + 1)


async def test_an_operators_own_key_among_the_records_stays(one):
    await one.ask("PUT", 1, "/v1/kv/raftctl/ttl/note", content=b"mine")
    await one.write("k")
    await one.pass_time(5)
    assert one.stored() == [RECORD_PREFIX + b"note"]


async def test_an_idle_node_reads_nothing_without_expiring_keys(one, monkeypatch):
    await one.write("k", ttl=None)
    await one.pass_time(0)
    with monkeypatch.context() as patch:
        for owner, name in [
            (one.nodes[1].store, "get"),
            (one.nodes[1].store, "scan"),
            (type(one.nodes[1].raft), "read_index"),
        ]:
            patch.setattr(owner, name, None)
        await one.pass_time(3)


async def test_records_are_not_read_again_until_one_is_due(one, monkeypatch):
    await one.write("k")
    await one.pass_time(0)
    with monkeypatch.context() as patch:
        patch.setattr(expiring, "read_records", None)
        await one.pass_time(4)


async def test_a_freeze_counts_for_one_second(one):
    await one.write("k")
    await one.pass_time(3600, step_s=3600)
    await one.expect_end_after(4)


async def test_a_freeze_within_a_tick_does_not_age_a_later_write(one):
    await one.write("older")
    await one.pass_time(0)
    expirer = one.expirers[1]
    read_index = expirer._raft.read_index

    class Frozen:
        def __getattr__(self, name):
            return getattr(one.nodes[1].raft, name)

        async def read_index(self, **options):
            await read_index(**options)
            one.now_s += 3600
            await one.write("k")

    expirer._raft = Frozen()
    await expirer.tick()
    expirer._raft = one.nodes[1].raft
    await one.expect_end_after(5)


async def aged(cluster):
    """Write a key that has two of its five seconds left."""
    await cluster.write("k")
    await cluster.pass_time(3)


async def command(*words):
    assert await asyncio.to_thread(main, [*map(str, words)]) == 0


async def test_a_ttl_runs_across_restarts_but_not_while_the_node_is_down(one):
    await one.write("k")
    for _ in range(2):
        await one.pass_time(1)
        async with one.down():
            pass
    await one.pass_time(1)
    await one.nodes[1].stop_raft()
    await one.nodes[1].start_raft()
    await one.settle()
    await one.expect_end_after(2)


async def test_a_crash_loses_only_the_time_since_the_last_save(one):
    await aged(one)
    await one.expirers[1].save()
    saved = one.clock_file().read_bytes()
    await one.pass_time(1)
    async with one.down():
        one.clock_file().write_bytes(saved)
    await one.expect_end_after(2)


async def test_a_renewal_after_the_last_save_has_its_full_ttl(one):
    revision = await one.write("k")
    await one.pass_time(4)
    await one.renew("k", revision)
    async with one.down():
        pass
    await one.expect_end_after(5)


async def test_the_samples_wait_for_a_store_that_has_not_caught_up(one):
    await aged(one)
    async with one.down():
        pass
    expirer = one.expirers[1]
    store, expirer._store = expirer._store, MemoryStore()
    assert not await expirer.tick()
    expirer._store = store
    await one.expect_end_after(2)


@pytest.mark.parametrize("jump_s", [86_400, -86_400])
async def test_a_jump_of_the_wall_clock_changes_no_ttl(one, monkeypatch, jump_s):
    await aged(one)
    async with one.down():
        real = time.time
        os.utime(one.clock_file(), (real() - jump_s, real() - jump_s))
        monkeypatch.setattr(time, "time", lambda: real() + jump_s)
    await one.expect_end_after(2)


@pytest.mark.parametrize(
    "alter",
    [
        lambda _data: b"",
        lambda data: data[:-20],
        lambda data: data.replace(b",3000]", b",4000]"),
        lambda data: data.replace(b'"format":1', b'"format":2'),
    ],
    ids=["empty", "torn", "altered", "newer"],
)
async def test_unreadable_samples_are_ignored(one, alter):
    await aged(one)
    async with one.down():
        one.clock_file().write_bytes(alter(one.clock_file().read_bytes()))
    await one.expect_end_after(5)


async def test_a_failed_save_is_ignored(one, monkeypatch):
    def fail(*_arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(clock_file, "replace_unsynced", fail)
    await aged(one)
    await one.expirers[1].save()
    await one.expect_end_after(2)


async def test_a_save_that_comes_after_the_stop_writes_nothing(one):
    await aged(one)
    await one.nodes[1].stop_raft()
    one.clock_file().unlink()
    await one.expirers[1].save()
    assert not one.clock_file().exists()


@pytest.mark.parametrize(
    "alter",
    [
        lambda saved: replace(saved, owner=replace(saved.owner, cluster_id="0" * 32)),
        lambda saved: replace(saved, owner=replace(saved.owner, accepted_at_boot=1)),
        lambda saved: replace(saved, last=LogId(saved.last.term, 1, saved.last.index + 1)),
        lambda saved: replace(saved, last=LogId(saved.last.term + 1, 1, saved.last.index)),
    ],
    ids=["another cluster", "an accepted image", "beyond the log", "another entry"],
)
async def test_the_samples_of_another_history_are_deleted(one, alter):
    await aged(one)
    async with one.down():
        saved = clock_file.decode_clock(one.clock_file().read_bytes())
        one.clock_file().write_bytes(clock_file.encode_clock(alter(saved)))
    assert not one.clock_file().exists()
    await one.expect_end_after(5)


async def test_a_key_has_its_full_ttl_after_a_restore(one, tmp_path):
    await aged(one)
    async with one.down():
        saved = one.clock_file().read_bytes()
        await command("backup", one.files.directory(1), tmp_path / "backup")
        await command("new-cluster", "--config", one.files.path(1), "--from", tmp_path / "backup", "--confirm", "demo")
        one.clock_file().parent.mkdir(exist_ok=True)
        one.clock_file().write_bytes(saved)
    await one.expect_end_after(5)


async def test_a_copied_directory_honours_a_renewal_that_it_lacks(one, tmp_path):
    revision = await one.write("k")
    await one.pass_time(4)
    directory = one.files.directory(1)
    async with one.down():
        shutil.copytree(directory, tmp_path / "copy")
    await one.renew("k", revision)
    async with one.down():
        directory.rename(tmp_path / "lost")
        (tmp_path / "copy").rename(directory)
        settings = one.files.path(1)  # a copy leads only after an election timeout
        settings.write_text(settings.read_text().replace("400000", "400").replace("800000", "800"))
    await one.expect_end_after(5)


async def test_a_rebuilt_node_counts_from_zero(three):
    await aged(three)
    leader, rebuilt = three.nodes[1].raft, three.nodes[2]
    await rebuilt.stop_raft()
    assert three.clock_file(2).exists()
    barrier = await leader.barrier(frozenset({2}))
    await leader.trigger.allow_next_revert(2, allow=True)
    await rebuilt.member.wipe(barrier.log_id, "a test")
    await rebuilt.start_raft()
    await three.write("later", ttl=None)
    await until(lambda: rebuilt.raft.metrics().recovery is None)
    await three.hand_over(2)
    await three.expect_end_after(5)


async def test_a_restarted_follower_goes_on_counting(three):
    await aged(three)
    async with three.down(2):
        pass
    await three.write("later", ttl=None)
    await three.hand_over(2)
    await three.expect_end_after(2)


async def test_a_running_node_saves_its_samples(tmp_path, monkeypatch):
    monkeypatch.setattr(expiring, "SAVE_EVERY_S", 0.01)
    cluster = Cluster(tmp_path, 1, 0)
    await cluster.start()
    try:
        await cluster.put("k?ttl=1h", b"v")
        await until((cluster.files.directory(1) / "sm" / CLOCK_FILE).exists)
    finally:
        await cluster.stop()
        await cluster.http.aclose()


async def test_a_follower_forwards_writes_and_renewals(three):
    revision = await three.write("k", at=2)
    await three.pass_time(3)
    assert (await three.renew("k", revision, at=3)).json()["revision"] == revision
    await three.expect_end_after(5)


async def test_a_change_of_leader_neither_extends_nor_shortens_a_ttl(three):
    await three.write("k")
    await three.pass_time(3)
    await three.hand_over(2)
    await three.expect_end_after(2)


async def test_a_deletion_that_was_planned_in_an_earlier_term_spares_a_renewed_key(three):
    revision = await three.write("k")

    async def renew_under_another_leader():
        await three.hand_over(2)
        await three.renew("k", revision)
        await three.hand_over(1)

    before_next_write(three, renew_under_another_leader)
    await three.pass_time(5)
    await three.expect_end_after(5)


async def test_the_clock_stands_still_without_a_quorum(three, monkeypatch):
    await three.write("k")
    await three.pass_time(0)
    await three.stop(2, 3)
    with monkeypatch.context() as patch:
        patch.setattr(expiring, "STEP_MAX_S", 0.01)  # the timeout of a read
        await three.pass_time(20)
    assert three.expirers[1]._clock.now_s == 0


async def test_keys_from_an_installed_snapshot_are_not_aged_by_earlier_samples(three):
    await three.write("older", "1h")
    await three.pass_time(10)
    leader, follower = three.nodes[1].raft, three.nodes[2]
    expirer = three.expirers[2]
    await follower.stop_raft()
    await three.ask("PUT", 1, "/v1/kv/k?ttl=5s")
    await leader.trigger.snapshot()
    await leader.trigger.purge_log(leader.metrics().snapshot.index)
    await follower.start_raft()
    three.expirers[2]._clock = expirer._clock  # as if the node had only been cut off
    await until(lambda: follower.raft.metrics().snapshot == leader.metrics().snapshot)
    await three.write("later", ttl=None)
    await three.hand_over(2)
    await three.expect_end_after(5)


async def test_nodes_expire_keys_by_themselves_and_end_that_work_with_their_engine(tmp_path):
    cluster = Cluster(tmp_path, 1, 0)
    await cluster.start()
    try:
        await cluster.put("k?ttl=1s", b"v")
        await until(lambda: cluster.nodes[1].expiry.expired == 1)
        await cluster.nodes[1].stop_raft()
        await until(lambda: not any(task.get_name().startswith("raft-expiry") for task in asyncio.all_tasks()))
    finally:
        await cluster.stop()
        await cluster.http.aclose()
