"""Ordinary mistakes with `cluster apply`, on real nodes. Correcting the input and repeating the command must heal each."""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
from functools import partial

import pytest

from raftctl.runbook.apply.restart import Restart
from tests.acceptance import forked
from tests.acceptance.cluster import CALM
from tests.acceptance.deployed import Deployed, write_wheels
from tests.acceptance.faulty_raftctl import plant

pytestmark = pytest.mark.full

YES = ("--yes", "--confirm", "orders")
APPLY = ("cluster", "apply", "--package", "wheels", *YES)
IMPATIENT = ("--timeout", "8s")
"""For a command that waits in vain."""


@pytest.fixture
def machines(tmp_path):
    cluster = Deployed(tmp_path, 3, name="orders", **CALM)
    cluster.replace_pip()
    write_package(cluster, ": the first version")
    cluster.describe()
    for node in cluster:  # as for a host name, so that a wrong [listen] does not change the node's addresses
        with settings_file(cluster, node.node_id).open("a") as file:
            file.write(f"\n[advertise]\nraft = '{node.directory.name}:7101'\nmanagement = '{node.url}'\n")
    yield cluster
    cluster.end()


def write_package(machines, first):
    """Write wheels that pass the installer's checks at once, so that only a node's start can show a mistake."""
    write_wheels(machines.directory / "wheels", first=f"case $1 in --version | check-config) exit; esac; {first}")


def settings_file(machines, node):
    return machines.directory / f"orders-{node}/node.toml"


def listen_on(machines, nodes, old, new):
    for node in nodes:
        file = settings_file(machines, node)
        file.write_text(file.read_text().replace(f':{old}"', f':{new}"'))


# -- the columns: each prepares the machines, and names the operator's commands ---------------------


class FirstInstallation:
    commands = (APPLY,)
    victim = 3
    kill_after = "install/$install"

    def __init__(self, machines):
        self.machines = machines

    def assert_whole(self):
        machines = self.machines
        result = machines.apply("--package", "wheels").data
        assert (result["changed"], result["applied"], result["inactive"]) == (False, [1, 2, 3], {})
        assert machines[1].status()["membership"]["configs"] == [[1, 2, 3]]


class Upgrade(FirstInstallation):
    kill_after = "restart/$stop"

    def __init__(self, machines):
        super().__init__(machines)
        machines.apply("--package", "wheels")
        machines.raftctl("kv", "put", "key", "value")
        write_package(machines, ": the next version")

    def assert_whole(self):
        super().assert_whole()
        assert [node.read("key") for node in self.machines] == [b"value"] * 3


class AfterRecovery(Upgrade):
    """Node 2 has lost its disk. Of the survivors, one is the only voter, and the victim waits to join."""

    kill_after = "restart/$install"

    def __init__(self, machines):
        def engine(node, *words):
            return subprocess.check_output([node.software, *words, "--config", node.config], cwd=machines.directory)

        super().__init__(machines)
        machines.raftctl("member", "demote", "3", *YES)
        for node in machines:
            node.systemctl("stop")
        shutil.rmtree(machines[2].data)
        survivors = machines[1], machines[3]
        for node in survivors:
            (machines.directory / f"n{node.node_id}.json").write_bytes(engine(node, "inspect", "-o", "json"))
        machines.raftctl("recover", "plan", "n1.json", "n3.json", "--lost", "2=shredded", "--to", "plan.json")
        for node in survivors:
            engine(node, "new-cluster", "--plan", "plan.json", "--confirm", "orders")
            node.start()
        (self.victim,) = (node.node_id for node in survivors if not node.status()["membership"]["configs"])
        machines.raftctl("kv", "put", "key", "value")
        finish = ("recover", "finish", "plan.json", "--add", machines[2].url, *YES)
        self.commands = ((*APPLY, "--override", "writes-go-on"), finish)


# -- the rows: each makes its mistake, lets the commands fail, and corrects the input ---------------


def fail(machines, stage):
    assert any(machines.raftctl(*words, *IMPATIENT, code=None).code for words in stage.commands)


def wrong_package(machines, stage):
    write_package(machines, '[ "$1" != serve ] || { echo no module; exit 1; }')
    fail(machines, stage)
    write_package(machines, ": corrected")


def wrong_port(machines, stage, port=7101):
    listen_on(machines, [stage.victim], port, port + 1)
    fail(machines, stage)
    listen_on(machines, [stage.victim], port + 1, port)


def wrong_ports_while_stopped(machines, stage):
    """Stopped services get their settings all at once, so no rollback protects the quorum."""
    for node in machines:
        node.systemctl("stop")
    listen_on(machines, [1, 2, 3], 7101, 7102)
    assert "Up to date: nodes" not in machines.raftctl(*stage.commands[0], *IMPATIENT, code=None).stdout
    listen_on(machines, [1, 2, 3], 7102, 7101)


def unstartable_node(machines, stage):
    (fault := machines[stage.victim].directory / "unstartable").touch()
    fail(machines, stage)
    fault.unlink()


def killed_command(machines, stage):
    here = machines.directory
    fault = partial(plant, here, here / "places", stage.kill_after, "killed after", machines[1].data / "lock")
    assert forked.run(stage.commands[0], machines.environment(), fault).returncode == -signal.SIGKILL


# -- the table -------------------------------------------------------------------------------------

REPEAT = None
"""Repeating the commands is enough."""
STOP = r"ssh \S+ 'sudo systemctl stop raft-engine'"
"""The repeated command first advises this step, as no leader shows that a restart is safe."""

COLUMNS = (FirstInstallation, Upgrade, AfterRecovery)
# fmt: off
TABLE = {
    #                                                                first   upgrade recovery
    "a wrong package":              (wrong_package,                  REPEAT, REPEAT, REPEAT),
    "a wrong Raft port":            (wrong_port,                     REPEAT, REPEAT, REPEAT),
    "a wrong management port":      (partial(wrong_port, port=9101), REPEAT, REPEAT, REPEAT),
    "wrong ports on stopped nodes": (wrong_ports_while_stopped,      REPEAT, STOP,   REPEAT),
    "a node that cannot start":     (unstartable_node,               REPEAT, REPEAT, REPEAT),
    "a killed command":             (killed_command,                 REPEAT, REPEAT, REPEAT),
}
# fmt: on
SLOW = {("a wrong management port", FirstInstallation)}
"""The cells that every change runs."""


def cells():
    for name, (mistake, *remedies) in TABLE.items():
        for column, remedy in zip(COLUMNS, remedies, strict=True):
            marks = [pytest.mark.slow] if (name, column) in SLOW else []
            yield pytest.param(mistake, column, remedy, id=f"{name}-{column.__name__}", marks=marks)


def take_advised_step(machines, words, pattern):
    refused = machines.raftctl(*words, *IMPATIENT, code=None)
    advised = re.findall(pattern, refused.stdout + refused.stderr)
    assert (bool(refused.code), bool(advised)) == (True, True), refused.transcript()
    for line in advised:
        subprocess.run(["sh", "-c", line], env=machines.environment(), check=True)


@pytest.mark.parametrize(("mistake", "column", "remedy"), [*cells()])
def test_a_corrected_mistake_heals(machines, mistake, column, remedy):
    stage = column(machines)
    mistake(machines, stage)
    if remedy is not REPEAT:
        take_advised_step(machines, stage.commands[0], remedy)
    for words in stage.commands:
        machines.raftctl(*words)
    stage.assert_whole()


# -- new addresses ---------------------------------------------------------------------------------


def test_no_node_is_stopped_for_an_address_that_its_machine_lacks(machines):
    machines.apply("--package", "wheels")
    file, process = settings_file(machines, 3), machines[3].systemctl("show", "InvocationID")
    file.write_text(file.read_text().replace(f'"{machines[3].directory.name}:7101"', '"192.0.2.1:7101"'))
    assert "cannot listen on 192.0.2.1:7101" in machines.apply(*IMPATIENT, code=8).error["message"]
    assert machines[3].systemctl("show", "InvocationID") == process


def test_the_advice_after_a_rollback_moves_a_node_to_another_port(machines):
    machines.apply("--package", "wheels")
    file = settings_file(machines, 3)
    file.write_text(file.read_text().replace(":7101", ":7102"))
    commands = machines.apply(*IMPATIENT, code=8).error["hint_commands"]
    stop, apply, set_address = commands[-3:]
    subprocess.run(stop, env=machines.environment(), check=True)
    machines.raftctl(*apply[1:], *YES, *IMPATIENT, code=10)
    machines.raftctl(*set_address[1:], *YES)
    machines.raftctl("health", "--wait")
    FirstInstallation(machines).assert_whole()


# -- a mistake whose rollback is killed ------------------------------------------------------------


def die_before_the_rollback():
    Restart._undo = lambda *_: os.kill(os.getpid(), signal.SIGKILL)


def kill_rollback(machines, port):
    """Leave node 3 running with a wrong port, which its file in the directory has too."""
    machines.apply("--package", "wheels")
    listen_on(machines, [3], port, port + 1)
    killed = forked.run([*APPLY, *IMPATIENT], machines.environment(), die_before_the_rollback, cwd=machines.directory)
    assert killed.returncode == -signal.SIGKILL, killed.stderr


def test_corrected_files_reach_the_node_of_a_killed_rollback_first(machines):
    kill_rollback(machines, 7101)
    listen_on(machines, [3], 7102, 7101)
    for node in machines:
        with settings_file(machines, node.node_id).open("a") as file:
            file.write("[storage]\nsnapshots_to_keep = 2\n")
    first, *others = machines.apply().data["restarted"]
    assert (first, sorted(others)) == (3, [1, 2])
    FirstInstallation(machines).assert_whole()


def test_a_colleagues_new_token_finishes_a_killed_rollback(machines):
    kill_rollback(machines, 7101)
    shutil.rmtree(machines.directory / "home/state")
    assert machines.apply(code=None).error["code"] == "locked"
    machines.raftctl("token", "create", "read", "viewer")
    assert machines.apply("--override", "no-lock", *IMPATIENT, code=8).error["code"] == "undone"
    machines.raftctl("health", "--wait")
    machines.raftctl("status", "-e", machines[3].url, "--cacert", "certs/ca.crt", "--token-file", "viewer.token")
    assert ":7102" not in machines[3].config.read_text()


def test_a_voter_that_only_the_leader_reaches_is_stopped_only_by_the_operator(machines):
    kill_rollback(machines, 9101)
    listen_on(machines, [3], 9102, 9101)
    take_advised_step(machines, APPLY, STOP)
    machines.raftctl(*APPLY)
    FirstInstallation(machines).assert_whole()


# -- what counts as up to date ---------------------------------------------------------------------


def test_only_a_follower_in_this_cluster_is_up_to_date(machines):
    def cause():
        result = machines.apply(*IMPATIENT, code=10).data
        assert result["applied"] == [1, 2]
        return result["left"]["3"]

    machines.apply("--package", "wheels")
    machines[3].systemctl("stop")
    listen_on(machines, [3], 7101, 7102)
    assert "leader" in cause()
    machines[3].systemctl("stop")
    shutil.rmtree(machines[3].data)
    machines[3].start()
    own = {"raft": f"{machines[3].directory.name}:7101", "management": machines[3].url}
    assert machines[3].post("/v1/init", {"members": {"3": own}}, wait="30s").is_success
    assert "another cluster" in cause()


def test_credentials_reach_nodes_without_a_leader(machines):
    machines.apply("--package", "wheels")
    for node in machines:
        node.systemctl("stop")
    listen_on(machines, [1, 2, 3], 7101, 7102)
    machines.raftctl("token", "create", "read", "viewer")
    result = machines.apply(*IMPATIENT).data
    assert (result["applied"], sorted(result["inactive"])) == ([1, 2, 3], ["1", "2", "3"])
