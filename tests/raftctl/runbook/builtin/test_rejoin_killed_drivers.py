"""raftctl dies at every point of a rejoin whose node it stops, wipes and starts as a process: by
commands, or by a person.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import product

import pytest

from raftctl.errors import CtlError
from raftctl.output.render import Output
from raftctl.runbook.drivers.command import CommandDriver
from tests.raftctl.killing import Killer
from tests.raftctl.rejoin_cluster import (
    LINE,
    POINTS,
    CommandError,
    RejoinCluster,
    assert_as_before,
    assert_ended,
    assert_rebuilt,
)

pytestmark = pytest.mark.slow

CLUSTER = RejoinCluster
RESTORE = 'restore = "restore {retired}"'
NODE = """
[contexts.demo.nodes.3]
driver = "command"
stop = "stop"
wipe = "wipe {{recover_until}} {{expect_boot}}"
start = "start"
{restore}
"""


@pytest.fixture
def commands(cluster: RejoinCluster, killer: Killer, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The site's commands act on the mocked cluster; return which ran."""
    ran: list[str] = []

    def run(driver: CommandDriver, verb: str, more: Mapping[str, object] | None = None) -> str:
        def act() -> str:
            ran.append(verb)
            return cluster.command(verb, 3, more or {})

        try:
            return killer.around(verb, act)
        except CommandError as error:
            raise CtlError("command_failed", f"{verb} failed: {error}") from error

    monkeypatch.setattr(CommandDriver, "_run", run)
    return ran


def configure(raftctl, restore: str = RESTORE) -> None:
    raftctl.config.write_text(raftctl.config.read_text("utf-8") + NODE.format(restore=restore), "utf-8")


def test_the_points_cover_a_whole_run_by_commands(cluster, raftctl, killer, commands):
    configure(raftctl)
    killer.kills(LINE, None)
    assert ["stop", "wipe", "start"] == commands
    assert 50 < killer.count < POINTS


@pytest.mark.parametrize(
    ("point", "verb", "restore"),
    [*product(range(POINTS), ["resume", "abort"], [RESTORE]), *product(range(27, 83, 2), ["abort"], [""])],
)
def test_a_run_by_commands_that_died_is_finished_or_undone(cluster, raftctl, killer, commands, point, verb, restore):
    configure(raftctl, restore)
    if killer.kills(LINE, point):
        assert_ended(cluster, killer.end_with(verb, cluster, ""))


def test_a_wipe_command_that_fails_is_undone_without_it(cluster: RejoinCluster, raftctl, killer, commands, monkeypatch):
    configure(raftctl)

    def fails(_node: int, _values: Mapping[str, object]) -> str:
        raise CommandError("permission denied")

    monkeypatch.setattr(cluster, "_wipe_process", fails)
    error = raftctl("rejoin-node 3 --yes --confirm demo -o json", code=8).error
    assert "permission denied" in error["message"]
    assert_as_before(cluster)


def test_a_rollback_does_not_need_the_engine_of_a_node_that_could_not_start(cluster, raftctl, commands, monkeypatch):
    configure(raftctl)
    cluster._stop_raft(3, {})
    cluster.nodes[3]["alarms"] = [{"code": "cannot_start", "node": 3}]

    def fails(_node: int, _values: Mapping[str, object]) -> str:
        raise CommandError("permission denied")

    monkeypatch.setattr(cluster, "_wipe_process", fails)
    monkeypatch.setattr(cluster, "_start_raft", lambda _node, _body: None)
    monkeypatch.setattr("raftctl.runbook.drivers.command.SEEN_S", 0)
    raftctl("rejoin-node 3 --yes --confirm demo", code=8)
    assert 3 not in cluster.down


def test_a_wipe_command_that_prints_nothing_is_gone_on_with(cluster: RejoinCluster, raftctl, killer, commands, monkeypatch):
    configure(raftctl)
    wipe = cluster._wipe_process
    monkeypatch.setattr(cluster, "_wipe_process", lambda node, values: wipe(node, values)[:0])
    receipt = raftctl("rejoin-node 3 --yes --confirm demo -o json").data
    assert [*cluster.retired[3]] == [receipt["retired_to"]]
    assert_rebuilt(cluster)


# -- a person --------------------------------------------------------------------------------------


@pytest.fixture
def person(cluster: RejoinCluster, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """An operator who does at once what they are asked; return what that was."""
    asked: list[str] = []

    def act(_output: Output, advice: object) -> None:
        text = str(advice)
        if not text.startswith("please "):
            return
        asked.append(text.split(";", maxsplit=1)[0])
        words = text.removeprefix("please ")
        if words.startswith("stop"):
            cluster.command("stop", 3, {})
        elif words.startswith("wipe"):
            boot = int(text.split("--expect-boot ")[1].split(" ", maxsplit=1)[0])
            until = text.split("--recover-until ")[1].split(" ", maxsplit=1)[0]
            cluster.command("wipe", 3, {"recover_until": until, "expect_boot": boot})
            cluster.command("start", 3, {})
        elif words.startswith("give"):
            cluster.command("restore", 3, {"retired": next(iter(cluster.retired[3]))})
            cluster.command("start", 3, {})
        else:
            cluster.command("start", 3, {})

    monkeypatch.setattr(Output, "say", act)
    return asked


MANUAL = "rejoin-node 3 --driver manual --yes --confirm demo"


def test_a_person_rebuilds_a_node(cluster: RejoinCluster, raftctl, killer, person):
    raftctl(MANUAL)
    assert ["please stop the process of node 3", "please wipe node 3"] == [text.split(",")[0] for text in person]
    assert_rebuilt(cluster)


@pytest.mark.parametrize("verb", ["resume", "abort"])
@pytest.mark.parametrize("point", range(0, POINTS, 3))
def test_a_run_by_a_person_that_died_is_finished_or_undone(cluster, killer, person, point: int, verb: str):
    if killer.kills(MANUAL, point):
        assert_ended(cluster, killer.end_with(verb, cluster, ""))
