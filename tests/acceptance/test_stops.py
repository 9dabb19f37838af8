"""Does the check of the failure points tell a safe stop from one that ends the quorum?"""

from __future__ import annotations

import pytest

from tests.acceptance.stops import Stops, Voters


def stop(configs, up, nodes):
    stops = Stops(lambda _node: Voters(configs, dict.fromkeys(up, "first run")))
    for node in nodes:
        stops.judge(node)
    stops.check()


@pytest.mark.parametrize(("up", "nodes"), [([1, 2, 3], [1]), ([1, 2, 3], [1, 1]), ([2], [1])])
def test_a_spare_or_stopped_node_may_be_stopped(up, nodes):
    stop([[1, 2, 3]], up, nodes)


@pytest.mark.parametrize(
    ("configs", "up", "nodes"),
    [
        pytest.param([[1, 2, 3]], [1, 2], [1], id="another is down"),
        pytest.param([[1, 2, 3]], [1, 2, 3], [2, 1], id="another is shutting down"),
        pytest.param([[1, 2, 3, 4]], [1, 2, 3], [1], id="half is left"),
        pytest.param([[1, 2, 3], [1, 2, 4]], [1, 2, 3], [1], id="joint configuration"),
    ],
)
def test_a_needed_node_may_not_be_stopped(configs, up, nodes):
    with pytest.raises(AssertionError, match="needed node 1"):
        stop(configs, up, nodes)


def test_a_stop_that_cannot_be_judged_fails():
    stops = Stops({}.__getitem__)
    stops.judge(1)
    with pytest.raises(AssertionError, match="KeyError"):
        stops.check()
