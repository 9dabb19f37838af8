"""Describes one version of a replicated class, which each member announces in the log.

**Problem.** During an upgrade the members run different versions of the class, and every member
applies every entry.

**Why the simple answer fails.** If a member checked a call only against its own class, another
member could stop at the entry, or silently skip a part of it.

**Design.** The cluster records each member's `Program`, and a call is written only if it fits all
programs. The check uses a neutral form of the call, in which every object of the application is a
`Foreign`. That form needs none of the other version's code, and nothing is built from a client's
bytes before the check.

**Renamed classes.** An *annotated place* is something with an annotation: an attribute (`goods`), a parameter
(`add.count`) or a result (`add.return`). An annotation *leads to* the classes that it names, and to the
classes in their fields. A class whose name has disappeared counts as renamed if a new class has one of
its places, and resembles it more than any other new class does. That class is its *successor*.

The structs in this file are stored in the log and hashed into ids, so their fields must not change. A new field needs
a default, and earlier releases ignore it.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping
from enum import Enum, Flag
from types import UnionType
from typing import Any, Final, Literal, Union, get_args, get_origin, is_typeddict

import msgspec

from raft_engine.common.source_hash import hash_of_source
from raft_engine.recipes.definition.attributes import is_private, may_be_state
from raft_engine.recipes.definition.calls import Command, Method
from raft_engine.recipes.definition.uses import used_by_commands
from raft_engine.recipes.values.annotations import ANNOTATION_DEPTH, bare, classes_in, mentioned_by
from raft_engine.recipes.values.coercion import MAPPINGS, SEQUENCES, is_abstract_collection
from raft_engine.recipes.values.exact import Foreign, Shape
from raft_engine.recipes.values.fields import DEFAULT, NEEDED, NO_DEFAULT, declared_fields, field_names
from raft_engine.recipes.values.kinds import ENUM, KINDS, OBJECT, SCALARS, STRUCT, Kind, is_record, kind_of
from raft_engine.recipes.values.names import Names

Type = list[Any] | None
"""An annotation as data: None for any value, else the name of a class or one of the three signs
below, followed by the arguments. `dict[str, Any]` is `["dict", ["str"], None]`, and `int | str` is
`["|", ["int"], ["str"]]`.
"""
_ONE_OF = "|"
"""A union. The arguments are its options."""
_LITERAL = "="
"""A `Literal`. The arguments are `ascii` of its values."""
_COLLECTION = "*"
"""An abstract collection, such as `Sequence`. The arguments are those of the annotation."""
_NO_ANNOTATED_PLACE: Final = ""
"""The only item in `Record.places` of an *unreachable* class, which is one that no annotation leads to. A snapshot may
hold such a class, but a call may not.
"""
EXPECTED: Final = 0
"""The key of `Programs.expected`, the program given to `prepare_deploy`, in the result of `Programs.in_force`.
The other keys are node ids, which are positive.
"""
_encode: Final = msgspec.msgpack.Encoder(order="deterministic").encode


class Signature(msgspec.Struct, frozen=True):
    """The parameters of a command or query, or the fields of a class."""

    types: dict[str, Type]
    required: list[str]


class Record(msgspec.Struct, frozen=True):
    """A class of the application.

    Attributes:
        members: The fields of a named tuple, or `ascii` of the values of an enum. An enum value
            that is not a scalar is represented by the name of its member.
        flags: The bits of a `Flag`, in hexadecimal.
        bases: The names of the class and its base classes.
        places: The attributes, parameters and results whose annotations lead to the class.
    """

    kind: str
    fields: Signature
    members: list[str] = []
    flags: str = ""
    bases: list[str] = []
    places: list[str] = []

    @property
    def contents(self) -> set[Any]:
        return {*self.fields.types, *self.members}


class Program(msgspec.Struct, frozen=True, dict=True, omit_defaults=True):
    """Everything that decides whether a version of a class can apply a call or hold a state.

    A program has three ids, which are hashes of ever smaller parts of it:

    - `id` covers all fields. `Programs` refers to a program by it.
    - `interface_id` leaves out the fields from `held` on, except for the private part of `declared`. It tells whether
      two members have the same commands and attributes, and so whether their states can be compared.
    - `declarations_id` also leaves out `changes` and `declared`. It recognises a class under another version of Python.

    Releases up to 0.9.0 guessed the state, and ignored annotations with a leading underscore. Apart from `declared`, the
    fields describe a class as they did, so that a class is the same to them before and after an upgrade of the engine.

    Attributes:
        attributes: The annotated public attributes, and any other names that commands use, such as constants.
        changes: For each command of the application, the attributes that it may change.
        held: The attributes that a new object has besides `attributes`. They are listed because a
            command may use them through a helper function. None before version 5 of the state (state.py).
        unstorable: The attributes of a new object that cannot be stored. Only releases up to 0.9.0 list any.
        indirect: Pairs of a command and an attribute that it changes only in a helper function, to
            which it passes `self`. They cannot go into `changes`. That field is part of `interface_id`, so it
            must keep the value that logs and snapshots have stored, which leaves helper functions out.
        declared: The attributes that are state, or None in the program of a release up to 0.9.0.
        fingerprints: A hash of the source of each command of the application, or "" without source. None in 0.9.0.
        equivalent: The class's `raft_equivalent` (versions/edits.py).
        retired: The class's `raft_retired` (versions/removing.py).
    """

    commands: dict[str, Signature]
    queries: dict[str, Signature]
    attributes: dict[str, Type]
    classes: dict[str, Record]
    changes: dict[str, list[str]]
    held: list[str] | None = None
    unstorable: list[str] = []
    indirect: list[tuple[str, str]] = []
    declared: dict[str, Type] | None = None
    fingerprints: dict[str, str] | None = None
    equivalent: dict[str, str] = {}
    retired: list[str] = []

    def without_edits(self) -> Program:
        """Return the program without the fields that 0.9.0 ignores."""
        return msgspec.structs.replace(self, declared=None, fingerprints=None, equivalent={}, retired=[])

    @functools.cached_property
    def interface_id(self) -> str:
        """The id of the part that depends only on the class."""
        # The digests of 0.9.0 leave out private state, so only a class without any has the same id there.
        private = {name: kind for name, kind in (self.declared or {}).items() if is_private(name)}
        return msgspec.structs.replace(
            self.without_edits(), held=None, unstorable=[], indirect=[], declared=private or None
        ).id

    @functools.cached_property
    def declarations_id(self) -> str:
        """The id without `changes`. In the programs that 0.4.0 and 0.5.0 have stored, `changes` depends on the version of Python."""
        return msgspec.structs.replace(self, changes={}, declared=None).interface_id

    @functools.cached_property
    def changed_attributes(self) -> set[str]:
        """The attributes that some command is known to change."""
        return {name for _, name in self.indirect}.union(*self.changes.values())

    @functools.cached_property
    def all_attributes(self) -> set[str]:
        return {*self.attributes, *(self.held or ()), *(self.declared or ())}

    def missing_in(self, other: Program) -> set[str]:
        """Return the attributes of this program that `other` is known to lack.

        For an attribute in `held`, that is not always known. Before version 5, `other` has no `held`, and so may
        have the attribute without listing it. And if `other` lists the attribute as unstorable, it does have it.
        """
        if self.declared is not None and other.declared is not None:
            return self.declared.keys() - other.declared.keys()
        compared = {*self.attributes}
        if other.held is not None:
            compared |= {*(self.held or ())}.difference(other.unstorable)
        return compared - other.all_attributes

    def set_aside_for(self, other: Program) -> set[str]:
        """Return the attributes of this program that `other` lacks without having retired them."""
        return self.missing_in(other).difference(other.retired)

    def hidden_for(self, other: Program, commands: Iterable[str]) -> set[str]:
        """Return the attributes that these commands must not see while a member runs `other`.

        If both programs have the same code for the commands, a change that no bytecode shows happens there too, in an
        attribute that has yet to be annotated. Such a change must be kept.
        """
        own, others = self.fingerprints or {}, other.fingerprints or {}
        has_same_code = all(own.get(name) and own[name] == others.get(name) for name in commands)
        lacking = self.set_aside_for(other)
        return lacking & self.changed_attributes if has_same_code else lacking

    @functools.cached_property
    def encoded(self) -> bytes:
        return _encode(self)

    @functools.cached_property
    def id(self) -> str:
        return _id_of(self.encoded)

    def reachable_classes(self) -> list[str]:
        """Return the classes that annotations lead to. Only these can be part of a call."""
        return [name for name, record in self.classes.items() if record.places != [_NO_ANNOTATED_PLACE]]

    def successor(self, old: Record, old_names: Collection[str]) -> str | None:
        """Return the one class of this program that takes the place of `old`, or None.

        Args:
            old_names: The classes of the program that has `old`.
        """
        distances = {
            name: _distance(candidate, old)
            for name, candidate in self.classes.items()
            if name not in old_names and _may_succeed(candidate, old)
        }
        shortest = min(distances.values(), default=None)
        best = [name for name, distance in distances.items() if distance == shortest]
        return best[0] if len(best) == 1 else None

    def successor_of_shape(self, shape: Shape, annotated_place: str, old_names: Collection[str]) -> str | None:
        """Like `successor`, for a program that was never recorded. Only one object of that program
        is known, the object at `annotated_place`.
        """
        old = Record(_kind_name(shape.kind), Signature(dict.fromkeys(shape.fields), []), places=[annotated_place])
        return self.successor(old, old_names)


def _may_succeed(new: Record, old: Record) -> bool:
    """Return whether two classes have the same kind, a place in common, and a field or member in common if both have any."""
    if new.kind != old.kind or set(new.places).isdisjoint(old.places):
        return False
    if not new.contents or not old.contents:
        return True
    return not new.contents.isdisjoint(old.contents)


def _distance(new: Record, old: Record) -> tuple[int, int]:
    """Return how much two classes differ: first in their fields or members, then in their number of base classes."""
    unshared = new.contents ^ old.contents
    return len(unshared), abs(len(new.bases) - len(old.bases))


def _id_of(encoded: bytes) -> str:
    return hashlib.sha256(encoded).hexdigest()[:12]


def _kind_name(kind: Kind) -> str:
    """Return the name of a kind. A dataclass and a struct can replace each other."""
    return (OBJECT if kind is STRUCT else kind).name


# -- describing a class ----------------------------------------------------------------------------


def code_of(owner: type) -> str:
    """Return a hash of the modules that define the application's commands, or an empty string if
    they have no source text. A comment changes the hash too, so it may only inform people.
    """
    bases = [base for base in owner.__mro__ if not base.__module__.startswith("raft_engine.")]
    with_commands = [base for base in bases if any(isinstance(member, Command) for member in vars(base).values())]
    return hash_of_source(*with_commands, as_text=True).hex()[:8]


def result_place(method: Method[..., Any]) -> str:
    """Return the place of a method's result, for `Record.places`."""
    return f"{method.name}.return"


def describe(
    owner: Any,
    commands: Iterable[Method[..., Any]],
    queries: Iterable[Method[..., Any]],
    declared: Mapping[str, Any],
    names: Names,
) -> Program:
    """Return the program of the class `owner`, which has these methods and annotated attributes."""
    attributes = {name: annotation for name, annotation in declared.items() if not is_private(name)}
    commands = [*commands]
    queries = [*queries]
    annotations = _annotations_by_place(attributes, [*commands, *queries])
    classes = names.classes()
    places = _annotated_places_of(classes.values(), annotations, names.modules)
    undeclared = _undeclared_attributes(owner)
    own_commands = [method.name for method in commands if not method.is_built_in]
    return Program(
        commands={method.name: _signature_of(method, names) for method in commands},
        queries={method.name: _signature_of(method, names) for method in queries},
        attributes=_attribute_types(attributes, undeclared, names),
        classes=_records_by_name(classes, places, names),
        changes={name: _changed_by(owner, name, attributes, undeclared) for name in own_commands},
        declared={name: _type_of(annotation, names) for name, annotation in declared.items()},
    )


def _annotations_by_place(attributes: Mapping[str, Any], methods: Iterable[Method[..., Any]]) -> dict[str, Any]:
    """Return the annotations of the attributes, and of the methods' parameters and results."""
    annotations = {**attributes}
    for method in methods:
        for name, annotation in method.types_or_empty.items():
            annotations[f"{method.name}.{name}"] = annotation
    return annotations


def _annotated_places_of(
    classes: Iterable[type], annotations: Mapping[str, Any], modules: Collection[str]
) -> dict[type, list[str]]:
    """Return the places whose annotations lead to each class.

    Args:
        annotations: The annotation of each place.
        modules: The modules of the application. Their classes without a place get `_NO_ANNOTATED_PLACE`.
    """
    places: dict[type, list[str]] = {cls: [] for cls in classes}
    mentioned = functools.cache(mentioned_by)
    for annotated_place, annotation in sorted(annotations.items()):
        todo = [*classes_in(annotation)]
        while todo:
            cls = todo.pop()
            if cls in places and annotated_place not in places[cls]:
                places[cls].append(annotated_place)
                todo += mentioned(cls)
    for cls, own_places in places.items():
        if not own_places and is_record(cls) and cls.__module__ in modules:
            own_places.append(_NO_ANNOTATED_PLACE)
    return places


def _undeclared_attributes(owner: Any) -> set[str]:
    """Return the attributes and constants that the bytecode of a command assigns or reads."""
    uses = used_by_commands(owner)
    return {name for name in uses.assigned | uses.loaded if may_be_state(owner, name)}


def _signature_of(method: Method[..., Any], names: Names) -> Signature:
    types = {name: _type_of(method.types_or_empty.get(name, Any), names) for name in method.parameters}
    return Signature(types, sorted(method.required))


def _attribute_types(annotations: Mapping[str, Any], undeclared: set[str], names: Names) -> dict[str, Type]:
    """Return the type of each attribute. An attribute without an annotation takes any value."""
    declared = {name: _type_of(annotation, names) for name, annotation in annotations.items()}
    return dict.fromkeys(undeclared) | declared


def _changed_by(owner: Any, command: str, declared: Mapping[str, Any], undeclared: set[str]) -> list[str]:
    """Return the declared attributes that a command may change, and the undeclared ones that it assigns."""
    uses = used_by_commands(owner, command)
    return sorted(uses.changed(declared) | (uses.assigned & undeclared))


def _records_by_name(classes: Mapping[str, type], places: Mapping[type, list[str]], names: Names) -> dict[str, Record]:
    """Describe each class under its name and its aliases. A class with neither a place nor `_NO_ANNOTATED_PLACE` is left out."""
    by_name = {**names.aliases, **classes}
    return {name: _record_of(cls, places[cls], names) for name, cls in by_name.items() if places.get(cls)}


def _record_of(cls: Any, places: list[str], names: Names) -> Record:
    fields = _fields_of(cls, names, is_reachable=places != [_NO_ANNOTATED_PLACE])
    kind = kind_of(cls)
    assert kind is not None, "only such classes have names"
    bases = [name for base in cls.__mro__ if (name := names.given_name(base))]
    record = Record(kind=_kind_name(kind), fields=fields, bases=bases, places=places)
    if issubclass(cls, Enum):
        members, flags = _members_and_flags(cls)
        return msgspec.structs.replace(record, members=members, flags=flags)
    if issubclass(cls, tuple) and hasattr(cls, "_fields"):  # a named tuple
        required = [name for name in cls._fields if name not in cls._field_defaults]
        return msgspec.structs.replace(record, members=[*cls._fields], fields=Signature(fields.types, required))
    return record


def _fields_of(cls: Any, names: Names, *, is_reachable: bool) -> Signature:
    """Return the fields of a class. For an unreachable class, only their names are given."""
    if not is_reachable:
        return Signature(dict.fromkeys(field_names(cls)), required=[])
    fields = declared_fields(cls)
    types: dict[str, Type] = dict.fromkeys(field_names(cls))
    if not hasattr(cls, "__post_init__"):  # `__post_init__` may give a field any type
        types |= {name: _type_of(field.annotation, names) for name, field in fields.items()}
    required = sorted(name for name, field in fields.items() if field.default is NO_DEFAULT)
    return Signature(types, required)


def _members_and_flags(cls: type[Enum]) -> tuple[list[str], str]:
    """Return `Record.members` and `Record.flags` of an enum."""
    values: list[Any] = []
    for member in cls.__members__.values():
        parts = [*ENUM.parts(member)]
        values.append(parts[-1])  # the member's value, or its name if the value is not a scalar
    members = [ascii(value) for value in values]
    if not issubclass(cls, Flag):
        return members, ""
    all_bits = functools.reduce(int.__or__, values, 0)
    return members, hex(all_bits)


def _type_of(annotation: Any, names: Names, depth: int = ANNOTATION_DEPTH) -> Type:
    """Return an annotation as data. A part that cannot be described, or lies deeper than `depth`, accepts any value."""
    annotation = bare(annotation)
    cls: Any = get_origin(annotation) or annotation
    arguments = get_args(annotation)
    if cls is Literal:
        return [_LITERAL, *map(ascii, arguments)] if SCALARS.issuperset(map(type, arguments)) else None
    if depth == 0 or not (isinstance(cls, type) or cls == Union):
        return None
    inner = ["..." if argument is ... else _type_of(argument, names, depth - 1) for argument in arguments]
    if cls in (Union, UnionType):
        return [_ONE_OF, *inner]
    if is_typeddict(cls):
        return ["dict"]
    if is_abstract_collection(cls):
        return [_COLLECTION, *inner]
    if cls in SCALARS or cls in KINDS:
        return [cls.__name__, *inner]
    name = names.given_name(cls)
    return [name] if name else None


# -- checking a call -------------------------------------------------------------------------------


class Check:
    """Decides whether one program can apply arguments in their neutral form exactly."""

    def __init__(self, program: Program, name_in_program: Callable[[str], str | None]) -> None:
        """Prepare to check calls against `program`.

        Args:
            name_in_program: Returns this program's name for a class that a call names.
        """
        self._program = program
        self._name_in_program = name_in_program

    def problem(self, name: str, signature: Signature, arguments: dict[str, Any], objects: Iterable[Foreign]) -> str:
        """Return why a call does not fit, or an empty string.

        Args:
            objects: All objects of the application in `arguments`.
        """
        if unknown := arguments.keys() - signature.types.keys():
            return f"{name} does not take {', '.join(sorted(unknown))}"
        if missing := [required for required in signature.required if required not in arguments]:
            return f"{name} requires {', '.join(missing)}"

        # Each object must fit its own class in the program, wherever it is in the arguments.
        for foreign in objects:
            shape = foreign.shape
            record = self._record(foreign)
            if isinstance(shape, str):  # the value is a function or a class, which has only a name
                problem = f"no annotation names {shape}"
            elif record is None or record.kind != _kind_name(shape.kind):
                problem = f"no annotation names {shape.name or shape.kind.name}"
            elif shape.kind is ENUM:
                problem = _problem_of_enum(shape, foreign.parts, record)
            elif record.members:
                problem = _problem_of_named_tuple(shape, foreign.parts, record)
            else:
                problem = self._problem_of_fields(shape, foreign.parts, record)
            if problem:
                return problem

        # Each argument must fit the annotation of its parameter.
        wrong = [parameter for parameter, value in arguments.items() if not self._fits(value, signature.types[parameter])]
        return f"the argument {wrong[0]} of {name} does not take this value" if wrong else ""

    def _record(self, foreign: Foreign) -> Record | None:
        """Return the program's description of an object's class, or None if no annotation leads to that class."""
        if not (isinstance(foreign.shape, Shape) and foreign.shape.name):
            return None
        name = self._name_in_program(foreign.shape.name)
        record = self._program.classes[name] if name else None
        is_reachable = record is not None and record.places != [_NO_ANNOTATED_PLACE]
        return record if is_reachable else None

    def _problem_of_fields(self, shape: Shape, parts: list[Any], record: Record) -> str:
        """Return why an object's fields do not fit its class in the program, or an empty string.

        The sender marks each attribute as a field with data (`NEEDED`), a field at its default (`DEFAULT`), or no field.
        """
        types = record.fields.types
        values = parts[: len(shape.fields)]
        for name, mark, value in zip(shape.fields, shape.field_marks, values, strict=True):
            is_known_field = name in types
            if not is_known_field and mark == NEEDED:  # the field holds data, which would be lost
                return f"{shape.name} has no field {name}"
            if is_known_field and mark != DEFAULT and not self._fits(value, types[name]):
                return f"the field {name} of {shape.name} does not take this value"
        missing = [name for name in record.fields.required if name not in shape.fields]
        return f"{shape.name} requires {', '.join(missing)}" if missing else ""

    def _fits(self, value: Any, wanted: Type) -> bool:
        """Return whether a value fits an annotation. `wanted[0]` is a class name or a sign, and the rest are its arguments."""
        if wanted is None:
            return True
        head = wanted[0]
        cls = type(value)
        if head == _ONE_OF:
            return any(self._fits(value, option) for option in wanted[1:])
        if head == _LITERAL:
            return cls in SCALARS and ascii(value) in wanted[1:]
        if cls is Foreign:
            record = self._record(value)
            return record is not None and (head in record.bases or head == _COLLECTION)
        has_wanted_class = head == cls.__name__
        if not has_wanted_class and head != _COLLECTION:
            return False

        # The value has the wanted class, or any collection is wanted. So check the items, if there are any.
        argument_count = len(wanted) - 1
        if cls in MAPPINGS:  # ["dict", key type, value type]
            key_type = wanted[1] if argument_count >= 1 else None
            value_type = wanted[2] if argument_count >= 2 else None
            return self._all_fit(value, key_type) and self._all_fit(value.values(), value_type)
        is_fixed_tuple = cls is tuple and head == "tuple" and argument_count > 0 and wanted[-1] != "..."
        if is_fixed_tuple:  # ["tuple", type of the first item, type of the second item, and so on]
            return len(value) == argument_count and all(map(self._fits, value, wanted[1:], strict=False))
        if cls in SEQUENCES:  # ["list", item type], or just ["list"]
            return argument_count == 0 or self._all_fit(value, wanted[1])
        if head == _COLLECTION:  # these are the only other collections, and their items are not checked
            return cls in (str, bytes, bytearray, range)
        return True

    def _all_fit(self, items: Collection[Any], wanted: Type) -> bool:
        if wanted is None:
            return True
        if len(wanted) == 1:  # a class without arguments, such as ["int"]
            item_classes = {*map(type, items)}
            if {cls.__name__ for cls in item_classes} == {wanted[0]}:
                return True  # the fast path: all items have exactly the wanted class
        return all(self._fits(item, wanted) for item in items)


def _problem_of_enum(shape: Shape, parts: list[Any], record: Record) -> str:
    """Return why a value is neither a member of the program's enum nor a combination of its flags, or an empty string."""
    after_attributes = parts[len(shape.fields) :]
    value = after_attributes[-1]
    if record.flags and type(value) is int:
        unknown_bits = value & ~int(record.flags, 16)
        if not unknown_bits:
            return ""
    return "" if ascii(value) in record.members else f"{shape.name} has no member {value!r:.100}"


def _problem_of_named_tuple(shape: Shape, parts: list[Any], record: Record) -> str:
    """Return why the program's named tuple does not take this number of items, or an empty string."""
    items = parts[len(shape.fields) :]  # they follow the attributes
    if len(record.fields.required) <= len(items) <= len(record.members):
        return ""
    return f"{shape.name} does not take {len(items)} fields"


# -- the record of the cluster ---------------------------------------------------------------------


class Programs(msgspec.Struct, frozen=True, dict=True, omit_defaults=True):
    """The part of the state that records programs. The object is replaced as a whole, so any thread
    may read it.

    Attributes:
        encoded: Every program that was announced, by its id, the oldest first. Clients, entries and
            snapshots may still use the class names of these programs.
        of_members: The id of each member's program.
        attributes: The attributes whose first value is settled.
        code: The hash of each member's source text, if it is known.
        expected: The program that was given to `prepare_deploy`. Calls must fit it as if a member
            ran it. It is dropped when the members' programs change.
    """

    encoded: dict[str, bytes] = {}
    of_members: dict[int, str] = {}
    attributes: tuple[str, ...] = ()
    code: dict[int, str] = {}
    expected: Program | None = None

    @functools.cached_property
    def by_id(self) -> dict[str, Program]:
        return {program_id: msgspec.msgpack.decode(data, type=Program) for program_id, data in self.encoded.items()}

    def with_member(self, node: int, program: bytes, code: str, members: Collection[int], settled: list[str]) -> Programs:
        """Return the record after `node` has announced its program. Other nodes that are not among `members` are left out."""
        new_id = _id_of(program)
        staying = {member: program_id for member, program_id in self.of_members.items() if member in members}
        of_members = dict(sorted((staying | {node: new_id}).items()))
        codes = self.code | {node: code}
        has_same_programs = {*of_members.values()} == {*self.of_members.values()}
        return Programs(
            encoded=self.encoded | {new_id: program},
            of_members=of_members,
            attributes=tuple(sorted({*self.attributes, *settled})),
            code={member: digest for member, digest in codes.items() if digest and member in of_members},
            expected=self.expected if has_same_programs else None,
        )

    def in_force(self, members: Collection[int]) -> dict[int, Program]:
        """Return the programs that a command must fit, by member, and the expected one under `EXPECTED`.
        A member that has announced none is still joining, and is left out.
        """
        announced = self.running(members)
        return announced if self.expected is None else announced | {EXPECTED: self.expected}

    def running(self, members: Collection[int]) -> dict[int, Program]:
        """Return the program that each of these members has last announced."""
        return {node: self.by_id[program_id] for node, program_id in self.of_members.items() if node in members}

    @functools.cached_property
    def ids_in_force(self) -> set[str]:
        """The ids of the programs in force, which may include those of former members."""
        return {*self.of_members.values(), *([] if self.expected is None else [self.expected.id])}

    @functools.cached_property
    def retired(self) -> set[str]:
        """The attributes that a program in force has retired."""
        return {name for program in self.in_force(self.of_members).values() for name in program.retired}

    @functools.cached_property
    def changes(self) -> set[tuple[str, str]]:
        """Each command with each attribute that it may change in some recorded program."""
        programs = self.by_id.values()
        direct = {(command, name) for program in programs for command, names in program.changes.items() for name in names}
        return direct.union(*(program.indirect for program in programs))

    def came_after(self, later: Program, earlier: Program) -> bool:
        """Return whether both classes have run, and `earlier` ran before the first run of `later`."""
        history = [program.declarations_id for program in self.by_id.values()]
        if later.declarations_id not in history:
            return False
        return earlier.declarations_id in history[: history.index(later.declarations_id)]

    def knows(self, name: str) -> bool:
        """Return whether some recorded program has a class of this name."""
        return any(name in program.classes for program in self.by_id.values())

    def name_in(self, target: Program, name: str) -> str | None:
        """Return the name in `target` of the class that some recorded program calls `name`, or None."""
        if name in target.classes:
            return name
        for source in reversed(self.by_id.values()):  # the newest first
            if name in source.classes and (translated := _translated_name(name, source, target)) is not None:
                return translated
        return None


def _translated_name(name: str, source: Program, target: Program) -> str | None:
    """Return what `target` calls a class of `source`: an alias that both programs have, or else the class's successor."""
    record = source.classes[name]
    # With `Booking = Reservation` in its code, `source` has the same record under both names.
    for alias in target.classes:
        if source.classes.get(alias) == record:
            return alias
    successor = target.successor(record, source.classes)
    if not successor:
        return None
    # A rename counts only if each of the two classes is the best match of the other.
    best_match_in_source = source.successor(target.classes[successor], target.classes)
    return successor if best_match_in_source == name else None
