"""The states of `table.py`. Each function brings a new world into its state, and returns the node that commands name."""

from __future__ import annotations

import random
import shutil

from raft_engine.kv.commands import Condition, encode_put
from raft_engine.server.node_config import RESERVE_BYTES_MIN
from raftctl.checks.limits import SPACE_RESERVE_BYTES
from tests.operator import procedures
from tests.operator.kernel import sleep
from tests.operator.machine import BALLAST, BALLAST_MARK, ELECTION_S
from tests.operator.network import network
from tests.operator.oracles import perform
from tests.operator.procedures import SURE
from tests.operator.terminal import Terminal
from tests.operator.world import FEW_ENTRIES, KEYS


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


def write_ballast(world, size_bytes):
    half = random.randbytes(size_bytes // 4).hex()
    assert world.machine(world.leader().me.node_id).write(BALLAST, half + BALLAST_MARK.decode() + half)


def _damage(world, *nodes):
    """Alter a page in the databases of these nodes, and let each node find that."""
    _alter_ballast(world, *nodes)
    read_ballast(world, *nodes)


def _alter_ballast(world, *nodes):
    write_ballast(world, 20_000)
    _write(world)
    for node in nodes:
        world.machine(node).damage_ballast()
        _let_first_lead(world)


def read_ballast(world, *nodes):
    async def read(running):
        running.store.get(BALLAST.encode())

    for node in nodes:
        world.machine(node).call(read, 1.0)
    sleep(ELECTION_S)


def _slow_down_snapshots(world):
    """Make a transfer from node 1 take longer than the default of `--timeout`."""
    config = world.machine(1).config
    config.write_text(f"{config.read_text()}snapshot_send_bytes_per_s = 1024\nsnapshot_max_chunk_size_bytes = 1024\n")


def _purge_ballast(world):
    """From now on, a node that lacks the ballast needs a snapshot."""
    write_ballast(world, 40_000)
    _type(world, "purge-log", "--upto", "snapshot", "--snapshot")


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
    _slow_down_snapshots(world)
    down(world)
    _purge_ballast(world)
    world.machine(3).start()
    assert world.settle(lambda: world.leader().replication[3].snapshot_sent_bytes)
    return 3


def learner_in_a_transfer(world):
    """Node 4 was just added, and knows no membership until its snapshot has arrived."""
    _slow_down_snapshots(world)
    _form(world)
    _purge_ballast(world)
    Terminal(world.desks[0], ["raftctl", "member", "add", world.spare().url, "--timeout", "2s", *SURE]).begin().wait()
    assert world.leader().replication[4].snapshot_sent_bytes
    world.write_contexts(world.members)
    return 4


def down_beside_a_transfer(world):
    learner_in_a_transfer(world)
    world.machine(3).stop(kill=True)
    _until_noticed()
    return 3


def down_with_few_kept_entries(world):
    """An automatic purge would delete entries that node 3 needs."""
    world.kept_entries = FEW_ENTRIES
    down(world)
    for _ in range(FEW_ENTRIES):
        _write(world)
    return 3


def small_disk(world):
    """Node 3 has no space for the snapshot that it needs."""
    world.store = "disk"
    down(world)
    _purge_ballast(world)
    world.machine(3).leave_free(0)
    world.machine(3).start()
    _until_noticed()
    assert any(alarm.code == "snapshot_rejected" for alarm in world.metrics(3).alarms)
    return 3


def small_disk_for_a_minute(world):
    """The leader's pause between its attempts has grown to a minute, unless it has a lower limit."""
    small_disk(world)
    sleep(65)
    return 3


def small_spare(world):
    """The data fits on the empty node 4, but the reserve does not."""
    world.store = "disk"
    _form(world)
    world.spare().leave_free(RESERVE_BYTES_MIN)
    return 3


def damaged(world):
    world.store = "disk"
    _form(world)
    _damage(world, 3)
    return 3


def two_damaged_voters(world):
    """Only node 3 has intact data."""
    world.store = "disk"
    _form(world)
    _damage(world, 1, 2)
    return 3


def two_damaged_beside_a_small_disk(world):
    """Only node 3 has all data. Node 4 is undamaged, but has no space for the snapshot that it needs."""
    world.store = "disk"
    _form(world, 4)
    _alter_ballast(world, 1, 2)
    world.machine(4).stop(kill=True)
    _write(world)
    for node in (1, 2, 3):
        _type(world, "purge-log", "--upto", "snapshot", "--snapshot", "--node", node)
    world.machine(4).leave_free(0)
    read_ballast(world, 1, 2)
    _until_noticed()
    world.machine(4).start()
    sleep(8 * ELECTION_S)
    assert world.intact_copies() == {3}
    return 3


def damage_during_the_question(world):
    """Node 3 leads. The other voters have altered pages, which they have not read yet."""
    world.store = "disk"
    _form(world)
    _alter_ballast(world, 1, 2)
    _type(world, "transfer-leader", "--to", 3)
    _write(world)
    return 3


def new_member_during_the_question(world):
    _form(world)
    return 3


writes_during_the_question = new_member_during_the_question


def every_copy_damaged(world):
    world.store = "disk"
    _form(world)
    _type(world, "purge-log", "--upto", "snapshot", "--snapshot", "--all")
    _damage(world, 1, 2, 3)
    return 3


def halted_with_a_long_log(world):
    """Node 3 stores entries that it cannot apply. Its disk has space for a rebuild only without that log."""
    damaged(world)
    needs_ballast = encode_put(BALLAST.encode(), b"", Condition(absent=True))
    world.machine(1).call_engine(lambda raft: raft.client_write(needs_ballast), 0.5)
    for _ in range(20):
        write_ballast(world, 100_000)
    write_ballast(world, 20_000)
    _until_noticed()
    assert world.metrics(3).applied < world.metrics(3).committed
    world.machine(3).leave_free(SPACE_RESERVE_BYTES - 1_000_000)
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
    if "damaged" in troubles:
        _damage(world, *(machine.id for machine, trouble in zip(machines, troubles, strict=True) if trouble == "damaged"))
    for machine, trouble in zip(machines, troubles, strict=True):
        if trouble == "down":
            machine.stop(kill=True)
        elif trouble == "without its log":
            _delete_log(machine)
        elif trouble != "damaged":
            machine.empty()
            if trouble == "older copy":
                (machine.directory / "copy").rename(machine.data)
            machine.start()
    _until_noticed()
    return 4
