"""Watchers, owners of expiring keys and holders of a lock work on three real nodes, while nodes and holders fail.

    python -m tests.campaigns.coordination [--seed N] [--rounds N] [--short [FAULT…]] [--plant BUG] [--directory DIR]

Each round has a new cluster and the next seed, and goes through every fault of `faults.py`. The seed decides the order
and the pairs of the faults, and the choices of the clients, but not the timing of the processes. Afterwards,
`oracles.py` judges what the clients have recorded. The campaign ends with the first round that fails, and keeps its
logs and its history.
"""

# ruff: noqa: T201 (this is a command, and printing is what it does)
from __future__ import annotations

import argparse
import pprint
import shutil
import sys
import tempfile
import time
from itertools import pairwise
from pathlib import Path

from tests.acceptance.cluster import ROOT
from tests.campaigns.coordination.faults import OF_NODES
from tests.campaigns.coordination.oracles import counts, violations
from tests.campaigns.coordination.planted import BUGS, tree_with
from tests.campaigns.coordination.rounds import SHORT, Step, play, steps_of


def passes(seed: int, options: argparse.Namespace) -> bool:
    directory = Path(tempfile.mkdtemp(prefix=f"coordination-{seed}-", dir=options.directory)).resolve()
    source = tree_with(BUGS[options.plant], directory / "source") if options.plant else ROOT
    begun = time.monotonic()

    def say(text: object) -> None:
        print(f"seed {seed}, {time.monotonic() - begun:3.0f} s: {text}", flush=True)

    history = play(
        directory, seed, steps_of(seed) if options.short is None else [*SHORT, *map(Step, options.short)], source, say
    )
    say(", ".join(f"{count} {name}" for name, count in counts(history).items()))
    outages = [later.start - earlier.end for earlier, later in pairwise(history.served)]
    say(
        f"the outages took {sum(outages):.1f} s, the longest {max(outages, default=0):.1f} s, and cost {len(history.stops)} locks of services"
    )
    found = violations(history)
    if not found:
        shutil.rmtree(directory)
        return True
    for violation in found:
        say(f"FAILS: {violation}")
    (directory / "history.txt").write_text(pprint.pformat(history, width=200), "utf-8")
    say(f"the logs and the history are in {directory}")
    return False


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first round")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--short", nargs="*", choices=OF_NODES, metavar="FAULT", help=f"only {SHORT[0]}; then these faults")
    parser.add_argument("--plant", choices=BUGS, help="run the programs with this bug, which must fail the campaign")
    parser.add_argument("--directory", type=Path, help="where the rounds keep their files")
    options = parser.parse_args()
    return 0 if all(passes(seed, options) for seed in range(options.seed, options.seed + options.rounds)) else 1


if __name__ == "__main__":
    sys.exit(main())
