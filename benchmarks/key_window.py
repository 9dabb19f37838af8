"""Measures what a full window of idempotency keys costs one node, beside a commit that has only the short window.

The window is written into the stopped node's store, with random keys of 32 characters. A node keeps the keys that it finds
for two minutes, so the window stays full while the puts are measured.
"""

from __future__ import annotations

import argparse
import secrets
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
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
from tests.acceptance.keyed_puts import put_with_new_keys

STARTS_WITHIN_S: Final = 300


def put(node: Ours, count: int) -> None:
    if put_with_new_keys(int(node.urls[0].rpartition(":")[2]), count) != count:
        raise BenchError("the node has refused a put")


def stop(node: Ours) -> None:
    node.processes[0].terminate()
    node.processes[0].wait()


def start(node: Ours) -> float:
    """Start the node, and return the seconds until it has applied a write."""
    begun = time.perf_counter()
    node.restart(0)
    node.leader(STARTS_WITHIN_S)
    put(node, 1)
    return time.perf_counter() - begun


def state_with_window(last: LogId, keys: int) -> Iterator[bytes]:
    known = [
        Remembered(secrets.token_hex(16).encode(), secrets.token_bytes(16), Applied(last.term, last.node_id, number))
        for number in range(keys)
    ]
    return encode_state(StateView(last, {}, (), known, Overlays(), has_long_window=keys > KEYS_MIN))


def fill_window(directory: Path, kind: str, keys: int) -> None:
    if kind == "disk":
        with closing(DiskStore(directory / "sm")) as store:
            store.restore(state_with_window(store.last_applied, keys), store.last_applied)
    else:
        with closing(SnapshotFiles(directory)) as snapshots:
            (newest,) = snapshots.kept()
            snapshots.build(newest.last_log_id, newest.membership, state_with_window(newest.last_log_id, keys))


def measure(tree: Path, kind: str, keys: int, puts: int) -> str:
    # A node that may forward takes only one write of a connection at a time.
    settings = f'[state_machine]\nkind = "{kind}"\n[kv]\nforward_writes = false'
    with Ours(nodes=1, tree=tree, settings=settings) as node:
        put(node, 1)
        node.call(0, "/v1/trigger/snapshot", {}, STARTS_WITHIN_S)
        stop(node)
        fill_window(node.directory / "n1", kind, keys)
        start_s = start(node)
        (start_cpu_s,) = node.cpu_s()
        begun = time.perf_counter()
        put(node, puts)
        rate = puts / (time.perf_counter() - begun)
        put_us = (node.cpu_s()[0] - start_cpu_s) / puts * 1e6
        files = node.directory.glob("n1/sm/*.db" if kind == "disk" else "n1/snapshots/*.snap")
        return (
            f"memory {node.rss_mib()[0]:.0f} MiB, state on disk {sum(path.stat().st_size for path in files) / MIB:.0f} MiB, "
            f"start {start_s:.1f} s ({start_cpu_s:.1f} s of CPU), {rate:,.0f} keyed puts/s ({put_us:.0f} µs of CPU each)"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", help="the commit to compare with")
    parser.add_argument("--kind", choices=("disk", "memory"), default="disk", help="the kind of store")
    parser.add_argument("--puts", type=at_least_one, default=100_000, help="how many puts are measured (default 100,000)")
    options = parser.parse_args()
    end_on_sigterm()
    try:
        for name, tree, keys in (
            (options.commit, tree_of(options.commit), KEYS_MIN),
            ("this clone", installed_build(), KEYS_MAX),
        ):
            print(f"{name}, {keys:,} keys: {measure(tree, options.kind, keys, options.puts)}", flush=True)
    except BenchError as error:
        parser.exit(2, f"not measured: {error}\n")


if __name__ == "__main__":
    main()
