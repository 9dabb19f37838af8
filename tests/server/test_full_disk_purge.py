"""The endpoint purges the log of an application whose engine a full disk has stopped."""

from __future__ import annotations

import asyncio
import errno
from functools import partial

import httpx
import pytest

from raft_engine.errors import Damaged, StorageFailed
from raft_engine.kv.commands import encode_put
from raft_engine.lifecycle import retries
from raft_engine.lifecycle.full_disk_purge import purge_and_start
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.state_note import Note, read_note, write_note
from tests.polling import until
from tests.server.node_files import Files, failing, running
from tests.service.services import Services, node_of

pytestmark = pytest.mark.slow

ONE = b"1".rjust(3000)


class Application:
    def __init__(self, raft, http):
        self.raft, self.http, self.node = raft, http, node_of(raft)

    def segment_count(self):
        return len([*self.node.data_dir.path.glob("log/*.seg")])

    async def fail(self, call="pwrite", number=errno.ENOSPC):
        with failing(call, number):
            with pytest.raises(StorageFailed):
                await self.raft.client_write(b"0")
            await until(lambda: self.node.raft is None and not self.node.member._lock.locked())

    async def status(self):
        return (await self.http.get("/v1/status")).json()

    async def purge(self, upto=999, wait="30s", **body):
        return (await self.http.post("/v1/trigger/purge-log", json={"upto": upto, **body}, params={"wait": wait})).json()


@pytest.fixture
async def unsnapshotted(tmp_path, monkeypatch):
    """A counter at 8, whose log has four segments. It does not start its engine again by itself."""
    monkeypatch.setattr(retries, "PAUSE_MIN_S", 3600)
    monkeypatch.setattr("raft_engine.server.node.DataDir", partial(DataDir, segment_bytes=8192, prepare_ahead=False))
    services = Services(tmp_path, 1)
    await services.start()
    raft = await services.leader()
    for _ in range(8):
        await raft.client_write(ONE)
    async with httpx.AsyncClient(base_url=services.url(1, ""), verify=False, trust_env=False, timeout=60) as http:
        yield Application(raft, http)
    await services.stop()


@pytest.fixture
async def app(unsnapshotted):
    await unsnapshotted.raft.trigger.snapshot()
    return unsnapshotted


def fail_for_space(raft):
    raft.fail(StorageFailed("writing failed", error_name="SQLITE_FULL"))


def keep_disk_full(app, monkeypatch):
    def fail():
        raise StorageFailed("opening failed", error_name="SQLITE_FULL")

    monkeypatch.setattr(app.node.member, "make_state_machine", fail)
    monkeypatch.setattr(app.node.data_dir, "free_bytes", lambda: 4 * 2**20)


async def test_a_node_at_its_quota_reports_no_usable_space(app):
    await app.fail(number=errno.EDQUOT)
    status = await app.status()
    assert (status["free_bytes"], status["over_quota"]) == (0, True)
    assert "more of disk quota" in (await app.purge())["detail"]
    assert (await app.status())["free_bytes"] > 0


async def test_a_purge_that_does_not_end_a_quota_names_it(app, monkeypatch):
    def fail():
        raise StorageFailed("opening failed", error_name="EDQUOT", may_pass=True)

    await app.fail(number=errno.EDQUOT)
    monkeypatch.setattr(app.node.member, "make_state_machine", fail)
    assert "still at its disk quota" in (await app.purge())["detail"]


async def test_the_purge_frees_what_the_status_promises_and_the_application_goes_on(app):
    await app.fail()
    status = await app.status()
    assert status["full_disk"]["purgeable_bytes"] == 3 * 8192
    assert (await app.purge())["effective"] == {"upto": status["snapshot"]["index"], "freed_bytes": 3 * 8192}
    assert "full_disk" not in await app.status()
    await until(lambda: app.raft.is_leader)
    assert (await app.raft.client_write(b"1")).result == 9


async def test_the_purge_outlasts_its_request_and_ends_at_the_index(app):
    await app.fail()
    assert not (await app.purge(7, wait="0"))["observed"]
    await until(lambda: app.node.raft and app.node.raft.metrics().purged.index == 7)


async def test_an_engine_that_fails_after_a_purge_starts_again_after_the_shortest_pause(app):
    app.node.member.retries.pauses.next_s()
    await app.purge()
    assert app.node.member.retries.pauses.next_s() == retries.PAUSE_MIN_S


@pytest.mark.parametrize("body", [{}, {"keep_log": True}])
async def test_a_snapshot_keeps_the_log_on_request(tmp_path, body):
    files = Files(tmp_path, bootstrap=True, raft={"max_in_snapshot_log_to_keep": 0})
    async with (
        running(files, 1) as [node],
        httpx.AsyncClient(base_url=files.addresses[1].management, trust_env=False) as http,
    ):
        await until(lambda: node.raft and node.raft.is_leader)
        await node.raft.client_write(encode_put(b"key", ONE))
        await http.post("/v1/trigger/snapshot", json=body, timeout=60)
        reply = await http.post("/v1/trigger/purge-log", json={"upto": 1}, timeout=60)
        assert (reply.json()["effective"]["upto"] == 1) == bool(body)


async def test_a_drained_node_stays_drained(app):
    app.raft.enable(elect=False)
    await app.raft.barrier()
    await app.fail()
    await app.purge()
    assert not (await app.status())["runtime_config"]["enable_elect"]


async def test_a_node_without_a_snapshot_keeps_its_log_and_starts(unsnapshotted):
    await unsnapshotted.fail()
    assert (await unsnapshotted.purge())["effective"] == {"upto": 0, "freed_bytes": 0}


async def test_a_node_that_still_cannot_start_says_what_it_lacks_and_keeps_trying(app, monkeypatch):
    await app.fail()
    monkeypatch.setattr(app.node.member.retries.pauses, "next_s", lambda: 0.02)
    with monkeypatch.context() as patch:
        keep_disk_full(app, patch)
        assert "60.0 MiB" in (await app.purge())["hint"]
        assert (await app.status())["full_disk"]["purgeable_bytes"] == 0
    await until(lambda: app.node.raft)


async def test_a_requested_start_that_finds_the_disk_full_allows_the_purge(app):
    await app.http.post("/v1/node/stop-raft", json={})
    with failing("pwrite", errno.ENOSPC):
        await app.http.post("/v1/node/start-raft", json={})
    assert (await app.purge())["observed"]


@pytest.mark.parametrize(("call", "number"), [("fdatasync", errno.ENOSPC), ("pwrite", errno.EIO)])
async def test_other_failures_stay_refused(app, call, number):
    await app.fail(call, number)
    assert "full_disk" not in await app.status()
    assert ((await app.purge())["code"], app.segment_count()) == ("fatal", 4)


async def test_damage_is_refused(app):
    write_note(app.node.data_dir.state_machine_path, Note(reason="a page is altered"))
    await app.fail()
    assert "full_disk" not in await app.status()
    assert ((await app.purge())["code"], app.segment_count()) == ("storage_failed", 4)


async def test_damage_that_is_found_on_the_full_disk_is_refused(app):
    app.node.scrub.damage.may_blame = True
    with failing("pwrite", errno.ENOSPC):
        app.node.scrub.damage.blame("the digests differ")
        fail_for_space(app.node.raft)
        await until(lambda: app.node.raft is None)
    assert ((await app.purge()).get("code"), app.segment_count()) == ("storage_failed", 4)


async def test_damage_is_recorded_beside_an_earlier_note_without_space(app):
    directory = app.node.data_dir.state_machine_path
    write_note(directory, Note(is_copy=True))
    app.node.scrub.damage.may_blame = True
    with failing("pwrite", errno.ENOSPC):
        app.node.scrub.damage.blame("the digests differ")
        app.node.scrub.damage.store()
        assert read_note(directory).reason


@pytest.mark.parametrize("mode", [0o1777, 0o1775, 0o1770, 0o1700, 0o744])
def test_a_mode_that_an_administrator_may_set_is_no_damage(tmp_path, mode):
    tmp_path.chmod(mode)
    assert read_note(tmp_path) == Note()


async def test_damage_that_is_found_as_the_engine_ends_is_refused(app):
    async def find_and_fail(_raft):
        app.node.store.known_damage.record("a page is altered")
        fail_for_space(app.node.raft)

    await app.raft.run(find_and_fail)
    await until(lambda: app.node.raft is None)
    assert ((await app.purge()).get("code"), app.segment_count()) == ("storage_failed", 4)


async def test_damage_that_is_repaired_on_the_full_disk_is_forgotten(app):
    damage = app.node.scrub.damage
    damage.may_blame = True
    with failing("pwrite", errno.ENOSPC):
        damage.blame("the digests differ")
        damage.store()
        damage.state_replaced()
        damage.store()
    assert read_note(app.node.data_dir.state_machine_path) == Note()


async def test_a_database_that_is_behind_its_checkpoint_keeps_the_log(tmp_path, monkeypatch):
    monkeypatch.setattr(retries, "PAUSE_MIN_S", 3600)
    monkeypatch.setattr("raft_engine.server.node.DataDir", partial(DataDir, segment_bytes=8192, prepare_ahead=False))
    async with running(Files(tmp_path, 3, bootstrap=True), 1, 2, 3) as nodes:
        await until(lambda: any(one.raft and one.raft.is_leader for one in nodes))
        node = next(one for one in nodes if one.raft and one.raft.is_leader)
        await asyncio.to_thread(node.store.make_durable)
        database = node.data_dir.state_machine_path / "state-1.db"
        outdated = database.read_bytes()
        for _ in range(8):
            await node.raft.client_write(encode_put(b"key", ONE))
        await node.raft.trigger.snapshot()
        fail_for_space(node.raft)
        await until(lambda: node.raft is None)
        database.write_bytes(outdated)
        segments = {*node.data_dir.path.glob("log/*.seg")}
        with pytest.raises(Damaged, match="has lost data"):
            await purge_and_start(node.member, 999, 30)
        assert {*node.data_dir.path.glob("log/*.seg")} == segments


async def test_a_retry_that_comes_first_and_fails_again_does_not_void_the_purge(app, monkeypatch):
    await app.fail()
    member = app.node.member
    reactions = [fail_for_space, member.started]
    monkeypatch.setattr(member, "started", lambda raft: reactions.pop(0)(raft))  # noqa: PLW0108 (one for each start)
    purge = member.purge_full_disk

    async def purge_behind_start(upto):
        monkeypatch.setattr(member, "purge_full_disk", purge)
        return (await asyncio.gather(member.start_raft(), purge(upto)))[1]

    monkeypatch.setattr(member, "purge_full_disk", purge_behind_start)
    assert ((await app.purge()).get("observed"), app.segment_count()) == (True, 1)


async def test_an_engine_that_an_operator_has_stopped_stays_stopped(app):
    await app.fail()
    await app.http.post("/v1/node/stop-raft", json={})
    assert ((await app.purge())["code"], app.segment_count(), app.node.raft) == ("fatal", 4, None)


async def test_a_sync_that_fails_in_the_purge_is_final(app):
    await app.fail()
    with failing("fdatasync", errno.ENOSPC):
        await app.purge()
    assert ((await app.purge())["code"], app.segment_count()) == ("fatal", 4)


@pytest.mark.parametrize(
    ("body", "code"), [({"strict": True}, "beyond_snapshot"), ({"expect": {"term": 99}}, "precondition_failed")]
)
async def test_the_conditions_of_the_request_hold(app, body, code):
    await app.fail()
    assert ((await app.purge(**body))["code"], app.segment_count()) == (code, 4)
