"""Finds the local attribute, such as a cache, that makes a query give an old answer after a node has caught up.

A query may depend on its process for good reasons: it may count hits, read a clock or draw a sample. So an answer is
*outdated* only if all of this holds:

- A node that has applied every command agrees with a node that has just started, and the node that caught up does not.
- Each of them keeps to its answer.
- The answer becomes right once local attributes are reset to their values in a new object.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raft_engine.recipes.replicated import Replicated

REPEATS: Final = 30
"""How often an answer must recur to be taken for no random one."""


def cause_of_outdated_answer(
    ask: Callable[[Replicated], object], *, caught_up: Replicated, current: Replicated, start: Callable[[], Replicated]
) -> str | None:
    """Return the local attribute that makes the answer of `caught_up` outdated, or None if the answer is not outdated.

    Args:
        ask: Returns a node's answer to one query, in a form that can be compared.
        caught_up: The node that has restored a snapshot while it was running.
        current: A node that has applied every command.
        start: Returns a new node that has restored the same snapshot.
    """
    right_answer = ask(current)
    answer = ask(caught_up)
    if answer == right_answer:
        return None
    started = start()
    expected = ((started, right_answer), (current, right_answer), (caught_up, answer))
    if any(ask(node) != its_answer for _ in range(REPEATS) for node, its_answer in expected):
        return None
    return _reset_until(lambda: ask(caught_up) == right_answer, caught_up, new=start())


def _reset_until(is_right: Callable[[], bool], machine: Replicated, new: Replicated) -> str | None:
    """Give one local attribute after the other its value in `new`, and return the one after which `is_right` holds."""
    attributes = vars(machine)
    originals = {name: value for name, value in attributes.items() if name in machine.raft_local}
    try:
        for name in originals:
            attributes.pop(name, None)  # a new object may lack it, as with `functools.cached_property`
            if name in vars(new):
                attributes[name] = vars(new)[name]
            if is_right():
                return name
        return None
    finally:
        attributes.update(originals)
