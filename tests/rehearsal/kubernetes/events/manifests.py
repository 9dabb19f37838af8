"""A cluster from the plain manifests."""

from __future__ import annotations

from tests.rehearsal.kubernetes.lab import Lab, shown
from tests.rehearsal.programs import require


def set_up(lab: Lab) -> str:
    lab.reset()
    lab.follow("Set up")
    lab.writer.start("raft-0.raft", "raft-1.raft", "raft-2.raft", ca="certs/ca.crt", token="ann.token")
    return "three nodes formed a cluster"


def lost_volume(lab: Lab) -> str:
    old = lab.get("pvc data-raft-2")["spec"]["volumeName"]
    *deletions, rejoin = shown("Rebuild a node")
    for line in deletions:
        lab.operator.type(line)
    lab.wait_until_reachable("raft-2")
    lab.operator.type(rejoin)
    require(lab.get("pvc data-raft-2")["spec"]["volumeName"] != old, "raft-2 still has its old volume")
    return "node 3 rejoined on an empty volume"
