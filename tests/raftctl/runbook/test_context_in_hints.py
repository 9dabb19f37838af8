"""The commands that continue a run name the context of that run, whichever context the shell has chosen."""

from __future__ import annotations

import pytest

from tests.raftctl.fake_cluster import REFUSED
from tests.raftctl.killing import the_run
from tests.raftctl.rejoin_cluster import LINE, RejoinCluster, assert_rebuilt

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("clock")]
CLUSTER = RejoinCluster
IN_DEMO = ["raftctl", "-c", "demo"]


@pytest.fixture
def run_id(cluster, raftctl, killer, monkeypatch):
    """Return a dead run of the context `demo`, in a shell that has since chosen another context."""
    assert killer.kills(LINE, "after node/stop-raft")
    killer.again()
    raftctl.config.write_text(raftctl.config.read_text() + '[contexts.other]\nendpoints = ["http://127.0.0.1:1"]\n')
    monkeypatch.setenv("RAFTCTL_CONTEXT", "other")
    return the_run().run_id


def test_an_interrupted_run_names_the_context_of_the_variable(cluster, raftctl, monkeypatch):
    def interrupt(_request):
        raise KeyboardInterrupt

    monkeypatch.setenv("RAFTCTL_CONTEXT", "demo")
    cluster.answers("/v1/node/wipe", interrupt)
    [command] = raftctl(f"{LINE} -o json", code=130).error["next_commands"]
    assert command[:3] == IN_DEMO


def test_show_names_the_context_of_the_run(raftctl, run_id):
    commands = [f"raftctl -c demo runs {verb} {run_id}" for verb in ("resume", "abort")]
    assert raftctl(f"runs show {run_id} -o json").data["next"] == commands
    assert commands[0] in raftctl(f"runs show {run_id}").out


@pytest.mark.parametrize("verb", ["resume", "abort"])
def test_a_failed_continuation_names_the_context_of_the_run(cluster, raftctl, run_id, verb):
    cluster.down.update(dict.fromkeys(cluster.nodes, REFUSED))
    [command] = raftctl(f"runs {verb} {run_id} --timeout 1s -o json", code=None).error["next_commands"]
    assert command[:3] == IN_DEMO


def test_the_second_try_of_an_exported_run_finishes_it(cluster, raftctl, run_id, monkeypatch, tmp_path):
    raftctl(f"runs export {run_id} --to {tmp_path}/run.jsonl")
    monkeypatch.setenv("RAFTCTL_STATE", str(tmp_path / "colleague"))
    command = raftctl(f"runs resume {tmp_path}/run.jsonl -o json", code=2).error["hint_commands"][0]
    assert command[:3] == IN_DEMO
    raftctl(*command[1:])
    assert_rebuilt(cluster)
