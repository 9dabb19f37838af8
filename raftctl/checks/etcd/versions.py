"""What depends on the version of etcd. Source: etcd's change logs."""

from __future__ import annotations

import re

from raftctl.cluster.models import NodeStatus


def version_of(status: NodeStatus) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", status.version.partition("-")[0])[:3]))


def adds_while_voter_is_down(status: NodeStatus) -> bool:
    return (3, 5, 30) <= version_of(status) < (3, 6) or version_of(status) >= (3, 6, 11)
