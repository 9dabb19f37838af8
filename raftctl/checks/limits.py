"""Limits that `health`, `doctor` and the checks before a change share, and the wording of failure
tolerance.
"""

from __future__ import annotations

from typing import Final

from raftctl.text import counted

CONTACT_MS_MIN: Final = 1000.0
"""A node that was in contact within this time counts as healthy. The time is three election timeouts of the
default engine, which covers a busy machine.
"""
SPACE_RESERVE_BYTES: Final = 64 * 1024 * 1024
"""Space needed in addition to the data: one log segment and the temporary file of a snapshot."""
SYNC_MS_SLOW: Final = 100
"""A node whose log takes this long to sync has a slow disk, and should not lead."""
CLOCK_SKEW_S_MAX: Final = 2.0
"""The largest tolerated difference between clocks.

Raft does not depend on clocks. But certificates, the expiry of a runbook's lock and the comparison of logs
depend on them.
"""


def tolerates(failures: int) -> str:
    """Return `tolerates 1 failure` or `tolerates no failure`: how many more voters the cluster can lose."""
    return f"tolerates {counted(failures, 'failure') if failures > 0 else 'no failure'}"
