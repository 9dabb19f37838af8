"""The *level* of a cluster, which says what its members may store and send.

A program reads everything up to its own level. The level of a cluster is a field of its membership, so it is in the
log, in every snapshot and in every backup, whatever the state machine. It never falls. Whatever an earlier release
cannot read must wait until a membership with the needed level is committed.

    0   what 0.9.0 reads
    1   also the long window of idempotency keys (`kv/key_window.py`)

A new cluster begins with the lowest level of its first members. `lifecycle/upgrade.py` raises the level later.
"""

from __future__ import annotations

from typing import Final

LEVEL: Final = 1
"""The level of this program."""


def why_too_old(peer_level: int, cluster_level: int) -> str:
    """Return why a program of `peer_level` cannot be a member of a cluster, or "" if it can."""
    if peer_level >= cluster_level:
        return ""
    return "it runs an earlier release, and this cluster has finished its upgrade; install the release of the other members"
