"""Are the operations of one clone faster than those of another? Two full clusters take turns.

    python benchmarks/operation_pairs.py ../before .
    python benchmarks/operation_pairs.py ../before . --steps puts --rounds 9

`make bench ROWS=operations` measures each operation once, and single times can differ by a factor of
two. This program repeats the same operations, while the other cluster is idle. It prints the medians,
and the median ratio of the second clone to the first with its standard error.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

sys.path.insert(0, str(Path(__file__).resolve().parent))

from operations import DELETED_DIGITS, ROWS, Session, size_of
from operators import OperatedOurs
from pairs import ratio
from rows import Row, turns
from surroundings import at_least_one, clone_path
from systems import BenchError

BEFORE, OURS = "before", "ours"


def _at_rest_and_restore(session: Session) -> None:
    session.at_rest()
    session.restore()


def _delete_and_refill(session: Session) -> None:
    session.delete(3)
    session.fill(DELETED_DIGITS)


STEPS: Final[dict[str, Callable[[Session], None]]] = {
    "idle": _at_rest_and_restore,
    "writer": lambda session: session.beside_writer(3),
    "puts": lambda session: session.puts(21),
    "delete": _delete_and_refill,
}


def measure(sessions: dict[str, Session], step: Callable[[Session], None], rounds: int) -> list[Row]:
    """Return a row for each figure of a step. A failure ends the run, because the later pairs would not match."""
    rows: dict[str, Row] = {}
    for clone in turns(list(sessions), rounds):
        session = sessions[clone]
        session.figures.clear()
        print(clone, flush=True)
        step(session)
        if session.failures:
            raise BenchError("; ".join(session.failures))
        for name, figure in session.figures.items():
            rows.setdefault(name, Row(name, ROWS[name].unit, {})).add(clone, figure)
    return list(rows.values())


def table(rows: Iterable[Row]) -> str:
    lines = ["| operation | first clone | second clone | ratio |", "|---" * 4 + "|"]
    for row in rows:
        before, ours = (statistics.median(row.samples[clone]) for clone in (BEFORE, OURS))
        lines.append(f"| {row.name}, {row.unit} | {before:,.0f} | {ours:,.0f} | {ratio(row.ratios(BEFORE))} |")
    return "\n".join(lines)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", maxsplit=1)[0])
    parser.add_argument("clones", nargs=2, type=clone_path, help="two directories with a raft_engine/")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=list(STEPS), help="default: all")
    parser.add_argument("--size", type=size_of, default="keys", help="keys (default), bytes, or a size such as 50000x100")
    parser.add_argument("--rounds", type=at_least_one, default=5, help="of each step (default 5)")
    options = parser.parse_args()
    try:
        with ExitStack() as stack:
            sessions = {}
            for name, clone in zip((BEFORE, OURS), options.clones, strict=True):
                sessions[name] = Session(stack.enter_context(OperatedOurs(tree=clone.resolve())), options.size)
                sessions[name].fill()
            for step in options.steps:
                print(table(measure(sessions, STEPS[step], options.rounds)), flush=True)
    except BenchError as error:
        print(error, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
