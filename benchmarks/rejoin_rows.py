"""The rebuild of a follower in a full cluster, beside the newest etcd and beside the commit of `--beside`.

One system runs at a time, so that its files fit into the page cache. Its cluster is filled once, as in
`operations.py`, and then has all its rounds. The commit of `--beside` is rebuilt by its own raftctl.

We run `rejoin-node`. For etcd, the member is killed, `member remove` and `member add` replace it, and
`endpoint hashkv` compares the new member with the leader. `rejoin_watch.py` defines the times.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from typing import Final

from load import SteadyWriter
from operations import ETCD, LARGE_FROM_BYTES, WRITER_PER_S, Cluster, Session, Size, size_of
from operators import OperatedEtcd, OperatedOurs
from rejoin_watch import watch_rejoin
from rows import Options, Row, trees_of
from soak_samples import MIB
from surroundings import version_of
from systems import NO_TLS, TLS_EVERYWHERE, BenchError, newest_etcd

WITH_WRITER: Final = f", at {WRITER_PER_S} puts/s"
WITH_TLS: Final = ", with TLS"
TOLERANCE, VOTER, COMPARED = "without failure tolerance", "until a voter", "until compared"
P99: Final = "the writer's 99th percentile"
FAILURES, ELECTIONS = "failed puts", "elections"
"""The counts of a round with a writer. They are notes of the row `P99`."""
SMALL_GOALS: Final = {VOTER: 0.5, COMPARED: 0.45}
LARGE_GOALS: Final = {TOLERANCE: 0.25, TOLERANCE + WITH_WRITER: 0.25, COMPARED: 1.0, COMPARED + WITH_WRITER: 0.9, P99: 0.2}
"""The most that each row may take, as a multiple of etcd's figure."""


def rejoin(options: Options) -> Iterator[Row]:
    """The rebuild of a follower with a million keys and with 1 GiB: how long it takes, and how long no node may fail."""
    return _rows(options, NO_TLS, list(map(size_of, options.sizes)))


def rejoin_with_tls(options: Options) -> Iterator[Row]:
    """The same with TLS on both ports, for the size with the largest values."""
    return _rows(options, TLS_EVERYWHERE, [max(map(size_of, options.sizes), key=lambda size: size.value_bytes)])


def _rows(options: Options, tls: str, sizes: list[Size]) -> Iterator[Row]:
    trees = trees_of(options)
    etcds = newest_etcd() if ETCD in options.systems else {}
    if ETCD in options.systems and not etcds:
        raise BenchError("there is no etcd (sh benchmarks/install.sh)")
    version = version_of(trees[options.beside]) if options.beside else ""
    suffix = "" if tls == NO_TLS else WITH_TLS
    failures = []
    for size in sizes:
        clusters: dict[str, Cluster] = {name: OperatedOurs(tree=tree, tls=tls) for name, tree in trees.items()}
        clusters |= {name: OperatedEtcd(binary, tls=tls) for name, binary in etcds.items()}
        rows: dict[str, Row] = {}
        for system, cluster in clusters.items():
            print(f"{size}: {system}", flush=True)
            try:
                for name, figure in _measure(cluster, size, options.rounds):
                    print(f"  {name}: {figure:,.0f}", flush=True)
                    rows.setdefault(name, Row(f"{size}: rejoin, {name}{suffix}", "ms", {}, below=True)).add(system, figure)
            except (BenchError, OSError, ImportError, subprocess.SubprocessError) as error:
                failures.append(f"{system}, {size}: {error}")
                print(f"  not measured: {error}", flush=True)
        _move_counts_to_notes(rows)
        goals = LARGE_GOALS if size.value_bytes >= LARGE_FROM_BYTES else SMALL_GOALS
        for name, row in rows.items():
            row.goals = dict.fromkeys(etcds, goals[name]) if name in goals else {}
            if options.beside in row.samples:
                row.notes.append(f"{options.beside}: version {version}")
            if "ours" in row.samples:
                yield row
    if failures:
        raise BenchError("; ".join(failures))


def _move_counts_to_notes(rows: dict[str, Row]) -> None:
    for name in (FAILURES, ELECTIONS):
        if name in rows:
            sums = ", ".join(f"{sum(counts):g} ({system})" for system, counts in rows.pop(name).samples.items())
            rows[P99].notes.append(f"{name}: {sums}")


def _measure(cluster: Cluster, size: Size, rounds: int) -> Iterator[tuple[str, float]]:
    """Yield the name and the figure of each sample. The writer's rounds come last, because etcd keeps old values."""
    with cluster:
        Session(cluster, size).fill()
        cluster.shorten_log()
        for _ in range(rounds):
            prepare_round(cluster)
            yield from zip((TOLERANCE, VOTER, COMPARED), watch_rejoin(cluster), strict=True)
        for _ in range(rounds if size.value_bytes >= LARGE_FROM_BYTES else 0):
            prepare_round(cluster)
            term = cluster.term()
            with SteadyWriter(cluster, WRITER_PER_S, *size) as writer:
                seen = watch_rejoin(cluster)
            yield TOLERANCE + WITH_WRITER, seen.without_tolerance_ms
            yield COMPARED + WITH_WRITER, seen.until_compared_ms
            yield P99, writer.p99_ms
            yield FAILURES, writer.failures
            yield ELECTIONS, cluster.term() - term


def prepare_round(cluster: Cluster) -> None:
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
