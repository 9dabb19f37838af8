"""What the name of a node's program says about its digests. Nodes and raftctl share this rule.

The name begins with `ALGORITHM:`, except on 0.9.0. The rest has one of these forms:

raft_engine.kv/VERSION    the key-value store
HASH/values               a replicated class
CLASS/HASH/digest         an application's own state machine that supplies a digest
CLASS/HASH/snapshot       any other state machine
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from typing import Final

ALGORITHM: Final = "xxh3-128"
"""The hash of digests and of copied files. It detects faults, not forgeries. 0.9.0 has other hashes."""
ENCODING_CAUSE: Final = (
    "either the data differs, or snapshot() gives different bytes for equal states, as pickle and sets do"
)
SUPPLY_DIGEST: Final = (
    "to compare the data itself, derive the state machine from SuppliesDigest: docs/embedding.md#comparing-states"
)


def with_algorithm(name: str) -> str:
    """Return the program of the state machine `name`. Nodes and raftctl 0.9.0 tell two hashes apart only by the program.

    The prefix has no slash, so that 0.9.0 still recognises the forms.
    """
    return name and f"{ALGORITHM}:{name}"


def hashes_own_snapshot(program: str) -> bool:
    """Return whether the digests cover bytes that the application encodes. Such digests may differ
    for equal states, so a difference does not prove damage.
    """
    return re.fullmatch(r"[^/]+/[0-9a-f]{12}/snapshot", program) is not None


def is_replicated_class(program: str) -> bool:
    return program.endswith("/values")


def differing_parts(nodes: Collection[Mapping[str, str]]) -> list[str]:
    """Return the names of the attributes whose digests are not the same on all nodes."""
    names = {name for parts in nodes for name in parts}
    return sorted(name for name in names if len({parts.get(name) for parts in nodes}) > 1)


def in_parts(names: Collection[str]) -> str:
    """Return the words that name the differing attributes at the end of a finding, if there are any."""
    return f", in {', '.join(names)}" if names else ""
