"""Reports of `raft-engine inspect` on stopped nodes."""

from __future__ import annotations

CLUSTER_ID = "a" * 32


def entry(term: int, index: int, leader: int = 1) -> dict:
    return {"term": term, "node_id": leader, "index": index}


def incarnation(node: int) -> str:
    return f"{node:032x}"


def configuration(*voters: int, at: dict | None = None, joint: tuple[int, ...] = ()) -> dict:
    sets = [voters, joint] if joint else [voters]
    nodes = {str(node): {"raft": f"127.0.0.1:{9200 + node}", "management": ""} for node in {*voters, *joint}}
    return {
        "log_id": at,
        "configs": [{str(node): incarnation(node) for node in each} for each in sets],
        "learners": {},
        "nodes": nodes,
    }


def report(
    node: int, last: dict, voters=(1, 2, 3), *, runs=None, committed=None, contact=None, memberships=(), **changes
) -> dict:
    """What raft-engine inspect says of a node whose log ends with `last`."""
    return {
        "path": f"/data/{node}",
        "running_process": None,
        "identity": {
            "cluster": "orders",
            "cluster_id": CLUSTER_ID,
            "node_id": node,
            "incarnation": incarnation(node),
            "boot_count": 3,
            "membership": configuration(*voters),
            "start": [3, f"{node:016x}"],
            "known_starts": [{"node_id": 9, "incarnation": incarnation(9), "boot": [node, "known"]}],
        },
        "hard_state": {"vote": {}, "recovery": None},
        "log": {
            "purged": None,
            "last": last,
            "is_complete": True,
            "runs": runs or [{"first_index": 1, "term": last["term"], "node_id": last["node_id"]}],
            "memberships": list(memberships),
        },
        "snapshots": [],
        "state_machine": {"applied": committed},
        "contact": None if contact is None else {"at": contact, "leader": 3, "term": last["term"], "last": last},
        **changes,
    }
