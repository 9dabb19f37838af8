"""Makes a class from the body of a command, judges its attribute `own`, and runs it with different values of `own`."""

from __future__ import annotations

import collections
import copy
import dataclasses
import datetime as dt
import decimal
import enum
import functools
import hashlib
import math
import textwrap
import typing
import warnings

import msgspec

from raft_engine import command
from raft_engine.recipes.definition.attributes import declared, first_value
from raft_engine.recipes.definition.influence.proof import affected_commands
from raft_engine.recipes.definition.influence.subject import Subject

LIMIT = 2


@dataclasses.dataclass(frozen=True)
class Event:
    at: int
    name: str = ""

    def score(self) -> int:
        return 6 // self.at


@dataclasses.dataclass(frozen=True)
class Budget:
    left: int

    def __post_init__(self):
        checked(self.left)


class Point(typing.NamedTuple):
    at: int


class Entry(msgspec.Struct):
    at: int


class Colour(enum.Enum):
    RED = 1


class Level(enum.IntEnum):
    NONE = 0
    HIGH = 2


class Debit(enum.IntEnum):
    ONE = 1

    def __radd__(self, other):
        return checked(other - 1)


class Order(typing.TypedDict):
    count: int
    discount: int | None


class Bounded(list):
    def append(self, item):
        checked(2 - len(self))
        super().append(item)


def checked(number: int) -> int:
    if number < 0:
        raise ValueError(number)
    return number


class Base:
    """Has what the analysis needs of `Replicated`, and is quicker to derive from."""

    raft_local = ()
    now_ms = 3
    size_max = 2
    limit: int = -1
    other: int
    numbers: list[int]
    table: dict[str, int]

    def price(self, x) -> int:
        self.other += 1
        return checked(x)


PARAMETERS = "x: int, s: str, xs: list[int], e: Event, plain"
ARGUMENTS = [
    (0, "a", [], Event(0), 1),
    (1, "b", [1, 0], Event(1, "a"), "a"),
    (-2, "", [2, 2, -1], Event(2), [1]),
    (3, "a", [3], Event(-1), None),
]
VALUES = {
    "int": [0, 1, -3, 2, 200],
    "float": [0.0, -1.5, math.inf, math.nan],
    "int | None": [None, 0, 5],
    "str": ["", "a", "b,1"],
    "list[int]": [[], [0], [1, -2], [3, 1, 1, 0]],
    "list[Event]": [[], [Event(0)], [Event(2), Event(1, "a"), Event(2)]],
    "set[int]": [set(), {0}, {1, 3, -2}],
    "tuple[str, ...]": [(), ("a",), ("", "B", "a")],
    "deque[int]": [
        collections.deque(),
        collections.deque(maxlen=0),
        collections.deque([1], 1),
        collections.deque([0, 3, 1]),
    ],
    "dict[str, int]": [{}, {"a": 0}, {"b": -1, "": 2, "c": 5}],
    "dict[str, list[int]]": [{}, {"a": []}, {"b": [1], "": [0, 2], "c": []}],
    "Counter[str]": [collections.Counter(), collections.Counter("a"), collections.Counter("bbcd")],
    "OrderedDict[str, int]": [collections.OrderedDict(), collections.OrderedDict(a=0, c=1, d=-2)],
    "Event = Event(0)": [Event(0), Event(-2, "a")],
}
"""Some values of the attribute, by its declaration."""
_NAMES = {
    **vars(collections),
    **globals(),
    "Decimal": decimal.Decimal,
    "date": dt.date,
    "sha256": hashlib.sha256,
    "command": command,
    "wraps": functools.wraps,
}


def machine(declaration, body, members="", parameters=PARAMETERS, **names):
    """Return an object whose command `run` has this body. A declaration is an annotation, or `= value`, or both."""
    own = f"own {declaration}" if declaration.startswith("=") else f"own: {declaration}"
    inside = f"{own}\n{members}\n@command\ndef run(self, {parameters}):\n{textwrap.indent(body, ' ')}"
    names = _NAMES | names
    with warnings.catch_warnings(action="ignore", category=SyntaxWarning):
        exec(compile(f"class App(Base):\n{textwrap.indent(inside, ' ')}", "app", "exec", dont_inherit=True), names)
    app = names["App"]()
    for name, annotation in ({"own": None} | declared(type(app))).items():
        vars(app)[name] = first_value(type(app), name, annotation)
    return app


def is_harmless(app):
    commands = [name for name, member in vars(type(app)).items() if hasattr(member, "method")]
    return "run" not in affected_commands(Subject(app, declared(type(app)), vars(app), "own", app.own), commands)


def outcomes(app, own):
    """Return all that others can see of some calls: each on the given value of the attribute, and then all in a row."""
    seen = []
    for calls in (*([arguments] for arguments in ARGUMENTS), ARGUMENTS):
        vars(app).update(own=copy.deepcopy(own), other=0, numbers=[1], table={"a": 1})
        for x, s, xs, e, plain in calls:
            try:
                result = vars(type(app))["run"].method(app, x, s, [*xs], e, copy.copy(plain))
            except Exception as error:
                result = type(error) if isinstance(error, TypeError | ZeroDivisionError) else error  # their texts name types
            seen.append(repr((result, app.other, app.numbers, app.table)))
    return seen


def has_equal_outcomes(app, declaration):
    first, *others = (outcomes(app, own) for own in VALUES[declaration])
    return all(other == first for other in others)
