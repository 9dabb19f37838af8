"""Lets `check_upgrade` run the edited commands of two versions side by side, and prints the declaration that results."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection

from raft_engine.recipes.definition.program import Programs
from raft_engine.recipes.replicated import Replicated
from raft_engine.recipes.versions.edits import edited_commands, equivalence
from raft_engine.testing.memory_cluster import made_by

Make = Callable[[], Replicated]


class Edits:
    """The commands that have other code in the version `new`, apart from those that are meant to pause.

    Raises:
        TypeError: A class is refused.
        ValueError: `paused` names a command that neither version has, or one that `new` declares equivalent.
    """

    def __init__(self, old: Make, new: Make, paused: Collection[str]) -> None:
        self._new = new
        earlier = made_by(old).raft_state.full_program
        state = made_by(new).raft_state
        later = state.full_program
        changes = Programs({earlier.id: earlier.encoded}).changes
        self.drops_data = any(name in later.retired and command in later.commands for command, name in changes)
        """Whether a call of `new` may drop the value of a retired attribute, after which there is no rollback."""
        self._owner = state.owner
        self._declared = later.equivalent
        self._values = {name: equivalence(name, earlier, later) for name in edited_commands(earlier, later)}
        for name in paused:
            if name not in earlier.commands | later.commands:
                raise ValueError(f"paused names {name!r}, which is no command; pass a list of names")
            if (value := self._values.pop(name, None)) and self._declared.get(name) == value:
                raise ValueError(f"{name} cannot pause, because {self._owner}.raft_equivalent names it")

    @property
    def hint(self) -> str:
        """What to do if the nodes differ, as the end of a message."""
        if not self._values:
            return ""
        return f"; if an edit is meant to change the effect, name its command in paused={sorted(self._values)!r}"

    def assumed_equivalent(self) -> Replicated:
        """Return a new object of the version `new`, as if its class had declared every edit equivalent."""
        machine = self._new()
        machine.raft_state.equivalent = self._values
        return machine

    def print_declaration(self, succeeded: Collection[str]) -> None:
        """Print the line that the class lacks. It names only the commands of which a call has `succeeded`."""
        tried = {name: value for name, value in self._values.items() if name in succeeded}
        if not tried.items() <= self._declared.items():
            print(f"No difference was found. To keep the edited commands from pausing, add this line to {self._owner}:")  # noqa: T201
            print(f"    raft_equivalent = {json.dumps(tried)}")  # noqa: T201
        if untried := sorted(self._values.keys() - tried.keys()):
            print(f"No call of {', '.join(untried)} has succeeded, so the edit was not judged; pass examples.")  # noqa: T201
