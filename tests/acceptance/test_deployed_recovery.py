"""Recoveries and restores, followed literally on machines of `cluster apply`, of which several wait to join the new cluster."""

from __future__ import annotations

import re
import shutil
import signal
from functools import partial

import pytest

from tests.acceptance import forked
from tests.acceptance.cluster import CALM
from tests.acceptance.deployed import Deployed
from tests.acceptance.faulty_raftctl import plant
from tests.acceptance.pages import Reader, sections
from tests.kv.database_files import flip

pytestmark = pytest.mark.full


@pytest.fixture
def machines(tmp_path):
    cluster = Deployed(tmp_path, 3, name="orders", **CALM)
    cluster.replace_pip()
    cluster.describe()
    cluster.apply("--package", "wheels", "--backups-on", "3", "--repairs-on", "1")
    cluster.raftctl("kv", "put", "key", "value")
    yield cluster
    cluster.end()


def reader(machines, name, heading):
    page = Reader(machines, sections(name)[heading])
    page.words = {"10.0.0.": machines.network, "https://n": f"https://{machines.network}"}
    return page


def on(machines, node):
    """Return the words that turn a command for node 1 into one for `node`."""
    paths = {"/var/tmp": machines[node].directory, "/var/lib/raft": machines[node].data}
    return {f"ssh {machines.network}1 ": f"ssh {machines.network}{node} ", "> n1.": f"> n{node}.", **paths}


def stop_all(machines):
    for node in machines:
        node.systemctl("stop")


def create_cluster(machines, page, plan, survivors, code=0):
    """Type `new-cluster` for each survivor, beginning with the one that the plan names, and start them."""
    first = int(re.search(r"^ *(\d+) .*continue with this log", plan, re.MULTILINE)[1])
    page.next(on(machines, first), code)
    for node in survivors - {first}:
        page.again(on(machines, node))
    for node in survivors:
        machines[node].start()


def assert_apply_keeps_all(machines, page=None):
    """Run `cluster apply` as the page says, and again, because a run acts on what an earlier one has recorded."""
    if page is not None:
        page.inline("cluster apply")
    assert machines.apply().data["applied"] == [1, 2, 3]
    assert not re.search("# (removed|decommissioned)", (machines.directory / "certs/tokens").read_text())
    assert "was removed" not in machines.raftctl("doctor", code=None).stdout
    assert machines[3].systemctl("show", "UnitFileState", "raft-backup.timer")
    assert machines[1].systemctl("show", "UnitFileState", "raft-doctor-fix@orders.timer")


def assert_whole(machines):
    machines.healthy()
    assert machines[1].status()["membership"]["configs"] == [[1, 2, 3]]
    assert [node.read("key") for node in machines] == [b"value"] * 3


@pytest.mark.parametrize("was_apply_killed", [False, True])
def test_a_majority_is_gone_and_two_nodes_survive(machines, was_apply_killed):
    machines.raftctl("member", "demote", "3", "--yes", "--confirm", "orders")
    if was_apply_killed:  # its journal names the members of the old cluster
        here = machines.directory
        machines.raftctl("token", "create", "read", "viewer")
        fault = partial(plant, here, here / "places", "install/$install", "killed after", machines[1].data / "lock")
        assert forked.run(["cluster", "apply", "--yes"], machines.environment(), fault).returncode == -signal.SIGKILL
    stop_all(machines)
    shutil.rmtree(machines[2].data)

    page = reader(machines, "disaster.md", "A majority is gone")
    page.next()
    page.again(on(machines, 3))
    plan = page.next({'--lost 3="disk shredded"': "n3.json"}).stdout
    create_cluster(machines, page, plan, {1, 3})
    assert_apply_keeps_all(machines, page)
    page.next({f" --add {machines[3].url}": ""})
    assert_whole(machines)


def test_every_copy_is_damaged(machines):
    machines.raftctl("kv", "put", "hit", "damaged everywhere")
    machines.raftctl("purge-log", "--upto", "snapshot", "--snapshot", "--all", "--yes")
    stop_all(machines)
    for node in machines:
        (database,) = node.data.glob("sm/*.db")
        for found in re.finditer(b"damaged everywhere", database.read_bytes()):
            flip(database, found.start())
    page = reader(machines, "disaster.md", "Every copy is damaged")
    for code in (14, 14, 0):
        page.next(on(machines, 1), code)
        page.again(on(machines, 2), code)
        page.again(on(machines, 3), code)
    create_cluster(machines, page, page.next().stdout, {1, 2, 3}, code=14)
    assert_apply_keeps_all(machines)
    page.next()
    page.next()
    assert_whole(machines)


def test_everything_is_gone(machines):
    machines.raftctl("backup", "save", "orders.raftbackup")
    stop_all(machines)
    for node in machines:
        shutil.rmtree(node.data)
    page = reader(machines, "backups.md", "Restore a cluster")
    page.inline("cluster apply")
    page.next()
    assert_apply_keeps_all(machines)
    assert_whole(machines)


def test_a_backup_is_restored_on_the_machines(machines):
    machines.raftctl("backup", "save", "orders.raftbackup")
    stop_all(machines)
    page = reader(machines, "backups.md", "Restore on the machines")
    page.inline("new-cluster .*--from")
    machines[1].start()
    advice = []
    for node in (2, 3):
        words = {f"{machines.network}2": f"{machines.network}{node}", "CLUSTER_ID": machines[1].status()["cluster_id"]}
        said = page.inline("new-cluster .*--join", words)
        advice += re.findall(r"raftctl member add [^;]*", said.stdout + said.stderr)
        machines[node].start()
    assert_apply_keeps_all(machines)
    for command in advice:
        page.type(command)
    assert_whole(machines)
