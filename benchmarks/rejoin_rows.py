"""The rebuild of a follower in a full cluster, beside the newest etcd and beside the commit of `--beside`.

One system runs at a time, so that its files fit into the page cache. Its cluster is filled once, as in
`operations.py`, and then has all its rounds. The commit of `--beside` is rebuilt by its own raftctl.

We run `rejoin-node`. For etcd, the member is killed, `member remove` and `member add` replace it, and
`endpoint hashkv` compares the new member with the leader. `rejoin_watch.py` defines the times.
"""

from __future__ import annotations

import os
import re
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from load import SteadyWriter
from operations import ETCD, LARGE_FROM_BYTES, WRITER_PER_S, Cluster, Session, Size, size_of
from operators import OperatedEtcd, OperatedOurs
from rejoin_watch import watch_rejoin
from rows import Options, Row, trees_of
from soak_samples import MIB
from systems import BenchError, newest_etcd

BASELINE: Final = "0.6.0"
"""The version that the goals refer to. Any other commit has the usual goal of `--beside`."""
WITH_WRITER: Final = f", at {WRITER_PER_S} puts/s"
TOLERANCE, VOTER, COMPARED = "without failure tolerance", "until a voter", "until compared"
SMALL_GOALS: Final = {VOTER: {ETCD: 0.5}, COMPARED: {ETCD: 0.45, BASELINE: 1.0}}
LARGE_GOALS: Final = {
    TOLERANCE: {ETCD: 0.15},
    TOLERANCE + WITH_WRITER: {ETCD: 0.5},
    VOTER: {ETCD: 0.7},
    COMPARED: {ETCD: 1.0, BASELINE: 0.65},
}


def rejoin(options: Options) -> Iterator[Row]:
    """The rebuild of a follower with a million keys and with 1 GiB: how long it takes, and how long no node may fail."""
    trees = trees_of(options)
    etcds = newest_etcd() if ETCD in options.systems else {}
    if ETCD in options.systems and not etcds:
        raise BenchError("there is no etcd (sh benchmarks/install.sh)")
    version = _version(trees[options.beside]) if options.beside else ""
    peers = dict.fromkeys(etcds, ETCD) | ({options.beside: version} if version else {})
    failures = []
    for size in map(size_of, options.sizes):
        clusters: dict[str, Cluster] = {name: OperatedOurs(tree=tree) for name, tree in trees.items()}
        clusters |= {name: OperatedEtcd(binary) for name, binary in etcds.items()}
        rows: dict[str, Row] = {}
        for system, cluster in clusters.items():
            print(f"{size}: {system}", flush=True)
            try:
                for name, figure in _measure(cluster, size, options.rounds):
                    print(f"  {name}: {figure:,.0f} ms", flush=True)
                    rows.setdefault(name, Row(f"{size}: rejoin, {name}", "ms", {}, below=True)).add(system, figure)
            except (BenchError, OSError, ImportError, subprocess.SubprocessError) as error:
                failures.append(f"{system}, {size}: {error}")
                print(f"  not measured: {error}", flush=True)
        for name, row in rows.items():
            row.goals = goals_of(size, name, peers, has_sha=_has_sha_instructions())
            if options.beside in row.samples:
                row.notes.append(f"{options.beside}: version {version}")
            if name == COMPARED:
                row.notes.append(f"the processor has {'' if _has_sha_instructions() else 'no '}SHA instructions")
            if "ours" in row.samples:
                yield row
    if failures:
        raise BenchError("; ".join(failures))


def goals_of(size: Size, name: str, peers: dict[str, str], *, has_sha: bool) -> dict[str, float]:
    """Return the goals of a row. `peers` maps the name of each peer to `ETCD` or to its version of our engine."""
    is_large = size.value_bytes >= LARGE_FROM_BYTES
    goals = dict((LARGE_GOALS if is_large else SMALL_GOALS).get(name, {}))
    if is_large and name == COMPARED and not has_sha:  # SHA-256 alone then takes about as long as etcd's rebuild
        del goals[ETCD]
    return {peer: goals[kind] for peer, kind in peers.items() if kind in goals}


def _measure(cluster: Cluster, size: Size, rounds: int) -> Iterator[tuple[str, float]]:
    """Yield the name and the figure of each sample. The writer's rounds come last, because etcd keeps old values."""
    with cluster:
        Session(cluster, size).fill()
        cluster.shorten_log()
        for _ in range(rounds):
            _prepare(cluster)
            yield from zip((TOLERANCE, VOTER, COMPARED), watch_rejoin(cluster), strict=True)
        for _ in range(rounds if size.value_bytes >= LARGE_FROM_BYTES else 0):
            _prepare(cluster)
            with SteadyWriter(cluster, WRITER_PER_S, *size):
                seen = watch_rejoin(cluster)
            yield TOLERANCE + WITH_WRITER, seen.without_tolerance_ms
            yield COMPARED + WITH_WRITER, seen.until_compared_ms


def _prepare(cluster: Cluster) -> None:
    """Begin every round alike: no earlier digest is valid, the databases are cached, and the disk is idle."""
    cluster.clean_up()
    cluster.write(cluster.leader(), [(b"other", os.urandom(8))])
    cluster.settle()
    for database in cluster.databases():
        with database.open("rb", buffering=0) as file:
            while file.read(MIB):
                pass
    os.sync()
    cluster.await_calm()


def _version(tree: Path) -> str:
    return str(tomllib.loads((tree / "pyproject.toml").read_text("utf-8"))["project"]["version"])


def _has_sha_instructions() -> bool:
    return re.search(r"\b(sha_ni|sha2)\b", Path("/proc/cpuinfo").read_text()) is not None
