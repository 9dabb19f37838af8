"""Writes the tables of docs/performance.md, the README's figures and the plot, from the published run of the benchmarks."""

from __future__ import annotations

import html
import json
import math
import operator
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
PUBLISHED: Final = Path("benchmarks/results/published.json")
"""The last complete run of `make bench`. A row that a later run has replaced has its own `about`."""

_CONNECT: Final = "connect: "
_COORDINATION: Final = "coordination: "
_UNWATCHED: Final = "{} without watchers"
_SLOW: Final = "slow: "
_ZOOKEEPER: Final = "ZooKeeper with kazoo"
_AT_LEADER: Final = f"{_ZOOKEEPER} at its leader"
_GRPC: Final = "best etcd gRPC"
_GATEWAY_NOTE: Final = 'In rows with "gateway", only the JSON gateway of etcd was measured, which is slower than gRPC.'
_KEYS: Final = "1,000,000 keys of 100 bytes: "
_BYTES: Final = "262,144 keys of 4,096 bytes: "
_SIZES: Final = {"a million small keys": _KEYS, "1 GiB of large values": _BYTES}
_REJOIN: Final = "rejoin, "
_TRANSFER: Final = "planned transfer of leadership: "
_PAUSE: Final = f"{_TRANSFER}time without a successful write (median)"
_BESIDE_PAUSE: Final = {
    f"{_TRANSFER}the same without a transfer (median)": "the same figure without a transfer",
    f"{_TRANSFER}puts that failed or got no answer": "puts that failed or got no answer within 1 s, in {} transfers",
}
"""The rows that follow the pause of a transfer, if they are published."""
_RATES: Final = {
    "PUT/s over HTTP, 1 connection": "PUT, 1 connection",
    "PUT/s over HTTP, 16 connections": "PUT, 16 connections",
    "PUT/s over HTTP, 64 connections": "PUT, 64 connections",
    "PUT/s over HTTP, 256 connections": "PUT, 256 connections",
    "PUT/s at a follower, 1 connection": "PUT forwarded by a follower, 1 connection",
    "PUT/s at a follower, 64 connections": "PUT forwarded by a follower, 64 connections",
    "p99 of a PUT at 64 connections": "99th percentile of a PUT, 64 connections",
    "puts/s in atomic batches of 100, 8 outstanding": "puts in atomic batches of 100",
    "linearizable GET/s, 64 connections, on the leader": "linearizable GET on the leader",
    "linearizable GET/s, 64 connections, on a follower": "linearizable GET on a follower",
    "linearizable GET/s, 64 connections, spread over all nodes": "linearizable GET on all nodes",
    "kill -9 of the leader: time without a successful write (median)": "write outage after kill -9 of the leader",
    _PAUSE: "write outage in a planned transfer",
    "frozen disk of the leader: time without a successful write (median)": "write outage under a frozen disk",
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
_CONNECT_HEADLINE: Final = {"writes, 1 thread": "one thread", "writes, 16 threads": "16 threads"}
_MACHINE_LIMITS: Final = {"backup": "copy, SHA-256 and sync", "digest": "SHA-256 of the bytes"}


@dataclass(frozen=True)
class Row:
    """One measurement of ours and of its peers."""

    data: dict[str, Any]

    def figure(self, system: str | None = "ours") -> str:
        """Return the median with its unit, or "" if the system was not measured."""
        if system not in self.data["samples"]:
            return ""
        is_bound = any(note.startswith(f"{system}: not finished") for note in self.data.get("notes", ()))
        return ("at least " if is_bound else "") + self._with_unit(statistics.median(self.data["samples"][system]))

    def _with_unit(self, value: float) -> str:
        unit = self.data["unit"]
        if unit == "ms" and value >= 1000:
            value, unit = value / 1000, "s"
        number = f"{value:,.0f}" if value >= 20 or value == int(value) else f"{value:.1f}"
        if unit in {"puts", "elections"}:
            return number + self.footnote
        if unit == "times":
            return f"{value:.2f}{self.footnote}"
        return (f"{number}/s" if unit == "1/s" else f"{number} {unit}") + self.footnote

    @property
    def footnote(self) -> str:
        """The sign of a row that was measured after the complete run."""
        return " †" if "about" in self.data else ""

    def ratio(self, peer: str | None) -> str:
        """Return ours divided by the peer's, or "" if the peer was not measured."""
        return f"{self.data['ratios'][peer]:.2f}" if peer in self.data["ratios"] else ""

    @property
    def peer(self) -> str | None:
        """ZooKeeper, or the version of etcd that was best in this row, through its JSON gateway."""
        peers = [peer for peer in self.data["ratios"] if re.fullmatch(rf"best etcd|etcd [\d.]+|{_ZOOKEEPER}", peer)]
        return "best etcd" if "best etcd" in peers else min(peers, key=self.advantage, default=None)

    @property
    def best_peer(self) -> str | None:
        """The same as `peer`, or etcd through gRPC, or ZooKeeper's leader, whichever was best."""
        peers = (peer for peer in (self.peer, _GRPC, _AT_LEADER) if peer in self.data["ratios"])
        return min(peers, key=self.advantage, default=None)

    @property
    def earlier(self) -> dict[str, str]:
        """The commit of ours that was measured in the same run, by its version. It is empty if there was none."""
        notes = (note.partition(": version ") for note in self.data.get("notes", ()))
        return {version: commit for commit, _, version in notes if version}

    @property
    def interface(self) -> str:
        """How the load reached `best_peer`, or "" if the row does not measure etcd under load."""
        if self.best_peer == _GRPC:
            return "gRPC"
        is_load = self.data["name"] in _RATES or self.data["name"].endswith("puts to random keys")
        return "gateway" if is_load and self.peer and not self.data["name"].startswith("memory") else ""

    def cells(self, *peers: str | None) -> list[str]:
        """Return our figure, and the figure and ratio of each peer. The default is the best peer."""
        return [
            self.figure(),
            *(cell for peer in peers or [self.best_peer] for cell in (self.figure(peer), self.ratio(peer))),
        ]

    def advantage(self, peer: str) -> float:
        """Return how many times better ours is. Below 1, the peer is better."""
        return self.data["ratios"][peer] ** (-1 if self.data["goal_is_at_most"] else 1)


def pages() -> dict[Path, str]:
    """Return the text of the page, the README and the plot."""
    run = json.loads(PUBLISHED.read_text("utf-8"))
    rows = {row["name"]: Row(row) for row in run["rows"]}
    version = _version(run["about"])
    source = f"[{PUBLISHED.name}](../{PUBLISHED})"
    blocks = {
        "run": f"The tables were measured with **{version}** on {run['about']['machine']}. {source} has every round."
        + _footnote(rows.values(), with_machine=True),
        "etcd": table(("measurement", "ours", "etcd", "÷ etcd", "etcd's interface", "÷ upper bound"), _rates(rows)),
        "slow": _slow(_below(rows, _SLOW)),
        "coordination": _coordination(_below(rows, _COORDINATION)),
        "connect": table(
            ("calls", "ours", "kazoo at a follower", "ratio", "kazoo at the leader", "ratio"),
            ([name, *row.cells(_ZOOKEEPER, _AT_LEADER)] for name, row in _below(rows, _CONNECT).items()),
        ),
        "operations": table(
            ("operation", "a million keys: ours", "etcd", "÷ etcd", "1 GiB: ours", "etcd", "÷ etcd"), _operations(rows)
        ),
        "rejoin": _rejoin(rows),
        "command-line": _with_peers(rows, "raftctl "),
        "library": _with_peers(rows, "library writes|longest stall|a result of"),
    }
    return {
        PAGE: filled(PAGE, blocks),
        README: filled(README, {"headline": _headline(rows, version)}),
        PLOT: _plot(rows, version),
    }


def _version(about: dict[str, Any]) -> str:
    number, is_early, _ = about["version"].partition(".dev")
    return f"a development version of {number}" if is_early else f"version {number}"


def _footnote(rows: Iterable[Row], *, with_machine: bool = False) -> str:
    """Return a further line that explains the rows of later runs, or "" if there are none."""
    later = [row.data["about"] for row in rows if row.footnote]
    sources = {_version(about) + (f" on {about['machine']}" if with_machine else "") for about in later}
    return f"\n† marks a separate run of {' or '.join(sorted(sources))}." if sources else ""


def _slow(rows: dict[str, Row]) -> str:
    if not rows:
        return "The published results do not include these rows."
    return table(("measurement", "ours", "etcd", "÷ etcd"), ([name, *row.cells()] for name, row in rows.items()))


def _coordination(rows: dict[str, Row]) -> str:
    has_mass_expiry = any("due together" in name for name in rows)
    missing = "" if has_mass_expiry else "\n\nThe published results do not include the rows of `mass-expiry`."
    return table(("measurement", "ours", "etcd", "÷ etcd"), _coordination_cells(rows)) + missing


def _coordination_cells(rows: dict[str, Row]) -> Iterator[list[str]]:
    for name, row in rows.items():
        samples = row.data["samples"]
        systems = ["ours", next(system for system in samples if re.fullmatch(r"etcd [\d.]+", system))]
        yield [name, *row.cells(systems[1])]
        if _UNWATCHED.format("ours") in samples:
            shares = (map(operator.truediv, samples[system], samples[_UNWATCHED.format(system)]) for system in systems)
            yield [
                "that rate ÷ the rate without watchers",
                *(f"{statistics.median(each):.2f}{row.footnote}" for each in shares),
                "",
            ]


def _below(rows: dict[str, Row], prefix: str) -> dict[str, Row]:
    """Return the rows whose names have a prefix, by the rest of their names."""
    return {name.removeprefix(prefix): row for name, row in rows.items() if name.startswith(prefix)}


def _rates(rows: dict[str, Row]) -> Iterator[list[str]]:
    for name, title in _RATES.items():
        yield [title, *rows[name].cells(), rows[name].interface, rows[name].ratio("upper bound")]
        if name == _PAUSE:
            transfers = len(rows[name].data["samples"]["ours"])
            for beside, caption in _BESIDE_PAUSE.items():
                if beside in rows:
                    yield [caption.format(transfers), *rows[beside].cells("best etcd"), rows[name].interface, ""]


def _rejoin(rows: dict[str, Row]) -> str:
    shown = [(size, name, row) for size, prefix in _SIZES.items() for name, row in _below(rows, prefix + _REJOIN).items()]
    versions = sorted({version for *_, row in shown for version in row.earlier})
    return table(
        ("data", "time", "ours", "etcd", "÷ etcd", *(title for version in versions for title in (version, f"÷ {version}"))),
        ([size, name, *row.cells(row.best_peer, *map(row.earlier.get, versions))] for size, name, row in shown),
    )


def _operations(rows: dict[str, Row]) -> Iterator[list[str]]:
    for name, row in _below(rows, _KEYS).items():
        if "terms" not in name and not name.startswith(_REJOIN):
            title = name.replace("beside nothing", "alone").replace("beside", "during")
            yield [title, *row.cells(), *(rows[_BYTES + name].cells() if _BYTES + name in rows else [""] * 3)]
    for name, limit in _MACHINE_LIMITS.items():
        cells = (cell for size in (_KEYS, _BYTES) for cell in (rows[size + name].figure(limit), "", ""))
        yield [f"the machine's limit: {limit}", *cells]


def _with_peers(rows: dict[str, Row], pattern: str) -> str:
    shown = []
    for name, row in rows.items():
        if re.match(pattern, name):
            peers = [peer for peer in row.data["ratios"] if re.match("PySyncObj|patronictl|pip|minimal|the plain", peer)]
            ratios = "; ".join(f"{row.ratio(peer)} ({peer})" for peer in peers)
            shown.append((name.removesuffix(": start to end").replace("writes/s", "writes"), row.figure(), ratios))
    return table(("measurement", "ours", "÷ peer"), shown)


def _headline(rows: dict[str, Row], version: str) -> str:
    shown = {_RATES[name]: rows[name] for name in _HEADLINE}
    for title, size in _SIZES.items():
        shown[f"rebuild a node with {title}"] = rows[f"{size}rejoin, until a voter"]
    shown |= {f"writes through `connect`, {callers}": rows[_CONNECT + name] for name, callers in _CONNECT_HEADLINE.items()}
    cells = []
    for title, row in shown.items():
        peer = "ZooKeeper" if row.peer == _ZOOKEEPER else f"etcd, {row.interface or 'etcdctl'}"
        cells.append((title, row.figure(), f"{row.figure(row.best_peer)} ({peer})"))
    heading = (
        f"These figures are for the [compiled build](docs/raft-engine.md#the-compiled-build) of {version}, with three nodes\n"
        f"on two virtual cores and fsync on both sides.\n{_GATEWAY_NOTE}{_footnote(shown.values())}"
    )
    return f"{heading}\n\n{table(('measurement', 'raft_engine', 'peer'), cells)}"


def _plot(all_rows: dict[str, Row], version: str) -> str:
    """Return an SVG with a bar for each comparison. The plot is drawn here so that `--check` can compare it exactly."""
    groups = [("Writes and reads, compared with etcd", {title: all_rows[name] for name, title in _RATES.items()})]
    for title, prefix in (
        ("Calls through connect, compared with ZooKeeper and kazoo", _CONNECT),
        ("A million small keys, compared with etcd", _KEYS),
        ("1 GiB of large values, compared with etcd", _BYTES),
    ):
        left_out = "percentile|terms|compared|memory|digest|worst|task|puts/s"
        groups.append(
            (title, {name: row for name, row in _below(all_rows, prefix).items() if not re.search(left_out, name)})
        )
    middle, per_doubling, step, longest = 530, 70, 20, 180
    parts, y = [], 60
    for title, rows in groups:
        y += step + 10
        parts.append(f'<text x="16" y="{y}" font-weight="600">{html.escape(title)}</text>')
        for name, row in rows.items():
            if row.best_peer is not None:
                y += step
                times = row.advantage(row.best_peer)
                width = max(-longest, min(per_doubling * math.log2(times), longest))
                colour, label = (
                    ("#2f6fde", f"{times:.1f} times better") if width >= 0 else ("#d9730d", f"{1 / times:.1f} times worse")
                )
                label = "about equal" if label.startswith("1.0") else label
                caption = f"{name} ({row.interface})" if row.interface else name
                parts += [
                    f'<text x="28" y="{y}">{html.escape(caption)}{row.footnote}</text>',
                    f'<rect x="{middle + min(width, 0):.0f}" y="{y - 11}" width="{abs(width):.0f}" height="14" fill="{colour}"/>',
                    f'<text x="{middle + max(width, 0) + 6:.0f}" y="{y}" font-size="12" fill="#52606d">{label}</text>',
                ]
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 840 {y + 48}" width="840" font-family="system-ui, sans-serif"',
            ' font-size="13" fill="#1f2933"><rect width="100%" height="100%" rx="8" fill="#fff"/>',
            f'<text x="16" y="28" font-size="16" font-weight="600">raft_engine and its peers, with the compiled build of {version}</text>',
            f'<text x="16" y="48" fill="#52606d">Three nodes on two cores. The scale is logarithmic.{_footnote(all_rows.values())}</text>',
            f'<text x="{middle - 8}" y="68" text-anchor="end" fill="#b45a00">← the peer is better</text>',
            f'<text x="{middle + 8}" y="68" fill="#2f6fde">raft_engine is better →</text>',
            f'<path d="M{middle} 56V{y + 8}" stroke="#9aa5b1"/>',
            *parts,
            f'<text x="16" y="{y + 32}" fill="#52606d">{_GATEWAY_NOTE}</text>',
            "</svg>\n",
        ]
    )
