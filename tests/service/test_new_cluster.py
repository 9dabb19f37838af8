"""`new_cluster` begins an application's cluster from a backup, but not beside the living one."""

from __future__ import annotations

import asyncio

import pytest

from raft_engine import new_cluster
from raft_engine.errors import WouldLose
from tests.service.services import Counter, Services

pytestmark = pytest.mark.slow


async def test_a_backup_is_refused_at_the_address_of_a_living_member(tmp_path):
    services = Services(tmp_path / "nodes", 3)
    backup = tmp_path / "backup"

    def restore():
        return new_cluster(
            tmp_path / "new",
            node_id=1,
            address=services.members[1].raft,
            state_machine=Counter(),
            backup=backup,
            cluster="shop",
        )

    try:
        leader = await services.start_without_ticks()
        await leader.client_write(b"1")
        with await leader.backup() as made:
            backup.write_bytes(b"".join(made))
        with pytest.raises(WouldLose, match="two clusters"):
            await asyncio.to_thread(restore)
    finally:
        await services.stop()
    assert restore() is None


async def test_a_class_of_another_name_is_told_how_to_restore_a_backup(tmp_path, started):
    class Renamed(Counter): ...

    services, backup = await started(1), tmp_path / "backup"
    with await (await services.leader()).backup() as made:
        backup.write_bytes(b"".join(made))
    await services.stop()
    options = {"node_id": 1, "address": services.members[1].raft, "state_machine": Renamed, "backup": backup}
    with pytest.raises(WouldLose) as refused:
        new_cluster(tmp_path / "new", **options)
    Renamed.backup_kind = "tests.service.services.Counter"
    assert f"backup_kind = {Renamed.backup_kind!r}" in refused.value.hint
    assert new_cluster(tmp_path / "new", **options) is None
