"""What the name of a node's program says about its digests. Nodes and raftctl share this rule.

raft_engine.kv/VERSION    the key-value store
HASH                      a replicated class
CLASS/HASH/digest         an application's own state machine that supplies a digest
CLASS/HASH/snapshot       any other state machine
CLASS/HASH                the same on 0.4.0
"""

from __future__ import annotations

import re
from typing import Final

ENCODING_CAUSE: Final = "the likely cause is that snapshot() gives different bytes for equal states, as pickle and sets do"
SUPPLY_DIGEST: Final = (
    "to compare the data itself, derive the state machine from SuppliesDigest: docs/embedding.md#comparing-states"
)


def hashes_own_snapshot(program: str) -> bool:
    """Return whether the digests cover bytes that the application encodes. Such digests may differ
    for equal states, so a difference does not prove damage.
    """
    return re.fullmatch(r"[^/]+/[0-9a-f]{12}(/snapshot)?", program) is not None
