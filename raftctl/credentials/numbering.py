"""Decides what the hosts typed for `cluster new` mean: further machines, or a correction of earlier machines.

A machine can be corrected until its node has been a member. `ID=HOST` corrects one machine. Hosts without ids
replace the whole earlier list if they evidently repeat it (see `_spare_ids`). Otherwise they are further machines,
so that a script may name one machine at a time.

In this module, an earlier machine is *unused* if its node has never been a member. Its id is *spare* if a
corrected list no longer has the machine, so that a new host may take the id.

For example, after `a b c` got the ids 1, 2 and 3, and before the cluster is formed:

    typed    meaning              result
    d        a further machine    d gets the new id 4
    a b d    a corrected list     c's id 3 is spare, and d takes it
    a b      a corrected list     c's id 3 is spare and no host takes it, so c is dropped
    3=d      one correction       d replaces c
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
        for address in (one.management, one.raft):
            if addresses.count(address) > 1:
                raise usage(f"{address} is named twice", f"on one machine each node needs its own ports: {one.host}:9102")
        if ids.count(one.node_id) > 1:
            raise usage(f"node {one.node_id} is named twice", "every node needs an id of its own")


def numbered(
    typed: Sequence[Machine], earlier: Mapping[int, Machine], members: Collection[int]
) -> tuple[list[Machine], list[Machine]]:
    """Return the typed machines with their ids, and the earlier machines that are dropped.

    A machine that was typed without an id gets the first of these: the id of the unused machine at the same host
    and port, unless that id was typed for another machine; the lowest spare id; a new id.

    Args:
        typed: The machines of the command line. One that was typed without an id has the `node_id` 0.
        earlier: The earlier machines, by id.
        members: The ids that are or were members. Their machines are neither changed nor dropped.
    """
    unused = {node_id: one for node_id, one in earlier.items() if node_id not in members}
    typed_ids = {one.node_id for one in typed if one.node_id}
    keepable_id_by_host_port = {one.host_port: node_id for node_id, one in unused.items() if node_id not in typed_ids}
    may_be_corrected_list = not typed_ids  # a typed id corrects only its own machine
    remaining_spare_ids = _spare_ids(typed, unused, is_formed=bool(members)) if may_be_corrected_list else []
    highest_id = max([0, *earlier, *members, *typed_ids])
    machines = []
    for one in typed:
        if one.node_id:
            node_id = one.node_id
        elif earlier_id := keepable_id_by_host_port.get(one.host_port):
            node_id = earlier_id
        elif remaining_spare_ids:
            node_id = remaining_spare_ids.pop(0)
        else:
            highest_id += 1
            node_id = highest_id
        machines.append(one._replace(node_id=node_id))
    return machines, _dropped(unused, machines, remaining_spare_ids)


def _spare_ids(typed: Sequence[Machine], unused: Mapping[int, Machine], *, is_formed: bool) -> list[int]:
    """Return the ids of the earlier machines that hosts without ids replace.

    There are none if the hosts are further machines. The hosts count as a corrected list in three cases:

    - They repeat most of the unused machines.
    - They repeat at least one, and there are at least as many hosts as unused machines.
    - The cluster is not formed yet, and there are several hosts, exactly as many as unused machines.
    """
    ids_at = {one.host_port: node_id for node_id, one in unused.items()}
    repeated_ids = {ids_at[one.host_port] for one in typed if one.host_port in ids_at}
    repeats_most = 2 * len(repeated_ids) > len(unused)
    repeats_some_in_full_list = bool(repeated_ids) and len(typed) >= len(unused)
    is_as_long_as_before = not is_formed and len(typed) > 1 and len(typed) == len(unused)
    if repeats_most or repeats_some_in_full_list or is_as_long_as_before:
        return sorted(unused.keys() - repeated_ids)
    return []


def _dropped(
    unused: Mapping[int, Machine], machines: Sequence[Machine], remaining_spare_ids: Collection[int]
) -> list[Machine]:
    """Return the earlier machines whose spare id no host has taken, or whose address another node has taken."""
    taken_ids = {one.node_id for one in machines}
    taken_addresses = {address for one in machines for address in (one.management, one.raft)}
    dropped = []
    for node_id, one in unused.items():
        if node_id in taken_ids:
            continue
        has_lost_address = one.management in taken_addresses or one.raft in taken_addresses
        if one.node_id in remaining_spare_ids or has_lost_address:
            dropped.append(one)
    return dropped
