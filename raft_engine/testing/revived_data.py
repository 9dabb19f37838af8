"""Finds the data that a rollback leaves outdated, and that the next deploy brings back. This is a part of `check_upgrade`.

A rolled-back node keeps the attributes of the newer version, but its commands do not update them. To see what they miss,
three copies of one state get the same calls of the old version:

    copy          runs                                       shows
    rolled back   the old version, and then the new again    what the next deploy brings back
    continued     the new version                            what the new attributes should hold
    unused        the new version, its new attributes reset  which of them the old calls fill in any case

An attribute is *outdated* if the first two copies differ in it. An attribute that the third copy changes does not count,
because its changes are discarded during every deploy, and clearing a flag would not help.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable
from typing import NamedTuple

from raft_engine.api.call_style import BLOCKING
from raft_engine.errors import Rejected
from raft_engine.recipes.definition.calls import NotYetSupported
from raft_engine.recipes.replicated import Replicated
from raft_engine.recipes.values.digest import Frozen
from raft_engine.testing.memory_cluster import Clock, MemoryClient, MemoryCluster

Make = Callable[[], Replicated]


class Redeploy(NamedTuple):
    """Nodes with the same values of the old version's attributes, after a rollback.

    Attributes:
        outdated: The names of the outdated attributes.
        revived: A node that runs the new version again.
        control: A second such node. A query that answers differently on it depends on more than the state.
        cleared: The same node, if the flags had been cleared before the rollback.
        updated: The same node, if the outdated attributes had missed no change.
    """

    outdated: list[str]
    revived: Replicated
    control: Replicated
    cleared: Replicated
    updated: Replicated


def copy_of(cluster: MemoryCluster, make: Make) -> MemoryCluster:
    """Return a cluster of one node, which runs the version `make` with the state of node 1.

    Raises:
        Damaged: That version cannot hold the state.
    """
    copy = MemoryCluster({}, Clock(cluster.clock.now_ms))
    copy.log = [*cluster.log]
    copy.restart(1, make, cluster.snapshot(1))
    return copy


def blocking_client(cluster: MemoryCluster, make: Make) -> Replicated:
    """Return a client whose calls block, even if its class is `Awaited`."""
    machine = make()
    client = MemoryClient(cluster, 1, machine)
    client.style = BLOCKING
    machine.raft_connect(client)
    return machine


def redeploy(cluster: MemoryCluster, old: Make, new: Make, commands: Iterable[bytes]) -> Redeploy | None:
    """Roll a copy of a cluster back, carry out encoded commands, and deploy `new` again. Return None if nothing is outdated.

    Raises:
        Damaged: The old version refuses the state.
    """
    rolled_back = copy_of(cluster, old)
    added = sorted(cluster.nodes[1].raft_state.program.missing_in(rolled_back.nodes[1].raft_state.program))
    if not added:
        return None
    continued = copy_of(cluster, new)
    unused = copy_of(cluster, new)
    _reset(unused.nodes[1], added)
    at_first = _digests(unused.nodes[1], added)

    filled: set[str] = set()
    for data in commands:
        for copy in (rolled_back, continued, unused):
            copy.clock.advance(1)
            with contextlib.suppress(NotYetSupported, Rejected):
                copy.call(1, data)
        filled.update(name for name, digest in _digests(unused.nodes[1], added).items() if digest != at_first[name])

    behind_flags = [name for name in added if name not in filled]
    revived = copy_of(rolled_back, new).nodes[1]
    wanted = _digests(continued.nodes[1], behind_flags)
    outdated = [name for name, digest in _digests(revived, behind_flags).items() if digest != wanted[name]]
    if not outdated:
        return None
    control, cleared, updated = (copy_of(rolled_back, new).nodes[1] for _ in range(3))
    _reset(cleared, behind_flags)
    current_values = continued.nodes[1].raft_state.values()
    _reset(updated, outdated)
    updated.raft_state.tracker.assign({name: current_values[name] for name in outdated if name in current_values})
    return Redeploy(outdated, revived, control, cleared, updated)


def _reset(machine: Replicated, names: list[str]) -> None:
    """Give those of the named attributes that are state their initial values."""
    state = machine.raft_state
    state.tracker.assign({name: state.tracker.first_value(name) for name in state.values().keys() & names})
    state.after_command()


def _digests(machine: Replicated, names: list[str]) -> dict[str, object]:
    values = machine.raft_state.values()
    return {name: Frozen(values.get(name)).digest() for name in names}
