"""Measures what a full window of idempotency keys costs three nodes, beside a commit that has only the short window.

The window is written into the stores of the stopped nodes. The keys have 32 characters, and are random by default, which
is the worst case. A node keeps the keys that it finds for two minutes, so the window stays full while the puts are measured.
Memory, disk space and processor time are given for one node.
"""

from __future__ import annotations

import argparse
import secrets
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from statistics import mean
from typing import Final

sys.path[:0] = [str(Path(__file__).resolve().parent), str(Path(__file__).resolve().parents[1])]

from soak_samples import MIB
from surroundings import at_least_one, end_on_sigterm
from systems import BenchError, Ours, installed_build, tree_of

from raft_engine.kv.commands import Applied
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.key_window import KEYS_MAX, KEYS_MIN
from raft_engine.kv.stream import encode_state
from raft_engine.kv.views import Overlays, Remembered, StateView
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.types.log_id import LogId
from raftctl.keys.calls import new_request_id
from tests.acceptance.keyed_puts import put_with_new_keys, random_key

STARTS_WITHIN_S: Final = 300


def put(cluster: Ours, count: int, new_key: Callable[[], str] = random_key) -> None:
    port = int(cluster.urls[cluster.leader(STARTS_WITHIN_S)].rpartition(":")[2])
    if put_with_new_keys(port, count, new_key) != count:
        raise BenchError("the leader has refused a put")


def stop(cluster: Ours) -> None:
    """Stop all nodes, each with a snapshot."""
    for number in range(cluster.count):
        cluster.call(number, "/v1/trigger/snapshot", {}, STARTS_WITHIN_S)
    for process in cluster.processes:
        process.terminate()
    for process in cluster.processes:
        process.wait()


def start(cluster: Ours) -> float:
    """Start all nodes, and return the seconds until they have applied a write."""
    begun = time.perf_counter()
    for number in range(cluster.count):
        cluster.restart(number)
    put(cluster, 1)
    return time.perf_counter() - begun


def new_window(keys: int, new_key: Callable[[], str]) -> list[Remembered]:
    return [Remembered(new_key().encode(), secrets.token_bytes(16), Applied(1, 1, number)) for number in range(keys)]


def state_with(window: list[Remembered], last: LogId) -> Iterator[bytes]:
    return encode_state(StateView(last, {}, (), window, Overlays(), has_long_window=len(window) > KEYS_MIN))


def fill_window(directory: Path, kind: str, window: list[Remembered]) -> None:
    if kind == "disk":
        with closing(DiskStore(directory / "sm")) as store:
            store.restore(state_with(window, store.last_applied), store.last_applied)
    else:
        with closing(SnapshotFiles(directory)) as snapshots:
            (newest,) = snapshots.kept()
            snapshots.build(newest.last_log_id, newest.membership, state_with(window, newest.last_log_id))


def measure(tree: Path, kind: str, keys: int, puts: int, new_key: Callable[[], str]) -> str:
    with Ours(tree=tree, settings=f'[state_machine]\nkind = "{kind}"') as cluster:
        put(cluster, 1)
        stop(cluster)
        window = new_window(keys, new_key)
        for number in range(1, cluster.count + 1):
            fill_window(cluster.directory / f"n{number}", kind, window)
        start_s = start(cluster)
        start_cpu_s = mean(cluster.cpu_s())
        begun = time.perf_counter()
        put(cluster, puts, new_key)
        rate = puts / (time.perf_counter() - begun)
        put_us = (mean(cluster.cpu_s()) - start_cpu_s) / puts * 1e6
        files = cluster.directory.glob("n1/sm/*.db" if kind == "disk" else "n1/snapshots/*.snap")
        return (
            f"memory {mean(cluster.rss_mib()):.0f} MiB, state on disk {sum(path.stat().st_size for path in files) / MIB:.0f} MiB, "
            f"start {start_s:.1f} s ({start_cpu_s:.1f} s of CPU), {rate:,.0f} keyed puts/s ({put_us:.0f} µs of CPU each)"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", help="the commit to compare with")
    parser.add_argument("--kind", choices=("disk", "memory"), default="disk", help="the kind of store")
    parser.add_argument("--puts", type=at_least_one, default=100_000, help="how many puts are measured (default 100,000)")
    parser.add_argument("--ordered", action="store_true", help="use keys that begin with the time, as raftctl and Keys do")
    options = parser.parse_args()
    new_key = new_request_id if options.ordered else random_key
    end_on_sigterm()
    try:
        for name, tree, keys in (
            (options.commit, tree_of(options.commit), KEYS_MIN),
            ("this clone", installed_build(), KEYS_MAX),
        ):
            print(f"{name}, {keys:,} keys: {measure(tree, options.kind, keys, options.puts, new_key)}", flush=True)
    except BenchError as error:
        parser.exit(2, f"not measured: {error}\n")


if __name__ == "__main__":
    main()
