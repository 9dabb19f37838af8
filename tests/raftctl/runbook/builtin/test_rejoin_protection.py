"""A rejoin wipes only behind a barrier that still protects the node, whatever happens after the barrier."""

from __future__ import annotations

import pytest

from tests.raftctl.rejoin_cluster import LINE, RejoinCluster, assert_rebuilt

CLUSTER = RejoinCluster


def new_term(cluster):
    """The same node leads a later term, and someone else has permitted the revert in that term."""
    cluster.elect(1, 3)
    cluster.target(3)["revert_armed"] = True


def started(cluster):
    cluster.nodes[3]["state"] = "follower"
    cluster._catching_up.add(3)


def started_and_stopped(cluster):
    cluster.nodes[3]["engine_starts"] += 1


def permission_ended(cluster):
    cluster.target(3)["revert_armed"] = False


@pytest.mark.slow
@pytest.mark.parametrize("event", [new_term, started, started_and_stopped, permission_ended])
def test_the_barrier_is_written_again_before_the_wipe(cluster, raftctl, event):
    def after_the_permission(request):
        if request.url.path == "/v1/status" and cluster.levers()[-1:] == ["/v1/trigger/allow-next-revert"]:
            cluster.hooks.remove(after_the_permission)
            event(cluster)

    cluster.hooks.append(after_the_permission)
    raftctl(LINE)
    levers = cluster.levers()
    assert levers[1 : levers.index("/v1/node/wipe")].count("/v1/barrier") == 2
    assert_rebuilt(cluster)


def test_no_barrier_is_written_if_a_driver_wrongly_reports_a_stop(cluster, raftctl, clock, monkeypatch):
    monkeypatch.setattr("raftctl.runbook.drivers.http_local.HttpDriver._stop", lambda _driver: None)
    assert raftctl(f"{LINE} -o json", code=None).error["step"] == "stop"
    assert not {"/v1/barrier", "/v1/node/wipe"} & {*cluster.levers()[1:]}
