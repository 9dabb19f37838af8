"""The state of a `Replicated` object: its attributes, the members' versions and programs, the sessions,
and the ages of leases.

state_writing.py specifies how the state is encoded, and state_reading.py restores it.

**Versions**

Only version 5 of this package's entries and snapshots is written (`announcing.RECIPES_VERSION`). A log or snapshot may
have an earlier one, and each entry is applied as it was in its time, so that a replay gives the same state:

version  constant  what it adds
1                  commands
2        SORTED    sessions; its snapshots sort dicts and sets
3        EXACT     exact states: snapshots keep all types and the order of dicts
4        RECORDED  the members' programs, and exact calls
5        TRACKED   the attributes that commands use, and the members' code

A new cluster, and one with earlier data, moves to version 5 with the first entries of a member (announcing.py). Each
report among these sets one key of `State.versions`. Snapshots hold this one table of integers, which has several purposes:

key           value
node          the highest `since` among the node's commands
-node         the version of this package that the node knows
CLUSTER       the version of the state itself
CALLS         the form of calls that the cluster uses: plain (`PLAIN_CALLS`) or exact (`RECORDED`)
CALLS + node  the form of calls that the node has asked for, which has no effect any longer

**Plain calls**

Up to 0.9.0, a cluster that had run 0.2.0 or 0.3.0 could *keep plain calls* in version 5. Its commands assigned sets and
returned results differently, and such entries are replayed in that way. A member that finds `CALLS` set to plain sets it to
exact before it writes a command. That is final.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Mapping
from types import UnionType
from typing import Any, Final, Union, get_args, get_origin

import msgspec

from raft_engine.api.exactly_once import SessionTable
from raft_engine.recipes.definition import attributes
from raft_engine.recipes.definition.calls import Method
from raft_engine.recipes.definition.fingerprints import fingerprints_of
from raft_engine.recipes.definition.program import Program, Programs, code_of, describe
from raft_engine.recipes.definition.tracking import Tracker
from raft_engine.recipes.definition.undeclared import Undeclared
from raft_engine.recipes.definition.uses import used_by_commands
from raft_engine.recipes.stored.leases import Leases
from raft_engine.recipes.values.annotations import unaliased
from raft_engine.recipes.values.exact import Shape
from raft_engine.recipes.values.kinds import SortedSet
from raft_engine.recipes.values.names import Names

SESSIONS_MAX: Final = 1000
"""Each process has one session. Beyond this number, the least recently used session is dropped."""
CLUSTER: Final = 0
"""The key in `versions` that describes the state itself instead of a member. Its value is `SORTED`,
`EXACT`, `RECORDED` or `TRACKED`, or the key is absent.
"""
SORTED: Final = 2
"""Some member has a snapshot of version 2, so the order of dicts may differ between the members."""
EXACT: Final = 3
"""The members' states are exactly the same, including the order of dicts."""
RECORDED: Final = 4
"""The members announce their programs, and write exact calls."""
TRACKED: Final = 5
"""The members announce their code, and the attributes that commands use through helper functions."""
CALLS: Final = 2**63
"""The key in `versions` for the version of the calls. It is above every node id."""
PLAIN_CALLS: Final = 3
"""The value of `CALLS` in a cluster that keeps plain calls."""
DROPPED: Final = "-retired"
"""Stands in a snapshot for the annotation of a retired attribute whose value is gone (versions/removing.py)."""
MAGIC: Final = b"\xc1"
"""The first byte of a snapshot of version 3 or later, followed by the version. No msgpack value
begins with this byte.
"""

Methods = Mapping[str, Method[..., Any]]


class State:
    """The state of one object, and the description of its class."""

    def __init__(self, machine: Any, commands: Methods, queries: Methods) -> None:
        """Give the attributes their first values.

        Raises:
            TypeError: An attribute cannot be kept.
        """
        self.versions: dict[int, int] = {}
        """The reported versions, under the keys that the module describes. A node without a report has version 1."""
        self.sessions = SessionTable(SESSIONS_MAX)
        self.programs = Programs()
        self.leases = Leases()
        self.commands = commands
        self.queries = queries
        self.owner = type(machine).__name__
        self.code = code_of(type(machine))
        self.wants_snapshot = False
        """Whether this node has applied entries that the next version of the class may be unable to replay."""
        self.refusal = ""
        """Why this version of the class has stopped the engine, if it has."""
        self.machine = machine
        self.types = attributes.declared(type(machine))
        # `machine.versions` shows the reports, unless the class declares that name with another type for its own use.
        shows_reports = "versions" not in self.types or self.types["versions"] == dict[int, int]
        if shows_reports:
            self.types.pop("versions", None)
            machine.versions = self.versions
        private = filter(attributes.is_private, self.types)
        self.only_annotated = {name for name in private if not hasattr(machine, name)}
        """The private attributes to which neither the class nor `__init__` gives a value. Under 0.9.0, a new object lacks them."""
        for name, annotation in self.types.items():
            if not (attributes.is_private(name) and name in vars(machine)):
                setattr(machine, name, attributes.first_value(type(machine), name, annotation))
        if kept := self.types.keys() & {*machine.raft_retired}:
            raise TypeError(f"{self.owner}.{min(kept)} is named in raft_retired; delete its annotation and its uses")
        self.taken_names = attributes.taken_from_recipes(type(machine))
        """The attributes of `Shared` that a subclass uses for its own data."""
        self.sets = [name for name, annotation in self.types.items() if _is_sorted(name, annotation)]
        self.foreign: dict[str, tuple[str, Any]] = {}
        """Annotation and value of the attributes that only other versions of the class have."""
        self.equivalent: dict[str, str] = {**machine.raft_equivalent}
        """The edits that are declared to keep their effect. `check_upgrade` adds those that it is to judge."""

    @property
    def version(self) -> int:
        """The version of the state, as of the last applied entry."""
        return self.versions.get(CLUSTER, 0)

    @property
    def is_exact(self) -> bool:
        """Whether the state has version 3 or later, whose snapshots keep all types and the order of dicts."""
        return self.versions.get(CLUSTER, 0) >= EXACT  # each call asks often, and `version` would double the cost

    @property
    def is_recorded(self) -> bool:
        """Whether the state has version 4 or later, in which the members' programs are recorded."""
        return self.versions.get(CLUSTER, 0) >= RECORDED

    @property
    def keeps_plain_calls(self) -> bool:
        """Whether the present entry was written while the cluster kept plain calls. Version 4 had no such choice."""
        return self.versions.get(CALLS) == PLAIN_CALLS and self.version >= TRACKED

    def all_know(self, version: int, members: Collection[int]) -> bool:
        """Return whether all `members` have reported this version of the recipes or a later one."""
        return bool(members) and all(self.versions.get(-node_id, 1) >= version for node_id in members)

    @functools.cached_property
    def names(self) -> Names:
        return Names(type(self.machine))

    @functools.cached_property
    def interface(self) -> Program:
        """The program of version 4, which depends only on the class."""
        return describe(type(self.machine), self.commands.values(), self.queries.values(), self.types, self.names)

    @functools.cached_property
    def full_program(self) -> Program:
        """The program of version 5, which is `interface` with its fingerprints and declarations, and two more fields.

        - `held`: the attributes and constants that a new object has besides those of `interface`.
        - `indirect`: each command with each attribute that it changes only in a helper function.
        """
        cls: type = type(self.machine)
        of_class = {name for name in dir(cls) if attributes.may_be_state(cls, name)}
        held = sorted((of_class | self.tracker.used) - self.only_annotated - self.interface.attributes.keys())
        indirect = []
        for command, changed_directly in self.interface.changes.items():
            changed = used_by_commands(cls, command, deep=True).changed(self.types)
            indirect += [(command, name) for name in changed.difference(changed_directly)]
        return msgspec.structs.replace(
            self.interface,
            held=held,
            indirect=sorted(indirect),
            fingerprints=fingerprints_of(type(self.machine)),
            equivalent=self.equivalent,
            retired=sorted(self.machine.raft_retired),
        )

    @property
    def program(self) -> Program:
        """The description of this version of the class, in the form that the cluster uses."""
        return self.full_program if self.versions.get(CLUSTER, 0) >= TRACKED else self.interface

    @property
    def has_other_programs(self) -> bool:
        """Whether a recorded member or `prepare_deploy` has another program than this node."""
        return not self.programs.ids_in_force <= {self.program.id}

    def renamed(self, shape: Shape) -> Any:
        """Return the class that has replaced a class of a recorded program, or None."""
        current_name = self.programs.name_in(self.program, shape.name or "")
        return self.names.find(current_name or "")

    @functools.cached_property
    def tracker(self) -> Tracker:
        """The first values of the attributes. Read this only after `__init__` has run.

        Raises:
            TypeError: A first value cannot be kept, or the class uses a name that `Replicated` sets itself.
        """
        for name, meaning in attributes.ENGINES_NUMBERS.items():
            if not isinstance(getattr(self.machine, name), int):
                raise TypeError(f"{self.owner}.{name}: Replicated sets this to {meaning}; choose another name")
        return Tracker(self.machine, self.types, self.names)

    @functools.cached_property
    def undeclared(self) -> Undeclared:
        """The guard against attributes without a declaration. Read this only after `__init__` has run.

        Raises:
            TypeError: The object has such an attribute, or a first value that cannot be kept.
        """
        return Undeclared(self.machine, self.types, self.tracker.names)

    def after_command(self) -> None:
        """Make the attributes that are sets iterate in sorted order."""
        for name in self.sets:
            value = getattr(self.machine, name, None)
            if type(value) is set:
                setattr(self.machine, name, SortedSet(value))

    def values(self) -> dict[str, Any]:
        """Return the attributes that a snapshot has.

        Raises:
            CannotKeep: Commands have changed something that is not declared as state.
        """
        self.undeclared.check_snapshot()
        present = vars(self.machine)
        return self.declared() | {name: present[name] for name in sorted(self.undeclared.inherited) if name in present}

    def declared(self) -> dict[str, Any]:
        in_stored_order = sorted(self.types, key=lambda name: (attributes.is_private(name), name))
        return {name: getattr(self.machine, name) for name in in_stored_order if hasattr(self.machine, name)}


def _is_sorted(name: str, annotation: Any) -> bool:
    """Return whether an attribute is kept as a sorted set. A private set never was, and old entries must keep their effect."""
    annotation = unaliased(annotation)
    if get_origin(annotation) in (Union, UnionType):
        return any(_is_sorted(name, option) for option in get_args(annotation))
    return not attributes.is_private(name) and (get_origin(annotation) or annotation) is set
