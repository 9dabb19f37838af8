"""Real nodes of a replicated class without a common state, and the commands that `doctor` prints for them."""

from __future__ import annotations

import shlex

import pytest

from raft_engine import Refused
from raft_engine.sync import connect
from raftctl.errors import ExitCode
from tests.acceptance.cluster import Cluster, wait_until
from tests.service.ledger import Ledger

pytestmark = pytest.mark.full


def commands_to_keep(doctor: str, node: int) -> list[list[str]]:
    """Return the arguments of the printed commands, from the choice of a node to the comparison."""
    advice = doctor.partition(f"to keep the data of node {node}:")[2].partition("verify digest")
    return [shlex.split(line.partition("raftctl ")[2]) for line in "".join(advice[:2]).splitlines() if "raftctl " in line]


def start(cluster: Cluster) -> None:
    for node in cluster:
        node.launch("--state-machine", "tests.service.ledger:Ledger")
    for node in cluster:
        node.until_up()


def until_split(cluster: Cluster) -> None:
    cluster.settled()
    cluster.raftctl("verify", "digest", code=ExitCode.MISMATCH)
    for node in cluster:
        node.wait(lambda status: "rejoin-node" in str(status["alarms"]), "the split is found")


@pytest.mark.parametrize(
    ("voters", "keeps_leader", "past"), [(3, True, ""), (3, False, "restarted"), (3, False, "killed"), (5, False, "purged")]
)
def test_the_advice_of_doctor_gives_all_nodes_the_chosen_state(make_cluster, voters, keeps_leader, past):
    cluster = make_cluster(voters)
    start(cluster)
    cluster.init(cluster.members)
    ledger = connect(Ledger, [node.url for node in cluster], timeout_s=60)
    if past == "purged":
        ledger.overwrite("earlier")
        cluster.settled()
        cluster.raftctl("purge-log", "--upto", "snapshot", "--snapshot", "--all", "--yes", "--confirm", "demo")
    ledger.sign()
    until_split(cluster)
    if past == "restarted":
        cluster.raftctl("rolling-restart", "--yes", "--confirm", "demo")
        until_split(cluster)
    if past == "killed":
        for node in cluster:
            wait_until((node.data / "sm" / "damaged").exists, "the note is stored")
            node.kill()
        start(cluster)
        assert all("state_differs" in str(node.status()["alarms"]) for node in cluster)
        until_split(cluster)
    with pytest.raises(Refused):
        connect(Ledger, [node.url for node in cluster], timeout_s=2).signed()

    kept = cluster.leader() if keeps_leader else cluster.followers()[-1]
    doctor = cluster.raftctl("doctor", code=None).stdout
    *repair, verify = commands_to_keep(doctor, kept.node_id)
    for arguments in repair:
        cluster.raftctl(*arguments, "--yes", "--confirm", "demo")
    cluster.raftctl(*verify)

    for node in cluster:
        node.wait(lambda status: not status["alarms"], "the split has ended")
        assert connect(Ledger, node.url, timeout_s=60).signed().startswith(f"{kept.process.pid}/")
