"""Runs every path of a function on what is known of its values, until nothing new is learned."""

from __future__ import annotations

import builtins
import contextlib
import dataclasses
import inspect
import logging
from types import CodeType, FunctionType
from typing import Final

from raft_engine.recipes.definition.influence import functions, methods, operators, traits
from raft_engine.recipes.definition.influence import static_types as types
from raft_engine.recipes.definition.influence.frames import OWN, OWN_ITERATOR, UNBOUND, Frame, Value, known
from raft_engine.recipes.definition.influence.graph import graph_of
from raft_engine.recipes.definition.influence.instructions import (
    ITERATOR_PLACES,
    NULL,
    Step,
    UnknownCodeError,
    assigned_from_inside,
    attribute_names,
)
from raft_engine.recipes.definition.influence.operation import Findings, Operation
from raft_engine.recipes.definition.influence.static_types import (
    AnyIterator,
    SafeIterator,
    Type,
    is_among,
    may_be,
    of,
    union,
)
from raft_engine.recipes.definition.influence.subject import Subject

_THROUGHOUT: Final = frozenset({-1})
"""The `Frame.conditions` of an inner function, if the attribute decides whether or how far it runs."""
_SAVED: Final = ("<saved>",)
"""The source of a variable's value while a comprehension uses the same name."""
_COPIED: Final = ("<copied>",)
"""The source of the left value of `and` or `or`, if it has no other."""
_UNUSUAL_CALLS: Final = inspect.CO_VARARGS | inspect.CO_VARKEYWORDS | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR

logger = logging.getLogger("raft_engine.recipes")


@dataclasses.dataclass
class _Scope:
    """What a function has in common with its inner functions.

    Attributes:
        derived_cells: The variables that inner functions can see, and that are derived at any time.
    """

    subject: Subject
    function: FunctionType
    is_sole_user: bool
    derived_cells: set[str]


def examine(subject: Subject, function: FunctionType, parameters: dict[str, Value], *, is_sole_user: bool) -> Findings:
    """Return what a function does with the attribute."""
    code = function.__code__
    closure = {}
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # the cell is empty
            closure[name] = known(cell.cell_contents)
    scope = _Scope(subject, function, is_sole_user, set())
    while True:
        cells_before = len(scope.derived_cells)
        findings = Findings()
        try:
            result = _Flow(scope, code, findings).run(Frame(closure | parameters))
        except Exception as error:  # the inspection of the application's objects may raise anything
            if not isinstance(error, UnknownCodeError):
                logger.warning("the use of %s in %s cannot be analysed", subject.name, code.co_qualname, exc_info=True)
            subject.may_grow = subject.may_shrink = True
            return Findings(is_unproved=True, uses_attribute=findings.uses_attribute)
        if len(scope.derived_cells) == cells_before:
            findings.is_unproved |= result.is_derived
            return findings


class _Flow:
    """The paths through one function."""

    def __init__(self, scope: _Scope, code: CodeType, findings: Findings) -> None:
        self._scope = scope
        self._code = code
        self._graph = graph_of(code)
        self._findings = findings
        self._unfollowed = assigned_from_inside(scope.function.__code__)
        self._frames: dict[int, Frame] = {}
        self._pending: set[int] = set()
        self._result = Value(types.NOTHING)

    def run(self, start: Frame) -> Value:
        """Return what the function returns or yields."""
        self._reach(0, start)
        while self._pending:
            at = min(self._pending)
            self._pending.remove(at)
            self._step(at, self._graph.steps[at], self._frames[at].copy())
        return self._result

    def _reach(self, at: int, frame: Frame) -> None:
        frame.conditions = frozenset(branch for branch in frame.conditions if not self._graph.paths_meet(branch, at))
        before = self._frames.get(at)
        self._frames[at] = before.joined(frame) if before else frame
        if self._frames[at] != before:
            self._pending.add(at)

    def _step(self, at: int, step: Step, frame: Frame) -> None:
        if step.handler and not frame.conditions:  # a conditional step has to be proved not to raise
            caught = Frame(frame.variables, frame.stack[: step.handler.kept] + [Value()] * step.handler.added)
            caught.forget(lambda source: source != _SAVED, items=True)
            self._reach(step.handler.position, caught)
        scope = self._scope
        operands = frame.pop(step.operands)
        op = Operation(scope.subject, frame, self._findings, operands, step.argument, scope.is_sole_user, self._call_key)
        if step.action in ("branch", "next"):
            outcomes = _branch(op, at) if step.action == "branch" else _next(op, at)
            for successor, outcome in zip(step.successors, outcomes, strict=True):
                self._reach(successor, outcome)
            return
        results = self._results(step.action, op)
        frame.stack += [_derived(frame.narrowed(result, result.source), op.is_affected) for result in results]
        for successor in step.successors:
            self._reach(successor, frame)

    def _results(self, action: str, op: Operation) -> list[Value]:  # noqa: C901, PLR0912 (a table)
        """Run a step that does not branch, and return the values that it pushes."""
        frame = op.frame
        match action:
            case "pop" | "jump":
                pass
            case "constant":
                return [known(op.argument)]
            case "global":
                return [self._global(op)]
            case "load":
                return [self._load(op)]
            case "store":
                self._store(op, *op.operands)
            case "delete":
                self._load(op)
                self._store(op, UNBOUND)
            case "save":
                return [frame.variables.get(op.argument, UNBOUND)._replace(source=_SAVED)]
            case "copy":
                return [_copy(frame, op.argument)]
            case "swap":
                lowest, *between, top = frame.pop(op.argument)
                return [top, *between, lowest]
            case "collect" | "collect_all":
                _collect(op, takes_all=action == "collect_all")
            case "unpack":
                return _unpack(op, *op.operands)
            case "function":
                return [self._function(op.operands[-1].constant)]
            case "call":
                return [self._call(op)]
            case "call_unpacked":
                return [functions.call_unpacked(op, [value for value in op.operands if value.constant is not NULL])]
            case "return" | "yield":
                self._leave(op, is_yield=action == "yield")
            case "raise":
                op.unknown()
            case "unknown":
                return [op.unknown()] * int(op.argument)
            case _:
                return [operators.RULES[action](op, *op.operands)]
        return []

    def _leave(self, op: Operation, *, is_yield: bool) -> None:
        is_result = is_yield or not self._code.co_flags & inspect.CO_GENERATOR
        self._result = self._result.joined(Value(op.operands[0].type if is_result else types.NOTHING, op.is_affected))
        if is_yield and self._code is self._scope.function.__code__:
            op.unknown()  # the caller goes on

    # -- variables ---------------------------------------------------------------------------------

    def _global(self, op: Operation) -> Value:
        function = self._scope.function
        for names in (function.__globals__, vars(builtins)):
            if op.argument in names:
                return known(names[op.argument])
        return op.unknown()

    def _load(self, op: Operation) -> Value:
        name = op.argument
        if name in self._unfollowed:
            return op.unknown()
        value = op.frame.variables.get(name, UNBOUND)
        op.needs(not may_be(value.type, types.Unbound), decided_by=value)
        return value._replace(type=value.type - UNBOUND.type or types.UNKNOWN, source=value.source or (name,))

    def _store(self, op: Operation, value: Value) -> None:
        name = op.argument
        op.needs(name not in self._unfollowed)
        value = _with_second_reference(_derived(value, op.is_affected))
        op.frame.variables[name] = value if value.source[:1] == OWN else value._replace(source=())
        op.frame.forget(lambda source: source[:1] == (name,))
        if value.is_derived and name in self._code.co_cellvars:
            self._scope.derived_cells.add(name)

    # -- inner functions ---------------------------------------------------------------------------

    def _function(self, code: CodeType) -> Value:
        """Return an inner function. It is derived if it can see the attribute, because any code may call it later."""
        if not isinstance(code, CodeType):
            raise UnknownCodeError("a function is made of unknown code")
        sees_derived_cell = not self._scope.derived_cells.isdisjoint(code.co_freevars)
        return Value(of(FunctionType), sees_derived_cell or self._scope.subject.name in attribute_names(code), code)

    def _can_enter(self, code: object, argument_count: int) -> bool:
        if not isinstance(code, CodeType) or code not in self._code.co_consts:
            return False
        return code.co_argcount == argument_count and not code.co_kwonlyargcount and not code.co_flags & _UNUSUAL_CALLS

    def _call(self, op: Operation) -> Value:
        callee, *arguments = (value for value in op.operands if value.constant is not NULL)
        code = callee.constant
        if code is super and not arguments and self._code.co_argcount:  # Python 3.12 and later pass these themselves
            arguments = [op.frame.variables.get(name, UNBOUND) for name in ("__class__", self._code.co_varnames[0])]
        if op.argument or not self._can_enter(code, len(arguments)):
            positional = len(arguments) - len(op.argument)
            return functions.call(
                op, callee, arguments[:positional], dict(zip(op.argument, arguments[positional:], strict=True))
            )
        is_comprehension = code.co_varnames[:1] == (".0",)
        if code.co_flags & inspect.CO_GENERATOR:
            return self._generator(op, code, *arguments) if is_comprehension else op.unknown()
        if not is_comprehension:
            op.findings.is_unproved |= any(argument.is_derived for argument in arguments)
            arguments = [*map(_with_second_reference, arguments)]
        result, found = self._enter(op, code, arguments, is_conditional=bool(op.frame.conditions), runs_now=True)
        op.operands = []  # the result says itself whether it is derived
        op.needs(not found.has_effects)
        if found.runs_unknown_code:
            op.unknown()
        if found.changes_attribute:
            op.findings.changes_attribute = True
            op.frame.forget_attribute()
        return result

    def _generator(self, op: Operation, code: CodeType, iterable: Value) -> Value:
        """Return a generator expression. The code that receives it decides when and how far it runs."""
        iterator = _derived(operators.iterate(op, iterable), iterable.is_derived)
        item, found = self._enter(op, code, [iterator], is_conditional=op.is_affected)
        op.needs(not found.changes_attribute)
        home = 0 if found.iterates_attribute or iterator.iterates_attribute else types.NEW
        return Value(of(AnyIterator if found.has_effects else SafeIterator, item.type, home=home))

    def _call_key(self, op: Operation, key: Value, item: Value) -> Type:
        if not self._can_enter(key.constant, 1) or key.constant.co_flags & inspect.CO_GENERATOR:
            found = Findings()
            frame = Frame({}, conditions=_THROUGHOUT if op.is_affected else frozenset())
            result = functions.call(dataclasses.replace(op, findings=found, frame=frame), key, [item], {})
            op.findings.is_unproved |= found.is_unproved
        else:
            result, found = self._enter(op, key.constant, [item], is_conditional=op.is_affected)
        if found.has_effects or found.changes_attribute or found.is_unproved:
            op.unknown()
        return result.type

    def _enter(
        self, op: Operation, code: CodeType, arguments: list[Value], *, is_conditional: bool, runs_now: bool = False
    ) -> tuple[Value, Findings]:
        """Run an inner function. Unless it `runs_now`, it cannot rely on what tests have shown."""
        frame = Frame({name: op.frame.variables.get(name, UNBOUND) for name in code.co_freevars}, facts=op.frame.facts)
        frame.forget(lambda source: not (runs_now and source and source[0] in (*OWN, *code.co_freevars)), items=not runs_now)
        for name, value in zip(code.co_varnames, arguments, strict=False):
            source = value.source if value.source == OWN_ITERATOR else ()
            frame.variables[name] = Value(value.type, value.is_derived, source=source, is_member=value.is_member)
        frame.variables |= {f"<outer loop {number}>": value for number, value in enumerate(op.frame.iterators)}
        frame.conditions = _THROUGHOUT if is_conditional else frozenset()

        found = Findings()
        result = _Flow(self._scope, code, found).run(frame)
        op.findings.is_unproved |= found.is_unproved
        op.findings.uses_attribute |= found.uses_attribute
        op.findings.iterates_attribute |= found.iterates_attribute
        return result, found


def _derived(value: Value, is_derived: bool) -> Value:
    return value._replace(is_derived=True) if is_derived and value.source != _SAVED else value


def _branch(op: Operation, at: int) -> tuple[Frame, Frame]:
    """Return the frames for a true and for a false value."""
    [tested] = op.operands
    op.needs(traits.can_test(tested.type))
    if tested.is_derived:
        op.frame.conditions |= {at}
    if_true = op.frame.copy()
    if_true.learn(tested.implied_by_truth())
    op.frame.learn(tested.if_false)
    return if_true, op.frame


def _next(op: Operation, at: int) -> tuple[Frame, Frame]:
    """Return the frames for a further round of a loop, and for its end."""
    iterator = op.frame.stack[-ITERATOR_PLACES]
    op.operands = [iterator]
    item = Value(op.items(iterator), op.is_affected, is_member=iterator.source == OWN_ITERATOR)
    if op.is_affected:
        op.frame.conditions |= {at}
        op.frame.stack[-ITERATOR_PLACES] = _derived(iterator, is_derived=True)
    further = op.frame.copy()
    further.stack.append(item)
    op.frame.pop(ITERATOR_PLACES)
    return further, op.frame


def _copy(frame: Frame, depth: int) -> Value:
    if depth == 1 and not frame.stack[-1].source:
        frame.forget(lambda source: source[:1] == _COPIED)
        frame.stack[-1] = frame.stack[-1]._replace(source=_COPIED)
    frame.stack[-depth] = _with_second_reference(frame.stack[-depth])
    return frame.stack[-depth]


def _with_second_reference(value: Value) -> Value:
    """Return a value that can be used twice. The other use may exhaust an iterator, or fill a new collection with anything."""

    def weakened(type_: Type) -> Type:
        cases = []
        for cls, parts, home in type_:
            if cls in types.MUTABLE and home == types.NEW and not value.is_derived:
                cases.append(of(cls, *(types.UNKNOWN for _ in parts), home=types.SHARED))
            else:
                cases.append(of(AnyIterator if cls is SafeIterator else cls, *map(weakened, parts), home=home))
        return union(cases)

    return value._replace(type=weakened(value.type))


def _collect(op: Operation, *, takes_all: bool) -> None:
    """Add to the collection that a literal or a comprehension is building."""
    [cls] = {case.cls for case in op.frame.stack[-op.argument].type}
    first = op.operands[0]
    if not takes_all:
        added = operators.RULES[{list: "list", set: "set", dict: "map"}[cls]](op, *op.operands).type
    elif cls is dict:
        op.needs(is_among(first.type, *types.MAPPINGS))
        added = methods.new_dict(op, first).type
    else:
        added = of(cls, methods.hashed_items(op, first) if cls is set else op.items(first))
    op.frame.stack[-op.argument] = op.frame.stack[-op.argument].joined(Value(added, op.is_affected))


def _unpack(op: Operation, value: Value) -> list[Value]:
    count: int = op.argument
    if not all(case.cls is types.Row and len(case.parts) == count for case in value.type):
        return [op.unknown(types.items_of(value.type))] * count
    return [Value(union(case.parts[at] for case in value.type)) for at in reversed(range(count))]
