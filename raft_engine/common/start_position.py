"""The id, first term and first index of a cluster that is made from the state of another cluster.

Revisions and sessions are log indexes, and terms serve as fencing tokens, so no index or term may
be used twice. The old cluster may have used more numbers after the backup, and another cluster may
be made from the same backup. The first numbers are therefore derived from the clock. An ordinary
cluster begins with 1, and never catches up with the clock.

The log of a new cluster is empty, and is purged up to an entry that never existed. That entry's index
is the number of microseconds since 2025, and its term is the number of tenths of a second.
"""

from __future__ import annotations

import hashlib
from typing import Final

CLUSTER_ID_BYTES: Final = 16
COUNTED_SINCE: Final = 1_735_689_600
"""2025-01-01T00:00:00Z in seconds since 1970."""
INDEXES_PER_SECOND: Final = 1_000_000
"""More indexes than any cluster writes in a second. 2^53, the largest integer that every JSON
reader keeps exactly, is reached in the year 2310.
"""
TERMS_PER_SECOND: Final = 10
"""More elections than any cluster holds."""
INDEXES_AHEAD: Final = 10**11
TERMS_AHEAD: Final = 10**6
"""Added to the last known numbers if the clock is behind them, because the old cluster may have
used higher numbers.
"""


def first_numbers(last_term: int, last_index: int, now_s: float) -> tuple[int, int]:
    """Return the last term and index that the new cluster treats as used.

    Args:
        last_term, last_index: The highest known term and index of the old cluster.
        now_s: The current time, in seconds since 1970.
    """
    passed_s = now_s - COUNTED_SINCE
    term = int(passed_s * TERMS_PER_SECOND)
    index = int(passed_s * INDEXES_PER_SECOND)
    return (
        term if term > last_term else last_term + TERMS_AHEAD,
        index if index > last_index else last_index + INDEXES_AHEAD,
    )


def has_predecessor(term: int) -> bool:
    """Return whether a cluster in this term was made from the state of another one."""
    return term >= TERMS_AHEAD


def cluster_id_of(backup_end: bytes, incarnation: str) -> str:
    """Return the id of the cluster that a blank node begins with an uploaded backup.

    The same backup always gives the same id, so a caller that missed the reply can recognise the
    cluster.

    Args:
        backup_end: The last 32 bytes of the file, which are its checksum.
    """
    return hashlib.sha256(backup_end + incarnation.encode()).hexdigest()[: 2 * CLUSTER_ID_BYTES]
