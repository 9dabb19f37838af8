"""How nodes and raftctl tell a copy that catches up from a node that was wiped."""

from __future__ import annotations

from typing import Final

RECOVERS: Final = "its data directory was copied"
"""The reason that is stored with the recovery of a copy. It is part of the hard state, so it never changes."""
