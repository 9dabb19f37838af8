"""Reads a few values from what a member serves at `/metrics`.

Source: etcd's documentation of its metrics; the quantile is that of Prometheus'
`histogram_quantile`.
"""

from __future__ import annotations

import math
import re
from typing import Final

from raftctl.cluster.etcd_vitals import Metrics

_NUMBER: Final = r"\d+(?:\.\d+)?(?:e[+-]\d\d?)?"
_SAMPLES_MIN: Final = 100
"""With fewer samples, the 99th percentile is the slowest sample, which usually comes from the start-up."""


def metrics_of(text: str, now: float) -> Metrics:
    """Return the values in a page of metrics. `now` is in seconds since 1970."""
    started = _value(text, "process_start_time_seconds")
    leaders = _value(text, "etcd_server_leader_changes_seen_total")
    peers = re.findall(r'^etcd_network_active_peers\{.*Remote="(\w+)"\} (\d+)$', text, re.MULTILINE)
    return Metrics(
        quota_bytes=int(_value(text, "etcd_server_quota_backend_bytes") or 0),
        uptime_s=None if started is None else round(max(0.0, now - started)),
        leader_changes=None if leaders is None else max(0, int(leaders) - 1),  # etcd counts the first leader as a change too
        wal_fsync_p99_s=_p99(text, "etcd_disk_wal_fsync_duration_seconds"),
        commit_p99_s=_p99(text, "etcd_disk_backend_commit_duration_seconds"),
        active_peers=[peer for peer, count in peers if count != "0"] if peers else None,
        snapshot_attempts=_snapshot_attempts(text),
    )


def _snapshot_attempts(text: str) -> dict[str, int]:
    """Return the number of the attempt for each member to which a snapshot is being sent."""
    running = _by_receiver(text, "etcd_network_snapshot_send_inflights_total")
    failed = _by_receiver(text, "etcd_network_snapshot_send_failures")
    return {member: failed.get(member, 0) + 1 for member, count in running.items() if count}


def _by_receiver(text: str, name: str) -> dict[str, int]:
    found = re.findall(rf'^{name}\{{To="(\w+)"\}} (\d{{1,9}})$', text, re.MULTILINE)
    return {member: int(count) for member, count in found}


def _value(text: str, name: str) -> float | None:
    found = re.search(rf"^{name} ({_NUMBER})$", text, re.MULTILINE)
    return float(found[1]) if found is not None and math.isfinite(float(found[1])) else None


def _p99(text: str, name: str) -> float | None:
    """Return the 99th percentile of a histogram, interpolated within its bucket. The buckets' counts are cumulative."""
    found = re.findall(rf'^{name}_bucket\{{le="({_NUMBER}|\+Inf)"\}} ({_NUMBER})$', text, re.MULTILINE)
    buckets = sorted((float(bound), float(count)) for bound, count in found)
    if not buckets or buckets[-1][1] < _SAMPLES_MIN:
        return None
    rank = 0.99 * buckets[-1][1]
    previous_bound = 0.0
    previous_count = 0.0
    for bound, count in buckets:
        if count >= rank and math.isfinite(bound):
            width = bound - previous_bound
            rank_in_bucket = rank - previous_count
            samples_in_bucket = count - previous_count
            return previous_bound + width * rank_in_bucket / samples_in_bucket
        if math.isfinite(bound):
            previous_bound = bound
            previous_count = count
    return previous_bound  # the rank is in the bucket +Inf, so the highest finite bound is the best estimate
