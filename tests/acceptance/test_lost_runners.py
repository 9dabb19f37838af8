"""Every built-in runbook loses its machine after each of its steps, and is run again on another."""

from __future__ import annotations

import json
import subprocess
from functools import partial

import pytest

from tests.acceptance import forked, lost_runner
from tests.acceptance.cluster import Load, missing, wait_until
from tests.acceptance.etcd_cluster import EtcdCluster, environment, needs_etcd
from tests.acceptance.lived_in import LivedIn

pytestmark = pytest.mark.full


def lose_after(steps: str, line: str, env: dict[str, str], after=lambda _step: None) -> None:
    """Run the same command once for each step. A refusal may be that of an election."""
    for step in steps.split():

        def is_lost(step=step) -> bool:
            done = forked.run(line.split(), env, partial(lost_runner.lose_after, step))
            assert done.returncode in {lost_runner.LOST, 5}, (step, done.returncode, done.stderr)
            return done.returncode == lost_runner.LOST

        wait_until(is_lost, f"{line} gets to {step}")
        after(step)


def finish(cluster: LivedIn, steps: str, line: str, after=lambda _step: None) -> None:
    line += f" --yes --confirm {cluster.name}"
    lose_after(steps, line, cluster.environment(), after)
    assert cluster.raftctl("status", "-o", "json").data["run"]["running"] is False
    cluster.raftctl(*line.split())
    cluster.settled()
    assert cluster.raftctl("status", "-o", "json").data["run"] is None
    cluster.raftctl("health", "--wait")


def test_our_engine(lived_in: LivedIn):
    def see_the_advice(step: str) -> None:
        if step == "wipe":
            found = lived_in.raftctl("doctor", "-o", "json", code=10).data["findings"]
            assert [one["fix"] for one in found if one["severity"] == "bad"] == ["raftctl rejoin-node 3"]

    with Load(lived_in, "lost/", writers=1) as load:
        finish(lived_in, "preflight stop protect wipe start catch-up prove disarm", "rejoin-node 3", see_the_advice)
        finish(lived_in, "preflight mute hand-over", "drain 2")
        finish(lived_in, "restart-1 restart-2 restart-3", "rolling-restart")
        lived_in.lose(2)
        lived_in.leader()  # the restart may have made node 2 the leader
        lived_in.start_empty(2)
        finish(lived_in, "preflight allow admit replace prove disarm", "rejoin-node 2 --blank")
        (new,) = lived_in.start_empty(5)
        del lived_in.nodes[5]
        lose_after(
            "preflight add catch-up hand-over replace prove",
            line := f"replace-node 1 --with {new.url} --yes --confirm {lived_in.name}",
            lived_in.environment(),
        )
        lived_in.raftctl(*line.split())
    lived_in.nodes[5] = new
    lived_in.retire(1)
    lived_in.settled()
    assert [missing(load, node) for node in lived_in] == [[], [], []]
    assert lived_in.raftctl("status", "-o", "json").data["voters"] == 3


@needs_etcd
def test_etcd(tmp_path):
    with EtcdCluster(tmp_path, 4) as cluster:
        cluster.form_without_the_last()
        cluster.add_driver()

        def start_when_added(step: str) -> None:
            if step == "add":
                cluster.start(4, state="existing")

        def stop_a_member(step: str) -> None:
            """As if the machine was lost between the stop and the start."""
            if step == "restart-2":
                subprocess.run(["sh", tmp_path / "member.sh", "stop", "m2"], check=True)

        for steps, line, after in [
            ("preflight stop remove wipe add start catch-up prove", "rejoin-node m2", bool),
            ("restart-1 restart-3 restart-2", "rolling-restart", stop_a_member),
            ("add start catch-up remove prove", f"replace-node 3 --with m4={cluster.peers[4]}", start_when_added),
        ]:
            lose_after(steps, f"{line} --yes --confirm cp", environment(tmp_path), after)
            assert cluster.data("status")["run"]["running"] is False
            cluster.done(*line.split(), "--yes", "--confirm", "cp")
            status = cluster.data("status")
            assert (status["run"], status["voters"], status["failure_tolerance"]) == (None, 3, 1), json.dumps(status)
        assert [node["name"] for node in status["nodes"] if node["role"] == "voter"] == ["m1", "m2", "m4"]
