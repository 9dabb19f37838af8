"""The state of a `Replicated` object, and its snapshots.

Besides the attributes, the state has the members' versions and programs, the sessions, and the ages
of leases. A restore keeps attributes that this version of the class lacks, and fails if any other
data would be lost. Only a snapshot that 0.3.0 could restore causes a warning instead.

Versions 3 and 4 of a snapshot are exact. Version 2 sorts dicts and takes all types from the
annotations. As long as a member may need version 2, a snapshot holds both forms, and digests are
computed from the form of version 2.

The sessions are the msgpack `[[session, floor, {number: result}], …]`, with the least recently used
session first. A stored result is the encoded return value, the name of the exception that was raised,
or nil. For an exact call, the exception's name has the form `module:name`.

**The state, versions 1 and 2**

The state is a msgpack map of the class's attributes and `versions`, with all dicts and sets sorted.
Once there are sessions, the map also has `-sessions`. Until version 3 begins, digests cover this map. A
snapshot is this map with the additional key `-exact`, which holds the state in version 3 as an array of
pieces. If the state cannot be represented as such a map, the snapshot has only the encoding of version
3.

**The state, version 3**

A report of version 3 also has `members`. The cluster switches to version 3 as soon as all the members
in such a report have reported version 3. In `versions`, the id 0 stands for the state itself instead of
a node, and the switch sets its version to 3.

A snapshot of version 2 stores dicts and sets sorted, so a node that has restored one may hold their
items in a different order than other nodes. Therefore, a node that already has a snapshot reports
version 2 for the id 0 before it first reports version 3. After such a report, every node re-encodes its
attributes in version 2 and decodes them again at the switch to version 3. All nodes then have the same
order.

A snapshot is the bytes `c1 03`, followed by frames. A frame is a 4-byte big-endian length and a msgpack
array of tokens. For `-versions`, `-sessions` and each attribute, the tokens give three values: the
name, the annotation as text, and the value. A digest covers the same frames, but with empty annotations
and without the unannotated attributes.

The claims of a queue are in `Shared.dicts`, under a NUL character, `claims/` and the queue's name. Each
claim is stored as `token: [item, attempt, index of its last change, ttl_ms]`. A released claim is
stored under the negated token.

**Plain calls**

The same call may store or return another value in its exact form than in its plain form. So a cluster
that has run 0.2.0 or 0.3.0 keeps plain calls, unless 0.4.0 has begun version 4 in it. Its entries are
still exact, because the receiving member converts each plain call.

The switch is in `versions`, which every release stores. Before a member replaces a report below 4, it
reports version 3 for the id 2**63. From version 5 on, a member whose class asks for exact calls reports
version 4 for 2**63 plus its id. Once all members ask, one of them reports version 4 for the id 2**63,
which is final.

**The state, version 4**

A snapshot begins with `c1 04`, and has two further values, each as msgpack. Classes of the engine have
names that begin with `raft.`.

- `-programs`: `encoded`: every program that was announced, by id; `of_members`: the id of each member's
  program; `attributes`: the attributes whose initial value is settled.
- `-leases`: `noted`: the index of the latest `-time`; `ages`; `waiters`: for each lock,
  `process/ttl_ms` and the index of that lease's last change.

From this version on, a digest covers one line for each value, with its name and the hash that
values/digest.py defines. A digest leaves out the results in the sessions, and the attributes that the node's class
lacks.

**The state, version 5**

A snapshot begins with `c1 05`. `-programs` also has `code`, the hash of each member's source text, and
`expected`, the program of `prepare_deploy`. A program also has `held`, `unstorable` and `indirect`.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import gc
import logging
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain
from types import UnionType
from typing import Any, Final, Union, get_args, get_origin

import msgspec

from raft_engine.api.exactly_once import SessionTable
from raft_engine.errors import NewerFormat
from raft_engine.recipes import attributes
from raft_engine.recipes.calls import PLAIN_VERSION, Method
from raft_engine.recipes.leases import Leases, Recorded
from raft_engine.recipes.program import Program, Programs, code_of, describe
from raft_engine.recipes.tracking import Tracker, encoded
from raft_engine.recipes.values.annotations import classes_in
from raft_engine.recipes.values.coercion import Role, conformed
from raft_engine.recipes.values.digest import Frozen, digest_lines
from raft_engine.recipes.values.exact import CannotKeep, Foreign, Purpose, Reader, Shape, Writer
from raft_engine.recipes.values.fields import warn_once
from raft_engine.recipes.values.from_plain import convert, like
from raft_engine.recipes.values.kinds import KINDS, SCALARS, SortedSet, kind_of
from raft_engine.recipes.values.names import Names
from raft_engine.recipes.values.plain import encode_in_order, encode_in_slices

SESSIONS_MAX: Final = 1000
"""Each process has one session. Beyond this number, the least recently used session is dropped."""
FIRST_VALUES_BYTES_MAX: Final = 8 * 1024 * 1024
CLUSTER: Final = 0
"""The key in `versions` that describes the state itself instead of a member. Its value is `SORTED`,
`EXACT`, `RECORDED` or `TRACKED`, or the key is absent.
"""
SORTED: Final = 2
"""Some member has a snapshot of version 2, so the order of dicts may differ between the members."""
EXACT: Final = 3
"""All members know version 3, and their states are exactly the same."""
RECORDED: Final = 4
"""All members know version 4: they announce their programs, and calls are exact."""
TRACKED: Final = 5
"""All members know version 5: they track the attributes that commands use, and announce their code."""
CALLS: Final = 2**63
"""The key in `versions` for the version of the calls. It is above every node id."""
MARK: Final = b"\xc1"
"""The first byte of a snapshot of version 3 or later, followed by the version. No msgpack value
begins with this byte.
"""
_SESSIONS: Final = "-sessions"
_VERSIONS: Final = "-versions"
_PROGRAMS: Final = "-programs"
_LEASES: Final = "-leases"
_EXACT: Final = "-exact"
_PLAIN: Final = "?"
"""A marker that is used in place of an annotation. It means that the value is plain data from a
state of version 2.
"""
_NOT_VERSION_2: Final = (TypeError, ValueError, OverflowError, RecursionError, AttributeError, msgspec.MsgspecError)
_CHANGED_HINT: Final = "if its type was changed, change it back and give the new attribute another name"
_LEFT_OUT_HINT: Final = "snapshots before 0.5.0 left it out; if it had changed, stop the clients and see the upgrade notes"
_LOST_HINT: Final = "start this node with a version of the class that has this attribute"

Methods = Mapping[str, Method[..., Any]]
_Values = tuple[dict[str, Any], dict[str, tuple[str, Any]]]
"""The values of the class's attributes, and the annotations and values of all others."""

logger = logging.getLogger("raft_engine.recipes")


@contextlib.contextmanager
def _without_collections() -> Iterator[None]:
    """Pause the garbage collector. The many short-lived objects of an encoding would make the
    collector visit the whole state, and no other thread could run meanwhile.
    """
    was_enabled = gc.isenabled()
    if was_enabled:  # otherwise another thread may be about to end its pause, and this one would never end
        gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


class Announcement(msgspec.Struct, frozen=True):
    """The arguments of the entry with which a member announces its program.

    Attributes:
        members: The members that the announcing node knows. The programs of other nodes are
            dropped.
        first_values: The first values that the cluster has not settled yet, encoded as in a
            snapshot.
    """

    node: int
    members: tuple[int, ...]
    program: bytes
    first_values: bytes


class Deployment(Announcement, frozen=True):
    """The announcement of version 5.

    Attributes:
        code: The hash of the member's source text.
    """

    code: str


class State:
    """Reads and replaces the state of one object."""

    def __init__(self, machine: Any, commands: Methods, queries: Methods) -> None:
        """Give the attributes their first values.

        Raises:
            TypeError: An attribute cannot be kept.
        """
        self.versions: dict[int, int] = {}
        self.sessions = SessionTable(SESSIONS_MAX)
        self.programs = Programs()
        self.leases = Leases()
        self.commands, self.queries = commands, queries
        self.owner = type(machine).__name__
        self.code = code_of(type(machine))
        self.asks_for_exact_calls = False
        self.wants_snapshot = False
        """Whether this node has applied commands before version 4, and needs a snapshot so that it
        never replays them. The effects of those commands depend on first values and constructors,
        which the next program may change.
        """
        self._machine = machine
        self._types = attributes.declared(type(machine))
        if self._types.get("versions", dict[int, int]) == dict[int, int]:
            self._types.pop("versions", None)
            machine.versions = self.versions
        for name, annotation in self._types.items():
            setattr(machine, name, attributes.first_value(type(machine), name, annotation))
        self.sets = [name for name, annotation in self._types.items() if _may_be_set(annotation)]
        self.foreign: dict[str, tuple[str, Any]] = {}
        """Annotation and value of the attributes that only other versions of the class have."""

    @property
    def version(self) -> int:
        """The version of the recipes that every member knows, as of the last applied entry."""
        return self.versions.get(CLUSTER, 0)

    @property
    def is_exact(self) -> bool:
        return self.versions.get(CLUSTER, 0) >= EXACT  # each call asks often, and `version` would double the cost

    @property
    def is_recorded(self) -> bool:
        return self.versions.get(CLUSTER, 0) >= RECORDED

    @property
    def keeps_plain_calls(self) -> bool:
        """Whether calls, queries and locks behave as they did before 0.4.0."""
        if self.is_recorded:
            return self.versions.get(CALLS) == PLAIN_VERSION and self.version >= TRACKED
        return CALLS in self.versions or any(key < 0 and known < RECORDED for key, known in self.versions.copy().items())

    def all_know(self, version: int, members: Collection[int]) -> bool:
        """Return whether all `members` have reported this version of the recipes or a later one."""
        return bool(members) and all(self.versions.get(-node_id, 1) >= version for node_id in members)

    def all_know_sessions(self, members: Collection[int]) -> bool:
        return len(self.sessions) > 0 or self.all_know(2, members)

    def methods(self, *, is_command: bool) -> Methods:
        return self.commands if is_command else self.queries

    @functools.cached_property
    def names(self) -> Names:
        return Names(type(self._machine))

    @functools.cached_property
    def _names_of_version_3(self) -> Names:
        names = Names(type(self._machine), is_version_3=True)
        for name, factory in self.tracker.factories.items():
            names.add_function(name, factory)
        return names

    def _writer(self) -> Writer:
        if self.is_recorded:
            return Writer(self.tracker.names, Purpose.SNAPSHOT)
        return Writer(self._names_of_version_3, Purpose.VERSION_3)

    @functools.cached_property
    def interface(self) -> Program:
        """The program of version 4, which depends only on the class."""
        return describe(type(self._machine), self.commands.values(), self.queries.values(), self._types, self.names)

    @functools.cached_property
    def full_program(self) -> Program:
        """The program of version 5."""
        held, unstorable = sorted(self.tracker.first.keys() - self.interface.attributes), sorted(self.tracker.unstorable)
        indirect = []
        for command, direct in self.interface.changes.items():
            uses = attributes.used_by_commands(self._machine.__class__, command, deep=True)
            changed = uses.changed(self._types) | uses.own.intersection(held)
            indirect += [(command, name) for name in changed.difference(direct)]
        return msgspec.structs.replace(self.interface, held=held, unstorable=unstorable, indirect=sorted(indirect))

    @property
    def program(self) -> Program:
        """The description of this version of the class, in the form that the cluster uses."""
        return self.full_program if self.versions.get(CLUSTER, 0) >= TRACKED else self.interface

    def renamed(self, shape: Shape) -> Any:
        """Return the class that has replaced a class of a recorded program, or None."""
        return self.names.find(self.programs.name_in(self.program, shape.name or "") or "")

    @functools.cached_property
    def tracker(self) -> Tracker:
        """The first values and the uses of the attributes. Read this only after `__init__` has run.

        Raises:
            TypeError: A first value cannot be kept.
        """
        for name, meaning in attributes.ENGINES_NUMBERS.items():
            if not isinstance(getattr(self._machine, name), int):
                raise TypeError(f"{self.owner}.{name}: Replicated sets this to {meaning}; choose another name")
        return Tracker(self._machine, self._types, self.names)

    def after_command(self) -> None:
        """Make the attributes that are sets iterate in sorted order."""
        for name in self.sets:
            value = getattr(self._machine, name, None)
            if type(value) is set:
                setattr(self._machine, name, SortedSet(value))

    def become_exact(self) -> None:
        """Begin version 3.

        Restoring a snapshot of version 2 sorts dicts and converts types. If some member has such a
        snapshot, apply the same changes here, so that all states are equal.
        """
        if self.versions.get(CLUSTER) == SORTED:
            for name in self._types:
                try:
                    data = b"".join(encode_in_slices({name: getattr(self._machine, name)}))
                    value = self._converted(name, msgspec.msgpack.decode(data)[name])
                except _NOT_VERSION_2:
                    continue  # version 2 cannot hold this value, so no snapshot contained it
                setattr(self._machine, name, value)
        self.versions[CLUSTER] = EXACT
        self.after_command()

    # -- first values ------------------------------------------------------------------------------

    def unsettled_values(self) -> bytes:
        """Return `Announcement.first_values`. For an attribute that has already changed, only the
        name is included.
        """
        assigned = attributes.used_by_commands(self._machine.__class__).own & self.tracker.first.keys()
        unsettled = sorted({*self._types, *assigned} - {*self.programs.attributes})
        writer, untouched = Writer(self.names, Purpose.SNAPSHOT), [*filter(self.tracker.is_untouched, unsettled)]
        self._write(writer, {name: getattr(self._machine, name) for name in untouched}, with_types=True)
        data = b"".join(writer.finish())
        if len(data) > FIRST_VALUES_BYTES_MAX:
            logger.warning(
                "the initial attribute values of %s are too large to be recorded, so no later version may change them",
                self.owner,
            )
        return msgspec.msgpack.encode((unsettled, data if len(data) <= FIRST_VALUES_BYTES_MAX else b""))

    def record(self, announcement: Announcement) -> None:
        """Apply an announcement.

        The first announcement that names an attribute settles the attribute's first value. So a
        later version with another first value does not change what earlier entries did.
        """
        if self.version == RECORDED and isinstance(announcement, Deployment):
            self.versions.pop(CALLS, None)  # the cluster has had exact calls since version 4 began
        unsettled, data = msgspec.msgpack.decode(announcement.first_values, type=tuple[list[str], bytes])
        settled = {*self.programs.attributes}
        version, code = (TRACKED, announcement.code) if isinstance(announcement, Deployment) else (RECORDED, "")
        node, members = announcement.node, announcement.members
        self.programs = self.programs.with_member(node, announcement.program, code, members, unsettled)
        self.versions[CLUSTER] = max(self.version, version)
        values, foreign = self._read_values([data], self.programs, None)
        self.foreign = {name: kept for name, kept in foreign.items() if name not in settled} | self.foreign
        values = {name: value for name, value in values.items() if name not in settled and self.tracker.is_untouched(name)}
        if any(encoded(value, self.names) != self.tracker.first[name] for name, value in values.items()):
            self.tracker.assign(values)  # all values, because they may share objects
        self.after_command()

    # -- writing -----------------------------------------------------------------------------------

    @_without_collections()
    def snapshot(self) -> Iterator[bytes]:
        """Encode the state now. The iterator first decodes the snapshot as a check, and raises if
        that fails.
        """
        writer = self._writer()
        values = {**self._own(self.sessions.to_bytes()), **self.values()}
        foreign = {name: value for name, (_, value) in self.foreign.items() if name not in values}
        self._write(writer, values | foreign, with_types=True)
        chunks = [MARK + bytes([max(self.version, EXACT)]), *writer.finish()]
        if not self.is_exact:
            with contextlib.suppress(*_NOT_VERSION_2):  # if this fails, no member of version 2 can run with this state
                chunks = [*encode_in_slices({**self._version_2(), _EXACT: chunks})]
        return self._read_back(writer, chunks)

    def _read_back(self, writer: Writer, chunks: list[bytes]) -> Iterator[bytes]:
        with _without_collections():
            reader = Reader(writer.names, only_check=writer, is_old=writer.names is not self.names)
            for _ in reader.read(writer.frames):
                if reader.foreign and not self.foreign:
                    raise ValueError(reader.foreign[0][1])
        yield from chunks

    @_without_collections()
    def content(self, parts: dict[str, str]) -> Iterator[bytes]:
        """Return the bytes that members compare. Reading them puts the digest of each attribute into `parts`."""
        if not self.is_exact:
            with contextlib.suppress(*_NOT_VERSION_2):
                return iter([*encode_in_slices(self._version_2())])
        sessions = self.sessions.to_bytes()
        if not self.is_recorded:  # a member of 0.3.0 names no program, so raftctl compares it with this node
            writer = self._writer()
            self._write(writer, {**self._own(sessions), **self._declared()}, with_types=False)
            return iter(writer.finish())
        # The results are left out, as they depend on the version of the class that computed them.
        sessions = msgspec.msgpack.encode([(*head, [*kept]) for *head, kept in msgspec.msgpack.decode(sessions)])
        return digest_lines({name: Frozen(value) for name, value in (self._own(sessions) | self._declared()).items()}, parts)

    def _own(self, sessions: bytes) -> dict[str, Any]:
        """Return the parts of the state that are not attributes."""
        own = {_VERSIONS: tuple(sorted(self.versions.items())), _SESSIONS: sessions}
        recorded = {_PROGRAMS: self.programs, _LEASES: self.leases.recorded} if self.is_recorded else {}
        return own | {name: msgspec.msgpack.encode(value) for name, value in recorded.items()}

    def values(self) -> dict[str, Any]:
        """Return the attributes that a snapshot has."""
        return {**self._declared(), **self.tracker.undeclared(self.programs.attributes)}

    def _declared(self) -> dict[str, Any]:
        return {name: getattr(self._machine, name) for name in sorted(self._types) if hasattr(self._machine, name)}

    def _write(self, writer: Writer, values: dict[str, Any], *, with_types: bool) -> None:
        for name, value in values.items():
            described = attributes.describe(self._types[name]) if name in self._types else self.foreign.get(name, ("",))[0]
            writer.write(name)
            writer.write(described if with_types else "")
            try:
                writer.write(value)
            except CannotKeep as error:
                raise CannotKeep(f"{self.owner}.{name}: {error}") from None

    def _version_2(self) -> dict[str, Any]:
        state = self._declared()
        own = state.get("versions")
        state["versions"] = {**own, **self.versions} if isinstance(own, dict) else self.versions
        if len(self.sessions):
            state[_SESSIONS] = self.sessions.to_bytes()
        return state

    # -- reading -----------------------------------------------------------------------------------

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the state. If the data is invalid, raise an exception and change nothing."""
        rest, head = iter(chunks), b""
        while len(head) < 2 and (chunk := next(rest, None)) is not None:
            head += chunk
        if head.startswith(MARK):
            values, foreign = self._read_exact(head, rest)
        else:
            state = msgspec.msgpack.decode(b"".join((head, *rest)), type=dict[str, Any])
            exact = state.get(_EXACT)
            values, foreign = self._read_version_2(state) if exact is None else self._read_exact(exact[0], exact[1:])
        leases = msgspec.msgpack.decode(values[_LEASES], type=Recorded) if _LEASES in values else Recorded()
        sessions = SessionTable(SESSIONS_MAX)
        if _SESSIONS in values:
            sessions.replace(values[_SESSIONS])
        versions = msgspec.convert(dict(values[_VERSIONS]), dict[int, int])
        restored = self.tracker.completed({name: value for name, value in values.items() if not name.startswith("-")})
        self.sessions, self.foreign, self.programs = sessions, foreign, values.get(_PROGRAMS, Programs())
        self.leases.replace(leases)
        self.versions.clear()
        self.versions.update(versions)
        self.tracker.assign(restored)
        if EXACT <= self.version < TRACKED:  # 0.3.0 and 0.4.0 left out what only a function changes
            assigned = attributes.used_by_commands(self._machine.__class__, deep=True).own
            for name in sorted(filter(self.tracker.may_be_state, assigned - self.tracker.used)):
                logger.warning("%s.%s begins again with its first value: %s", self.owner, name, _LEFT_OUT_HINT)
        if self.is_exact:
            self.after_command()

    def _read_exact(self, head: bytes, rest: Iterable[bytes]) -> _Values:
        if head[1] not in (EXACT, RECORDED, TRACKED):
            raise NewerFormat(f"the state has version {head[1]}; this program reads up to {TRACKED}", path="snapshot")
        chunks = chain((head[2:],), rest)
        return self._read_values([*chunks] if head[1] == EXACT else chunks, Programs(), {} if head[1] == EXACT else None)

    def _read_values(self, chunks: Iterable[bytes], programs: Programs, renames: dict[str, Any] | None) -> _Values:
        """Decode the frames of a snapshot or an announcement.

        Args:
            programs: The programs that may have written the data, unless the data records them
                itself.
            renames: For version 3, the renamed classes that an earlier pass has found. That version
                records no program, so a renamed class is recognised only in an attribute whose
                annotation leads to the class.
        """
        name = described = ""

        def renamed(shape: Shape) -> Any:
            if renames and shape.name in renames:
                return renames[shape.name]
            if programs.knows(shape.name or ""):
                return self.names.find(programs.name_in(self.program, shape.name or "") or "")
            old_names = {*re.findall(r"\w+", described), *(known.name or "" for known in reader.shapes)}
            return self.names.find(self.program.successor_of_shape(shape, name, old_names) or "")

        names = self.tracker.names if renames is None else self._names_of_version_3
        reader = Reader(names, renamed=renamed, is_old=renames is not None)
        items, values, foreign = reader.read(chunks), {}, {}
        for name in items:
            described = next(items)
            value = next(items)
            if name == _PROGRAMS:
                values[name] = programs = msgspec.msgpack.decode(value, type=Programs)
            elif name.startswith("-") or self._is_own(name, described, programs, reader):
                if renames is not None:
                    shapes = {found.shape for found, _ in reader.foreign if isinstance(found.shape, Shape)}
                    later = {
                        str(shape.name): cls for shape in shapes if shape.name not in renames and (cls := renamed(shape))
                    }
                    if later:
                        return self._read_values(chunks, programs, renames | later)
                    value = self._without_lost_classes(name, value, reader)
                values[name] = self._adapted(name, described, value, reader.foreign)
            elif name not in self._machine.raft_local:
                foreign[name] = described, value
            reader.foreign.clear()
        return values, foreign

    def _is_own(self, name: str, described: str, programs: Programs, reader: Reader) -> bool:
        """Return whether the attribute that was just read belongs to this version of the class."""
        tracker = self.tracker
        if name in tracker.first:
            return name in tracker.used or not described
        # A function that a command calls may create an attribute, which no program then names.
        is_named = any(name in program.all_attributes for program in programs.by_id.values())
        return not (described or is_named or reader.foreign) and tracker.may_be_state(name)

    def _without_lost_classes(self, name: str, value: Any, reader: Reader) -> Any:
        """Read the objects of removed classes in a snapshot of version 3 as 0.3.0 did: as plain
        data, which is converted to the classes that the annotation names.
        """
        lost = [problem for found, problem in reader.foreign if getattr(found.shape, "cls", None) is None]
        classes = classes_in(self._types.get(name))
        has_class = name not in self._types or any(cls not in KINDS and kind_of(cls) for cls in classes)
        if not has_class or len(lost) < len(reader.foreign) or all(_is_function(found) for found, _ in reader.foreign):
            return value
        warn_once(self._machine.__class__, f"{lost[0]}; {name} keeps only the data that fits its annotation")
        reader.foreign.clear()
        names = self._names_of_version_3
        value = next(Reader(names, is_lenient=True, is_old=True).read(encoded(value, names)))
        return self._adapted(name, _PLAIN, value, [])

    def _adapted(self, name: str, described: str, value: Any, unknown: list[tuple[Foreign, str]]) -> Any:
        """Return the value of an attribute that another version of the class may have written."""
        for found, problem in unknown:
            if not _is_function(found):
                raise ValueError(f"{name}: {problem}; {_LOST_HINT}")
        if len(unknown) == 1 and isinstance(value, defaultdict) and value.default_factory is unknown[0][0]:
            value.default_factory, unknown = getattr(self.tracker.first_value(name), "default_factory", None), []
        if name not in self._types or (not unknown and described in ("", attributes.describe(self._types[name]))):
            return value
        if not unknown and described != _PLAIN:
            with contextlib.suppress(*_NOT_VERSION_2):
                return conformed(value, self._types[name], Role.STORED)
        with contextlib.suppress(TypeError, OverflowError):
            value = msgspec.msgpack.decode(encode_in_order(value))
        return self._converted(name, value)

    def _read_version_2(self, state: dict[str, Any]) -> _Values:
        # In version 2, an application's attribute called `versions` was merged with the members'
        # reports.
        mixed = state.pop("versions", {})
        versions = {key: item for key, item in mixed.items() if type(key) is int and type(item) is int}
        state["versions"] = {key: item for key, item in mixed.items() if key not in versions}
        values = {name: self._converted(name, value) for name, value in state.items() if name in self._types}
        known = {*self.tracker.used, *self._machine.raft_local, "versions", _SESSIONS}
        foreign = {name: (_PLAIN, value) for name, value in state.items() if name not in known}
        return {**values, _VERSIONS: versions, **({_SESSIONS: state[_SESSIONS]} if _SESSIONS in state else {})}, foreign

    def _converted(self, name: str, plain: Any) -> Any:
        try:
            return like(convert(plain, self._types[name]), self.tracker.first_value(name))
        except msgspec.ValidationError as error:
            raise msgspec.ValidationError(f"{name}: {error}; {_CHANGED_HINT}") from None


def _is_function(found: Foreign) -> bool:
    return isinstance(found.shape, str) and found.shape.endswith("()")


def _may_be_set(annotation: Any) -> bool:
    options = get_args(annotation) if get_origin(annotation) in (Union, UnionType) else (annotation,)
    return any((get_origin(option) or option) is set for option in options)


def detached(value: Any, machine: object) -> Any:
    """Return a copy of a result that shares nothing with the state, if it can be copied."""
    if type(value) in SCALARS or type(value) is object:
        return value
    try:
        if hasattr(value, "mapping") and type(value).__name__ in ("dict_keys", "dict_values", "dict_items"):
            return getattr(copy.deepcopy(dict(value.mapping)), type(value).__name__.removeprefix("dict_"))()
        return copy.deepcopy(value, {id(machine): machine})
    except Exception:  # noqa: BLE001 (it is nested too deeply, or no data)
        try:
            names = Names(type(machine))
            return next(Reader(names).read(encoded(value, names)))
        except Exception:  # noqa: BLE001 (it is no data)
            return value
