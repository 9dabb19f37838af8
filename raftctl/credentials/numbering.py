"""Decides what the hosts typed for `cluster new` mean: further machines, or a correction of earlier machines.

A machine can be corrected until its node has been a member. `ID=HOST` corrects one machine. Hosts without ids
correct the whole list if they evidently repeat the list. Otherwise the hosts are further machines, so that a
script may name one machine at a time.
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
    kept = {ids_at[one.place] for one in typed if not one.node_id and one.place in ids_at}
    repeats_list = bool(kept) and (len(typed) >= len(unused) or 2 * len(kept) > len(unused))
    is_whole_list = repeats_list or (not members and 1 < len(typed) == len(unused))
    spare = sorted(unused.keys() - kept) if is_whole_list and not named else []
    last = max([0, *present, *members, *named])
    machines = []
    for one in typed:
        node_id = one.node_id or ids_at.get(one.place) or (spare.pop(0) if spare else (last := last + 1))
        machines.append(one._replace(node_id=node_id))
    ids = {one.node_id for one in machines}
    addresses = {address for one in machines for address in (one.management, one.raft)}
    left = [one for node_id, one in unused.items() if node_id not in ids]
    return machines, [one for one in left if one.node_id in spare or {one.management, one.raft} & addresses]
