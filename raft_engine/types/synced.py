"""How far a node had come, as evidence against a later start on an image of its disk.

Source: docs/internals/design.md, "Disk images".
"""

from __future__ import annotations

import msgspec

from raft_engine.types.ids import Boot, PeerId
from raft_engine.types.log_id import LogId


class Synced(msgspec.Struct, frozen=True):
    """A node's own report that, during `boot`, `entry` was committed and on its disk.

    No power cut, truncation or purge takes such an entry from the node. So from then on, its log ends with
    `entry` or later, except while it is recovering.
    """

    peer: PeerId
    boot: Boot
    entry: LogId
