"""Decides when the hashes of etcd's members are needed, and whose data they confirm.

An alarm or a revision only raises a doubt: etcd's own check may blame the wrong member, and a status may
have a revision and an applied index of different moments.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import Final

from raftctl.cluster.majority import majority
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import Observation

_HASHED_BYTES_MAX: Final = 256 * 1024 * 1024
"""Larger databases are hashed only if they are in doubt.

A time limit would not bound the load, because a member finishes a hash even if raftctl has stopped waiting.
"""


def is_in_doubt(observed: Observation) -> bool:
    """Return whether the alarm `corrupt` is raised, or members report different revisions at one log entry."""
    revisions_at_entry: dict[int, set[int]] = {}
    for status in observed.statuses:
        if status.etcd:
            revisions_at_entry.setdefault(index_of(status.applied), set()).add(status.etcd.revision)
    revisions_differ = any(len(revisions) > 1 for revisions in revisions_at_entry.values())
    return observed.has_alarm("corrupt") or revisions_differ


def is_worth_hashing(observed: Observation) -> bool:
    """Return whether the data is in doubt, or so small that comparing it costs little."""
    are_small = all(one.etcd.in_use_bytes <= _HASHED_BYTES_MAX for one in observed.of_members if one.etcd)
    return is_in_doubt(observed) or are_small


def agreeing(observed: Observation, hashes: Mapping[int, str]) -> list[int]:
    """Return the members with the hash that a majority of all voters has, if there is such a hash."""
    counts = Counter(hashes.values())
    return [node for node, digest in hashes.items() if counts[digest] >= majority(len(observed.membership.voters))]


def find_outvoted(observed: Observation, hashes: Mapping[int, str]) -> list[int]:
    """Return the members whose hash differs from the hash that a majority of all voters has, if there is such a hash."""
    confirmed = agreeing(observed, hashes)
    return [node for node in hashes if node not in confirmed] if confirmed else []
