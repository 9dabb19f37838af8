"""The load by credential: reads the counts in each node's metrics, and turns them into rates for the cluster.

Source: Prometheus exposition format 0.0.4.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from raftctl.cluster.observation import Observation

_DECLARATION: Final = b"# TYPE raft_client_polls "
_SERIES: Final = re.compile(r'^raft_client_(\w+?)(?:_total)?\{credential="((?:[^"\\\n]|\\.)*)"\} (\d{1,30})$', re.MULTILINE)
_REFUSED: Final = re.compile(rb"^raft_kv_refused_writes_total (\d{1,30})$", re.MULTILINE)

Counts = dict[str, Counter[str]]
"""For each credential's name, its `reads`, `writes`, `written_bytes` and `polls`."""


class CredentialLoad(msgspec.Struct, frozen=True, kw_only=True):
    """The sums over the nodes for one name. Totals begin with each node's process, and rates are None if unknown."""

    name: str
    reads: int
    writes: int
    written_bytes: int
    polls: int
    reads_per_s: float | None
    writes_per_s: float | None
    written_bytes_per_s: float | None

    @property
    def requests_per_s(self) -> float:
        return (self.reads_per_s or 0) + (self.writes_per_s or 0)


class Load(msgspec.Struct, frozen=True):
    """The credentials, busiest first, and the nodes whose clients are missing from the figures.

    `refused_writes` counts the writes of all clients that were refused for lack of disk space.
    """

    credentials: Sequence[CredentialLoad]
    missing_nodes: Sequence[int]
    refused_writes: int = 0


def counts_in(metrics: bytes) -> Counts | None:
    """Return the counts in a node's metrics, or None if the text has none, as when the node has not answered."""
    if _DECLARATION not in metrics:
        return None
    counts: Counts = defaultdict(Counter)
    for kind, label, value in _SERIES.findall(metrics.decode("utf-8", "replace")):
        name = re.sub(r"\\(.)", lambda escape: "\n" if escape[1] == "n" else escape[1], label)
        counts[name][kind] = int(value)
    return dict(counts)


class LoadMeter:
    """Compares each node's counts with those of the previous sample."""

    def __init__(self) -> None:
        self._last: dict[tuple[int, str, int], Counts] = {}
        """The counts by node, incarnation and boot count, so that no rate spans a restart."""
        self._last_at_s = 0.0

    def take(self, at_s: float, observed: Observation, metrics: Mapping[int, bytes]) -> Load | None:
        """Return the load, or None if no node reports it. `at_s` is when `metrics` were read, on a monotonic clock."""
        present = {
            (status.node_id, status.incarnation, status.boot_count): counts
            for status in observed.statuses
            if (counts := counts_in(metrics.get(status.node_id, b""))) is not None
        }
        totals: Counts = defaultdict(Counter)
        growth: Counts = defaultdict(Counter)
        for process, of_process in present.items():
            for name, of_name in of_process.items():
                totals[name] += of_name
                if process in self._last:
                    growth[name] += of_name - self._last[process].get(name, Counter())
        passed_s = at_s - self._last_at_s
        self._last = present
        self._last_at_s = at_s
        if not present:
            return None

        credentials = [_credential_load(name, totals[name], growth.get(name), passed_s) for name in sorted(totals)]
        credentials.sort(key=lambda one: (one.requests_per_s, one.polls, one.written_bytes), reverse=True)
        nodes = {report.node_id for report in observed.nodes if report.node_id is not None}
        refused = sum(int(count) for node, _, _ in present for count in _REFUSED.findall(metrics[node]))
        return Load(credentials, sorted(nodes - {node for node, _, _ in present}), refused)


def _credential_load(name: str, total: Counter[str], growth: Counter[str] | None, passed_s: float) -> CredentialLoad:
    def rate(kind: str) -> float | None:
        return None if growth is None or passed_s <= 0 else growth[kind] / passed_s

    return CredentialLoad(
        name=name,
        reads=total["reads"],
        writes=total["writes"],
        written_bytes=total["written_bytes"],
        polls=total["polls"],
        reads_per_s=rate("reads"),
        writes_per_s=rate("writes"),
        written_bytes_per_s=rate("written_bytes"),
    )
