"""Follows an attribute's value through a line that both reads and writes the attribute.

    self.best = max(self.best, score)               The value only returns to the attribute.
    self.paid, self.due = self.due, 0               The value reaches another attribute.
    self.used = self.checked(self.used + count)     The value reaches code that may do anything.

Only the first kind of line lets the attribute be removed (versions/removing.py). As in self_contained.py, the search
reads bytecode, and its answer is no part of an id. It runs each path through the line on a stack of what is known of
the values. A value is *derived* if it depends on the attribute. After a test of a derived value, the rest of the statement
is *conditional*, and all its values are derived.
"""

from __future__ import annotations

import dis
from collections.abc import Iterator
from types import CodeType
from typing import Final, NamedTuple

from raft_engine.recipes.definition.self_contained import DIVISIONS, FUNCTIONS, METHODS, METHODS_THAT_NEED_AN_ITEM

_NESTED_FUNCTION: Final = "<function>"
_PURE_FUNCTIONS: Final = (
    *(*FUNCTIONS, "min", "max", "abs", "round", "any", "all", "range", "reversed", "enumerate", "zip", "isinstance"),
    *("bool", "int", "float", "str", "tuple", "frozenset", "deque", "replace", _NESTED_FUNCTION),
)
_PURE_METHODS: Final = (
    *("get", "count", "keys", "values", "items", "copy", "union", "intersection", "difference", "most_common"),
    *("join", "format", "strip", "lower", "upper", "split", "startswith", "endswith", "replace", "_replace"),
)
_ENDS: Final = ("RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE")
_WITHOUT_OPERANDS: Final = (
    "PRECALL",
    "KW_NAMES",
    "RESUME",
    "MAKE_CELL",
    "COPY_FREE_VARS",
    "EXTENDED_ARG",
    "NOP",
    "NOT_TAKEN",
)
_ADDITIONS: Final = ("LIST_APPEND", "LIST_EXTEND", "SET_ADD", "SET_UPDATE", "MAP_ADD", "DICT_UPDATE", "DICT_MERGE")


class _Value(NamedTuple):
    """A value on the stack. `origin` is its expression if that is known, such as "self.items.append" or "max"."""

    origin: str = ""
    is_derived: bool = False


class _Moment(NamedTuple):
    """The position of the next instruction on a path, and what is known there."""

    at: int
    stack: tuple[_Value, ...] = ()
    is_conditional: bool = False


class _EscapeError(Exception):
    """The attribute's value may affect something else."""


class _Flow:
    """The paths through one line of a function.

    Args:
        line: The number of the line. None stands for a whole lambda or comprehension within the line. That code may get
            the attribute's value in any variable, so all of it is conditional. Its result returns to the line.
    """

    def __init__(self, steps: list[dis.Instruction], self_name: str, attribute: str, line: int | None) -> None:
        self._steps = steps
        self._self_name = self_name
        self._attribute = attribute
        self._own = f"self.{attribute}"
        self._line = line
        self._is_nested = line is None
        self._loop_variables = {
            step.argval for step in steps if step.opname == "LOAD_FAST_AND_CLEAR" and self._is_on_line(step)
        }
        """The variables of the comprehensions that Python 3.12 and later compile into the function itself."""
        self._stack: list[_Value] = []
        self._is_conditional = False

    def check(self) -> None:
        """Raise `_EscapeError` unless the value stays within the attribute on all paths."""
        seen: set[_Moment] = set()
        for start, step in enumerate(self._steps):  # a line may have several copies, as in a `finally` block
            is_new_copy = self._is_on_line(step) and all(moment.at != start for moment in seen)
            todo = [_Moment(start)] if is_new_copy else []
            while todo:
                if (moment := todo.pop()) not in seen:
                    seen.add(moment)
                    todo += self._after(moment)

    def _is_on_line(self, step: dis.Instruction) -> bool:
        return self._is_nested or (step.positions is not None and step.positions.lineno == self._line)

    def _after(self, moment: _Moment) -> Iterator[_Moment]:
        """Run one instruction, and yield the moments that may follow."""
        step = self._steps[moment.at]
        self._stack = [*moment.stack]
        self._is_conditional = moment.is_conditional or self._is_nested
        has_left_line = not self._stack and not self._is_on_line(step)
        if has_left_line or step.opname in _ENDS:
            _require(self._is_nested or not self._is_affected(self._stack))  # a test would decide what else runs
        elif step.opcode in dis.hasjrel:
            yield from self._jump(moment.at, step)
        else:
            self._run(step)
            yield _Moment(moment.at + 1, tuple(self._stack), self._is_conditional)

    def _jump(self, at: int, step: dis.Instruction) -> Iterator[_Moment]:
        target = next(other for other, later in enumerate(self._steps) if later.offset >= step.argval)
        if step.opname.startswith(("JUMP_FORWARD", "JUMP_BACKWARD")):
            yield _Moment(target, tuple(self._stack), self._is_conditional)
            return
        is_conditional = self._is_affected(self._stack[-1:])
        for successor, jumps in ((at + 1, False), (target, True)):
            height = max(0, len(self._stack) + dis.stack_effect(step.opcode, step.arg, jump=jumps))
            with_item = (*self._stack, _Value(is_derived=is_conditional))  # a loop pushes its next item
            yield _Moment(successor, with_item[:height], is_conditional)

    def _run(self, step: dis.Instruction) -> None:
        name = step.opname
        effect = dis.stack_effect(step.opcode, step.arg)
        if name in _WITHOUT_OPERANDS:
            return
        if name.startswith(("STORE_", "DELETE_")):
            self._store(step, effect)
        elif name.startswith("LOAD_"):
            self._load(step, effect)
        elif name in ("CALL", "CALL_KW", "CALL_FUNCTION_EX"):
            self._call(self._pop((step.arg or 0) + 2 if name == "CALL" else 1 - effect))
        elif name in ("COPY", "SWAP"):
            top = self._pop(step.argval)
            self._stack += [*top, top[0]] if name == "COPY" else [top[-1], *top[1:-1], top[0]]
        elif name.startswith(("POP_", "END_FOR")):
            if any(value.origin == f"{self._own}()" for value in self._pop(-effect)):
                self._is_conditional = False  # this ends a statement such as `self.items.append(…)`
        else:
            self._compute(step, effect)

    def _pop(self, count: int) -> list[_Value]:
        """Take values from the stack. Those from before the line are unknown."""
        return [self._stack.pop() if self._stack else _Value() for _ in range(count)][::-1]

    def _is_affected(self, operands: list[_Value]) -> bool:
        return self._is_conditional or any(value.is_derived for value in operands)

    def _push(self, origin: str, operands: list[_Value], count: int = 1) -> None:
        self._stack += [_Value(origin, self._is_affected(operands))] * count

    def _load(self, step: dis.Instruction, effect: int) -> None:
        if step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            [owner] = self._pop(1)
            origin = f"{owner.origin}.{step.argval}"
            is_read = origin == self._own and self._is_on_line(step)
            self._push(origin, [owner, _Value(is_derived=is_read)], 1 + effect)  # a callable takes two places
        elif step.opname == "LOAD_SUPER_ATTR":
            self._push("", self._pop(3), 3 + effect)
        elif step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
            for variable in _variables(step):
                self._push("self" if variable == self._self_name else "", [])
        else:
            if isinstance(step.argval, CodeType):
                _Flow([*dis.get_instructions(step.argval)], self._self_name, self._attribute, None).check()
            self._push(step.argval if step.opname == "LOAD_GLOBAL" else "", [], effect)

    def _store(self, step: dis.Instruction, effect: int) -> None:
        """Assign or delete a variable, an attribute or an item."""
        if "_FAST" in step.opname:
            self._store_variables(step)
            return
        operands = self._pop(-effect)
        target = operands[1:] if step.opname.startswith("STORE_") else operands
        origin = target[0].origin if target else ""
        if step.opname.endswith("_ATTR"):
            origin += f".{step.argval}"
        if origin == self._own:
            self._is_conditional = False
        else:
            _require(not self._is_affected(operands))

    def _store_variables(self, step: dis.Instruction) -> None:
        variables = _variables(step)
        also_loads = step.opname == "STORE_FAST_LOAD_FAST"
        for variable in variables[:1] if also_loads else variables:
            operands = self._pop(step.opname != "DELETE_FAST")
            _require(self._is_nested or variable in self._loop_variables or not self._is_affected(operands))
        if also_loads:
            self._push("self" if variables[1] == self._self_name else "", [])

    def _call(self, operands: list[_Value]) -> None:
        """Call the function in the first two operands with the others."""
        callee = max((value.origin for value in operands[:2]), key=len)
        if operands[0].origin == _NESTED_FUNCTION:  # a comprehension has its iterator in the second place
            callee = _NESTED_FUNCTION
        owner, _, name = callee.rpartition(".")
        argument_count = len(operands) - 2
        if owner == self._own and name in (*METHODS, *METHODS_THAT_NEED_AN_ITEM):
            needs_item = name in METHODS_THAT_NEED_AN_ITEM and (name, argument_count) != ("pop", 2)
            _require(self._is_conditional or not needs_item)
            self._push(f"{self._own}()", operands)
            return
        if self._is_affected(operands):
            needs_item = callee in ("min", "max") and argument_count == 1 and operands[2].origin.startswith(self._own)
            _require(_is_pure(callee) and (self._is_conditional or not needs_item))
        self._push("", operands)

    def _compute(self, step: dis.Instruction, effect: int) -> None:
        if step.opname in ("MAKE_FUNCTION", "SET_FUNCTION_ATTRIBUTE"):
            self._pop(1 - effect)
            self._stack.append(_Value(_NESTED_FUNCTION, is_derived=True))
        elif step.opname in _ADDITIONS:
            items = self._pop(-effect)
            collection, *above = self._pop(step.argval)
            self._push("", [collection, *items])
            self._stack += above
        elif step.opname.startswith("UNPACK_"):
            self._push("", self._pop(1), 1 + effect)
        else:
            operands = self._pop(1 - effect)
            may_divide_by_zero = step.opname == "BINARY_OP" and step.argrepr in DIVISIONS and operands[1].is_derived
            _require(self._is_conditional or not may_divide_by_zero)
            self._push("", operands)


def _variables(step: dis.Instruction) -> tuple[str, ...]:
    return step.argval if isinstance(step.argval, tuple) else (step.argval,)


def _is_pure(callee: str) -> bool:
    """Return whether a call is taken to change nothing. A global name with a capital letter is taken for a class."""
    owner, dot, name = callee.rpartition(".")
    if not dot:
        return name in _PURE_FUNCTIONS or name[:1].isupper()
    return owner == "math" or (owner != "self" and name in _PURE_METHODS)


def _require(condition: bool) -> None:
    if not condition:
        raise _EscapeError


def only_rewrites(steps: list[dis.Instruction], self_name: str, write: int) -> bool:
    """Return whether the reads of an attribute on the line of a write affect nothing but that attribute.

    Args:
        steps: The instructions of one function.
        self_name: What the function calls the object that has the attribute.
        write: The position in `steps` of the instruction that assigns the attribute, or loads it to add to it.
    """
    step = steps[write]
    if step.positions is None or step.positions.lineno is None:
        return False
    try:
        _Flow(steps, self_name, step.argval, step.positions.lineno).check()
    except _EscapeError:
        return False
    return True
