"""Finds the code in which an attribute of a replicated class affects only itself, such as:

    if len(self.recent) > 100:
        del self.recent[0]

Such an attribute can be removed, unlike a flag or a quota (versions/removing.py). A wrong answer could split the
data, so only known instructions count, and every other use may affect anything. The answer is no part of an id.

The search reads bytecode, because a deploy may have replaced the source file. It follows the code in *statements*,
which here include each single test of a condition. A read is self-contained if all paths from its statement meet
again, and change nothing but the attribute until then.

An exception would skip the rest of the command. So an operation that needs an item, such as `del self.seen[key]`,
is self-contained only behind a test of the same attribute.
"""

from __future__ import annotations

import dis
from enum import Enum, auto
from itertools import takewhile
from typing import Final, NamedTuple

_JUMPS: Final = ("JUMP_FORWARD", "JUMP_BACKWARD")
_RETURNS: Final = ("RETURN_VALUE", "RETURN_CONST")
_LAST_IN_STATEMENT: Final = ("POP_", "STORE_", "DELETE_")
_CONSTANTS: Final = ("LOAD_CONST", "LOAD_SMALL_INT")
_OPERATORS: Final = (
    "COMPARE_OP",
    "CONTAINS_OP",
    "IS_OP",
    "BINARY_OP",
    "TO_BOOL",
    "UNARY_NOT",
    "UNARY_NEGATIVE",
    "BUILD_TUPLE",
)
DIVISIONS: Final = ("/", "//", "%", "/=", "//=", "%=")
FUNCTIONS: Final = ("len", "sum", "sorted", "iter", "list", "set", "dict")
_FUNCTIONS_THAT_NEED_AN_ITEM: Final = ("next", "min", "max")
METHODS: Final = (
    *("append", "appendleft", "add", "extend", "update", "insert", "setdefault", "discard", "clear", "sort", "reverse"),
    *("get", "count", "keys", "values", "items"),
)
METHODS_THAT_NEED_AN_ITEM: Final = ("pop", "popleft", "popitem", "remove", "move_to_end", "index")


class _Value(Enum):
    """What is known of a value on the stack. A function or method that may be called is there as its name instead."""

    SELF = auto()
    OWN = auto()
    """The attribute, a part of it, or a new collection."""
    SLICE = auto()
    OTHER = auto()


class _MayAffectOthersError(Exception):
    """A statement may change something other than the attribute."""


class _Statement(NamedTuple):
    """The positions of a statement's instructions, and of the statements that may run next."""

    positions: range
    successors: list[int]


class _Stack:
    """Runs the instructions of one statement on what is known of their values."""

    def __init__(self, self_name: str, attribute: str, *, is_tested: bool) -> None:
        self._self_name = self_name
        self._attribute = attribute
        self._is_tested = is_tested
        self.values: list[_Value | str] = []

    def run(self, step: dis.Instruction) -> None:
        """Run one instruction, or raise `_MayAffectOthersError`."""
        name = step.opname
        if name in ("PRECALL", "KW_NAMES"):
            return
        if name.startswith("LOAD_"):
            self._load(step)
        elif name in ("CALL", "CALL_KW"):
            self._pop(name == "CALL_KW")  # the names of the keywords
            self._call(*self._pop((step.arg or 0) + 2)[1:])
        elif name.endswith(("_SUBSCR", "_SLICE")) or step.argrepr == "[]":
            self._use_item(step)
        elif name in ("COPY", "SWAP"):
            self._rearrange(step)
        elif name in ("STORE_ATTR", "DELETE_ATTR"):
            _require(self._pop(-_effect(step))[-1] is _Value.SELF and step.argval == self._attribute)
        elif name.startswith(("POP_TOP", "POP_JUMP")):
            self._pop(1)
        else:
            self._compute(step)

    def _pop(self, count: int) -> list[_Value | str]:
        _require(count <= len(self.values))  # otherwise this is only a part of a statement
        return [self.values.pop() for _ in range(count)][::-1]

    def _load(self, step: dis.Instruction) -> None:
        name = step.argval
        if step.opname in _CONSTANTS:
            self.values.append(_Value.SLICE if isinstance(name, slice) else _Value.OTHER)
        elif step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
            variables = name if isinstance(name, tuple) else (name,)
            self.values += [_Value.SELF if variable == self._self_name else _Value.OTHER for variable in variables]
        elif step.opname == "LOAD_GLOBAL":
            is_called = _effect(step) == 2  # a callable takes two places on the stack
            _require(not is_called or name in (*FUNCTIONS, *_FUNCTIONS_THAT_NEED_AN_ITEM))
            self.values += [name, name] if is_called else [_Value.OTHER]
        else:
            _require(step.opname in ("LOAD_ATTR", "LOAD_METHOD"))
            [owner] = self._pop(1)
            if _effect(step) == 1:
                _require(owner is _Value.OWN and name in (*METHODS, *METHODS_THAT_NEED_AN_ITEM))
                self.values += [name, name]
            else:
                _require(owner is not _Value.OWN or self._is_tested)  # the attribute may be None
                self.values.append(_Value.OWN if owner is _Value.SELF and name == self._attribute else _Value.OTHER)

    def _call(self, callee: _Value | str, *arguments: _Value | str) -> None:
        _require(isinstance(callee, str))
        is_pop_with_default = callee == "pop" and len(arguments) == 2
        needs_item = callee in (*_FUNCTIONS_THAT_NEED_AN_ITEM, *METHODS_THAT_NEED_AN_ITEM) and not is_pop_with_default
        _require(self._is_tested or not needs_item)
        if callee in (*FUNCTIONS, *_FUNCTIONS_THAT_NEED_AN_ITEM):
            _require(all(argument is _Value.OWN for argument in arguments))  # another argument may be an iterator
            self.values.append(_Value.OWN)
        else:
            returns_part = callee in ("keys", "values", "items") or (callee == "setdefault" and _Value.OWN in arguments[1:])
            self.values.append(_Value.OWN if returns_part else _Value.OTHER)

    def _use_item(self, step: dis.Instruction) -> None:
        """Build a slice, or read, assign or delete an item or a slice."""
        if step.opname == "BUILD_SLICE":
            self._pop(1 - _effect(step))
            self.values.append(_Value.SLICE)
            return
        key = self._pop(2 if step.opname.endswith("_SLICE") else 1)
        is_slice = len(key) == 2 or key == [_Value.SLICE]
        is_assignment = step.opname.startswith("STORE_")
        _require(self._pop(1) == [_Value.OWN] and (self._is_tested or is_slice or is_assignment))
        if is_assignment:
            self._pop(1)
        elif step.opname.startswith("BINARY_"):
            self.values.append(_Value.OWN)

    def _rearrange(self, step: dis.Instruction) -> None:
        top = self._pop(step.argval)
        if step.opname == "COPY":
            top.append(top[0])
        else:
            top[0], top[-1] = top[-1], top[0]
        self.values += top

    def _compute(self, step: dis.Instruction) -> None:
        is_new_collection = step.opname in ("BUILD_LIST", "BUILD_SET", "BUILD_MAP") and not step.arg
        _require(is_new_collection or step.opname in _OPERATORS)
        _require(self._is_tested or step.argrepr not in DIVISIONS)
        self._pop(1 - _effect(step))
        self.values.append(_Value.OWN if is_new_collection else _Value.OTHER)


def _require(condition: bool) -> None:
    if not condition:
        raise _MayAffectOthersError


def _effect(step: dis.Instruction) -> int:
    return dis.stack_effect(step.opcode, step.arg)


class _Function:
    """The instructions of one function, as they concern one attribute."""

    def __init__(self, steps: list[dis.Instruction], self_name: str, attribute: str) -> None:
        self._steps = steps
        self._self_name = self_name
        self._attribute = attribute

    def self_contained_from(self, read: int) -> set[int]:
        """Return the positions from the statement of a read to where its paths meet, or none if it may affect others."""
        starts = takewhile(lambda at: not self._steps[at].opname.startswith(_LAST_IN_STATEMENT), range(read - 1, -1, -1))
        candidates = (self._statement(start, is_tested=False) for start in starts)
        first = next((statement for statement in candidates if statement and read in statement.positions), None)
        if first is None:
            return set()
        if len(first.successors) == 1:
            return set(first.positions)
        reachable, _ = self._paths(first, until=None)
        ends = {self._rest(at) for statement in reachable for at in statement.successors}
        regions = [statements for statements, all_arrive in (self._paths(first, end) for end in ends) if all_arrive]
        positions = {at for statement in min(regions, key=len, default=[]) for at in statement.positions}
        return set() if self._can_skip_test(first, positions) else positions

    def _statement(self, start: int, *, is_tested: bool) -> _Statement | None:
        """Return the statement that begins at a position, or None unless it affects only the attribute."""
        if self._steps[start].opname in _JUMPS:
            return _Statement(range(start, start + 1), [self._target(start)])
        stack = _Stack(self._self_name, self._attribute, is_tested=is_tested)
        for at in range(start, len(self._steps) - 1):
            step = self._steps[at]
            try:
                stack.run(step)
            except _MayAffectOthersError:
                break
            is_test = step.opname.startswith("POP_JUMP")
            if not stack.values:
                return _Statement(range(start, at + 1), [at + 1, self._target(at)] if is_test else [at + 1])
            if is_test:  # it chooses a value, as in `a if test else b`
                break
        return None

    def _paths(self, first: _Statement, until: object) -> tuple[list[_Statement], bool]:
        """Return the self-contained statements from a test on, and whether all paths come to the `_rest` `until`."""
        statements = [first]
        seen = {first.positions.start}
        all_arrive = True
        for statement in statements:  # the list grows during the loop
            for at in statement.successors:
                if at in seen or self._rest(at) == until:
                    continue
                seen.add(at)
                if following := self._statement(at, is_tested=True):
                    statements.append(following)
                else:
                    all_arrive = False
        return statements, all_arrive

    def _rest(self, start: int) -> object:
        """Return a value that is equal for positions from which the function does the same.

        The compiler copies a short end of a function, such as `return None`, into each path that leads to it.
        """
        for at in range(start, len(self._steps)):
            if self._steps[at].opcode in dis.hasjrel:
                break
            if self._steps[at].opname in _RETURNS:
                return tuple((step.opname, step.arg) for step in self._steps[start : at + 1])
        return start

    def _can_skip_test(self, test: _Statement, positions: set[int]) -> bool:
        """Return whether other code jumps to the statements behind a test, as in `if is_forced or self.items`."""
        behind_test = {at for at in positions.difference(test.positions) if self._steps[at].opname not in _JUMPS}
        jumps = [at for at, step in enumerate(self._steps) if step.opcode in dis.hasjrel and at not in positions]
        return any(self._target(jump) in behind_test for jump in jumps)

    def _target(self, jump: int) -> int:
        return next(at for at, step in enumerate(self._steps) if step.offset >= self._steps[jump].argval)


def function_around(steps: list[dis.Instruction], position: int) -> tuple[int, int]:
    """Return the start and the end of the function at a position, among the instructions of several functions."""
    starts = [at for at in range(1, len(steps)) if steps[at].offset <= steps[at - 1].offset]
    start = max((at for at in starts if at <= position), default=0)
    end = min((at for at in starts if at > position), default=len(steps))
    return start, end


def self_contained(steps: list[dis.Instruction], self_name: str, read: int) -> set[int]:
    """Return the positions around the read of an attribute at which that attribute affects only itself.

    Args:
        steps: The instructions of one or more functions, one function after the other.
        self_name: What the functions call the object that has the attribute.
        read: The position in `steps` of the instruction that loads the attribute.
    """
    start, end = function_around(steps, read)
    function = _Function(steps[start:end], self_name, steps[read].argval)
    return {start + at for at in function.self_contained_from(read - start)}
