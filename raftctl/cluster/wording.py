"""The engine's notation and state names in plain words. JSON keeps the engine's own."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from raft_engine.common.text import LOG_ID_PATTERN
from raftctl.text import listed, node_list

_REPLICATION: Final = {
    "probe": "being compared with the leader's log",
    "replicate": "receiving entries",
    "snapshot": "waiting for a snapshot",
    "unreachable": "not reachable from the leader",
    "reverted": "fenced, as it lost data",
}
_REFUSED_VOTES: Final = {
    "lease": "still hears from a leader",
    "log": "has a longer log",
    "vote": "has voted for another node",
    "term": "is in a later term",
    "mute": "may not vote",
    "removed": "knows that the candidate was removed",
}


def replication_state(state: str) -> str:
    """Return the leader's view of a node, as the text that follows `is`."""
    return _REPLICATION.get(state, state)


def voter_sets(configs: Iterable[Iterable[object]]) -> str:
    """Return `voters 1, 2 and 3`, and during a change `voters 1 and 2, changing to 1, 2 and 3`."""
    return "voters " + (", changing to ".join(map(listed, configs)) or "none")


def in_words(detail: str) -> str:
    """Return a message of a node of any version without `T4-N2.238`, `Membership{1,2}` and `[2]`."""
    text = re.sub(LOG_ID_PATTERN, r"entry \g<index>", detail)
    text = re.sub(r"\bentries entry (\d+) to entry ", r"entries \1 to ", text).replace("entry entry ", "entry ")
    text = re.sub(r"Membership((?:(?:->)?\{[\d,]*\})+)(?: learners\{([\d,]+)\})?", _membership, text)
    text = re.sub(r"\b(by|outside) \[([\d, ]*)\]", lambda match: f"{match[1]} {node_list(_ids(match[2]))}", text)
    text = re.sub(r", refused by (?=\d+: )", "; ", text)
    return re.sub(
        rf"(?<=; )(\d+): ({'|'.join(_REFUSED_VOTES)})(?=[;)])",
        lambda match: f"node {match[1]} {_REFUSED_VOTES[match[2]]}",
        text,
    )


def _membership(match: re.Match[str]) -> str:
    return voter_sets(map(_ids, match[1].split("->"))) + (f" (learners: {listed(_ids(match[2]))})" if match[2] else "")


def _ids(text: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", text)]
