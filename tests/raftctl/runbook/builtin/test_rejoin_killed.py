"""raftctl dies at every point of a rejoin: the next raftctl can finish the run, and can undo it."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.raftctl.killing import Killer, the_run
from tests.raftctl.rejoin_cluster import LINE, POINTS, WELL, RejoinCluster, assert_as_before, assert_ended, assert_rebuilt

pytestmark = pytest.mark.slow

CLUSTER = RejoinCluster
JOURNAL = Path(__file__).parents[2] / "journals" / "rejoin-wiped-0.1.0.jsonl"


def test_the_points_cover_a_whole_run(cluster, killer):
    killer.kills(LINE, None)
    assert 50 < killer.count < POINTS
    cluster.lose(3)
    killer.kills(BLANK, None)
    assert 40 < killer.count < BLANK_POINTS


@pytest.mark.parametrize("verb", ["resume", "abort"])
@pytest.mark.parametrize("point", range(POINTS))
def test_a_run_that_died_is_finished_or_undone(cluster: RejoinCluster, killer: Killer, point: int, verb: str):
    if killer.kills(LINE, point):
        assert_ended(cluster, killer.end_with(verb, cluster, "new data"))


@pytest.mark.parametrize("verb", ["resume", "abort"])
def test_the_journal_of_an_earlier_version_is_continued(cluster: RejoinCluster, killer: Killer, verb: str):
    """Version 0.1.0 wrote it. It died after it had sent the wipe, and before it had read the
    reply.
    """
    cluster.end -= 1  # that version wrote no entry before its barrier
    assert killer.kills(LINE, "after node/wipe")
    the_run().path.write_bytes(JOURNAL.read_bytes())
    killer.go_on(verb)
    assert {"resume": "done", "abort": "undone"}[verb] == the_run().outcome


@pytest.mark.parametrize("second", range(0, 42, 2))
@pytest.mark.parametrize(("first", "verb"), [(30, "resume"), (39, "abort"), (45, "resume"), (46, "abort")])
def test_an_undo_that_died_is_finished(cluster: RejoinCluster, killer: Killer, first: int, second: int, verb: str):
    assert killer.kills(LINE, first)
    if killer.kills(f"runs abort {the_run().run_id}", second):
        run = the_run()
        began_to_undo = any("undoing" == record["event"] for record in run.records)
        was_undone = "undone" == run.outcome
        resumed = 5 if was_undone else 8 if began_to_undo else 0
        killer.go_on(verb, code=resumed if verb == "resume" else 0)
        if verb == "resume" and not began_to_undo:
            assert "done" == the_run().outcome
            assert_rebuilt(cluster)
            return
    assert "undone" == the_run().outcome
    assert_as_before(cluster)


@pytest.mark.parametrize("point", range(20, 41))
def test_a_node_started_by_another_operator_is_stopped_again_or_left_as_it_is(
    cluster: RejoinCluster, killer: Killer, point: int
):
    """Between its stop and its wipe; the barrier must come after the stop that counts."""
    assert killer.kills(LINE, point)
    cluster._act(3, "/v1/node/start-raft", {})
    ended = killer.go_on("resume", code=None)
    assert ended.code in {0, 8}
    assert WELL == cluster.state_of(3)
    if 0 == ended.code and cluster.wipes:
        assert_rebuilt(cluster)


# -- the directory is lost -------------------------------------------------------------------------

BLANK = "rejoin-node 3 --blank --yes --confirm demo"
BLANK_POINTS = 84


@pytest.mark.parametrize("verb", ["resume", "abort"])
@pytest.mark.parametrize("point", range(BLANK_POINTS))
def test_a_run_of_way_b_that_died_is_finished_or_undone(cluster: RejoinCluster, killer: Killer, point: int, verb: str):
    cluster.lose(3)
    if killer.kills(BLANK, point):
        is_done = killer.end_with(verb, cluster, "is already admitted") == "done"
        assert WELL | {"fenced": not is_done} == cluster.state_of(3)
        assert (["b" * 32 if is_done else "3" * 32], []) == (cluster.incarnations[3], cluster.learners)
    assert "/v1/node/wipe" not in cluster.paths
