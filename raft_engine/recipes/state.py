"""The state of a `Replicated` object: its attributes, the members' versions and programs, the sessions,
and the ages of leases.

state_writing.py specifies how the state is encoded, and state_reading.py restores it.

A *program* describes one member's version of the application's class: its commands, queries and attributes.
Data is *exact* if its encoding keeps the Python types, and *plain* if it is ordinary msgpack.

**Versions**

Unless it says otherwise, a version here is one of this package's entries and snapshots
(`announcing.RECIPES_VERSION`):

version  constant  what it adds
1                  commands
2        SORTED    sessions; its snapshots sort dicts and sets
3        EXACT     exact states: snapshots keep all types and the order of dicts
4        RECORDED  the members' programs, and exact calls
5        TRACKED   the attributes that commands use, and the members' code

A *report* is an entry that sets one key of `State.versions`. Each node reports the version that it knows,
and the state moves to a version once all members know it. The snapshots of earlier releases fix the keys:

key                value
a node's id        the latest version of the application's commands that the node knows
the negated id     the version of this package that the node knows
CLUSTER (0)        the version of the state itself
CALLS              3 if the cluster keeps plain calls, 4 once it has moved to exact calls
CALLS plus an id   4 while that node asks for exact calls

For example, `{7: 2, -7: 5, CLUSTER: 4}` says that node 7 knows version 2 of the application's commands and
version 5 of this package, while the state is still at version 4.

**The switch to version 3**

A report of version 3 also lists the `members`. The cluster switches to version 3 as soon as all the
members in such a report have reported version 3. The switch sets `CLUSTER` to 3.

A snapshot of version 2 stores dicts and sets sorted, so a node that has restored one may hold their
items in a different order than other nodes. Therefore, a node that already has a snapshot reports
version 2 for `CLUSTER` before it first reports version 3. After such a report, every node re-encodes its
attributes in version 2 and decodes them again at the switch to version 3. All nodes then have the same
order.

**Plain calls**

A call may store or return different values in its exact form and in its plain form (codec.py). An
upgrade must not change results. So in a cluster that has run 0.2.0 or 0.3.0, callers keep sending plain
calls. The exception is a cluster that 0.4.0 has already moved to version 4. The log entries are exact in
either case, because the receiving member converts each plain call.

The choice is stored in `versions`, because the snapshots of every release hold that table:

1. An upgraded member finds a report of a version below 4. Before it reports its own new version, it
   reports version 3 for `CALLS`. The cluster now keeps plain calls.
2. From version 5 on, a member whose class asks for exact calls reports version 4 for `CALLS` plus its id.
3. Once all members have asked, one of them reports version 4 for `CALLS`. That is final.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Mapping
from types import UnionType
from typing import Any, Final, Union, get_args, get_origin

import msgspec

from raft_engine.api.exactly_once import SessionTable
from raft_engine.recipes import attributes
from raft_engine.recipes.calls import PLAIN_VERSION, Method
from raft_engine.recipes.leases import Leases
from raft_engine.recipes.program import Program, Programs, code_of, describe
from raft_engine.recipes.tracking import Tracker
from raft_engine.recipes.uses import used_by_commands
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
"""All members know version 3, and their states are exactly the same. Their calls are still plain."""
RECORDED: Final = 4
"""All members know version 4: they announce their programs, and calls are exact while the state has this version."""
TRACKED: Final = 5
"""All members know version 5: they track the attributes that commands use, and announce their code."""
CALLS: Final = 2**63
"""The key in `versions` for the version of the calls. It is above every node id."""
MARK: Final = b"\xc1"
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
        self.asks_for_exact_calls = False
        self.wants_snapshot = False
        """Whether this node has applied commands before version 4, and needs a snapshot so that it
        never replays them. The effects of those commands depend on first values and constructors,
        which the next program may change.
        """
        self.machine = machine
        self.types = attributes.declared(type(machine))
        # `machine.versions` shows the reports, unless the class declares that name with another type.
        if "versions" not in self.types or self.types["versions"] == dict[int, int]:
            self.types.pop("versions", None)
            machine.versions = self.versions
        for name, annotation in self.types.items():
            setattr(machine, name, attributes.first_value(type(machine), name, annotation))
        self.sets = [name for name, annotation in self.types.items() if _may_be_set(annotation)]
        self.foreign: dict[str, tuple[str, Any]] = {}
        """Annotation and value of the attributes that only other versions of the class have."""

    @property
    def version(self) -> int:
        """The version of the recipes that every member knows, as of the last applied entry."""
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
        """Whether calls, queries and locks behave as they did before 0.4.0."""
        state_version = self.versions.get(CLUSTER, 0)
        if state_version >= TRACKED:
            return self.versions.get(CALLS) == PLAIN_VERSION
        if state_version == RECORDED:
            return False
        if CALLS in self.versions:
            return True  # before version 4, the only possible choice is plain calls
        # No choice is stored yet, so one old node decides. The negative keys hold the versions of the nodes.
        reports = self.versions.copy()  # another thread may apply a report meanwhile
        return any(key < 0 and version < RECORDED for key, version in reports.items())

    def all_know(self, version: int, members: Collection[int]) -> bool:
        """Return whether all `members` have reported this version of the recipes or a later one."""
        return bool(members) and all(self.versions.get(-node_id, 1) >= version for node_id in members)

    def all_know_sessions(self, members: Collection[int]) -> bool:
        """Return whether all `members` know version 2, which has sessions. An open session proves that."""
        return len(self.sessions) > 0 or self.all_know(2, members)

    def methods(self, *, is_command: bool) -> Methods:
        return self.commands if is_command else self.queries

    @functools.cached_property
    def names(self) -> Names:
        return Names(type(self.machine))

    @functools.cached_property
    def names_of_version_3(self) -> Names:
        names = Names(type(self.machine), is_version_3=True)
        for name, factory in self.tracker.factories.items():
            names.add_function(name, factory)
        return names

    @functools.cached_property
    def interface(self) -> Program:
        """The program of version 4, which depends only on the class."""
        return describe(type(self.machine), self.commands.values(), self.queries.values(), self.types, self.names)

    @functools.cached_property
    def full_program(self) -> Program:
        """The program of version 5, which is `interface` with three more fields.

        - `held`: the attributes that a new object has besides those of `interface`.
        - `unstorable`: the attributes of a new object that cannot be stored.
        - `indirect`: each command with each attribute that it changes only in a helper function.
        """
        attributes_of_new_object = self.tracker.first.keys()
        held = sorted(attributes_of_new_object - self.interface.attributes)
        unstorable = sorted(self.tracker.unstorable)
        indirect = []
        for command, changed_directly in self.interface.changes.items():
            changed = self._changed_with_helpers(command, held)
            indirect += [(command, name) for name in changed.difference(changed_directly)]
        return msgspec.structs.replace(self.interface, held=held, unstorable=unstorable, indirect=sorted(indirect))

    def _changed_with_helpers(self, command: str, held: Collection[str]) -> set[str]:
        """Return the attributes that a command changes, itself or in the functions to which it passes `self`."""
        uses = used_by_commands(self.machine.__class__, command, deep=True)
        among_declared = uses.changed(self.types)
        among_held = uses.assigned.intersection(held)
        return among_declared | among_held

    @property
    def program(self) -> Program:
        """The description of this version of the class, in the form that the cluster uses."""
        return self.full_program if self.versions.get(CLUSTER, 0) >= TRACKED else self.interface

    def renamed(self, shape: Shape) -> Any:
        """Return the class that has replaced a class of a recorded program, or None."""
        current_name = self.programs.name_in(self.program, shape.name or "")
        return self.names.find(current_name or "")

    @functools.cached_property
    def tracker(self) -> Tracker:
        """The first values and the uses of the attributes. Read this only after `__init__` has run.

        Raises:
            TypeError: A first value cannot be kept, or the class uses a name that `Replicated` sets itself.
        """
        for name, meaning in attributes.ENGINES_NUMBERS.items():
            if not isinstance(getattr(self.machine, name), int):
                raise TypeError(f"{self.owner}.{name}: Replicated sets this to {meaning}; choose another name")
        return Tracker(self.machine, self.types, self.names)

    def after_command(self) -> None:
        """Make the attributes that are sets iterate in sorted order."""
        for name in self.sets:
            value = getattr(self.machine, name, None)
            if type(value) is set:
                setattr(self.machine, name, SortedSet(value))

    def values(self) -> dict[str, Any]:
        """Return the attributes that a snapshot has."""
        return {**self.declared(), **self.tracker.collect_undeclared(self.programs.attributes)}

    def declared(self) -> dict[str, Any]:
        return {name: getattr(self.machine, name) for name in sorted(self.types) if hasattr(self.machine, name)}


def _may_be_set(annotation: Any) -> bool:
    options = get_args(annotation) if get_origin(annotation) in (Union, UnionType) else (annotation,)
    return any((get_origin(option) or option) is set for option in options)
