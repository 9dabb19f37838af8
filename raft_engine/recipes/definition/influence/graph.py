"""Builds the control-flow graph of a function, and finds where the paths from each branch meet again."""

from __future__ import annotations

import functools
import operator
from types import CodeType
from typing import NamedTuple

from raft_engine.recipes.definition.influence.instructions import Step, translate


class Graph(NamedTuple):
    """The steps of a function, by position. It begins at position 0.

    Attributes:
        post_dominators: For each step, a bit for each position that all paths from it to the function's end pass.
    """

    steps: list[Step]
    post_dominators: dict[int, int]

    def paths_meet(self, branch: int, at: int) -> bool:
        """Return whether the step `at` runs whichever way the branch goes, unless an exception intervenes."""
        return at != branch and bool(self.post_dominators.get(branch, 0) >> at & 1)


@functools.lru_cache(maxsize=1024)
def graph_of(code: CodeType) -> Graph:
    """Return the graph of a function, or raise `UnknownCodeError`."""
    steps = _without_copies(translate(code))
    return Graph(steps, _post_dominators(steps))


def _without_copies(translated: list[tuple[Step, object]]) -> list[Step]:
    """Lead all paths to one copy of equal code, and past plain jumps.

    A compiler may copy the end of a function into each branch, and then the paths would never meet.
    Two statements that return the same constant or variable count as copies too.
    """
    steps = [step for step, _ in translated]
    while True:
        originals: dict[object, int] = {}
        replacements: dict[int, int] = {}
        for at in reversed(range(len(steps))):
            step = _redirected(steps[at], replacements)
            is_returned = step.action in ("constant", "load") and steps[step.successors[0]].action == "return"
            place = None if is_returned or step.action == "return" else translated[at][1]
            if step.action == "jump":
                replacements[at] = step.successors[0]
            else:
                replacements[at] = originals.setdefault((step, repr(step.argument), place), at)  # `repr` tells 1 from True
        redirected = [_redirected(step, replacements) for step in steps]
        if redirected == steps:
            return steps
        steps = redirected


def _redirected(step: Step, replacements: dict[int, int]) -> Step:
    successors = tuple(replacements.get(at, at) for at in step.successors)
    return step if successors == step.successors else step._replace(successors=successors)


def _post_dominators(steps: list[Step]) -> dict[int, int]:
    """Return `Graph.post_dominators`. A step from which no path reaches the end is left out."""
    found = {at: 1 << at for at, step in enumerate(steps) if not step.successors}
    before = None
    while found != before:
        before = found.copy()
        for at in reversed(range(len(steps))):
            if following := [found[successor] for successor in steps[at].successors if successor in found]:
                found[at] = functools.reduce(operator.and_, following) | 1 << at
    return found
