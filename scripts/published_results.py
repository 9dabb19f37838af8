"""Reads the published results of the benchmarks: each row's figures, its peers, and the run that measured it."""

from __future__ import annotations

import json
import re
import statistics
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

PUBLISHED: Final = Path("benchmarks/results/published.json")
"""The last complete run of `make bench`. A row that a later run has replaced has its own `about`."""

KEYS: Final = "1,000,000 keys of 100 bytes: "
BYTES: Final = "262,144 keys of 4,096 bytes: "
SECURED: Final = "secured: "
CONNECT: Final = "connect: "
EVERYDAY: Final = "everyday: "
COORDINATION: Final = "coordination: "
TRANSFER: Final = "planned transfer of leadership: "
OUTAGE: Final = "time without a successful write (median)"
BUSY_REBUILD: Final = f"{BYTES}rejoin, until compared, at 500 puts/s, with TLS"
ZOOKEEPER: Final = "ZooKeeper with kazoo"
AT_LEADER: Final = f"{ZOOKEEPER} at its leader"
ETCD_VERSION: Final = re.compile(r"etcd ([\d.]+)")
EQUAL_WITHIN: Final = 1.05
"""Two figures that differ by no more than this factor count as equal."""
BUSY_LOAD: Final = 0.5
SINGLE_ROUND: Final = " ‡"

_BEST_ETCD: Final = "best etcd"
_GRPC: Final = "best etcd gRPC"
_COUNTS: Final = frozenset({"puts", "elections"})


@dataclass(frozen=True)
class Run:
    """One invocation of `benchmarks/run.py`."""

    about: dict[str, Any] = field(default_factory=dict)
    footnote: str = ""
    """The sign of a run with another version or machine than most rows have."""

    @property
    def version(self) -> str:
        number, is_early, _ = self.about["version"].partition(".dev")
        return f"a development version of {number}" if is_early else f"version {number}"

    @property
    def load(self) -> str:
        """What other programs did before the run. Runs that did not watch the machine have only its load average."""
        if "busy_before" in self.about:
            return f"{self.about['busy_before']:.2f} processors in use"
        return f"load average {self.about['load_before']:.2f}"

    @property
    def load_figure(self) -> float:
        """The number in `load`."""
        return self.about.get("busy_before", self.about.get("load_before"))

    @property
    def was_busy(self) -> bool:
        return self.load_figure > BUSY_LOAD


@dataclass(frozen=True)
class Row:
    """One measurement of ours and of its peers."""

    data: dict[str, Any]
    run: Run = field(default_factory=Run)

    @property
    def name(self) -> str:
        return self.data["name"]

    @property
    def samples(self) -> dict[str, list[float]]:
        return self.data["samples"]

    @property
    def notes(self) -> list[str]:
        return self.data.get("notes", [])

    def figure(self, system: str | None = "ours", *, with_range: bool = False) -> str:
        """Return the median with its unit, or "" if the system was not measured. The range is that of the rounds."""
        if system not in self.samples:
            return ""
        values, unit = self.samples[system], self.data["unit"]
        if unit in {"µs", "ms"} and statistics.median(values) >= 1000:
            values, unit = [value / 1000 for value in values], {"µs": "ms", "ms": "s"}[unit]
        least, median, most = (_number(pick(values), unit) for pick in (min, statistics.median, max))
        suffix = "" if unit in {*_COUNTS, "times"} else "/s" if unit == "1/s" else f" {unit}"
        spread = f" ({least} to {most})" if with_range and least != most else ""
        return f"{'at least ' if self._is_unfinished(system) else ''}{median}{suffix}{spread}"

    def _is_unfinished(self, system: str | None) -> bool:
        return any(note.startswith(f"{system}: not finished") for note in self.notes)

    def ratio(self, peer: str | None) -> str:
        """Return ours divided by the peer's, or "" if the peer was not measured."""
        if peer not in self.data["ratios"]:
            return ""
        bound = "at least " if self._is_unfinished("ours") else "at most " if self._is_unfinished(peer) else ""
        return f"{bound}{self.data['ratios'][peer]:.2f}"

    def cells(self, *peers: str | None) -> list[str]:
        """Return our figure, and the figure and ratio of each peer. The default is the best peer."""
        theirs = ((self.figure(peer, with_range=True), self.ratio(peer)) for peer in peers or [self.best_peer])
        return [self.figure(with_range=True) + self.run.footnote, *(cell for pair in theirs for cell in pair)]

    @property
    def rounds(self) -> str:
        """The number of our rounds, and their length if they have a fixed one."""
        count = len(self.samples["ours"])
        is_timed = self.data["unit"] == "1/s" or re.match("p99|processor time|the same of a follower", self.name)
        return f"{count} of {self.run.about['seconds']:g} s" if is_timed else str(count)

    @property
    def is_single_round(self) -> bool:
        return len(self.samples["ours"]) == 1

    @property
    def sign_of_rounds(self) -> str:
        """What follows the title of a row that is shown without its number of rounds."""
        return SINGLE_ROUND if self.is_single_round else ""

    @property
    def best_peer(self) -> str | None:
        """The etcd or the ZooKeeper that was best in this row, of all versions and interfaces."""
        compared = self.data["ratios"]
        peers = [peer for peer in (_BEST_ETCD, _GRPC, ZOOKEEPER, AT_LEADER) if peer in compared]
        if peers := peers or list(filter(ETCD_VERSION.fullmatch, compared)):
            return min(peers, key=self.advantage)
        without_ratio = filter(ETCD_VERSION.fullmatch, self.samples)
        return min(without_ratio, key=lambda peer: statistics.median(self.samples[peer]), default=None)

    @property
    def interface(self) -> str:
        """How the load reached `best_peer`, or "" if the peer is no etcd under load."""
        if self.best_peer == _GRPC or self.name.startswith(COORDINATION):
            return "gRPC"
        return "gateway" if self.best_peer == _BEST_ETCD or self.name.startswith(TRANSFER) else ""

    @property
    def peer_title(self) -> str:
        """The name of `best_peer` for a reader who sees the row without its section."""
        if self.best_peer in {ZOOKEEPER, AT_LEADER}:
            return "ZooKeeper"
        return f"etcd, {self.interface}" if self.interface else "etcd"

    @property
    def earlier(self) -> dict[str, str]:
        """The commit of ours that was measured in the same run, by its version. It is empty if there was none."""
        notes = (note.partition(": version ") for note in self.notes)
        return {version: commit for commit, _, version in notes if version}

    def advantage(self, peer: str) -> float:
        """Return how many times better ours is. Below 1, the peer is better."""
        return self.data["ratios"][peer] ** (-1 if self.data["goal_is_at_most"] else 1)

    @property
    def is_loss(self) -> bool:
        """Whether `best_peer` did better than ours."""
        peer = self.best_peer
        if peer is not None and self.data["unit"] in _COUNTS:
            return sum(self.samples["ours"]) > sum(self.samples[peer])
        return peer in self.data["ratios"] and self.advantage(peer) < 1 / EQUAL_WITHIN


Rows = dict[str, Row]


def _number(value: float, unit: str) -> str:
    if unit == "times":
        return f"{value:.2f}"
    return f"{value:,.0f}" if value >= 20 or value == int(value) else f"{value:.1f}"


def read() -> Rows:
    """Return the published rows by their names."""
    document = json.loads(PUBLISHED.read_text("utf-8"))
    abouts = [row.get("about", document["about"]) for row in document["rows"]]
    sources = [(about["version"], about["machine"]) for about in abouts]
    ((usual, _),) = Counter(sources).most_common(1)
    return {
        row["name"]: Row(row, Run(about, "" if source == usual else " †"))
        for row, about, source in zip(document["rows"], abouts, sources, strict=True)
    }


def below(rows: Rows, prefix: str) -> Rows:
    """Return the rows whose names have a prefix, by the rest of their names."""
    return {name.removeprefix(prefix): row for name, row in rows.items() if name.startswith(prefix)}


def usual_run(rows: Rows) -> Run:
    """Return a run with the version and the machine of most rows."""
    return next(row.run for row in rows.values() if not row.run.footnote)


def caveats(rows: Iterable[Row]) -> list[str]:
    """Return the sentences that a reader needs who sees these rows without the table of runs."""
    shown = list(rows)
    exception = f", but{SINGLE_ROUND} marks a single round" if any(row.is_single_round for row in shown) else ""
    sentences = [f"The figures are medians of several rounds{exception}."]
    if any(row.interface == "gateway" for row in shown):
        sentences.append('In rows with "gateway", etcd was reached through its JSON gateway, which is slower than gRPC.')
    if any(row.run.was_busy for row in shown):
        sentences.append("The machine was busy when some or all of these runs began.")
    return sentences
