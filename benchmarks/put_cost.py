"""Counts the calls and bytecode instructions of a put, beside an earlier commit. The machine need not be quiet.

    python benchmarks/put_cost.py COMMIT [--publish]

The commit must be of version 0.9.0 or later. `request_cost.py` describes what is counted.
"""

from __future__ import annotations

import argparse
import asyncio
import hashlib
import json
import subprocess
import sys
import tempfile
from pathlib import Path

import msgspec
from request_cost import CALLS, INSTRUCTIONS, cost, puts, three_nodes
from surroundings import RESULTS, about
from systems import HERE, ROOT, BenchError, free_ports, importing, tree_of

import raft_engine

RATIO_MAX = 1.03
BEARER = b"Authorization: Bearer bench\r\n"
PACKAGE = str(Path(raft_engine.__file__).parent)
LOADS = {
    "fast path, all three nodes": (puts(64, BEARER), (PACKAGE,)),
    "general path, the HTTP endpoint alone": (
        puts(1, BEARER + b"Sec-Fetch-Site: none\r\n"),
        (f"{PACKAGE}/management", f"{PACKAGE}/store_access"),
    ),
}
"""Each burst, and the code that counts. The general path takes one put at a time, whose cost in the engine varies."""


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("commit", help="the commit to compare with")
    parser.add_argument("--publish", action="store_true", help="keep the figures for benchmarks/README.md")
    options = parser.parse_args()
    try:
        version, theirs = counted_in(tree_of(options.commit, plain=True))
        _, ours = counted_in(ROOT)
    except BenchError as error:
        sys.exit(f"error: {error}")
    for name, count in ours.items():
        ratio = count / theirs[name]
        verdict = "met" if ratio <= RATIO_MAX else "MISSED"
        print(f"{name}\n  {count:,}, and {theirs[name]:,} in {version}: {ratio:.3f}, wanted ≤ {RATIO_MAX}: {verdict}")
    if options.publish:
        run = {"about": about(), "earlier_version": version, "rows": {name: (ours[name], theirs[name]) for name in ours}}
        (RESULTS / "put_cost.json").write_text(json.dumps(run, indent=1) + "\n", "utf-8")


def counted_in(tree: Path) -> tuple[str, dict[str, int]]:
    """Return the version of the code in a directory, and its count for each row."""
    command = [sys.executable, "-c", "import put_cost; put_cost.print_counts()"]
    done = subprocess.run(command, cwd=HERE, env=importing(tree), capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise BenchError(f"the code in {tree} could not be measured: {done.stderr.strip()}")
    return msgspec.json.decode(done.stdout, type=tuple[str, dict[str, int]])


def print_counts() -> None:
    with tempfile.TemporaryDirectory() as directory:
        tokens = Path(directory, "tokens")
        tokens.touch(0o600)
        tokens.write_text(f"write bench sha256:{hashlib.sha256(b'bench').hexdigest()}\n")
        print(json.dumps([raft_engine.__version__, asyncio.run(_counts(tokens))]))


async def _counts(tokens: Path) -> dict[str, int]:
    counts = {}
    async with three_nodes(tokens.parent, free_ports(6), security={"tokens": str(tokens)}) as nodes:
        await cost(nodes, puts(1, BEARER))  # the first request with a token never takes the fast path
        for unit, event in (("calls", CALLS), ("instructions", INSTRUCTIONS)):
            for name, (burst, within) in LOADS.items():
                counts[f"{unit} per put, {name}"] = (await cost(nodes, burst, event, within)).total()
    return counts


if __name__ == "__main__":
    main()
