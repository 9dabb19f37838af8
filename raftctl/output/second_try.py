"""The second try: the typed command, completed with the options that it lacks, such as those that confirm it.

It names all of these options at once, in one command. It adds no `--override`, and never corrects a `--confirm` that
names another cluster.
"""

from __future__ import annotations

from collections.abc import Mapping

from raftctl.advice import Advice, Step, TypedCommand


def completed(typed: TypedCommand, purpose: str, options: Mapping[str, object]) -> Advice:
    """Return the advice to run the typed command with further options. `purpose` introduces it, as in "to confirm"."""
    if typed.needs:
        purpose += f", with {' and '.join(typed.needs)}"
    return Advice(purpose, typed.with_options(**options))


def ahead_of(hint: Advice, second_try: Advice) -> Advice:
    """Return a hint whose first command is the second try. Incomplete variants of that command are left out."""
    path = second_try.commands[0].path
    steps: list[Step] = [step for step in hint.steps if step.command is None or step.command.path != path]
    first_command = next((position for position, step in enumerate(steps) if step.command is not None), len(steps))
    return Advice(*steps[:first_command], second_try, *steps[first_command:])
