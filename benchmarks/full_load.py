"""Checks that a healthy cluster under full load raises no alarm and holds no election.

    python benchmarks/full_load.py --minutes 15

Three nodes with the default settings get each kind of load in turn, as fast as they answer. The
exit code is 1 if a node had an alarm, logged a stall, or began another term.
"""

from __future__ import annotations

import argparse
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path
from typing import Any, Final

sys.path.insert(0, str(Path(__file__).resolve().parent))

from curves import fill
from load import wrk
from rows import wait_for_all
from surroundings import at_least_one
from systems import Ours, installed_build

READ_KEYS: Final = 10_000
LOADS: Final[dict[str, dict[str, Any]]] = {
    "puts to a million keys": {"connections": 256, "KEYS": 1_000_000},
    "batches of 100 puts": {"connections": 8, "BATCH": 100},
    "puts of 64 KiB": {"connections": 16, "VALUE": 65_536, "KEYS": 1000},
    "reads": {"connections": 64, "ACTION": "get", "KEYS": READ_KEYS},
}
POLL_S: Final = 0.5


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", maxsplit=1)[0])
    parser.add_argument("--minutes", type=at_least_one, default=15, help="of all loads together (default 15)")
    seconds = parser.parse_args().minutes * 60 // len(LOADS)
    alarms, terms = set(), set()
    with Ours(tree=installed_build()) as system, ThreadPoolExecutor(1) as thread:
        wait_for_all(system)
        fill(system.urls[system.leader()], 0, READ_KEYS)
        for name, settings in LOADS.items():
            running = thread.submit(wrk, system, seconds=seconds, **settings)
            while not running.done():
                wait([running], POLL_S)
                for status in map(system.status, range(system.count)):
                    alarms |= {alarm["code"] for alarm in status["alarms"]}
                    terms.add(status["term"])
            load = running.result()
            print(f"{name}: {load.per_s:,.0f}/s, 99th percentile {load.p99_ms:.0f} ms, {load.bad} failed", flush=True)
        # A stall can begin and end between two polls.
        if any(b"disk_stalled" in log.read_bytes() for log in system.directory.glob("*.log")):
            alarms.add("disk_stalled")
    print(f"alarms: {', '.join(sorted(alarms)) or 'none'}; elections: {max(terms) - min(terms)}")
    return 1 if alarms or len(terms) > 1 else 0


if __name__ == "__main__":
    sys.exit(main())
