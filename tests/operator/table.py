"""What each of the main commands does in each state of a cluster.

`states.py` has a function for each state, and `cell.py` runs and judges a cell.
"""

from __future__ import annotations

from itertools import combinations_with_replacement
from typing import NamedTuple

LINES = {
    "elect --pre-vote": "trigger elect --node {node} --pre-vote",
    "transfer-leader --preferred": "trigger transfer-leader --preferred",
    "elect": "trigger elect --node {node}",
    "heartbeat": "trigger heartbeat",
    "snapshot": "trigger snapshot --node {node}",
    "snapshot --all": "trigger snapshot --all",
    "purge-log": "trigger purge-log --upto snapshot --snapshot --node {node}",
    "purge-log --all": "trigger purge-log --upto snapshot --snapshot --all",
    "transfer-leader": "trigger transfer-leader --to {node}",
    "allow-next-revert": "trigger allow-next-revert --to {node}",
    "rejoin-node": "rejoin-node {node}",
    "health": "health",
    "doctor": "doctor",
}
"""Each state of `TABLE` has a cell for each of these."""
FURTHER_LINES = {
    "snapshot of the leader": "trigger snapshot",
    "purge-log --upto": "trigger purge-log --upto 4 --strict",
    "purge-log of the leader": "trigger purge-log --upto snapshot --snapshot",
    "rejoin-node --discard-old-data": "rejoin-node {node} --discard-old-data",
    "replace-node": "replace-node {node} --with URL",
    "member add": "member add URL --voter",
    "member demote": "member demote {node}",
    "member remove": "member remove {node}",
}


class Cell(NamedTuple):
    """The exit code of a command, and the words with which it must name the obstacle.

    `dead_end`: no command can remove the obstacle, and the hints must end with these words.
    """

    code: int
    words: str = ""
    dead_end: str = ""


DONE = Cell(0)


def _each(cell, *names):
    return dict.fromkeys(names, cell)


_ELECTIONS = ("elect --pre-vote", "elect")
_ON_ONE = ("snapshot", "purge-log")
_ON_ALL = ("snapshot --all", "purge-log --all")
_BY_THE_LEADER = ("heartbeat", "transfer-leader", "allow-next-revert")
_ASKING = ("elect", "purge-log", "transfer-leader", "rejoin-node", "member demote", "member remove")
_LOOKS = ("health", "doctor")

_LEADER_STAYS = {"transfer-leader --preferred": Cell(0, "node 1 already leads")}
_HEALTHY = {
    **_LEADER_STAYS,
    "elect --pre-vote": Cell(5, "node 1 is the leader"),
    **_each(DONE, "elect", *_ON_ONE, *_ON_ALL, *_BY_THE_LEADER, "rejoin-node", *_LOOKS),
}
_NO_QUORUM = {
    **_each(Cell(11, "nodes 1 and 2 are missing"), *_ELECTIONS, "transfer-leader --preferred", *_BY_THE_LEADER),
    **_each(DONE, *_ON_ONE),
    **_each(Cell(10, "node 2 does not answer"), *_ON_ALL),
    "rejoin-node": Cell(5, "nodes 1 and 2 are missing"),
    **_each(Cell(11, "NO QUORUM"), *_LOOKS),
}

_NO_SPACE = Cell(5, "enlarge its disk")
_OTHERS_DAMAGED = Cell(5, "node 1 has damaged data, node 2 has damaged data")

TABLE = {
    "no quorum": _NO_QUORUM,
    "hidden quorum": _NO_QUORUM | _each(DONE, *_ELECTIONS, "transfer-leader --preferred"),
    "no leader": {
        **_each(DONE, *_ELECTIONS, "transfer-leader --preferred", *_ON_ONE, *_ON_ALL),
        **_each(Cell(11, "no leader"), *_BY_THE_LEADER, *_LOOKS),
        "rejoin-node": Cell(5, "no node leads"),
    },
    "down": {
        **_LEADER_STAYS,
        **_each(Cell(4, "node 3 does not answer"), *_ELECTIONS, *_ON_ONE),
        **_each(Cell(5, "node 3 does not answer"), "transfer-leader", "rejoin-node"),
        **_each(Cell(10, "node 3 does not answer"), *_ON_ALL, "health"),
        "heartbeat": Cell(0, "not by 3"),
        "allow-next-revert": DONE,
        "doctor": Cell(10, "connection refused"),
    },
    "cut off": {
        **_LEADER_STAYS,
        **_each(Cell(5, "cannot reach node 3"), *_ELECTIONS, "transfer-leader", "rejoin-node"),
        **_each(DONE, *_ON_ONE, *_ON_ALL, "allow-next-revert"),
        "heartbeat": Cell(0, "not by 3"),
        **_each(Cell(10, "node 3 is not reachable from the leader"), *_LOOKS),
    },
    "empty": {
        **_LEADER_STAYS,
        **_each(Cell(5, "node 3 is empty"), "elect --pre-vote", *_ON_ONE),
        **_each(Cell(5, "node 3 lost its data directory"), "elect", "transfer-leader"),
        **_each(Cell(10, "node 3 is empty"), *_ON_ALL),
        "heartbeat": Cell(0, "not by 3"),
        **_each(DONE, "allow-next-revert", "rejoin-node"),
        **_each(Cell(10, "node 3 is not admitted"), *_LOOKS),
    },
    "receiving a snapshot": {
        **_LEADER_STAYS,
        **_each(Cell(5, "node 3 is waiting for a snapshot"), "elect --pre-vote", *_ON_ONE, "transfer-leader"),
        "elect": Cell(0, "node 3 is waiting for a snapshot"),
        **_each(Cell(10, "waiting for a snapshot"), *_ON_ALL, "health"),
        **_each(DONE, "heartbeat", "allow-next-revert", "rejoin-node"),
        "doctor": Cell(10, "receiving a snapshot"),
    },
    "damaged": {
        **_LEADER_STAYS,
        "elect --pre-vote": Cell(5, "node 3 has damaged data"),
        **_each(Cell(0, "node 3 has damaged data"), "elect", "transfer-leader"),
        **_each(DONE, *_ON_ONE, *_ON_ALL, "heartbeat", "allow-next-revert", "rejoin-node"),
        **_each(Cell(10, "state_damaged"), *_LOOKS),
    },
    "without its log": {
        **_LEADER_STAYS,
        **_each(Cell(5, "engine of node 3 is stopped"), "elect", "snapshot", "transfer-leader"),
        "elect --pre-vote": Cell(5, "engine of node 3 is not running"),
        "purge-log": Cell(5, "engine is not running"),
        **_each(Cell(10, "node 3 has a stopped engine"), *_ON_ALL),
        "heartbeat": Cell(0, "not by 3"),
        **_each(DONE, "allow-next-revert", "rejoin-node"),
        **_each(Cell(10, "cannot_start"), *_LOOKS),
    },
    "drained": _HEALTHY | _each(Cell(0, "is drained"), "elect", "doctor"),
    "preferred": _HEALTHY
    | {"transfer-leader --preferred": Cell(0, "node 3 leads"), "doctor": Cell(0, "node 3 has priority 10")},
    "removed": {
        **_LEADER_STAYS,
        **_each(Cell(5, "voters are 1, 2 and 3"), *_ELECTIONS),
        **_each(Cell(13, "not a member"), "transfer-leader", "allow-next-revert"),
        **_each(DONE, *_ON_ONE, *_ON_ALL, "heartbeat", "health"),
        "rejoin-node": Cell(5, "not a member"),
        "doctor": Cell(10, "not a member"),
    },
    "one voter": {
        **_LEADER_STAYS,
        **_each(Cell(0, "already"), *_ELECTIONS, "transfer-leader"),
        **_each(DONE, *_ON_ONE, *_ON_ALL, "heartbeat"),
        "allow-next-revert": Cell(5, "node 1 leads"),
        "rejoin-node": Cell(5, "no other voter"),
        **_each(Cell(0, "tolerates no failure"), *_LOOKS),
    },
    "two voters": _HEALTHY | {"allow-next-revert": Cell(0, "end the quorum"), "rejoin-node": Cell(0, "writes stop")},
    "mixed versions": _HEALTHY | {"doctor": Cell(0, "different versions")},
    "recovered": _HEALTHY,
    "two damaged voters": {
        **_each(Cell(0, "already"), *_ELECTIONS, "transfer-leader --preferred", "transfer-leader"),
        **_each(DONE, *_ON_ONE, *_ON_ALL, "heartbeat"),
        "allow-next-revert": Cell(5, "node 3 leads"),
        "rejoin-node": _OTHERS_DAMAGED,
        **_each(Cell(10, "state_damaged"), *_LOOKS),
    },
    "small disk": {
        **_LEADER_STAYS,
        **_each(Cell(5, "node 3 is waiting for a snapshot"), *_ELECTIONS, "transfer-leader"),
        **_each(DONE, "snapshot", "snapshot --all", "heartbeat", "allow-next-revert"),
        **_each(Cell(7, "purged up to"), "purge-log", "purge-log --all"),
        "rejoin-node": _NO_SPACE,
        **_each(Cell(10, "snapshot_rejected"), *_LOOKS),
    },
    "halted with a long log": {
        **_LEADER_STAYS,
        "elect --pre-vote": Cell(5, "node 3 has damaged data"),
        **_each(Cell(0, "node 3 has damaged data"), "elect", "transfer-leader"),
        **_each(Cell(5, "halted"), *_ON_ONE),
        **_each(Cell(10, "halted"), *_ON_ALL),
        **_each(DONE, "heartbeat", "allow-next-revert"),
        "rejoin-node": _NO_SPACE,
        **_each(Cell(10, "state_damaged"), *_LOOKS),
    },
    "learner in a transfer": {
        **_LEADER_STAYS,
        **_each(Cell(5, "voters are 1, 2 and 3"), *_ELECTIONS, "transfer-leader"),
        **_each(Cell(5, "node 4 is waiting for a snapshot"), *_ON_ONE),
        **_each(Cell(10, "waiting for a snapshot"), *_ON_ALL, "health"),
        **_each(DONE, "heartbeat", "allow-next-revert"),
        "rejoin-node": Cell(5, "node 4 is still receiving its first snapshot"),
        "doctor": Cell(0, "receiving a snapshot"),
    },
}

_FURTHER = {
    "receiving a snapshot": _each(DONE, "member demote", "member remove", "replace-node"),
    "two damaged voters": {
        **_each(_OTHERS_DAMAGED, "rejoin-node --discard-old-data", "replace-node"),
        **_each(Cell(5, "nodes 1 and 2 have no intact data"), "member demote", "member remove"),
    },
    "two damaged beside a small disk": _each(Cell(5, "1 and 2 have no intact data"), "member demote", "member remove"),
    "every copy damaged": {
        "rejoin-node": _OTHERS_DAMAGED._replace(dead_end="every-copy-is-damaged"),
        "doctor": Cell(10, "state_damaged", dead_end="every-copy-is-damaged"),
    },
    "small disk": {"rejoin-node --discard-old-data": _NO_SPACE, **_each(DONE, "replace-node", "member remove")},
    "small disk for a minute": {"rejoin-node": _NO_SPACE},
    "small spare": _each(Cell(0, "space"), "replace-node", "member add"),
    "halted with a long log": _each(DONE, "rejoin-node --discard-old-data"),
    "learner in a transfer": _each(DONE, "member remove"),
    "down beside a transfer": _each(DONE, "member remove", "member demote", "replace-node"),
    "damage during the question": {
        **_each(_OTHERS_DAMAGED, "rejoin-node", "replace-node"),
        **_each(Cell(5, "nodes 1 and 2 have no intact data"), "member demote", "member remove"),
    },
    "new member during the question": _each(Cell(6, "the members have changed"), *_ASKING),
    "writes during the question": _each(DONE, *_ASKING),
    "down with few kept entries": _each(DONE, "purge-log --upto", "purge-log of the leader", "snapshot of the leader"),
}

_TROUBLES = ("down", "empty", "older copy", "damaged", "without its log")
PAIRS = {" and ".join(pair): {"doctor": Cell(10)} for pair in combinations_with_replacement(_TROUBLES, 2)}
"""Two of five voters are in trouble at once. Neither repair may wait for the other."""

CELLS = {state: TABLE.get(state, {}) | _FURTHER.get(state, {}) for state in TABLE | _FURTHER} | PAIRS
