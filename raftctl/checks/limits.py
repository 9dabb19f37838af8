"""Limits that health, doctor and the rules before a change share."""

from __future__ import annotations

from typing import Final

CONTACT_MS_MIN: Final = 1000.0
"""Shorter silence never counts against a node: three election timeouts of the default engine, which
covers a busy machine.
"""
SPACE_RESERVE_BYTES: Final = 64 * 1024 * 1024
"""Space needed in addition to the data: one log segment and the temporary file of a snapshot."""
CLOCK_SKEW_S_MAX: Final = 2.0
"""Raft does not depend on clocks. Certificates, the expiry of a runbook's lock and the comparison
of logs do.
"""
