"""The second try: the typed command, completed with what it lacks to do what a person at a terminal would get.

A person is asked for confirmation, and is offered steps that the command line does not name, such as a snapshot
before a purge. A script needs an option for each. This module names all of these options at once, in one command.
It adds no `--override`, and never corrects a `--confirm` that names another cluster.
"""

from __future__ import annotations

from collections.abc import Mapping

from raftctl.advice import Advice, Step, TypedCommand
from raftctl.errors import CtlError, ExitCode


def completed(typed: TypedCommand, purpose: str, options: Mapping[str, object]) -> Advice:
    """Return the advice to run the typed command with further options. `purpose` introduces it, as in "to confirm"."""
    if typed.needs:
        purpose += f", with {' and '.join(typed.needs)}"
    return Advice(purpose, typed.with_options(**options))


def is_remedy_for(error: CtlError) -> bool:
    """Return whether a second try answers an error: a missing confirmation, or a refusal of the typed plan."""
    is_refusal = error.exit_code is ExitCode.REFUSED and error.code != "confirmation_mismatch"
    return is_refusal or error.code == "confirmation_needed"


def ahead_of(hint: Advice, second_try: Advice) -> Advice:
    """Return a hint whose first command is the second try. Incomplete variants of that command are left out."""
    path = second_try.commands[0].path
    steps: list[Step] = [step for step in hint.steps if step.command is None or step.command.path != path]
    first_command = next((position for position, step in enumerate(steps) if step.command is not None), len(steps))
    return Advice(*steps[:first_command], second_try, *steps[first_command:])
