"""A node copies the leader's file before its wipe, and installs it only if it is that file: lifecycle/early_copy.py."""

from __future__ import annotations

import asyncio
import os
import threading
from pathlib import Path

import pytest

from raft_engine.common.programs import ALGORITHM
from raft_engine.errors import TransportError
from raft_engine.kv.disk import open_views, reserved_file
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.sqlite.database import Pinned
from raft_engine.lifecycle import early_copy
from raft_engine.runtime.snapshot_pacing import Pace
from raft_engine.storage import early_copy_file
from raft_engine.storage.early_copy_file import EarlyCopyFile
from raft_engine.storage.files import Files
from raft_engine.transport.codec import WIRE_VERSION
from raft_engine.transport.copy_stream import CopyStream
from raft_engine.transport.handshake import CopyHello
from tests.polling import until
from tests.server.node_cluster import Cluster

pytestmark = pytest.mark.full
VALUE = bytes(range(256)) * 1024


class Rebuild:
    """The steps of `rejoin-node`, one by one."""

    def __init__(self, cluster):
        self.cluster, self.leader, self.target, self.mark = cluster, cluster.leader(), cluster.follower(), 0

    @property
    def node(self):
        return self.cluster.nodes[self.target]

    @property
    def files(self):
        return list(self.cluster.files.directory(self.target).glob("early-copy*"))

    async def post(self, number, path, **body):
        return (await self.cluster.ask("POST", number, path, json=body)).raise_for_status().json()

    async def digest(self, number, index):
        return (await self.cluster.ask("GET", number, f"/v1/digest?at={index}")).raise_for_status().json()

    async def compare(self):
        await self.post(self.leader, "/v1/digest/prepare", side="source", early_copy=True)
        self.mark = (await self.post(self.leader, "/v1/barrier", digest=True))["log_id"]["index"]
        for number in self.cluster.nodes:
            await self.digest(number, self.mark)

    async def begin_copy(self):
        await self.post(self.target, "/v1/node/early-copy", index=self.mark)

    async def outcome(self):
        await until(lambda: self.node.early_copy.progress.state != "fetching")
        return (await self.cluster.ask("GET", self.target, "/v1/status")).json()["early_copy"]

    async def copy(self):
        await self.compare()
        await self.begin_copy()
        return await self.outcome()

    async def wipe(self):
        await self.node.stop_raft()
        raft = self.cluster.nodes[self.leader].raft
        barrier = await raft.barrier(frozenset({self.target}))
        await raft.trigger.allow_next_revert(self.target, allow=True)
        await self.node.member.wipe(barrier.log_id, "a test")

    async def finish(self):
        """Start the node, check its data, and return whether it has installed its copy."""
        await self.node.start_raft()
        await self.cluster.put("last", b"1")
        assert [self.node.store.get(key)[0] for key in (b"k0", b"k3", b"last")] == [VALUE, VALUE, b"1"]
        assert (self.files, self.node.early_copy.progress) == ([], None)
        installed = self.node.raft.metrics().snapshot.index
        own, leaders = [await self.digest(number, installed) for number in (self.target, self.leader)]
        assert own["digest"] == leaders["digest"]
        assert "by_file_hash" not in leaders
        is_used = self.cluster.nodes[self.leader].raft.counters.snapshot_bytes_sent == 0
        assert own.get("by_file_hash", False) == is_used
        await self.cluster.assert_no_deleted_file_is_open()
        return is_used


@pytest.fixture
async def rebuild(tmp_path, monkeypatch, request):
    monkeypatch.setattr(early_copy, "WATCH_EVERY_S", 0.01)
    monkeypatch.setattr(early_copy_file, "RESERVE_BYTES", 0)
    cluster = Cluster(
        tmp_path, 3, 0, install_snapshot_timeout_ms=200, snapshot_max_chunk_size_bytes=65536, **getattr(request, "param", {})
    )
    await cluster.start()
    for number in range(4):
        await cluster.put(f"k{number}", VALUE)
    for node in cluster.nodes.values():
        await node.raft.trigger.snapshot()
        await node.raft.trigger.purge_log(node.raft.metrics().snapshot.index)
    yield Rebuild(cluster)
    await cluster.stop()
    await cluster.http.aclose()


@pytest.fixture
def gate(monkeypatch):
    """Holds a copy after its first part, until the event is set."""
    opened, append = threading.Event(), EarlyCopyFile.append
    monkeypatch.setattr(EarlyCopyFile, "append", lambda *arguments: append(*arguments) or opened.wait(30))
    yield opened
    opened.set()


def flip_a_bit(path):
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(content)


@pytest.mark.slow
async def test_the_copy_is_installed_without_a_transfer_or_another_digest(rebuild, monkeypatch):
    copy = await rebuild.copy()
    assert (copy["state"], copy["stored_bytes"]) == ("ready", rebuild.files[0].stat().st_size)
    reads, blocks = [], Pinned.blocks
    monkeypatch.setattr(Pinned, "blocks", lambda view: reads.append(view) or blocks(view))
    monkeypatch.setattr(early_copy_file, "file_hash", lambda *_: reads.append("the copy"))
    await rebuild.wipe()
    assert await rebuild.finish()
    assert not reads
    await until(lambda: not rebuild.cluster.nodes[rebuild.leader].store.view_count)


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_a_new_process_reads_the_copy_again(rebuild, monkeypatch, is_damaged):
    monkeypatch.setattr(early_copy_file, "stamp_of", lambda _path: None)
    await rebuild.copy()
    await rebuild.wipe()
    await rebuild.cluster.stop(rebuild.target)
    if is_damaged:
        flip_a_bit(*rebuild.files)
    await rebuild.cluster.start(rebuild.target)
    assert await rebuild.finish() != is_damaged


@pytest.mark.parametrize("mishap", ["altered", "deleted", "a purge", "another leader", "another mark", "expired"])
async def test_a_copy_that_does_not_fit_is_replaced_by_a_transfer(rebuild, monkeypatch, mishap):
    await rebuild.copy()
    leader = rebuild.cluster.nodes[rebuild.leader]
    await rebuild.cluster.put("later", b"1")
    if mishap == "altered":
        flip_a_bit(*rebuild.files)
    elif mishap == "deleted":
        rebuild.files[0].unlink()
    elif mishap == "a purge":
        await leader.raft.trigger.snapshot()
        await leader.raft.trigger.purge_log(leader.raft.metrics().snapshot.index)
    elif mishap == "another leader":
        (rebuild.leader,) = rebuild.cluster.nodes.keys() - {rebuild.leader, rebuild.target}
        await leader.raft.trigger.transfer_leader(rebuild.leader)
        await rebuild.cluster.put("later", b"2")
    elif mishap == "another mark":
        await rebuild.compare()
    else:
        monkeypatch.setattr(reserved_file, "UNUSED_S", 0.0)
        await until(lambda: not leader.store.view_count)
    await rebuild.wipe()
    assert not await rebuild.finish()


@pytest.mark.slow
async def test_a_copy_that_the_disk_has_stored_wrongly_is_not_installed(rebuild, monkeypatch):
    append = EarlyCopyFile.append
    monkeypatch.setattr(EarlyCopyFile, "append", lambda file, data, size: append(file, bytes(data[:-1]) + b"?", size))
    await rebuild.copy()
    await rebuild.wipe()
    assert not await rebuild.finish()


@pytest.mark.parametrize("rebuild", [{"max_in_snapshot_log_to_keep": 0}], indirect=True)
async def test_a_snapshot_of_the_leader_does_not_spoil_the_copy(rebuild, monkeypatch):
    await rebuild.copy()
    await rebuild.cluster.put("later", b"1")
    raft = rebuild.cluster.nodes[rebuild.leader].raft
    await raft.trigger.snapshot()
    await rebuild.wipe()
    assert await rebuild.finish()
    assert rebuild.node.store.get(b"later")[0] == b"1"
    monkeypatch.setattr(reserved_file, "UNUSED_S", 0.0)
    await until(lambda: raft.metrics().purged.index > rebuild.mark)


async def test_the_leader_tells_whether_it_keeps_the_file_of_a_copy(rebuild):
    copy = await rebuild.copy()
    source = await rebuild.post(rebuild.leader, "/v1/node/early-copy-source", index=copy["index"])
    assert source["kept"]
    assert source["file_hash"] == copy["file_hash"] != ""
    await rebuild.compare()
    assert not (await rebuild.post(rebuild.leader, "/v1/node/early-copy-source", index=copy["index"]))["kept"]


async def test_the_copy_and_its_read_back_reuse_the_memory_of_the_cache(rebuild, monkeypatch):
    dropped = []
    monkeypatch.setattr(early_copy_file, "WRITE_BEHIND_BYTES", len(VALUE))
    monkeypatch.setattr(Files, "drop_cache", lambda _files, fd: dropped.append(Path(f"/proc/self/fd/{fd}").readlink().name))
    await rebuild.copy()
    assert [*dict.fromkeys(dropped)] == ["early-copy.tmp", "state-1.db", "state-1.db-wal", f"early-copy-{rebuild.mark}.tmp"]


@pytest.fixture
def bad_disk(monkeypatch, request):
    """The first file of some name that leaves the kernel's cache turns out to have a wrong bit in `VALUE`."""
    dropped = []

    def drop_cache(_files, descriptor):
        if not dropped and Path(f"/proc/self/fd/{descriptor}").readlink().match(getattr(request, "param", "*")):
            dropped.append(descriptor)
            with Path(f"/proc/self/fd/{descriptor}").open("r+b") as file:
                os.pwrite(file.fileno(), b"\1", file.read().index(VALUE[:256]))

    monkeypatch.setattr(Files, "drop_cache", drop_cache)


@pytest.mark.parametrize("bad_disk", ["early-copy-*"], indirect=True)
async def test_the_copy_is_hashed_from_the_disk(rebuild, bad_disk):
    await rebuild.copy()
    await rebuild.wipe()
    assert not await rebuild.finish()


@pytest.mark.usefixtures("bad_disk")
async def test_a_transferred_file_is_read_from_the_disk_and_its_damage_outlasts_the_installation(rebuild, monkeypatch):
    def restore_and_await_digest(store, path, last_log_id):
        restore_file(store, path, last_log_id)
        store.digest_at(last_log_id.index).value.exception(60)

    restore_file = DiskStore.restore_file
    monkeypatch.setattr(DiskStore, "restore_file", restore_and_await_digest)
    await rebuild.compare()
    await rebuild.wipe()
    await rebuild.node.start_raft()
    await until(lambda: rebuild.node.raft.metrics().applied.index >= rebuild.mark)
    assert "a page is altered" in rebuild.node.store.damage
    assert [alarm.code for alarm in rebuild.node.scrub.damage.alarms()] == ["state_damaged"]


@pytest.mark.usefixtures("bad_disk")
async def test_a_digest_reads_the_disk_on_request(rebuild):
    await rebuild.post(rebuild.target, "/v1/node/drop-cache")
    await rebuild.post(rebuild.leader, "/v1/barrier", digest=True)
    await until(lambda: rebuild.node.store.damage)


@pytest.mark.parametrize("when", ["during the copy", "after the copy"])
async def test_many_writes_do_not_spoil_the_copy(rebuild, monkeypatch, gate, when):
    await rebuild.compare()
    await rebuild.begin_copy()
    await until(lambda: rebuild.node.early_copy.progress.stored_bytes)
    if when == "after the copy":
        gate.set()
        await rebuild.outcome()
    monkeypatch.setattr(open_views, "HELD_BACK_BYTES_MAX", 0)
    store = rebuild.cluster.nodes[rebuild.leader].store
    await rebuild.cluster.put("later", VALUE)
    await asyncio.to_thread(store.flush)
    await until(lambda: not store.view_count)
    await rebuild.cluster.put("k1", b"changed")
    await asyncio.to_thread(store.flush)
    gate.set()
    assert (await rebuild.outcome())["state"] == "ready"
    await rebuild.wipe()
    assert await rebuild.finish()


@pytest.mark.parametrize("when", ["before", "during", "after"])
async def test_the_copy_gives_way_when_space_is_short(rebuild, monkeypatch, gate, when):
    await rebuild.compare()
    if when != "before":
        await rebuild.begin_copy()
        await until(lambda: rebuild.node.early_copy.progress.stored_bytes)
    if when == "after":
        gate.set()
        await rebuild.outcome()
    monkeypatch.setattr(early_copy_file, "RESERVE_BYTES", 2**60)
    gate.set()
    await rebuild.begin_copy()
    await until(lambda: rebuild.node.early_copy.progress.state == "failed")
    assert "free disk space" in (await rebuild.outcome())["error"]
    assert not rebuild.files
    await rebuild.cluster.put("later", b"1")


@pytest.mark.parametrize("is_complete", [False, True])
@pytest.mark.parametrize("end", ["the lease", "a request", "a new engine", "a new process"])
async def test_a_copy_without_a_wipe_is_deleted(rebuild, monkeypatch, gate, end, is_complete):
    await rebuild.compare()
    await rebuild.begin_copy()
    await until(lambda: rebuild.files)
    if is_complete:
        gate.set()
        await rebuild.outcome()
    asyncio.get_running_loop().call_later(0.05, gate.set)
    if end == "the lease":
        monkeypatch.setattr(early_copy, "LEASE_S", 0.0)
        await rebuild.begin_copy()
    elif end == "a request":
        assert (await rebuild.post(rebuild.target, "/v1/node/discard-early-copy"))["changed"]
    elif end == "a new engine":
        await rebuild.node.stop_raft()
        await rebuild.node.start_raft()
    else:
        await rebuild.cluster.stop(rebuild.target)
        await rebuild.cluster.start(rebuild.target)
    await until(lambda: not rebuild.files and rebuild.node.early_copy.progress is None)


async def test_what_a_killed_process_has_left_is_deleted(rebuild):
    await rebuild.cluster.stop(rebuild.target)
    for name in ("early-copy.tmp", "early-copy-7.tmp", "early-copy-8.tmp"):
        (rebuild.cluster.files.directory(rebuild.target) / name).write_bytes(VALUE)
    await rebuild.cluster.start(rebuild.target)
    await until(lambda: not rebuild.files)


async def test_a_node_that_was_not_wiped_does_not_install_its_copy(rebuild, monkeypatch):
    monkeypatch.setattr(early_copy.EarlyCopy, "engine_started", lambda *_: None)
    await rebuild.node.stop_raft()
    stopped = rebuild.cluster.nodes.pop(rebuild.target)
    await rebuild.cluster.put("missed", b"1")
    raft = rebuild.cluster.nodes[rebuild.leader].raft
    await raft.trigger.snapshot()
    await raft.trigger.purge_log(raft.metrics().snapshot.index)
    await rebuild.compare()
    rebuild.cluster.nodes[rebuild.target] = stopped
    content, file = rebuild.cluster.database(rebuild.leader).read_bytes(), stopped.data_dir.early_copy
    file.begin(len(content))
    file.append(content, len(content))
    file.finish(rebuild.mark)
    assert not await rebuild.finish()


@pytest.mark.parametrize("rebuild", [{"snapshot_send_bytes_per_s": 8_000_000}], indirect=True)
async def test_the_copy_keeps_the_rate_limit_of_snapshots(rebuild, monkeypatch):
    paced, send_when_due = [], Pace.send_when_due

    def record(pace, size, send):
        paced.append(size if pace._bytes_per_s == 8_000_000 else 0)
        send_when_due(pace, size, send)

    monkeypatch.setattr(Pace, "send_when_due", record)
    assert (await rebuild.copy())["size_bytes"] == sum(paced)


async def test_a_copy_fails_if_the_leader_keeps_no_file_or_stops(rebuild, monkeypatch):
    monkeypatch.setattr(Pace, "send_when_due", lambda *_: None)  # so that the transfer cannot end first
    rebuild.mark = 1
    await rebuild.begin_copy()
    assert "keeps no file" in (await rebuild.outcome())["error"]
    await rebuild.compare()
    await rebuild.begin_copy()
    await until(lambda: rebuild.files)
    await rebuild.cluster.stop(rebuild.leader)
    assert ((await rebuild.outcome())["state"], rebuild.files) == ("failed", [])


@pytest.mark.parametrize(("field", "refusal"), [("incarnation", "not a member"), ("cluster_id", "another cluster")])
async def test_only_a_member_gets_the_file(rebuild, field, refusal):
    await rebuild.compare()
    node = rebuild.node
    names = {"cluster": node.cluster, "cluster_id": node.cluster_id, "incarnation": node.incarnation, field: "0" * 32}
    stream = await CopyStream.dialed(rebuild.cluster.files.addresses[rebuild.leader].raft, node.tls, rebuild.leader)
    with pytest.raises(TransportError, match=refusal):
        await stream.ask(
            CopyHello(version=WIRE_VERSION, node_id=node.node_id, index=rebuild.mark, algorithm=ALGORITHM, **names)
        )
    stream.close()
