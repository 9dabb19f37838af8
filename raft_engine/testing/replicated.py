"""Checks that a `Replicated` class is the same on every node, without ports or directories."""

from __future__ import annotations

import gc
import random
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from types import FunctionType, ModuleType
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import inspect as info

from raft_engine.recipes.calls import Command, Failure, Method, encode_call
from raft_engine.recipes.exact import CannotKeep, Writer
from raft_engine.recipes.kinds import Names
from raft_engine.recipes.replicated import RECIPES_VERSION, Replicated
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import LogId

RESTART_CHANCE: Final = 0.2
SHOWN_CALLS: Final = 8
_WORDS: Final = ("pears", "apples", "melons", "figs", "dates", "limes")
_SAMPLES: Final[dict[type, Sequence[Any]]] = {
    info.AnyType: (*_WORDS[:3], 0, 1, 2, None, [1, "a"], {"b": 1, "a": 2}),
    info.NoneType: (None,),
    info.BoolType: (False, True),
    info.IntType: (0, 1, 2, 3, 8, 100, -1),
    info.FloatType: (0.0, 0.5, 1.0, -2.25),
    info.StrType: _WORDS,
    info.BytesType: (b"", b"a", b"\xff"),
    info.ByteArrayType: (b"", b"a"),
    info.DecimalType: (Decimal("0.10"), Decimal(5)),
    info.UUIDType: (UUID(int=2), UUID(int=1), UUID(int=3)),
    info.DateTimeType: (datetime(2030, 5, 1, 12, tzinfo=UTC), datetime(2030, 1, 1, tzinfo=UTC)),
    info.DateType: (date(2030, 5, 1), date(2030, 1, 1)),
    info.TimeType: (time(12), time(8, 30)),
    info.TimeDeltaType: (timedelta(days=1), timedelta(seconds=5)),
}


def check_replicated(
    make: Callable[[], Replicated],
    *,
    examples: Mapping[str, Sequence[Any]] | None = None,
    seed: int = 0,
    runs: int = 10,
    calls: int = 100,
) -> None:
    """Check that a class gives the same results and state on two nodes, of which one restarts.

    Commands and queries are called at random, with arguments drawn from their annotations. This
    finds the use of clocks, random numbers and the order of sets, queries that change the state,
    and values that a snapshot does not keep.

    Args:
        make: The class, or a function that returns a new object of it.
        examples: The values to draw for parameters of these names.
        seed: The same seed gives the same calls.
        runs: How often to begin with an empty state.
        calls: The number of calls in each run.

    Raises:
        AssertionError: The nodes differ. The message names the attribute and the last calls.
        TypeError: The class is refused, or a parameter needs `examples`.
    """
    for run in range(runs):
        _Run(make, examples or {}, random.Random(f"{seed}/{run}")).check(calls)  # noqa: S311


class _Run:
    def __init__(self, make: Callable[[], Replicated], examples: Mapping[str, Sequence[Any]], chance: random.Random) -> None:
        self._make = make
        self._examples = examples
        self._chance = chance
        self._steady, self._restarted = make(), make()
        self._names = Names(type(self._steady))
        self._index = 0
        self._history: list[str] = []

    def check(self, calls: int) -> None:
        cls = type(self._steady)
        methods = [member for name in dir(cls) if isinstance(member := getattr(cls, name, None), Method)]
        methods = [method for method in methods if not method.method.__module__.startswith("raft_engine.")] or methods
        self._steady.raft_prepare()
        self._apply(encode_call("", {"node": -1, "version": RECIPES_VERSION, "members": [1]}, 0))
        for _ in range(calls if methods else 0):
            self._call(self._chance.choice(methods))
            if self._chance.random() < RESTART_CHANCE:
                self._restart()
            self._compare_states()
        self._restart()
        self._compare_states()

    def _call(self, method: Method) -> None:
        wanted = [name for name in sorted(method.parameters) if name in method.required or self._chance.random() < 0.5]
        arguments = {name: self._argument(method, name) for name in wanted}
        data = method.encode(arguments, self._index * 1000)
        if not isinstance(method, Command):
            self._history.append(f"{method.name}({_listed(arguments)}), on one node")
            self._steady.raft_outcome(data)
            return
        try:
            self._steady.check(data)
        except (ValueError, msgspec.ValidationError):  # it would not get into the log
            return
        self._history.append(f"{method.name}({_listed(arguments)})")
        one, other = self._apply(data)
        if self._comparable(one) != self._comparable(other):
            raise self._failed(f"the results differ between the nodes: {one!r:.200} and {other!r:.200}")

    def _argument(self, method: Method, name: str) -> Any:
        if name in self._examples:
            return self._chance.choice(self._examples[name])
        try:
            return _draw(info.type_info(method.types.get(name, Any)), self._chance, 3)
        except (KeyError, TypeError):
            raise TypeError(f"cannot draw {name} of {method.name}; pass examples={{{name!r}: [...]}}") from None

    def _apply(self, data: bytes) -> list[object]:
        self._index += 1
        entry = make_entry(Term(1), NodeId(1), LogIndex(self._index), EntryKind.NORMAL, data)
        return [machine.apply([entry])[0] for machine in (self._steady, self._restarted)]

    def _restart(self) -> None:
        self._history.append("one node restarts from a snapshot")
        try:
            chunks = [*self._restarted.snapshot()]
            self._restarted = self._make()
            self._restarted.restore(chunks, LogId(Term(1), NodeId(1), LogIndex(self._index)))
        except Exception as error:
            raise self._failed(f"the snapshot fails: {error}") from error
        _reorder_sets(self._restarted.raft_state.values().values())

    def _compare_states(self) -> None:
        one, other = self._steady.raft_state.values(), self._restarted.raft_state.values()
        for name in sorted(one.keys() | other.keys()):
            if self._comparable(one.get(name)) != self._comparable(other.get(name)):
                raise self._failed(f"{name} differs between the nodes: {one.get(name)!r:.200} and {other.get(name)!r:.200}")

    def _comparable(self, value: object) -> object:
        if isinstance(value, Failure):
            return type(value.error)
        writer = Writer(self._names)
        try:
            writer.write(value)
        except CannotKeep:
            return type(value)
        return writer.finish()

    def _failed(self, problem: str) -> AssertionError:
        steps = "".join(f"\n  {step}" for step in self._history[-SHOWN_CALLS:])
        return AssertionError(f"{type(self._steady).__name__}: {problem}\nthe last steps:{steps}")


def _listed(arguments: dict[str, Any]) -> str:
    return ", ".join(f"{name}={value!r}" for name, value in arguments.items())


def _draw(kind: Any, chance: random.Random, depth: int) -> Any:
    """Return plain data that converts to this type.

    Raises:
        KeyError: The type is unknown.
    """

    def inner(of: Any) -> Any:
        return _draw(of, chance, depth - 1)

    count = chance.randrange(4) if depth > 0 else 0
    match kind:
        case info.Metadata():
            return inner(kind.type)
        case info.UnionType():
            return None if depth <= 0 and kind.includes_none else inner(chance.choice(kind.types))
        case info.EnumType() | info.LiteralType():
            return chance.choice([*kind.cls] if isinstance(kind, info.EnumType) else kind.values)
        case info.CollectionType() | info.TupleType():
            return [*map(inner, kind.item_types if isinstance(kind, info.TupleType) else [kind.item_type] * count)]
        case info.DictType():
            return {inner(kind.key_type): inner(kind.value_type) for _ in range(count)}
        case info.DataclassType() | info.TypedDictType() | info.StructType() | info.NamedTupleType():
            return kind.cls(**{field.name: inner(field.type) for field in kind.fields})
        case _:
            return chance.choice(_SAMPLES[type(kind)])


def _reorder_sets(values: Any) -> None:
    """Give the sets in these values another order, as they would have in another process."""
    todo, seen = [*values], set()
    while todo:
        value = todo.pop()
        if id(value) in seen or isinstance(value, type | FunctionType | ModuleType):
            continue
        seen.add(id(value))
        todo += gc.get_referents(value)
        if type(value) is set:  # the order depends on the size of its table
            padding = [object() for _ in range(4 * len(value) + 64)]
            value.update(padding)
            for item in padding:
                value.discard(item)
