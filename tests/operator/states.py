"""The states of `table.py`. Each function brings a new world into its state, and returns the node that commands name."""

from __future__ import annotations

import random
import shutil

from tests.operator import procedures
from tests.operator.kernel import sleep
from tests.operator.machine import ELECTION_S
from tests.operator.network import network
from tests.operator.oracles import perform
from tests.operator.procedures import SURE
from tests.operator.world import KEYS


def _form(world, voters=3):
    """Form a cluster with a few keys, which node 1 leads."""
    procedures.form(world, voters)
    _let_first_lead(world)


def _let_first_lead(world):
    assert world.settle(lambda: not world.illness())
    if not world.leads(1):
        _type(world, "transfer-leader", "--to", 1)
    _write(world)


def _write(world):
    assert all(world.write(key) for key in KEYS[:2])
    sleep(0.4)  # a heartbeat tells the followers of the commit


def _type(world, *words):
    perform(world, [*words, *SURE], must_succeed=True)


def _until_noticed():
    sleep(2 * ELECTION_S)


def _cut(world, node, others):
    network.cuts |= {frozenset((world.machine(node).host, other.host)) for other in others}


def _damage(world, node):
    async def record(running):
        running.store.known_damage.record("a page has a wrong checksum")

    world.machine(node).call(record, 1.0)
    assert world.settle(lambda: world.metrics(node).out_of_service)


def _delete_log(machine):
    machine.stop()
    shutil.rmtree(machine.data / "log")
    machine.stays_on_damage = True
    machine.start()


def no_quorum(world):
    _form(world)
    for node in (1, 2):
        world.machine(node).stop(kill=True)
    _until_noticed()
    return 3


def no_leader(world):
    """All voters run, but none campaigns by itself."""
    world.store = "disk"
    _form(world)
    for node in (3, 2, 1):
        world.machine(node).stop()
    for machine in world.machines.values():
        machine.config.write_text(f"{machine.config.read_text()}enable_elect = false\n")
        machine.start()
    _until_noticed()
    assert world.leader() is None
    return 3


def hidden_quorum(world):
    """There is no leader, and raftctl reaches only one of the three running voters."""
    no_leader(world)
    for node in (1, 2):
        _cut(world, node, world.desks)
    return 3


def down(world):
    _form(world)
    world.machine(3).stop(kill=True)
    _write(world)
    _until_noticed()
    return 3


def cut_off(world):
    """Node 3 answers raftctl, but none of its peers."""
    _form(world)
    _cut(world, 3, map(world.machine, (1, 2)))
    _write(world)
    sleep(8 * ELECTION_S)
    return 3


def empty(world):
    _form(world)
    world.machine(3).empty()
    world.machine(3).start()
    _until_noticed()
    return 3


def receiving_a_snapshot(world):
    """The transfer to node 3 takes longer than the default of `--timeout`."""
    config = world.machine(1).config
    config.write_text(f"{config.read_text()}snapshot_send_bytes_per_s = 1024\nsnapshot_max_chunk_size_bytes = 1024\n")
    down(world)
    assert world.machine(1).write("raftctl/ballast", random.randbytes(20_000).hex())
    _type(world, "purge-log", "--upto", "snapshot", "--snapshot")
    world.machine(3).start()
    assert world.settle(lambda: world.leader().replication[3].snapshot_sent_bytes)
    return 3


def damaged(world):
    world.store = "disk"
    _form(world)
    _damage(world, 3)
    return 3


def without_its_log(world):
    """The process of node 3 runs, but its engine cannot start."""
    world.store = "disk"
    _form(world)
    _delete_log(world.machine(3))
    _until_noticed()
    return 3


def drained(world):
    _form(world)
    _type(world, "drain", 3)
    return 3


def preferred(world):
    """Node 3 has a higher priority than node 1, which leads."""
    world.priorities = {3: 10}
    _form(world)
    return 3


def removed(world):
    """Node 4 still runs, and the operator's context still lists it."""
    _form(world, 4)
    _type(world, "member", "remove", 4)
    world.write_contexts([1, 2, 3, 4])
    _until_noticed()
    return 4


def one_voter(world):
    _form(world, 1)
    return 1


def two_voters(world):
    _form(world, 2)
    return 2


def mixed_versions(world):
    world.machine(1).is_old = True
    _form(world)
    return 3


def recovered(world):
    """Nodes 2 and 3 were destroyed, and have joined the cluster that was recovered from node 1."""
    _form(world)
    for node in (2, 3):
        world.machine(node).empty()
    procedures.recover(world, random.Random(0), {})
    assert world.voters == [1, 2, 3]
    _let_first_lead(world)
    return 3


def two_troubles(world, *troubles):
    """Nodes 4 and 5 of five voters have one trouble each. An older copy predates a change of the members."""
    world.store = "disk"
    _form(world, 5)
    machines = [world.machine(4), world.machine(5)]
    if copied := [machine for machine, trouble in zip(machines, troubles, strict=True) if trouble == "older copy"]:
        for machine in copied:
            machine.stop()
            shutil.copytree(machine.data, machine.directory / "copy")
            machine.start()
        _let_first_lead(world)
        _type(world, "member", "demote", 3)
        _type(world, "member", "promote", 3)
    for machine, trouble in zip(machines, troubles, strict=True):
        if trouble == "down":
            machine.stop(kill=True)
        elif trouble == "damaged":
            _damage(world, machine.id)
        elif trouble == "without its log":
            _delete_log(machine)
        else:
            machine.empty()
            if trouble == "older copy":
                (machine.directory / "copy").rename(machine.data)
            machine.start()
    _until_noticed()
    return 4
