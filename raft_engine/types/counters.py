"""Counters of what an engine has done since its start; they never decrease.

Entries divided by batches give the size of a batch. For a rate, compare two readings.
Source: openraft `metrics/recorder.rs`.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

from raft_engine.types.durations import Histogram


@dataclass(slots=True)
class Counters:
    """The counters of one engine. A restarted engine begins at zero."""

    write_batches: int = 0
    writes: int = 0
    """Client writes passed to the engine, accepted or refused."""
    append_batches: int = 0
    appended_entries: int = 0
    """The entries appended to the log, whether this node proposed them as the leader or received
    them from a leader.
    """
    replicate_requests: int = 0
    replicated_entries: int = 0
    """Entries sent to other nodes; an entry sent twice counts twice."""
    apply_batches: int = 0
    applied_entries: int = 0
    snapshot_bytes_sent: int = 0
    messages: dict[type, int] = field(default_factory=lambda: defaultdict(int))
    """Messages sent, by class. An `AppendRequest` in this count is a heartbeat or a probe. Requests
    with entries are counted in `replicate_requests`.
    """
    reports: dict[str, int] = field(default_factory=lambda: defaultdict(int))
    """Reported events by their name in the log: `campaign_started`, `leader_elected`,
    `stepped_down`, …"""
    log_syncs: Histogram = field(default_factory=Histogram)
    """How long the log took to write and sync each batch."""
