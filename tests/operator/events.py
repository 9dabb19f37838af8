"""What may happen between two requests, while a question is open, or between two commands.

An event is a function of the world, a source of chance, and the command that it meets (None between
commands). It returns what it did, or None if it cannot happen now.
"""

from __future__ import annotations

import shutil

from tests.operator.kernel import kernel, sleep
from tests.operator.network import network
from tests.operator.world import KEYS, NOTICED_S

FATES = ("lose the request", "lose the reply", "delay the reply")


def _victim(world, rng, command):
    """Return a running machine; often one that the command names, or the leader."""
    running = [node for node, machine in sorted(world.machines.items()) if machine.node is not None]
    named = [node for node in running if command is not None and node in command.nodes]
    leading = [node for node in running if world.leads(node)]
    nodes = rng.choice([named, leading, running]) or running
    return world.machines[rng.choice(nodes)] if nodes else None


def _later(world, rng, action):
    """End a fault by itself, in most cases."""
    seconds = rng.choice((0.2, 1.0, 3.0, 3.0, 8.0, None))
    era = world.era

    def end():
        sleep(seconds)
        if world.era == era:
            world.disturbances += 1
            for first in world.runs.values():
                first.is_overtaken = True
            world.note(f"  * {action()}")

    if seconds is not None:
        world.chance.spawn(end)


def move_leadership(world, rng, command):
    leader, victim = world.leader(), _victim(world, rng, command)
    others = [node for node in world.voters if leader is not None and node != leader.me.node_id]
    if not others:
        return None
    to = victim.id if victim.id in others else rng.choice(others)
    world.machines[leader.me.node_id].call_engine(lambda raft: raft.trigger.transfer_leader(to), 0.5)
    return f"leadership moves to node {to}" if world.leads(to) else f"a transfer to node {to} is tried"


def kill_node(world, rng, command):
    machine, kill = _victim(world, rng, command), rng.random() < 0.7
    if machine is None:
        return None
    machine.stop(kill=kill)

    def start():
        if not machine.is_destroyed:
            machine.start()
        return f"node {machine.id} returns"

    _later(world, rng, start)
    return f"node {machine.id} is {'killed' if kill else 'shut down'}"


def start_node(world, rng, command):
    down = [machine for machine in map(world.machine, world.members) if machine.node is None and not machine.is_destroyed]
    if not down:
        return None
    machine = rng.choice(down)
    machine.start()
    return f"node {machine.id} returns"


def pause_node(world, rng, command):
    machine = _victim(world, rng, command)
    if machine is None:
        return None
    process = machine.process
    process.is_paused = True
    _later(world, rng, lambda: process.resume() or f"node {machine.id} goes on")
    return f"node {machine.id} hangs"


def hang_disk(world, rng, command):
    """One or two nodes answer, but store nothing. The cluster stays idle, or a client keeps trying."""
    victims = [_victim(world, rng, command) for _ in range(rng.choice((1, 1, 2)))]
    processes = {machine.id: machine.process for machine in victims if machine is not None}
    for node, process in processes.items():
        process.hangs_since = process.hangs_since or kernel.now
        if command is not None:
            _later(world, rng, lambda node=node, process=process: process.resume() or f"the disk of node {node} works")
    if command is None and rng.random() < 0.5:
        for _ in range(2):
            world.write(rng.choice(KEYS))
            sleep(NOTICED_S)
    return f"the disks of the nodes {sorted(processes)} hang" if processes else None


def lose_disk(world, rng, command):
    """Only between commands in a healthy cluster, and of no more voters than it can bear."""
    if command is not None or not world.is_calm or len(world.voters) < 3:
        return None
    nodes, are_destroyed = (
        sorted(rng.sample(world.members, rng.randint(1, (len(world.voters) - 1) // 2))),
        rng.random() < 0.3,
    )
    for machine in map(world.machine, nodes):
        machine.empty()
        machine.is_destroyed = are_destroyed
        if not are_destroyed:
            machine.start()
    return f"the nodes {nodes} {'are destroyed' if are_destroyed else 'return with empty disks'}"


def restore_older_copy(world, rng, command):
    """A voter of a healthy cluster returns on a file backup of its directory."""
    if command is not None or not world.is_calm or len(world.voters) < 3:
        return None
    machine = world.machine(rng.choice(world.voters))
    copy = machine.directory / "copy"
    machine.stop()
    shutil.copytree(machine.data, copy)
    machine.start()
    if not world.settle(lambda: not world.illness(), 15.0):
        shutil.rmtree(copy)
        return f"node {machine.id} is restarted"
    machine.empty()
    copy.rename(machine.data)
    machine.start()
    return f"node {machine.id} returns on an older copy of its directory"


def cut_link(world, rng, command):
    machine = _victim(world, rng, command)
    if machine is None:
        return None
    peers = [other.host for other in world.machines.values() if other is not machine]
    desks = [desk.host for desk in world.desks]
    whom, hosts = rng.choice(
        [("the other nodes", peers), ("the operators", desks), ("everybody", peers + desks), ("one node", peers[:1])]
    )
    network.cuts |= {frozenset((machine.host, host)) for host in hosts}
    _later(world, rng, lambda: network.heal() or "the network is whole again")
    return f"node {machine.id} is cut off from {whom}"


def slow_link(world, rng, command):
    machine = _victim(world, rng, command)
    if machine is None:
        return None
    network.slow[machine.host] = seconds = rng.choice((0.02, 0.2, 0.6))
    _later(world, rng, lambda: network.heal() or "the network is whole again")
    return f"messages to node {machine.id} take {seconds} s"


def client_writes(world, rng, command):
    keys = rng.sample(KEYS, rng.choice((1, 2, 6)))
    for key in keys:
        world.write(key)
    return f"a client writes {', '.join(keys)}"


def jump_clock(world, rng, command):
    seconds = rng.choice((-86400.0, -200.0, 200.0, 86400.0))
    machine = _victim(world, rng, command)
    if machine is not None and rng.random() < 0.5:
        machine.process.ahead_s = seconds
        return f"the clock of node {machine.id} jumps by {seconds:g} s"
    desk = world.desks[0] if command is None else command.desk
    desk.ahead_s = seconds
    for running in world.running:
        running.ahead_s = running.desk.ahead_s
    return f"the clock of {desk.name} jumps by {seconds:g} s"


def pass_time(world, rng, command):
    seconds = rng.choice((0.5, 2.0, 4.0))
    sleep(seconds)
    return f"{seconds} s pass"


def kill_raftctl(world, rng, command):
    return command and (command.kill() or "raftctl is killed")


def abandon_run(world, rng, command):
    """Much time passes after raftctl was killed: its node is restarted, and another voter may fail."""
    if command is None or command.node not in world.voters or len(world.running) > 1:
        return None
    command.kill()
    command.main.join()
    machine, others = world.machine(command.node), [node for node in world.voters if node != command.node]
    if machine.node is not None:
        machine.stop()
        machine.start()
    world.settle(lambda: not world.illness())
    if not others or rng.random() < 0.4:
        return f"raftctl is killed, and node {machine.id} is restarted"
    world.machine(other := rng.choice(others)).stop()
    world.settle(world.leader)
    return f"raftctl is killed, node {machine.id} is restarted, and node {other} is shut down"


def lose_journal(world, rng, command):
    """The operator's machine was a runner of a CI job."""
    if (
        command is None
        or len(world.running) > 1
        or any(not first.has_ended and first is not command for first in world.runs.values())
    ):
        return None
    command.kill()
    command.main.join()
    shutil.rmtree(command.desk.state / "runs", ignore_errors=True)
    return "raftctl is killed, and its journals are gone"


def press_ctrl_c(world, rng, command):
    return command and (command.interrupt() or "the operator presses Ctrl-C")


def meet_fate(world, rng, command):
    return command and rng.choice(FATES)


WEIGHTS = {
    move_leadership: 20,
    kill_node: 10,
    start_node: 6,
    pause_node: 3,
    hang_disk: 6,
    lose_disk: 10,
    restore_older_copy: 4,
    abandon_run: 4,
    lose_journal: 3,
    cut_link: 7,
    slow_link: 4,
    client_writes: 14,
    jump_clock: 3,
    pass_time: 1,
    kill_raftctl: 8,
    press_ctrl_c: 5,
    meet_fate: 14,
}


def name_of(event):
    return event.__name__.strip("_").replace("_", " ")


def happen(world, event, rng, command=None, moment=""):
    """Let an event happen; return it if it is the fate of a request."""
    at, place = kernel.now, len(world.log)
    text = event(world, rng, command)
    if text:
        world.disturbances += 1
        world.events[name_of(event)] += 1
        if command is not None and event in {move_leadership, client_writes} and "is tried" not in text:
            command.everyday_events += 1
            command.met_writes_at_question |= event is client_writes and moment.startswith("at prompt")
        world.log.insert(place, f"{at - 1000:8.2f}    * {moment}{': ' * bool(moment)}{text}")
        for first in world.runs.values():
            first.is_overtaken |= event not in {kill_raftctl, press_ctrl_c, meet_fate, client_writes}
    return text if text in FATES else None


def stop_faults(world):
    """Make the network whole, let every process go on, and set the clocks. Dead nodes stay dead."""
    world.era += 1
    has_hung = world.hanging(kernel.now)
    network.heal()
    for one in (*world.desks, *(machine.process for machine in world.machines.values() if machine.process)):
        one.ahead_s = 0.0
    for machine in world.machines.values():
        if machine.process is not None:
            machine.process.resume()
    if has_hung:
        sleep(0.01)  # a purge that has waited for the disk must not count as the work of the next command
