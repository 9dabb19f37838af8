"""A deleted snapshot is made again, as long as the node still has its content."""

from __future__ import annotations

import shutil

import pytest

from raft_engine.errors import Damaged
from raft_engine.lifecycle import lost_snapshot
from raft_engine.storage.inspect.report import describe
from tests.polling import until
from tests.service.services import REPLAYING, Counter, SavedCounter

pytestmark = pytest.mark.slow


async def write_and_purge(raft):
    written = await raft.client_write(b"5", forward=True)
    await raft.trigger.snapshot(wait_s=30)
    await raft.trigger.purge_log(written.log_id.index, wait_s=30)


def lose_snapshots(services, node=1):
    shutil.rmtree(services.directory(node) / "snapshots")


async def value_after_start(services, node=1):
    await services.start(node)
    return await services.rafts[node].read(lambda counter: counter.value, timeout_s=60)


@pytest.mark.parametrize("occasion", ["next snapshot", "trigger", "backup", "stop", "none"])
async def test_a_running_node_replaces_its_snapshot(started, tmp_path, monkeypatch, occasion):
    monkeypatch.setattr(lost_snapshot, "LOOK_S", 0.1 if occasion == "none" else 3600)
    services = await (started(1) if occasion == "stop" else started(1, config=REPLAYING))
    raft = services.rafts[1]
    await write_and_purge(raft)
    next(tmp_path.glob("1/snapshots/*")).unlink()
    if occasion == "next snapshot":
        await raft.client_write(b"0")
    if occasion in {"next snapshot", "trigger"}:
        assert (await raft.trigger.snapshot(wait_s=30)).changed
    elif occasion == "backup":
        (await raft.backup()).close()
    elif occasion == "none":
        await until(lambda: any(tmp_path.glob("1/snapshots/*.snap")))
    await services.stop()
    assert await value_after_start(services) == 5


async def test_a_lagging_node_gets_the_replacement(started):
    services = await started()
    behind = (await services.leader()).node_id % 3 + 1
    await services.stop(behind)
    for node, raft in services.rafts.items():
        await write_and_purge(raft)
        lose_snapshots(services, node)
    assert await value_after_start(services, behind) == 10


@pytest.mark.parametrize("voters", [1, 3])
async def test_a_stopped_node_starts_from_its_state_machine(started, voters):
    services = await started(voters, SavedCounter)
    await write_and_purge(services.rafts[1])
    members = services.rafts[1].metrics().membership
    await services.stop(1)
    lose_snapshots(services)
    assert describe(services.directory(1), state_machine=(None, []))["problems"] == []
    assert await value_after_start(services) == 5
    assert services.rafts[1].metrics().membership == members


@pytest.mark.parametrize("lost", ["memory", "sm/counter", "log/point", "torn point"])
async def test_without_the_content_a_node_starts_only_when_the_snapshot_is_back(started, tmp_path, lost):
    services = await started(1, Counter if lost == "memory" else SavedCounter)
    await write_and_purge(services.rafts[1])
    old = {"torn point": b"RAFT", "sm/counter": b"[0, 0, 0, 0]", "log/point": (tmp_path / "1/log/point").read_bytes()}
    await write_and_purge(services.rafts[1])
    await services.stop()
    if lost in old:
        (tmp_path / "1" / lost.replace("torn ", "log/")).write_bytes(old[lost])
    (snapshot,) = tmp_path.glob("1/snapshots/*")
    snapshot.rename(tmp_path / "aside")
    with pytest.raises(Damaged):
        await services.start()
    (tmp_path / "aside").rename(snapshot)
    assert await value_after_start(services) == 10
