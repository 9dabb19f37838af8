"""Writes and reads the serials of faults as the options of `simulate` take them."""

from __future__ import annotations

from collections.abc import Iterable

from raft_engine.testing.minimising import Schedule
from raft_engine.testing.sim.failure import SimulationFailed
from raft_engine.testing.sim.faults import AllBut


def selection(schedule: Schedule, failure: SimulationFailed) -> str:
    """Return the options that select exactly the faults of `schedule`.

    That is `--without`, unless the schedule itself names the faults to keep (`AllBut`) and `--only` is shorter.
    """
    left_out = numbers(failure.left_out)
    kept = numbers(failure.serials)
    if not failure.left_out:
        return ""
    if isinstance(schedule.without, AllBut) and len(kept) < len(left_out):
        return f"--only {kept or 'none'}"
    return f"--without {left_out}"


def numbers(serials: Iterable[int]) -> str:
    """Return serials as `3,7,10..12`."""
    ranges: list[range] = []
    for serial in sorted(set(serials)):
        if ranges and ranges[-1].stop == serial:
            ranges[-1] = range(ranges[-1].start, serial + 1)
        else:
            ranges.append(range(serial, serial + 1))
    return ",".join(str(part[0]) if len(part) == 1 else f"{part[0]}..{part[-1]}" for part in ranges)


def parse_numbers(text: str) -> frozenset[int]:
    """Return the serials that `numbers` wrote.

    Raises:
        ValueError: The text has another format.
    """
    if text == "none":
        return frozenset()
    serials: set[int] = set()
    for part in text.split(","):
        serials.update(parse_range(part))
    return frozenset(serials)


def parse_range(text: str) -> range:
    """Return the numbers that `A..B` (both inclusive) or a single number names.

    Raises:
        ValueError: The text has another format, or B is less than A.
    """
    first, _, last = text.partition("..")
    named = range(int(first), int(last or first) + 1)
    if not named:
        raise ValueError(f"the range {text} is empty; write the smaller number first")
    return named
