"""The id, first term and first index of a cluster that is made from the state of another one.

Revisions and sessions are log indexes, and terms serve as fencing tokens, so none may be used
twice: neither those that the old cluster used after the backup, nor those of another cluster made
from the same backup. The numbers are therefore derived from the clock. An ordinary cluster begins
with 1 and never catches up with it.
"""

from __future__ import annotations

import hashlib
from typing import Final

CLUSTER_ID_BYTES: Final = 16
COUNTED_SINCE: Final = 1_735_689_600
"""2025-01-01T00:00:00Z in seconds since 1970."""
INDEXES_PER_SECOND: Final = 1_000_000
"""More than any cluster writes. 2^53, the largest integer that every JSON reader keeps exactly, is
reached in 2310."""
TERMS_PER_SECOND: Final = 10
"""More elections than any cluster holds."""
INDEXES_AHEAD: Final = 10**11
TERMS_AHEAD: Final = 10**6
"""Added to the last known numbers if the clock is behind them, as the old cluster may have used
more."""


def first_numbers(last_term: int, last_index: int, now_s: float) -> tuple[int, int]:
    """Return the last term and index that the new cluster treats as used.

    Args:
        last_term, last_index: the highest known ones of the old cluster.
        now_s: the time of day, in seconds since 1970.
    """
    passed_s = now_s - COUNTED_SINCE
    term, index = int(passed_s * TERMS_PER_SECOND), int(passed_s * INDEXES_PER_SECOND)
    return (
        term if term > last_term else last_term + TERMS_AHEAD,
        index if index > last_index else last_index + INDEXES_AHEAD,
    )


def has_predecessor(term: int) -> bool:
    """Return whether a cluster in this term was made from the state of another one."""
    return term >= TERMS_AHEAD


def cluster_id_of(backup_end: bytes, incarnation: str) -> str:
    """Return the id of the cluster that a blank node begins with an uploaded backup. It is always
    the same, so a caller that missed the reply recognizes the cluster.

    Args:
        backup_end: the last 32 bytes of the file, its checksum.
    """
    return hashlib.sha256(backup_end + incarnation.encode()).hexdigest()[: 2 * CLUSTER_ID_BYTES]
