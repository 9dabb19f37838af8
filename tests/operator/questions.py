"""What happens, from its start to its end, while a person reads a plan. These are events as in `events.py`."""

from __future__ import annotations

from tests.operator import states
from tests.operator.events import client_writes
from tests.operator.kernel import sleep
from tests.operator.oracles import perform
from tests.operator.procedures import SURE


def damage_voters(world, rng, command):
    """One follower finds damage in its database, or all do."""
    if world.store != "disk" or len(world.voters) < 3 or not world.is_calm or len(world.running) > 1:
        return None
    followers = [node for node in world.voters if not world.leads(node)]
    nodes = rng.choice([followers, [rng.choice(followers)]])
    states.write_ballast(world, 20_000)
    sleep(0.4)  # a heartbeat tells the followers of the commit
    for machine in map(world.machine, nodes):
        world.settle(lambda: not world.illness())
        machine.damage_ballast()
        world.damaged_by_chance.add(machine)
    world.settle(lambda: not world.illness())
    states.read_ballast(world, *nodes)
    return f"the nodes {nodes} find damage"


def change_members(world, rng, command):
    """A second operator adds a learner, or promotes or removes one."""
    if not world.is_calm or len(world.running) > 1:
        return None
    before, learners = world.membership, sorted(world.membership.learners)
    if learners:
        line = ["member", rng.choice(("promote", "remove")), rng.choice(learners)]
    elif (spare := world.spare()) is not None:
        line = ["member", "add", spare.url]
    else:
        return None
    perform(world, [*line, *SURE, "--timeout", "10s"], desk=world.desks[1])
    world.rest()
    command.is_outdated = world.membership != before
    return "a second operator changes the members"


EVENTS = (damage_voters, damage_voters, change_members, client_writes)
