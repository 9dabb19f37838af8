"""What a newcomer tries: failures of one node of the local cluster, `verify` alone, and Ctrl-C at a question."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from raftctl.commands.invocation import Invocation
from raftctl.deadline import Deadline
from raftctl.local_cluster import Sandbox
from tests.raftctl.fake_cluster import REFUSED


@pytest.fixture
def running(cluster, raftctl, clock, monkeypatch, tmp_path):
    """The nodes of a local cluster whose process runs. The fake cluster answers for them."""
    nodes = {1, 2, 3}
    monkeypatch.setattr(Sandbox, "check_ports", lambda *_: None)
    monkeypatch.setattr(Sandbox, "running", lambda _, node: node in nodes)
    monkeypatch.setattr(Sandbox, "is_listening", lambda _, node: node in nodes)
    monkeypatch.setattr(Sandbox, "start", lambda _, node: nodes.add(node))
    monkeypatch.setattr(Sandbox, "stop", lambda _, node: nodes.discard(node) or True)
    Sandbox.create(tmp_path / "dev", 3, 9101)
    return nodes


@pytest.mark.parametrize("node", ["2", "--node 2", "127.0.0.1:9102"])
def test_one_node_is_stopped_and_started(raftctl, running, node):
    for verb, after in (("stop", {1, 3}), ("start", {1, 2, 3})):
        before, line = {*running}, f"dev {verb} {node} -o json"
        assert (raftctl(f"{line} --dry-run").data["changed"], running) == (True, before)
        assert (raftctl(line).data["changed"], running) == (True, after)
        assert (raftctl(line).data["changed"], running) == (False, after)


@pytest.mark.parametrize(("node", "code"), [("4", 13), ("0", 2), ("127.0.0.1", 2)])
def test_a_wrong_node_stops_nothing(raftctl, running, node, code):
    assert node in raftctl(f"dev stop {node}", code=code).err
    assert running == {1, 2, 3}


def test_a_node_that_does_not_answer_is_not_reported_as_started(cluster, raftctl, running):
    cluster.down[3] = REFUSED
    running.remove(3)
    printed = raftctl("dev start 3 --timeout 1s", code=7).err
    assert ("n3/node.log" in printed, "already running" in printed) == (True, False)


@pytest.mark.parametrize(("line", "code"), [("dev start 3", 7), ("rejoin-node 3 --driver local --yes --confirm demo", 5)])
def test_a_frozen_node_must_be_stopped_first(cluster, raftctl, running, tmp_path, line, code):
    raftctl.config.write_text(raftctl.config.read_text("utf-8") + f'sandbox = "{tmp_path}/dev"\n', "utf-8")
    cluster.down[3] = REFUSED
    error = raftctl(f"{line} --timeout 1s -o json", code=code).error
    assert "already running" in error["message"]
    assert error["hint_commands"] == [["raftctl", "dev", "stop", "3", "--dir", str(raftctl.config.with_name("dev"))]]


@pytest.mark.parametrize("line", ["dev up", "dev start 3"])
def test_the_current_context_may_be_one_of_etcd(raftctl, running, line):
    raftctl.config.write_text(raftctl.config.read_text("utf-8") + 'engine = "etcd"\n', "utf-8")
    raftctl(line)


@pytest.mark.parametrize("is_allowed", [False, True])
def test_dev_up_waits_for_an_emptied_node_only_if_it_may_come_back(cluster, raftctl, running, monkeypatch, is_allowed):
    cluster.target(3).update(state="reverted", revert_armed=is_allowed)
    waits = []
    monkeypatch.setattr(Deadline, "again", lambda *_, **__: waits.append(1))
    assert ("raftctl rejoin-node 3 -c dev" in raftctl("dev up", code=7).err) is not is_allowed
    assert bool(waits) is is_allowed


@pytest.mark.parametrize("line", ["verify", "verify -o json", "verify --at 5", "verify digest"])
def test_verify_needs_no_subcommand(raftctl, monkeypatch, line):
    called = []
    monkeypatch.setattr(Invocation, "call", lambda _self, path, *_: called.append(path))
    raftctl(line)
    assert called == ["verify digest"]


def test_ctrl_c_at_a_question_is_reported_on_a_new_line(cluster, raftctl, monkeypatch):
    def interrupt():
        raise KeyboardInterrupt

    monkeypatch.setattr("sys.stdin", SimpleNamespace(isatty=lambda: True, readline=interrupt))
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert "[y/N] \nerror: interrupted" in raftctl("purge-log --upto 40 --color never", code=130).err


def test_several_nodes_are_stopped_and_started_at_once(raftctl, running):
    raftctl("dev stop 1 4", code=13)
    assert running == {1, 2, 3}
    assert (raftctl("dev stop 1 2 1 -o name").out, running) == ("1\n2\n", {3})
    assert (raftctl("dev start 1 2 3 -o json").data["changed"], running) == (True, {1, 2, 3})
