"""Whole nodes with the key-value store, one of which is damaged: server/damage_watch.py and server/scrub.py."""

from __future__ import annotations

import asyncio
import os
import threading

import pytest

from raft_engine.errors import StorageFailed
from raft_engine.kv.commands import encode_put
from raft_engine.kv.sqlite.database import Database, Pinned
from raft_engine.server.scrub import Scrub
from raft_engine.storage.directory.state_note import read_note
from raft_engine.types.damage import Fitness
from tests.kv.database_files import execute, flip, without_checksums
from tests.loopback import copy_running
from tests.polling import until
from tests.server.node_cluster import Cluster

pytestmark = pytest.mark.slow


@pytest.fixture
async def started(tmp_path, monkeypatch):
    monkeypatch.setattr("raft_engine.server.scrub.IDLE_S", 0.05)
    made = []

    async def start(size=3, scrub_interval_s=86400):
        made.append(Cluster(tmp_path, size, scrub_interval_s))
        cluster = made[0]
        await cluster.start()
        await until(
            lambda: all(node.cluster_id and node.raft and node.raft.current_leader for node in cluster.nodes.values())
        )
        await cluster.put("a", b"1")
        await cluster.put("b", b"2")
        return cluster

    yield start
    for cluster in made:
        await cluster.stop()
        await cluster.http.aclose()


async def test_a_leader_that_meets_damage_leaves_service_until_a_scrub_is_clean(started):
    cluster = await started()
    bad = cluster.leader()
    cluster.alter(bad, b"a")
    assert (await cluster.ask("GET", bad, "/v1/kv/b")).content == b"2"  # it is in the read cache from now on
    reply = await cluster.ask("GET", bad, "/v1/kv/a")
    assert (reply.status_code, f"raftctl rejoin-node {bad}" in reply.json()["hint"]) == (500, True)
    await until(lambda: cluster.leader() not in {None, bad})
    assert f"raftctl rejoin-node {bad}" in cluster.alarms(bad)["state_damaged"].hint
    for path in ("/readyz", "/v1/kv/b", "/v1/kv/b?consistency=stale", "/v1/kv/b?timeout=6s", "/v1/kv?consistency=stale"):
        reply = await cluster.ask("GET", bad, path)
        assert (reply.status_code, "out of service" in reply.json()["detail"]) == (503, True), path
    assert "raft_out_of_service 1" in (await cluster.ask("GET", bad, "/metrics")).text

    await cluster.stop(bad)
    await cluster.start(bad)
    assert "state_damaged" in cluster.alarms(bad)
    assert (await cluster.ask("GET", bad, "/v1/kv/b?consistency=stale")).status_code == 503
    # The note is the first finding. The scrub after the start adds one, which must not overlap the clean scrub.
    await until(lambda: cluster.nodes[bad].store.known_damage.count > 1)

    await cluster.put("a", b"new")
    await cluster.compare()
    await until(lambda: not cluster.alarms(bad))
    assert (await cluster.ask("GET", bad, "/v1/kv/a")).content == b"new"
    await until(lambda: not (cluster.files.directory(bad) / "sm/damaged").exists())


async def test_a_node_that_cannot_decide_a_condition_goes_on_voting(started):
    cluster = await started()
    bad = cluster.follower()
    revision = (await cluster.ask("GET", cluster.leader(), "/v1/kv/a")).headers["etag"]
    cluster.alter(bad, b"a")
    await cluster.put("a", b"new", **{"If-Match": revision})
    await until(lambda: "applies no more entries" in cluster.nodes[bad].raft.metrics().out_of_service)
    await cluster.stop(cluster.leader())
    await until(lambda: cluster.leader() not in {None, bad})
    await cluster.put("c", b"3")


async def test_a_single_voter_serves_what_it_can_verify_and_is_rebuilt_as_advised(started):
    cluster = await started(1)
    cluster.alter(1, b"a")
    assert (await cluster.ask("GET", 1, "/v1/kv/a")).status_code == 500
    assert (await cluster.ask("PUT", 1, "/v1/kv/a", content=b"x", headers={"If-None-Match": "*"})).status_code == 500
    await cluster.put("c", b"3")
    assert [(await cluster.ask("GET", 1, path)).status_code for path in ("/v1/kv/b", "/readyz")] == [200, 200]
    assert f"move {cluster.database(1).parent} away" in cluster.alarms(1)["state_damaged"].hint
    cluster.nodes[1].store.verifies_absence = False
    for path in ("/v1/kv/none", "/v1/kv/none?timeout=6s", "/v1/kv"):
        assert "absent" in (await cluster.ask("GET", 1, path)).json()["detail"]
    assert (await cluster.ask("PUT", 1, "/v1/kv/none", content=b"x", headers={"If-None-Match": "*"})).status_code == 500

    await cluster.stop()
    cluster.database(1).parent.rename(cluster.path / "away")
    await cluster.start()
    await cluster.settle()
    assert [(await cluster.ask("GET", 1, f"/v1/kv/{key}")).content for key in "abc"] == [b"1", b"2", b"3"]
    assert cluster.alarms(1) == {}


async def test_an_idle_cluster_finds_the_node_that_differs_without_writing(started):
    def has_compared_its_last_entry(node):
        found = node.comparison
        return found and (found.index, len(found.equal)) == (node.raft.metrics().last_log.index, 2)

    cluster = await started(scrub_interval_s=1)
    await until(lambda: all(map(has_compared_its_last_entry, cluster.nodes.values())))
    await cluster.settle()
    bad, last = cluster.follower(), cluster.nodes[1].raft.metrics().last_log
    cluster.make_differ(bad)
    await until(lambda: cluster.alarms(bad))
    assert "differs" in cluster.alarms(bad)["state_damaged"].detail
    assert [number for number in cluster.nodes if cluster.alarms(number)] == [bad]
    assert cluster.nodes[1].raft.metrics().last_log == last
    assert (await cluster.ask("GET", bad, "/v1/status")).json()["scrub"]["differing"] == sorted({1, 2, 3} - {bad})
    with pytest.raises(Exception, match="out of service"):
        await cluster.nodes[bad].raft.backup(stale=True)


async def test_a_busy_cluster_is_compared_at_a_mark(started):
    cluster = await started(scrub_interval_s=1)
    bad = cluster.follower()
    cluster.make_differ(bad)
    async with asyncio.timeout(60):
        while "state_damaged" not in cluster.alarms(bad):
            await cluster.ask("PUT", cluster.leader() or bad, "/v1/kv/busy", content=b"x")
    assert [number for number in cluster.nodes if "state_damaged" in cluster.alarms(number)] == [bad]
    # A node that has compared itself with the bad node alone reports a difference until its next round.
    await until(lambda: [number for number in cluster.nodes if cluster.alarms(number)] == [bad])


async def test_two_voters_that_differ_blame_nobody(started):
    cluster = await started(2)
    cluster.make_differ(1)
    await cluster.compare()
    await until(lambda: cluster.alarms(1) and cluster.alarms(2))
    assert [[*cluster.alarms(number)] for number in (1, 2)] == [["state_differs"]] * 2
    assert (await cluster.ask("GET", 1, "/v1/kv/b")).status_code == 200
    await cluster.put("a", b"new")
    await cluster.compare()
    await until(lambda: not (cluster.alarms(1) or cluster.alarms(2)))


@pytest.mark.parametrize(("size", "is_torn", "serves"), [(3, False, True), (3, True, False), (1, True, True)])
async def test_the_copy_of_a_running_node_is_compared_or_rebuilt_before_it_serves(
    started, monkeypatch, size, is_torn, serves
):
    monkeypatch.setattr("raft_engine.lifecycle.copied_directory.ALONE_S", 0.05)
    cluster = await started(size)
    moved = cluster.follower() if size > 1 else 1
    await cluster.nodes[moved].raft.trigger.snapshot()
    if is_torn:
        cluster.make_differ(moved)
    await cluster.put("c", b"3")
    cluster.nodes[moved].store.flush()
    directory = cluster.files.directory(moved)
    copy_running(directory, cluster.path / "copy")
    await cluster.stop(moved)
    directory.rename(cluster.path / "original")
    (cluster.path / "copy").rename(directory)
    await cluster.start(moved)
    assert "copied from a running node" in cluster.nodes[moved].raft.metrics().out_of_service
    async with asyncio.timeout(60):
        while "state_damaged" not in cluster.alarms(moved):
            reply = await cluster.ask("GET", moved, "/v1/kv/a?consistency=stale")
            if reply.status_code == 200:
                break
            await asyncio.sleep(0.02)
    assert (reply.status_code, "state_damaged" in cluster.alarms(moved)) == ((200, False) if serves else (503, True))
    assert not serves or (await cluster.ask("GET", moved, "/v1/kv/a")).content == b"1"


async def test_a_restart_does_not_postpone_the_scrub(started, monkeypatch):
    cluster = await started(1)
    await cluster.compare()
    await until(lambda: cluster.nodes[1].comparison)
    await cluster.stop()
    stamp = cluster.database(1).with_name("scrubbed")
    stamp.write_text("100000\n")
    os.utime(stamp, (0, 0))
    monkeypatch.setattr("raft_engine.server.scrub.PAUSE_MIN_S", 0.01)
    await cluster.start()
    await until(lambda: cluster.nodes[1].comparison)


async def test_a_write_to_an_altered_page_halts_a_follower_and_is_refused_by_a_last_resort(started):
    def has_no_fitter_voter(node):
        leading = node.raft._loop._engine.state.leader
        return leading and not leading.transfer and {one.fitness for one in leading.progress.values()} == {Fitness.DAMAGED}

    cluster = await started(2)
    await cluster.put("a", b"the value that is altered")
    await cluster.stop()
    for number in (1, 2):
        path = cluster.database(number)
        flip(path, path.read_bytes().index(b"the value that is altered"))
    await cluster.start()
    await until(cluster.leader)
    for number in (1, 2):
        await cluster.ask("GET", number, "/v1/kv/a?consistency=stale")
    await until(lambda: all(cluster.alarms(number) for number in (1, 2)))
    await until(lambda: any(map(has_no_fitter_voter, cluster.nodes.values())))
    await until(lambda: cluster.leader() and not cluster.nodes[cluster.leader()].raft.metrics().out_of_service)
    leader, follower = cluster.leader(), cluster.follower()
    assert (await cluster.ask("PUT", leader, "/v1/kv/a", content=b"new")).json()["code"] == "storage_failed"

    cluster.nodes[leader].raft.submit_write(encode_put(b"a", b"new"), lambda _outcome: None)
    await until(lambda: cluster.nodes[follower].scrub.damage.is_halted)
    assert cluster.nodes[follower].fatal is None


# -- findings that are examined again --------------------------------------------------------------


def fail_reads(monkeypatch, cluster, number):
    """Let the reads of one node's database fail. Return the list of the methods that have failed."""
    failed = []

    def failing(method):
        def read(database, *arguments):
            if database.path != cluster.database(number):
                return method(database, *arguments)
            failed.append(method.__name__)
            raise StorageFailed("reading failed", error_name="SQLITE_IOERR_READ")

        return read

    cluster.nodes[number].store.flush()
    for method in (Database.get, Database.write, Database.pinned):
        monkeypatch.setattr(Database, method.__name__, failing(method))
    return failed


@pytest.mark.parametrize("reader", ["client", "condition", "writer"])
async def test_a_failed_read_is_no_damage_and_ends_with_its_cause(started, monkeypatch, reader):
    monkeypatch.setattr("raft_engine.lifecycle.retries.PAUSE_MIN_S", 0.02)
    cluster = await started()
    node = cluster.nodes[bad := cluster.follower()]
    engine = node.raft
    with monkeypatch.context() as disk:
        failed = fail_reads(disk, cluster, bad)
        if reader == "client":
            await cluster.ask("GET", bad, "/v1/kv/a")
        else:
            await cluster.put("c", b"3", **({"If-None-Match": "*"} if reader == "condition" else {}))
        await until(lambda: failed.count("pinned") >= 2)
        assert (node.raft, node.fatal, [*cluster.alarms(bad)]) == (engine, None, ["state_unreadable"])
        assert not cluster.database(bad).with_name("damaged").exists()
        assert "rejoin-node" not in cluster.alarms(bad)["state_unreadable"].hint
        disk.setattr("raft_engine.server.damage_watch.LASTING_S", 0)
        assert "rejoin-node" in cluster.alarms(bad)["state_unreadable"].hint
    await until(lambda: node.raft and not node.alarms)
    await cluster.put("d", b"4")
    assert (await cluster.ask("GET", bad, "/v1/kv/d?consistency=stale")).content == b"4"


async def test_proven_damage_outlasts_the_restart_of_a_halted_node_until_a_scrub_is_clean(started, monkeypatch):
    monkeypatch.setattr("raft_engine.lifecycle.retries.PAUSE_MIN_S", 0.02)
    monkeypatch.setattr("raft_engine.server.scrub.IDLE_S", 3600)  # no round begins by itself
    cluster = await started()
    node = cluster.nodes[bad := cluster.follower()]
    engine, revision = node.raft, (await cluster.ask("GET", cluster.leader(), "/v1/kv/a")).headers["etag"]
    cluster.alter(bad, b"a")
    await cluster.put("a", b"new", **{"If-Match": revision})
    await until(lambda: node.store.known_damage.count > 5)
    assert node.raft is engine
    cluster.alter(bad, b"a", b"1")
    await until(lambda: node.raft not in {None, engine})
    await cluster.settle()
    assert [*cluster.alarms(bad)] == ["state_damaged"]
    await cluster.compare()
    await until(lambda: not cluster.alarms(bad))
    assert (await cluster.ask("GET", bad, "/v1/kv/a")).content == b"new"


async def test_damage_that_the_conversion_finds_is_noted_while_the_event_loop_runs(started, monkeypatch):
    with without_checksums():
        cluster = await started()
        bad = cluster.follower()
        await cluster.settle()
        await cluster.stop(bad)
    database = cluster.database(bad)
    execute(database, "UPDATE items SET revision = 99 WHERE key = ?", b"a")
    threads = []
    monkeypatch.setattr(Pinned, "check_structure", lambda _view: threads.append(threading.current_thread()))
    monkeypatch.setattr(Scrub, "_can_begin", lambda _scrub: False)
    await cluster.start(bad)
    assert {"state_damaged", "state_unchecked"} <= set(cluster.alarms(bad))
    assert "is altered" in read_note(database.parent).reason
    assert threads[0] is not threading.current_thread()
