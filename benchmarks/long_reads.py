"""Checks that a digest, a backup and a rebuild beside a steady writer take time in proportion to the data.

Each runs once with its default options, on a store of 400 MiB and on one of 4 GiB. The exit code is 1 if the larger
store takes more than 12 times as long. The run needs about 40 GB of disk space.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parent))

from load import SteadyWriter
from operations import SIZES, WRITER_PER_S, Session, Size
from operators import OperatedOurs
from rejoin_rows import prepare_round
from soak_samples import MIB
from surroundings import at_least_one, end_on_sigterm
from systems import BenchError, installed_build

GROWTH: Final = 4096 / 400
RATIO_MAX: Final = 12


def measure(mib: int) -> dict[str, float]:
    """Return the seconds of each operation on a new cluster with this much data."""
    value_bytes = SIZES["bytes"].value_bytes
    size = Size(mib * MIB // value_bytes, value_bytes)
    seconds = {}
    with OperatedOurs(tree=installed_build()) as cluster:
        backup = cluster.directory / "backup"
        operations: dict[str, Callable[[], None]] = {
            "digest": cluster.digest,
            "backup": lambda: cluster.backup(backup),
            "rebuild": lambda: cluster.rejoin(cluster.follower()),
        }
        Session(cluster, size).fill()
        cluster.shorten_log()
        for name, operate in operations.items():
            backup.unlink(missing_ok=True)
            prepare_round(cluster)
            with SteadyWriter(cluster, WRITER_PER_S, *size) as writer:
                begun = time.perf_counter()
                operate()
                seconds[name] = time.perf_counter() - begun
            puts = f"99th percentile {writer.p99_ms:,.0f} ms, {writer.failures} failed"
            print(f"{name} of {mib:,} MiB: {seconds[name]:.1f} s (puts: {puts})", flush=True)
    return seconds


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--mib", type=at_least_one, default=400, help="the size of the smaller store (default 400)")
    mib = parser.parse_args().mib
    end_on_sigterm()
    try:
        small, large = measure(mib), measure(round(mib * GROWTH))
    except BenchError as error:
        parser.exit(2, f"not measured: {error}\n")
    ratios = {name: large[name] / small[name] for name in small}
    for name, ratio in ratios.items():
        print(f"{name}: {ratio:.1f} times as long, wanted at most {RATIO_MAX}")
    return int(max(ratios.values()) > RATIO_MAX)


if __name__ == "__main__":
    sys.exit(main())
