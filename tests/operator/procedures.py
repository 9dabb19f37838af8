"""Procedures of several commands, as the documentation has them: the first start, a restore onto
empty machines, and the recovery after the loss of a majority.
"""

from __future__ import annotations

import json

from tests.operator import events
from tests.operator.oracles import offline, perform
from tests.operator.world import CLUSTER, NODE_IDS

SURE = ("--yes", "--confirm", CLUSTER)


def form(world, voters):
    """Start empty nodes, and make them a cluster."""
    if world.way == "foreign":
        world.foreign = foreign = world.make_machine("billing", 1)
        foreign.start()
        foreign.call(lambda node: node.member.forming.init({1: node.advertised}), 5.0)
    nodes = NODE_IDS[:voters]
    for node in nodes:
        world.machine(node).start()
    way, world.way = world.way, "all"
    world.write_contexts(nodes)
    perform(world, ["init"], must_succeed=True)
    world.way = way
    world.write_contexts(nodes)


def _repeat(world, words, manner):
    """Run a command that may meet faults; then without any, as its page says, until it is done."""
    for _ in range(3):
        command = perform(world, words, **manner)
        if command.code == 0 or world.violations:
            return
        manner = {}
        events.stop_faults(world)
        for machine in world.machines.values():
            if machine.id in command.nodes:
                machine.start()
        world.settle(world.leader)
        world.let_lock_expire()
        for run, first in list(world.runs.items()):
            if first is command and not first.has_ended:
                perform(world, ["runs", "resume", run, *SURE])
    world.fail("stuck", f"{command} does not succeed when it is repeated")


def restore(world, rng, manner):
    """All machines are lost; new ones get a backup."""
    if not world.backups:
        perform(world, ["backup", "save", world.root / f"{world.new_name('b')}.raftbackup", "--timeout", "5s"])
    if not world.backups:
        return
    events.stop_faults(world)
    world.note("  * all machines are destroyed")
    for machine in world.machines.values():
        machine.empty()
    world.begin_again()
    nodes = NODE_IDS[: rng.choice((1, 3, 3))]
    for node in nodes:
        world.machine(node).start()
    world.write_contexts(nodes)
    members = [word for node in nodes for word in ("--member", world.machine(node).url)]
    _repeat(world, ["backup", "restore", rng.choice(list(world.backups)), *members, "-c", CLUSTER, *SURE], manner)
    for desk in world.desks:
        perform(world, ["context", "use", CLUSTER], desk=desk)


def lose_majority(world, rng, manner):
    """Half of the voters or more are destroyed, or only said to be."""
    voters = world.voters
    if len(voters) < 2 or not world.is_calm:
        return
    events.stop_faults(world)
    lost = rng.sample(voters, rng.randint((len(voters) + 1) // 2, len(voters) - 1))
    if rng.random() < 0.3:
        survivors = [node for node in world.members if node not in lost]
        token = ["--token-file", world.root / "wrong.token"] * world.has_tokens
        _plan(world, survivors, lost, token, must_succeed=False)
        for node in survivors:
            world.machine(node).start()
        return
    world.note(f"  * the machines of the nodes {sorted(lost)} are destroyed")
    for node in lost:
        world.machine(node).empty()
        world.machine(node).is_destroyed = True
    recover(world, rng, manner)


def _plan(world, survivors, lost, more=(), *, must_succeed=True):
    reports = []
    for node in survivors:
        world.machine(node).stop()
    for node in survivors:
        reports.append(world.root / f"n{node}.json")
        reports[-1].write_text(offline(world, ["inspect", world.machine(node).data, "-o", "json"]))
    plan = world.root / f"{world.new_name('plan')}.json"
    reasons = [word for node in lost for word in ("--lost", f"{node}=destroyed")]
    perform(world, ["recover", "plan", *reports, *reasons, "--to", plan, *more], must_succeed=must_succeed)
    return plan


def recover(world, rng, manner):
    """Follow "A majority is gone" of docs/disaster.md."""
    members, engines = world.members, world.engines()
    survivors = [node for node in members if node in engines and world.membership.is_member(engines[node].me)]
    newest = max(engines[node].last_log for node in survivors)
    for node, machine in world.machines.items():
        if node not in survivors:
            machine.empty()
    path = _plan(world, survivors, [node for node in members if node not in survivors])
    if world.violations:
        return
    plan = json.loads(path.read_text())["plan"]
    for node in sorted(survivors, key=lambda node: node != plan["chosen"]):
        machine = world.machine(node)
        kind = ["--state-machine", machine.application] if machine.application else []
        offline(world, ["new-cluster", "--config", machine.config, "--plan", path, "--confirm", CLUSTER, *kind])
    world.begin_again(plan["new_cluster_id"], kept_upto=newest.index)
    for node in survivors:
        world.machine(node).start()
    world.settle(world.leader)
    added = [node for node in members if node not in survivors][: rng.choice((1, 2, 2))]
    world.write_contexts([*survivors, *added])
    for batch in [[node] for node in added] if rng.random() < 0.5 else [added]:
        for node in batch:
            world.machine(node).start()
        words = [word for node in batch for word in ("--add", world.machine(node).url)]
        _repeat(world, ["recover", "finish", path, *words, *SURE], manner)
        manner = {}
    for desk in world.desks:
        perform(world, ["context", "use", CLUSTER], desk=desk)
