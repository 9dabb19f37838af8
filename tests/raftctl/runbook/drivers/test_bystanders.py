"""A stop that hits another node is undone."""

from __future__ import annotations

import pytest

from raftctl.errors import CtlError
from raftctl.runbook.drivers import command
from tests.raftctl.maintenance_cluster import OperationsCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("clock")]
CLUSTER = OperationsCluster


@pytest.mark.parametrize(
    ("tables", "calls"),
    [
        ({2: ("stop 3", "start 3")}, ["stop 3", "start 3"]),
        ({2: ("stop 3 fails", "start 3")}, ["stop 3", "start 3"]),
        ({2: ("stop 3", "start 2"), 3: ("stop 3", "start 3")}, ["stop 3", "start 3"]),
        ({2: ("stop 3", "start 3"), 3: ("stop 2", "start 2")}, ["stop 3", "start 2", "start 3"]),
    ],
    ids=["wrong table", "fails after it acts", "one wrong line", "swapped tables"],
)
def test_the_node_that_a_wrong_command_stops_is_started_again(raftctl, cluster, monkeypatch, tables, calls):
    seen = []

    def run_words(words, *_rest, **_options):
        _program, verb, node, *fails = words
        seen.append(f"{verb} {node}")
        getattr(cluster, f"_{verb}_raft")(int(node), {})
        if fails:
            raise CtlError("command_failed", "the connection was lost")
        return ""

    monkeypatch.setattr(command, "run_words", run_words)
    with raftctl.config.open("a") as config:
        for node, (stop, start) in tables.items():
            config.write(f'[contexts.demo.nodes.{node}]\ndriver = "command"\nstop = "true {stop}"\nstart = "true {start}"\n')
    assert "node 3 fell silent" in raftctl("rolling-restart --only 2 --yes -o json", code=8).error["message"]
    assert (seen, cluster.all_run()) == (calls, True)
