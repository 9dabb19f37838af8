"""Decides what the hosts typed for `cluster new` mean: further machines, or a correction of earlier machines.


A machine can be corrected until its node has been a member. `ID=HOST` corrects one machine. Hosts without ids
replace the whole earlier list if they evidently repeat it (see `_spare_ids`). Otherwise they are further machines,
so that a script may name one machine at a time.

In this module, an earlier machine is *unused* if its node has never been a member. Its id is *spare* if a
corrected list no longer has the machine, so that a new host may take the id.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from raftctl.credentials.machine_folder import Machine
from raftctl.errors import usage


def check_distinct(typed: Sequence[Machine]) -> None:
    """Refuse an address or an id that is named twice.

    Raises:
        CtlError: `usage` if there is a duplicate.
    """
    addresses = [address for one in typed for address in (one.management, one.raft)]
    ids = [one.node_id for one in typed if one.node_id]
    for one in typed:
        if twice := next((address for address in (one.management, one.raft) if addresses.count(address) > 1), None):
            raise usage(f"{twice} is named twice", f"on one machine each node needs its own ports: {one.host}:9102")
        if ids.count(one.node_id) > 1:
            raise usage(f"node {one.node_id} is named twice", "every node needs an id of its own")


def numbered(
    typed: Sequence[Machine], present: Mapping[int, Machine], members: Collection[int]
) -> tuple[list[Machine], list[Machine]]:
    """Return the typed machines with their ids, and the earlier machines that are dropped.

    Args:
        typed: The machines of the command line.
        present: The earlier machines, by id.
        members: The ids that are or were members. Their machines are neither changed nor dropped.
    """
    unused = {node_id: one for node_id, one in present.items() if node_id not in members}
    named = {one.node_id for one in typed} - {0}
    ids_at = {one.place: node_id for node_id, one in unused.items() if node_id not in named}
    spare = [] if named else _spare_ids(typed, unused, is_formed=bool(members))
    last = max([0, *present, *members, *named])
    machines = []
    for one in typed:
        node_id = one.node_id or ids_at.get(one.place)  # the typed id, or that of the earlier machine at this address
        if not node_id and spare:
            node_id = spare.pop(0)
        elif not node_id:
            last += 1
            node_id = last
        machines.append(one._replace(node_id=node_id))
    return machines, _dropped(unused, machines, spare)


def _spare_ids(typed: Sequence[Machine], unused: Mapping[int, Machine], *, is_formed: bool) -> list[int]:
    """Return the ids of the earlier machines that hosts without ids replace. There are none if the hosts are further machines."""
    ids_at = {one.place: node_id for node_id, one in unused.items()}
    kept = {ids_at[one.place] for one in typed if one.place in ids_at}
    repeats_most = 2 * len(kept) > len(unused)
    repeats_some_in_full_list = bool(kept) and len(typed) >= len(unused)
    is_as_long_as_before = not is_formed and len(typed) > 1 and len(typed) == len(unused)
    if repeats_most or repeats_some_in_full_list or is_as_long_as_before:
        return sorted(unused.keys() - kept)
    return []


def _dropped(unused: Mapping[int, Machine], machines: Sequence[Machine], spare: Collection[int]) -> list[Machine]:
    """Return the earlier machines whose spare id no host has taken, or whose address another node has taken."""
    ids = {one.node_id for one in machines}
    addresses = {address for one in machines for address in (one.management, one.raft)}
    left = [one for node_id, one in unused.items() if node_id not in ids]
    return [one for one in left if one.node_id in spare or one.management in addresses or one.raft in addresses]
