"""A rejoin is brief on a terminal, and complete everywhere else."""

from __future__ import annotations

import pytest

from tests.raftctl.fake_cluster import DIGEST, problem
from tests.raftctl.rejoin_cluster import RejoinCluster
from tests.screens import assert_fits, left_on_screen

CLUSTER = RejoinCluster
pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("node", "is_lost"), [(1, False), (3, False), (3, True)])
def test_a_whole_rejoin_fits_with_its_plan(cluster, screen, node, is_lost):
    if is_lost:
        cluster.lose(node)
    code, shown = screen(f"rejoin-node {node}", "demo\n")
    assert code == 0, shown
    assert "] Compare the data" in shown
    assert DIGEST[:16] not in shown
    assert_fits(left_on_screen(shown.replace("to continue: ", "to continue: demo\n")) + "the next prompt")


def test_a_repeated_request_leaves_no_line_behind(cluster, screen, raftctl):
    cluster.answers("/v1/barrier", problem(421, "not_leader"))
    code, shown = screen("rejoin-node 3", "demo\n")
    assert (code, "trying again" in left_on_screen(shown)) == (0, False)
    [run] = raftctl("runs list -o name").out.split()
    assert "trying again" in raftctl(f"runs show {run} -o json").out


@pytest.mark.parametrize("option", ["-o wide", "-v", "-q"])
def test_a_terminal_shows_the_whole_receipt_on_request(cluster, screen, option):
    shown = screen(f"rejoin-node 3 {option}", "demo\n")[1]
    assert all(text in shown for text in (DIGEST, "barrier:", "receipt:", "SHA-256:"))


def test_a_pipe_gets_every_step_and_the_whole_receipt(cluster, raftctl):
    done = raftctl("rejoin-node 3 --yes --confirm demo")
    assert (len(done.out.splitlines()), done.err.count("\n["), "\r" in done.err) == (9, 8, False)


def test_the_step_that_fails_stays_on_the_screen(cluster, screen):
    cluster.answers("/v1/node/start-raft", problem(500, "start_failed"))
    assert "[5/8] Start node 3\nrolling back" in left_on_screen(screen("rejoin-node 3", "demo\n")[1])
