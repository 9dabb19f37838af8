"""The damage campaign: `python -m tests.campaigns.damage --rounds 2000`. Described in docs/internals/testing.md."""

# ruff: noqa: T201 (a program prints)

from __future__ import annotations

import argparse
import itertools
import multiprocessing
import secrets
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

from tests.campaigns.damage.batches import Result, batches, play
from tests.campaigns.damage.cases import CASES, FILES, case_of
from tests.campaigns.damage.programs import LAYERS, detach
from tests.campaigns.damage.rounds import OUTCOMES


def main() -> int:
    parser = argparse.ArgumentParser(description="Damage the files of real nodes, and check every answer and the repair.")
    parser.add_argument("--rounds", type=int, default=200, help=f"default: 200; {len(CASES)} play every case once")
    parser.add_argument("--first", default="new", help="the first seed; default: new, a random one")
    parser.add_argument("--only", default="", metavar="WORDS", help='only cases with these parts: "database, old page"')
    parser.add_argument("--jobs", type=int, default=4, help="clusters that run side by side; default: 4")
    parser.add_argument("--without", type=int, choices=LAYERS, help="take this layer out; the campaign must fail")
    parser.add_argument("--keep-going", action="store_true", help="do not end at the first round that fails")
    parser.add_argument("--verbose", action="store_true", help="also print what was done in rounds that pass")
    parser.add_argument("--directory", type=Path, help="for the nodes' files; default: a temporary one")
    options = parser.parse_args()
    parts = [part.strip() for part in options.only.split(",") if part.strip()]
    wanted = {case for case in CASES if all(part in str(case) for part in parts)}
    if not wanted:
        parser.error(f"no case has {options.only!r}; an example of a case: {CASES[0]}")
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # the jobs and their nodes end with this process
    first = secrets.randbelow(10**9) if options.first == "new" else int(options.first)
    seeds = list(itertools.islice((seed for seed in itertools.count(first) if case_of(seed) in wanted), options.rounds))
    directory = Path(tempfile.mkdtemp(prefix="damage-", dir=options.directory)).absolute()
    print(f"{len(seeds)} rounds from seed {first} on", flush=True)
    begun, results = time.monotonic(), _play_all(seeds, directory, options)
    failed = [result for result in results if result.failure]
    print("\n".join(_table(results)))
    writes, reads = sum(result.writes for result in results), sum(result.reads for result in results)
    print(f"{len(results)} rounds, {writes} writes, {reads} reads, {time.monotonic() - begun:.0f} s: {len(failed)} failed")
    if failed:
        print(f"their files are in {directory}; to play one again: make damage-campaign ROUNDS=1 FIRST={failed[0].seed}")
    else:
        shutil.rmtree(directory)
    return 1 if failed else 0


def _play_all(seeds: list[int], directory: Path, options: argparse.Namespace) -> list[Result]:
    results: list[Result] = []
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("spawn"), detach) as pool:
        waiting = [
            pool.submit(play, batch, directory, options.without, stops=not options.keep_going, verbose=options.verbose)
            for batch in batches(seeds)
        ]
        try:
            for done in as_completed(waiting):
                results += done.result()
                print(f"{len(results)} rounds", flush=True)
                if any(result.failure for result in results) and not options.keep_going:
                    break
        finally:
            pool.shutdown(cancel_futures=True)
    return results


def _table(results: list[Result]) -> list[str]:
    """Return how the damage of each file was named, and how often a cluster of one or two could not be repaired."""
    counts = Counter((case_of(result.seed).file, result.outcome) for result in results)
    counts.update((case_of(result.seed).file, "not repaired") for result in results if not result.is_repaired)
    columns = [*OUTCOMES, "not repaired"]
    rows = [f"{file:<16}" + "".join(f"{counts[file, name]:>{len(name) + 2}}" for name in columns) for file in FILES]
    return ["", " " * 16 + "".join(f"  {name}" for name in columns), *rows, ""]


if __name__ == "__main__":
    sys.exit(main())
