"""Does `raftctl rejoin-node` rebuild a node whose process it stops, wipes and starts itself, or
with the site's own commands?
"""

from __future__ import annotations

import json
from collections.abc import Iterator

import pytest

from raftctl.local_cluster import _began
from tests.acceptance.cluster import Cluster
from tests.acceptance.rejoining import SURE, assert_whole, files, fill, journal_says, rejoin
from tests.acceptance.service import with_commands

pytestmark = pytest.mark.full


@pytest.fixture
def commanded(cluster: Cluster) -> Iterator[Cluster]:
    with with_commands(cluster):
        yield cluster


def test_a_node_is_rebuilt_with_the_site_s_commands(commanded: Cluster):
    fill(commanded, 30)
    node = commanded.followers()[0]
    ran = commanded.raftctl("rejoin-node", str(node.node_id), *SURE)
    assert f"stop n{node.node_id} done" in ran.stderr
    assert f"start n{node.node_id} done" in ran.stderr
    assert len(list(node.data.glob("retired-*"))) == 1
    assert_whole(commanded, node)


def test_a_command_that_fails_after_the_wipe_has_it_undone(commanded: Cluster):
    fill(commanded, 30)
    node = commanded.followers()[0]
    text = commanded.config.read_text("utf-8")
    commanded.config.write_text(text.replace("service.py start ", "service.py start-late "), "utf-8")
    before = files(node)
    error = rejoin(commanded, node, code=8).error
    assert "exit status 1: not yet" in error["message"]
    assert_whole(commanded, node)
    assert [name for name in files(node) if "retired" not in name] == [name for name in before if "retired" not in name]


# -- the sandbox's own processes -------------------------------------------------------------------


@pytest.mark.parametrize("step", ["wipe", "start"])
@pytest.mark.parametrize("verb", ["resume", "abort"])
def test_a_run_of_the_local_driver_whose_raftctl_was_killed_is_gone_on_with(sandbox: Cluster, step: str, verb: str):
    """Killed somewhere in that step: its process may be started and not yet noted."""
    sandbox.raftctl("kv", "put", "k", "v")
    line = ("rejoin-node", "3", "--driver", "local", "--yes", "--confirm", "dev")
    running = sandbox.begin_raftctl(lambda: journal_says(sandbox, "step_begun", step), *line)
    running.kill()
    running.communicate(timeout=60)
    run = sandbox.last_run()
    ended = sandbox.raftctl("runs", verb, run["run"], code=None)
    if ended.code == 9:
        assert "cannot be rolled back" in ended.stderr
        sandbox.raftctl("runs", "resume", run["run"])
    run = sandbox.last_run()
    assert run["outcome"] == ("undone" if verb == "abort" and ended.code == 0 else "done")
    sandbox.raftctl("health", "--wait")
    assert sandbox.raftctl("kv", "get", "k").stdout == "v"


def forget_process(sandbox: Cluster, node: str) -> int:
    """Leave the sandbox as a program does that dies after it started a process and before it noted
    it; return its pid.
    """
    state = sandbox.directory / "home" / "dev" / "sandbox.json"
    known = json.loads(state.read_text("utf-8"))
    pid: int = known["nodes"][node]["pid"]
    known["nodes"][node] |= {"pid": 0, "began": 0}
    state.write_text(json.dumps(known), "utf-8")
    return pid


def test_an_unrecorded_process_of_a_local_cluster_ends_with_it(sandbox: Cluster):
    pid = forget_process(sandbox, "3")
    assert [1, 2, 3] == sandbox.raftctl("dev", "down", "-o", "json").data["stopped"]
    assert _began(pid) is None


def test_an_unrecorded_process_of_a_local_cluster_is_found_by_its_lock(sandbox: Cluster):
    def pids() -> list[int]:
        return [item["pid"] for item in sandbox.raftctl("dev", "status", "-o", "json").data["items"]]

    *others, pid = pids()
    forget_process(sandbox, "3")
    receipt = sandbox.raftctl("rejoin-node", "3", "--driver", "local", "--yes", "--confirm", "dev", "-o", "json").data
    *others_now, pid_now = pids()
    assert (receipt["driver"], others_now) == ("local", others)
    assert pid_now not in {None, pid}
    sandbox.raftctl("dev", "down", "--purge")
    assert not (sandbox.directory / "home" / "dev").exists()
