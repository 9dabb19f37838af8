"""Writes the tables of docs/performance.md, the README's figures and the plot, from the published results of the benchmarks."""

from __future__ import annotations

import html
import json
import math
import re
import statistics
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from scripts.generated_blocks import filled, table

PAGE: Final = Path("docs/performance.md")
README: Final = Path("README.md")
PLOT: Final = Path("docs/images/etcd.svg")
RESULTS: Final = Path("benchmarks/results")
PUBLISHED: Final = ("operations-0.3.0.json", "bench-amd-epyc.json")
"""The newest run comes first. Each table is taken from the first run that has its rows."""

_KEYS: Final = "1,000,000 keys of 100 bytes: "
_BYTES: Final = "262,144 keys of 4,096 bytes: "
_RATES: Final = {
    "PUT/s over HTTP, 1 connection": "PUT, 1 connection",
    "PUT/s over HTTP, 16 connections": "PUT, 16 connections",
    "PUT/s over HTTP, 64 connections": "PUT, 64 connections",
    "PUT/s over HTTP, 256 connections": "PUT, 256 connections",
    "p99 of a PUT at 64 connections": "99th percentile of a PUT, 64 connections",
    "puts/s in atomic batches of 100, 8 outstanding": "puts in atomic batches of 100",
    "linearizable GET/s, 64 connections, on the leader": "linearizable GET on the leader",
    "linearizable GET/s, 64 connections, on a follower": "linearizable GET on a follower",
    "linearizable GET/s, 64 connections, spread over all nodes": "linearizable GET on all nodes",
    "kill -9 of the leader: time without a successful write (median)": "write outage after kill -9 of the leader",
    "planned transfer of leadership: time without a successful write (median)": "write outage in a planned transfer",
    "memory of a node after these loads (largest of three)": "memory of a node after the puts",
    "processor time of the leader outside the kernel for a lone PUT": "user CPU time of the leader for a single PUT",
    "the same of a follower (mean of both)": "user CPU time of a follower for a single PUT",
}
"""The name of each row in the results, and on the page."""
_HEADLINE: Final = (
    "PUT/s over HTTP, 64 connections",
    "linearizable GET/s, 64 connections, on the leader",
    "kill -9 of the leader: time without a successful write (median)",
)
_MACHINE_LIMITS: Final = {"backup": "copy, SHA-256 and sync", "digest": "SHA-256 of the bytes"}


@dataclass(frozen=True)
class Row:
    """One measurement of ours and of its peers."""

    data: dict[str, Any]

    def figure(self, system: str | None = "ours") -> str:
        """Return the median with its unit, or "" if the system was not measured."""
        if system not in self.data["samples"]:
            return ""
        value, unit = statistics.median(self.data["samples"][system]), self.data["unit"]
        if unit == "ms" and value >= 1000:
            value, unit = value / 1000, "s"
        number = f"{value:,.0f}" if value >= 20 or value == int(value) else f"{value:.1f}"
        return f"{number}/s" if unit == "1/s" else f"{number} {unit}"

    def ratio(self, peer: str | None) -> str:
        """Return ours divided by the peer's, or "" if the peer was not measured."""
        return f"{self.data['ratios'][peer]:.2f}" if peer in self.data["ratios"] else ""

    @property
    def etcd(self) -> str | None:
        """The version of etcd that was best in this row, through its JSON gateway."""
        peers = [peer for peer in self.data["ratios"] if re.fullmatch(r"best etcd|etcd [\d.]+", peer)]
        return "best etcd" if "best etcd" in peers else min(peers, key=self.advantage, default=None)

    def advantage(self, peer: str) -> float:
        """Return how many times better ours is. Below 1, the peer is better."""
        return self.data["ratios"][peer] ** (-1 if self.data["goal_is_at_most"] else 1)


@dataclass(frozen=True)
class Run:
    """The rows of one result file whose names match a pattern."""

    file: str
    about: dict[str, Any]
    rows: dict[str, Row]

    @classmethod
    def having(cls, pattern: str) -> Run:
        """Return the newest published run with such rows.

        Raises:
            ValueError: No published run has any.
        """
        for file in PUBLISHED:
            document = json.loads((RESULTS / file).read_text("utf-8"))
            if rows := {row["name"]: Row(row) for row in document["rows"] if re.match(pattern, row["name"])}:
                return cls(file, document["about"], rows)
        raise ValueError(f"no file in PUBLISHED has a row that matches {pattern}")

    @property
    def version(self) -> str:
        number, is_early, _ = self.about["version"].partition(".dev")
        return f"a development version of {number}" if is_early else f"version {number}"

    def table(self, heads: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
        """Return a table below the version, the machine and the file that it comes from."""
        source = f"[{self.file}](../{RESULTS}/{self.file})"
        return f"Measured with **{self.version}** on {self.about['machine']}. Source: {source}.\n\n{table(heads, rows)}"


def pages() -> dict[Path, str]:
    """Return the text of the page, the README and the plot."""
    rates, operations = Run.having("|".join(map(re.escape, _RATES))), Run.having(f"{_KEYS}|{_BYTES}")
    blocks = {
        "etcd": rates.table(("measurement", "ours", "etcd", "÷ etcd", "÷ etcd's gRPC", "÷ upper bound"), _rates(rates)),
        "operations": operations.table(
            ("operation", "a million keys: ours", "etcd", "÷ etcd", "1 GiB: ours", "etcd", "÷ etcd"), _operations(operations)
        ),
        "command-line": _with_peers(Run.having(r"raftctl (?!.*TLS).*: start to end")),
        "library": _with_peers(Run.having("library writes")),
    }
    return {
        PAGE: filled(PAGE, blocks),
        README: filled(README, {"headline": _headline(rates, operations)}),
        PLOT: _plot(rates, operations),
    }


def _rates(run: Run) -> Iterator[list[str]]:
    for name, title in _RATES.items():
        row = run.rows[name]
        yield [title, row.figure(), row.figure(row.etcd), *map(row.ratio, (row.etcd, "best etcd gRPC", "upper bound"))]


def _operations(run: Run) -> Iterator[list[str]]:
    for name in (name.removeprefix(_KEYS) for name in run.rows if name.startswith(_KEYS) and "terms" not in name):
        rows = run.rows[_KEYS + name], run.rows[_BYTES + name]
        title = name.replace("beside nothing", "alone").replace("beside", "during")
        yield [title, *(cell for row in rows for cell in (row.figure(), row.figure(row.etcd), row.ratio(row.etcd)))]
    for name, limit in _MACHINE_LIMITS.items():
        cells = (cell for size in (_KEYS, _BYTES) for cell in (run.rows[size + name].figure(limit), "", ""))
        yield [f"the machine's limit: {limit}", *cells]


def _with_peers(run: Run) -> str:
    rows = []
    for name, row in run.rows.items():
        peers = [peer for peer in row.data["ratios"] if re.match("PySyncObj|patronictl|pip", peer)]
        ratios = "; ".join(f"{row.ratio(peer)} ({peer})" for peer in peers)
        rows.append((name.removesuffix(": start to end").replace("writes/s", "writes"), row.figure(), ratios))
    return run.table(("measurement", "ours", "÷ peer"), rows)


def _headline(rates: Run, operations: Run) -> str:
    shown = [(_RATES[name], rates.rows[name], rates) for name in _HEADLINE]
    for title, size in (("a million small keys", _KEYS), ("1 GiB of large values", _BYTES)):
        shown.append((f"rebuild a node with {title}", operations.rows[f"{size}rejoin, until a voter"], operations))
    rows = [(title, row.figure(), row.figure(row.etcd), run.version) for title, row, run in shown]
    return "Three nodes on two virtual cores, with HTTP and fsync on both sides:\n\n" + table(
        ("measurement", "raft_engine", "etcd", "measured with"), rows
    )


def _plot(rates: Run, operations: Run) -> str:
    """Return an SVG with a bar for each comparison. The plot is drawn here so that `--check` can compare it exactly."""
    groups = [(f"Writes and reads, with {rates.version}", {_RATES[name]: rates.rows[name] for name in _RATES})]
    for title, size in (("A million small keys", _KEYS), ("1 GiB of large values", _BYTES)):
        rows = {name.removeprefix(size): row for name, row in operations.rows.items() if name.startswith(size)}
        chosen = {name: row for name, row in rows.items() if not re.search("percentile|terms|compared|memory|digest", name)}
        groups.append((f"{title}, with {operations.version}", chosen))
    middle, per_doubling, step = 460, 90, 20
    parts, y = [], 60
    for title, rows in groups:
        y += step + 10
        parts.append(f'<text x="16" y="{y}" font-weight="600">{html.escape(title)}</text>')
        for name, row in rows.items():
            if row.etcd is not None:
                y += step
                times = row.advantage(row.etcd)
                width = per_doubling * math.log2(times)
                colour, label = (
                    ("#2f6fde", f"{times:.1f} times better") if width >= 0 else ("#d9730d", f"{1 / times:.1f} times worse")
                )
                label = "about equal" if label.startswith("1.0") else label
                parts += [
                    f'<text x="28" y="{y}">{html.escape(name)}</text>',
                    f'<rect x="{middle + min(width, 0):.0f}" y="{y - 11}" width="{abs(width):.0f}" height="14" fill="{colour}"/>',
                    f'<text x="{middle + max(width, 0) + 6:.0f}" y="{y}" font-size="12" fill="#52606d">{label}</text>',
                ]
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 840 {y + 24}" width="840" font-family="system-ui, sans-serif"',
            ' font-size="13" fill="#1f2933"><rect width="100%" height="100%" rx="8" fill="#fff"/>',
            '<text x="16" y="28" font-size="16" font-weight="600">raft_engine compared with etcd</text>',
            '<text x="16" y="48" fill="#52606d">Three nodes on two cores. The scale is logarithmic.</text>',
            f'<text x="{middle - 8}" y="68" text-anchor="end" fill="#b45a00">← etcd is better</text>',
            f'<text x="{middle + 8}" y="68" fill="#2f6fde">raft_engine is better →</text>',
            f'<path d="M{middle} 56V{y + 8}" stroke="#9aa5b1"/>',
            *parts,
            "</svg>\n",
        ]
    )
