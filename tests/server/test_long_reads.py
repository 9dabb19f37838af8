"""A node shows that a long read makes progress, and plans its scrub by the length of such a read."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import msgspec
import pytest

from raft_engine.common.system import pacer
from raft_engine.kv.sqlite.database import Pinned
from raft_engine.server import scrub
from raft_engine.types.log_id import LogId
from tests.polling import until
from tests.server.node_cluster import Cluster

pytestmark = pytest.mark.slow


@pytest.fixture
async def cluster(tmp_path):
    cluster = Cluster(tmp_path, 3, 86400, install_snapshot_timeout_ms=200)
    await cluster.start()
    await cluster.put("a", b"1")
    yield cluster
    await cluster.stop()
    await cluster.http.aclose()


@pytest.fixture
def planned(monkeypatch):
    """The pause after the latest round of each node, whose small file counts as taking seconds to read."""
    pauses_s = {}
    monkeypatch.setattr(scrub, "USUAL_READ_BYTES_PER_S", 1000)
    monkeypatch.setattr(
        scrub.Scrub, "_plan_next_round", lambda one: pauses_s.update({one._raft.node_id: one._draw_pause_s()})
    )
    return pauses_s


async def test_a_digest_that_has_timed_out_shows_progress_and_is_resumed_after_a_write(cluster, monkeypatch):
    leader, has_read_rows, may_end = cluster.leader(), threading.Event(), threading.Event()
    expected = (await cluster.ask("GET", leader, "/v1/digest")).json()
    resume = f"/v1/digest?resume={expected['index']}"
    assert (await cluster.ask("GET", leader, resume)).json()["code"] == "digest_not_available"
    assert "reading" not in (await cluster.ask("GET", leader, "/v1/status")).json()

    monkeypatch.setattr(pacer, "LONG_READ_S", 0)
    monkeypatch.setattr(pacer, "READ_STEP_MAX_S", 3600)
    monkeypatch.setattr(Pinned, "check_structure", lambda _view: has_read_rows.set() or may_end.wait())
    try:
        assert (await cluster.ask("GET", leader, "/v1/digest?wait=0s")).json()["code"] == "timed_out"
        await until(has_read_rows.is_set)
        await cluster.put("b", b"2")
        late = (await cluster.ask("GET", leader, f"{resume}&wait=0s")).json()
        assert late["measured"] == {"index": expected["index"], "reading": True}
        assert (await cluster.ask("GET", leader, "/v1/status")).json()["reading"] is True
    finally:
        may_end.set()
    assert (await cluster.ask("GET", leader, resume)).json() == expected


async def test_a_node_that_has_installed_a_file_pauses_as_if_it_had_read_it(cluster, planned):
    await cluster.stop(follower := cluster.follower())
    await cluster.put("b", b"2")
    for node in cluster.nodes.values():
        await node.raft.trigger.snapshot()
        await node.raft.trigger.purge_log(node.raft.metrics().snapshot.index)
    await cluster.start(follower)
    await until(lambda: follower in planned)
    assert planned[follower] > 100 * scrub.PAUSE_MIN_S


async def test_a_read_that_was_cancelled_is_not_repeated_after_the_shortest_pause(cluster, planned, monkeypatch):
    monkeypatch.setattr(Pinned, "check_structure", lambda view: view.close("the disk is nearly full"))
    (await cluster.ask("POST", cluster.leader(), "/v1/barrier", json={"digest": True})).raise_for_status()
    await until(lambda: len(planned) == 3)
    assert min(planned.values()) > 100 * scrub.PAUSE_MIN_S


async def test_a_member_that_awaits_its_first_data_begins_no_round(cluster, monkeypatch):
    node = cluster.nodes[cluster.leader()]
    its_scrub = node.store._digests.on_mark.__self__
    assert its_scrub._can_begin()
    empty = msgspec.structs.replace(node.raft.metrics(), applied=LogId(0, 0, 0))
    with monkeypatch.context() as patch:
        patch.setattr(its_scrub, "_raft", SimpleNamespace(metrics=lambda: empty))
        assert not its_scrub._can_begin()
