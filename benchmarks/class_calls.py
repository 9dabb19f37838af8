"""Measures the processor time of a command and of a query of a replicated class, beside another commit.

The calls go through `in_memory`, which encodes, admits and applies them as a member does, but has no log on disk and no
network. So any cost of the recipes shows undiluted. Both trees run as plain Python, in alternating rounds.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parent))

from surroundings import at_least_one
from systems import ROOT, BenchError, importing, tree_of

PROGRAM: Final = """
import json, time
from raft_engine import Replicated, command, query
from raft_engine.testing.replicated import in_memory

class Stock(Replicated):
    goods: dict[str, int]

    @command
    def add(self, name: str, count: int) -> int:
        self.goods[name] = self.goods.get(name, 0) + count
        return self.goods[name]

    @command
    def add_all(self, names: list[str]) -> None:
        for name in names:
            self.goods[name] = self.goods.get(name, 0) + 1

    @query
    def count(self, name: str) -> int:
        return self.goods.get(name, 0)

def microseconds(call, times):
    begun = time.process_time()
    for _ in range(times):
        call()
    return (time.process_time() - begun) / times * 1e6

stock, names = in_memory(Stock), [str(number) for number in range(1000)]
print(json.dumps({
    "command": microseconds(lambda: stock.add("apples", 1), 10_000),
    "command with 1,000 names": microseconds(lambda: stock.add_all(names), 300),
    "query": microseconds(lambda: stock.count("apples"), 10_000),
}))
"""


def measure(tree: Path, program: Path) -> dict[str, float]:
    done = subprocess.run([sys.executable, program], env=importing(tree), capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise BenchError(done.stderr.strip())
    figures: dict[str, float] = json.loads(done.stdout)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", help="the commit to compare with")
    parser.add_argument("--rounds", type=at_least_one, default=7)
    options = parser.parse_args()
    try:
        trees = tree_of(options.commit, plain=True), ROOT
        with tempfile.TemporaryDirectory() as directory:
            program = Path(directory, "stock.py")  # only a class with source has fingerprints
            program.write_text(PROGRAM, "utf-8")
            rounds = [[measure(tree, program) for tree in trees] for _ in range(options.rounds)]
    except BenchError as error:
        parser.exit(2, f"not measured: {error}\n")
    for call in rounds[0][0]:
        other, own = (statistics.median(pair[side][call] for pair in rounds) for side in (0, 1))
        print(f"{call}: {own:.1f} µs, and {other:.1f} µs with {options.commit} ({own / other:.2f})")


if __name__ == "__main__":
    main()
