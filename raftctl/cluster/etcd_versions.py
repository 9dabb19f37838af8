"""What a member of etcd can do, and which faults it has, according to its version.

No other module compares a member's version with a release. `NodeStatus` does the same for raft_engine.
Source: etcd's change logs of 3.4 to 3.6, and its guide to the upgrade to 3.6.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Mapping
from typing import Final

from raftctl.cluster.models import NodeStatus

_Version = tuple[int, ...]


class Fault(enum.Enum):
    """A known fault of some versions of etcd."""

    CORRUPTS_DATA = enum.auto()
    NOT_FOR_PRODUCTION = enum.auto()
    DEFRAGMENTING_CORRUPTS = enum.auto()
    DEFRAGMENTING_CRASHES = enum.auto()
    UPGRADE_FAILS = enum.auto()


_AFFECTED: Final[Mapping[Fault, list[tuple[_Version, _Version]]]] = {
    Fault.CORRUPTS_DATA: [((3, 5, 0), (3, 5, 6))],
    Fault.NOT_FOR_PRODUCTION: [((3, 4, 0), (3, 4, 22))],
    Fault.DEFRAGMENTING_CORRUPTS: [((3, 4, 0), (3, 4, 38)), ((3, 5, 0), (3, 5, 23)), ((3, 6, 0), (3, 6, 5))],
    Fault.DEFRAGMENTING_CRASHES: [((3, 4, 0), (3, 4, 35)), ((3, 5, 0), (3, 5, 17))],
    Fault.UPGRADE_FAILS: [((3, 5, 0), (3, 5, 26))],
}
"""Each range is the first version with the fault, and the first version without it."""


def version_of(status: NodeStatus) -> _Version:
    """Return the numbers of a member's version, without a suffix such as `-rc.1`."""
    return tuple(map(int, re.findall(r"\d+", status.version.partition("-")[0])[:3]))


def has_fault(status: NodeStatus, fault: Fault) -> bool:
    return any(first <= version_of(status) < fixed for first, fixed in _AFFECTED[fault])


def adds_while_voter_is_down(status: NodeStatus) -> bool:
    """Return whether the member, if it leads, accepts a new member although a voter is down."""
    return (3, 5, 30) <= version_of(status) < (3, 6) or version_of(status) >= (3, 6, 11)


def sends_snapshot_as_learner(status: NodeStatus) -> bool:
    return version_of(status) >= (3, 5)


def can_restore(etcdutl_version: str, member_version: str) -> bool:
    """Return whether this etcdutl writes a data directory for this version of etcd. etcd 3.4 has no etcdutl of its own."""
    minor = etcdutl_version.split(".")[:2]
    if member_version.startswith("3.4.") and minor == ["3", "5"]:
        return True
    return member_version.split(".")[:2] == minor
