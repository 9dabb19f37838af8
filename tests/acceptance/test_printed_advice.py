"""An operator who types only the commands that raftctl prints reaches the goal, on machines that `cluster apply` deploys."""

from __future__ import annotations

import re
import shlex
import shutil
import subprocess

import pytest

from tests.acceptance.cluster import CALM
from tests.acceptance.deployed import Deployed

pytestmark = pytest.mark.full
SURE = "--yes", "--confirm", "orders"


@pytest.fixture
def machines(tmp_path):
    cluster = Deployed(tmp_path, 3, name="orders", **CALM)
    cluster.replace_pip()
    cluster.describe()
    cluster.apply("--package", "wheels", "--backups-on", "1")
    cluster.raftctl("kv", "put", "key", "value")
    yield cluster
    cluster.end()


def follow(machines, ended, command, code=0, **placeholders):
    """Run the first printed line that has this command."""
    printed = ended.stdout + ended.stderr
    found = re.search(rf"raftctl ((?:-\S+ \S+ )*{command}\b.*)", printed)
    assert found, printed
    words = [placeholders.get(word, word) for word in shlex.split(found[1])]
    return machines.raftctl(*words, *SURE, code=code)


def lose_disks(machines, *nodes):
    for node in machines:
        node.systemctl("stop")
    for node in nodes:
        shutil.rmtree(machines[node].data)


def assert_is_whole(machines):
    assert machines[2].status()["membership"]["configs"] == [[1, 2, 3]]
    assert machines.raftctl("kv", "get", "key").stdout.strip() == "value"
    machines.raftctl("doctor")


@pytest.mark.parametrize("adviser", ["cluster apply", "usage error", "result", "doctor"])
def test_a_restore_ends_with_three_voters(machines, adviser):
    machines.raftctl("backup", "save", "last.raftbackup")
    lose_disks(machines, 1, 2, 3)
    ended = machines.raftctl("cluster", "apply", "--no-init", "--yes")
    restore = "backup", "restore", "last.raftbackup"
    if adviser == "cluster apply":
        follow(machines, ended, "backup restore", FILE="last.raftbackup")
    elif adviser == "usage error":
        follow(machines, machines.raftctl(*restore, code=2), "backup restore")
    else:
        result = machines.raftctl(*restore, "--member", machines[1].url, "--yes")
        follow(machines, result if adviser == "result" else machines.raftctl("doctor", code=10), "member add")
    assert_is_whole(machines)


@pytest.mark.parametrize("adviser", ["cluster apply", "usage error", "doctor"])
def test_a_recovery_ends_with_three_voters(machines, adviser):
    def on_survivor(*words):
        survivor = machines[2]
        return subprocess.check_output([survivor.software, *words, "--config", survivor.config], cwd=machines.directory)

    machines.raftctl("verify", "digest")  # node 2 has the key
    lose_disks(machines, 1, 3)
    (machines.directory / "n2.json").write_bytes(on_survivor("inspect", "-o", "json"))
    machines.raftctl("recover", "plan", "n2.json", "--lost", "1=fire", "--lost", "3=fire", "--to", "plan.json")
    on_survivor("new-cluster", "--plan", "plan.json", "--confirm", "orders")
    machines[2].start()
    ended = machines.raftctl("cluster", "apply", "--yes")
    if adviser == "cluster apply":
        follow(machines, ended, "recover finish", FILE="plan.json")
    elif adviser == "usage error":
        follow(machines, machines.raftctl("recover", "finish", "plan.json", code=2), "recover finish")
    else:
        follow(machines, machines.raftctl("doctor", code=10), "member add")
    assert_is_whole(machines)


def switch_off(machines, node):
    machines[node].switch_off()
    machines.until_leader(lambda status: status["replication"][str(node)]["state"] != "replicate", "the node is missed")


def test_the_rejoin_of_an_unreachable_host_ends_with_its_replacement(machines):
    switch_off(machines, 3)
    refused = machines.raftctl("rejoin-node", "3", *SURE, code=5)
    machines.add_machine(4)
    machines.raftctl("cluster", "new", "orders", f"{machines.network}4")
    machines.apply("--package", "wheels", code=10)
    follow(machines, refused, "replace-node", URL=machines[4].url)
    assert machines[2].status()["membership"]["configs"] == [[1, 2, 4]]


def test_a_reinstalled_host_gets_its_data_and_its_backups_again(machines):
    switch_off(machines, 1)
    shutil.rmtree(machines[1].directory)
    machines.add_machine(1)
    refused = machines.raftctl("rejoin-node", "1", *SURE, code=5)
    installed = follow(machines, refused, "cluster apply", DIR="wheels")
    follow(machines, installed, "rejoin-node")
    follow(machines, machines.doctor(), "cluster apply")
    assert machines[1].systemctl("show", "UnitFileState", "raft-backup.timer").strip() == "enabled"
    assert_is_whole(machines)
