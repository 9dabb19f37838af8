"""Describes the failure of a simulated run by the guarantee that was broken.

Every check begins its message with the name of the guarantee that it tests ("log matching: …"). So
two failures can be compared: a shorter run shows the same bug if it breaks the same guarantee.

A check is any `assert` in a run, also one in a user's subclass of `Simulation` or in a user's state machine.
Its message is all that arrives here, so this module, and no other, reads the text of a failed check.
"""

from __future__ import annotations

import re
import traceback
from collections.abc import Sequence
from typing import Final

from raft_engine.testing.sim.faults import Chaos

PROMISES: Final = {
    "election safety": "a term has one leader, in one run of its process",
    "log matching": "entries with the same index and term are equal on all nodes, and so are the entries before them",
    "leader completeness": "a new leader holds every committed entry",
    "commit by counting": "a leader counts copies only of entries of its own term (paper 5.4.2)",
    "commit on quorum": "a committed entry is on the disks of a quorum",
    "committed is for ever": "no committed entry is changed, removed or replaced",
    "state machine safety": "all nodes apply the same entries, in order, with the same results",
    "durability": "everything that a sync had made durable, including the vote, survives a crash",
    "nothing goes back": "term, commit, applied, purged and snapshot index never go back while a process runs",
    "one configuration at a time": "each configuration follows from the previous one, and only one change is in progress",
    "lease exclusivity": "no node may serve lease reads once a later leader has committed an entry",
    "client history": "the answers to clients fit one register for each key, in real time",
    "no lost write": "an acknowledged write is never lost",
    "a leader emerges": "an election ends although disks are slow and links are long",
    "a follower catches up": "a follower gets the entries that it has missed, although its link is narrow",
    "bytes in proportion": "unless messages are lost, a follower is sent each entry once, and at most one snapshot",
    "progress": "after all faults are repaired, writes succeed, every node returns, and all nodes agree",
}
"""The guarantees that the simulator checks: the name at the start of a message, and its meaning."""
FAULTS: Final = "while faults occurred"
HEALING: Final = "after all faults were repaired"
ANSWERS: Final = "while all answers to clients were checked together"


class SimulationFailed(AssertionError):
    """A run has broken a guarantee.

    Attributes:
        promise: A key of `PROMISES`, or the place in the code that noticed the failure.
        meaning: The guarantee as a sentence.
        what: The message of the failed check.
        seen: That message for a report: without the name of the guarantee, and with nodes by number.
        at_ms: The virtual time of the failure.
        phase: The phase of the run.
        happened: Every fault so far.
        serials: The serials of all faults that were due and not left out.
        left_out: The serials of the faults that were left out.
    """

    def __init__(self, error: Exception, at_ms: float, phase: str, chaos: Chaos, tail: Sequence[str]) -> None:
        """Wrap `error`. `tail` is the last lines of the run's trace."""
        self.seed = chaos.seed
        self.promise = promise_of(error)
        self.meaning = meaning_of(error)
        self.what = str(error) or self.promise
        self.seen = _plain(self.what.removeprefix(f"{self.promise}: "))
        self.at_ms = at_ms
        self.phase = phase
        self.happened = tuple(chaos.happened)
        self.serials = tuple(chaos.serials)
        self.left_out = tuple(chaos.left_out)
        super().__init__("\n".join([f"seed {self.seed}: {self.what}", *tail]))


def promise_of(error: Exception) -> str:
    """Return the guarantee that `error` names. If it names none, return where it was raised."""
    name = str(error).partition(": ")[0]
    if name in PROMISES:
        return name
    frame = _raised_in(error)
    where = "" if frame is None else f" in {_module(frame.filename)}.{frame.name}, line {frame.lineno}"
    return f"{type(error).__name__}{where}"


def meaning_of(error: Exception) -> str:
    """Return the meaning of the broken guarantee, or the line of code that raised `error`."""
    promise = promise_of(error)
    frame = _raised_in(error)
    return PROMISES.get(promise) or ("" if frame is None else f"the code there: {frame.line}")


def _plain(message: str) -> str:
    """Rewrite a message for a report: `n2.a1b2c3` becomes `node 2`, the link `(1, 2)` becomes `1->2`,
    and lists lose their brackets.
    """
    numbered = re.sub(r"\bn(\d+)\.[0-9a-f]{6}", r"node \1", message)
    return re.sub(r"\((\d+), (\d+)\)", r"\1->\2", numbered).replace("[", "").replace("]", "")


def _raised_in(error: Exception) -> traceback.FrameSummary | None:
    frames = traceback.extract_tb(error.__traceback__)
    return frames[-1] if frames else None


def _module(file: str) -> str:
    return file.replace("\\", "/").rpartition("/raft_engine/")[2].removesuffix(".py").replace("/", ".")
