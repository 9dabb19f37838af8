"""An application whose state machine is on disk, and whose snapshots are points."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine.lifecycle.replay import replay
from raft_engine.service.new_cluster import state_kind_of
from raft_engine.storage.backup_format import BackupReader
from raft_engine.storage.files import Files
from raft_engine.storage.log_reading import last_readable
from tests.polling import until
from tests.service.services import REPLAYING, SavedCounter, Services

pytestmark = pytest.mark.slow


async def add(leader, *numbers):
    return [(await leader.client_write(b"%d" % number)).log_id for number in numbers][-1]


async def test_points_serve_for_restarts_lagging_nodes_backups_and_recoveries(tmp_path):
    services = Services(tmp_path, 3, SavedCounter)
    try:
        await services.start()
        leader = await services.leader()
        behind = next(node_id for node_id, raft in services.rafts.items() if raft is not leader)
        await services.stop(behind)
        last = await add(leader, 1, 2)
        await leader.trigger.snapshot(wait_s=30)
        await leader.trigger.purge_log(last.index, wait_s=30)
        [point] = tmp_path.glob("*/snapshots/*")
        assert point.name.endswith(".point.snap")

        last = await add(leader, 4)
        meta, chunks = leader.get_snapshot()
        assert (meta.last_log_id, list(chunks), len(meta.membership.membership.voters())) == (last, [b"7"], 3)
        with await leader.backup() as backup:
            (tmp_path / "backup").write_bytes(await asyncio.to_thread(b"".join, backup))
        with (tmp_path / "backup").open("rb") as file:
            assert list(BackupReader(file.read, "backup").chunks()) == [b"7"]

        await services.start(behind)
        await until(lambda: services.rafts[behind].metrics().snapshot.index >= last.index)
        assert services.rafts[behind].state_machine.value == 7
        for raft in services.rafts.values():
            await raft.trigger.snapshot(wait_s=30)
        await services.stop()
        await services.start(config=REPLAYING)
        await until(lambda: all(raft.state_machine.value == 7 for raft in services.rafts.values()))
        survivor = await services.leader()
        await add(survivor, 8)
    finally:
        await services.stop()
    path = tmp_path / str(survivor.metrics().me.node_id)
    source = replay(path, last_readable(path), state_kind_of(SavedCounter), Files())
    assert list(source(tmp_path / "scratch")) == [b"15"]


async def test_a_requested_purge_reports_the_space_that_it_frees(tmp_path):
    services = Services(tmp_path, 1, SavedCounter)
    try:
        await services.start()
        leader = await services.leader()
        for _ in range(18):
            last = (await leader.client_write(b"1".ljust(1_000_000))).log_id
        await leader.trigger.snapshot(wait_s=30)
        outcomes = [await leader.trigger.purge_log(last.index, wait_s=30) for _ in range(2)]
        assert [(one.changed, one.effective["freed_bytes"]) for one in outcomes] == [(True, 2**24), (False, 0)]
        assert sum(path.stat().st_size for path in tmp_path.glob("*/log/*")) < 2**25
    finally:
        await services.stop()
