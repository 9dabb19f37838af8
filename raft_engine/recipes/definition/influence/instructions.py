"""Translates the bytecode of each supported Python into one small set of *steps*, which flow.py runs.

This is the only file of the analysis that knows instructions. It lists each by its full name, and refuses all others.
"""

from __future__ import annotations

import bisect
import dis
import functools
import itertools
import sys
from collections.abc import Iterator
from types import CodeType
from typing import Any, Final, Literal, NamedTuple

NEWEST_PYTHON: Final = (3, 15)
"""A later Python may give a listed instruction another meaning, so nothing is proved there."""
NULL: Final = object()
"""What the interpreter puts into an unused place of the stack, beside a function or an iterator."""
ITERATOR_PLACES: Final = 2 if sys.version_info >= (3, 15) else 1


class UnknownCodeError(Exception):
    """A function has code that the analysis cannot follow."""


class Handler(NamedTuple):
    """Where an exception leads, how many values stay on the stack, and how many are added."""

    position: int
    kept: int
    added: int


class Step(NamedTuple):
    """One action on the stack.

    Attributes:
        operands: How many values it takes from the stack.
        successors: The positions of the next steps. For "branch" and "next", the first is for true or a further item.
    """

    action: str
    operands: int = 0
    argument: Any = None
    successors: tuple[int, ...] = ()
    handler: Handler | None = None


class Access(NamedTuple):
    """One use of an object. Every use that has no kind of its own is an "escape".

    Attributes:
        name: The attribute that is loaded, called at once, or changed.
        receiver: For "pass", the global name of the function that gets the object as its first argument.
    """

    kind: Literal["load", "call", "change", "pass", "escape"]
    name: str = ""
    receiver: str = ""


def _table(rows: dict[str, list[Step]]) -> dict[str, list[Step]]:
    return {name: steps for names, steps in rows.items() for name in names.split()}


_NULL: Final = Step("constant", 0, NULL)
_POP: Final = Step("pop", 1)
_NOT: Final = Step("not", 1)
_COPY: Final = Step("copy", 0, 1)
_IS_NONE: Final = [Step("constant"), Step("is", 2)]
_JUMP_IF_TRUE: Final = Step("branch", 1, argument=True)
_JUMP_IF_FALSE: Final = Step("branch", 1, argument=False)
_FIXED: Final = _table(
    {
        "NOP NOT_TAKEN EXTENDED_ARG RESUME PRECALL KW_NAMES MAKE_CELL COPY_FREE_VARS": [],
        "PUSH_NULL RETURN_GENERATOR": [_NULL],
        "LOAD_ASSERTION_ERROR": [Step("constant", 0, AssertionError)],
        "POP_TOP POP_EXCEPT": [_POP],
        "UNARY_NOT": [_NOT],
        "UNARY_NEGATIVE UNARY_POSITIVE INTRINSIC_UNARY_POSITIVE": [Step("negate", 1)],  # both signs take the same types
        "UNARY_INVERT": [Step("invert", 1)],
        "BINARY_SUBSCR": [Step("get_item", 2)],
        "STORE_SUBSCR": [Step("set_item", 3), _POP],
        "DELETE_SUBSCR": [Step("delete_item", 2), _POP],
        "BINARY_SLICE": [Step("slice", 2), Step("get_item", 2)],
        "STORE_SLICE": [Step("slice", 2), Step("set_item", 3), _POP],
        "GET_ITER": [Step("iterate", 1), _NULL][:ITERATOR_PLACES],
        "FOR_ITER": [Step("next", 0, argument=False)],
        "FORMAT_SIMPLE CONVERT_VALUE": [Step("format", 1)],
        "FORMAT_WITH_SPEC": [Step("format", 2)],
        "LIST_TO_TUPLE INTRINSIC_LIST_TO_TUPLE": [Step("to_tuple", 1)],
        "SET_FUNCTION_ATTRIBUTE": [Step("function", 2)],
        "JUMP_FORWARD JUMP_BACKWARD JUMP_BACKWARD_NO_INTERRUPT": [Step("jump")],
        "POP_JUMP_IF_TRUE POP_JUMP_FORWARD_IF_TRUE POP_JUMP_BACKWARD_IF_TRUE": [_JUMP_IF_TRUE],
        "POP_JUMP_IF_FALSE POP_JUMP_FORWARD_IF_FALSE POP_JUMP_BACKWARD_IF_FALSE": [_JUMP_IF_FALSE],
        "POP_JUMP_IF_NONE POP_JUMP_FORWARD_IF_NONE POP_JUMP_BACKWARD_IF_NONE": [*_IS_NONE, _JUMP_IF_TRUE],
        "POP_JUMP_IF_NOT_NONE POP_JUMP_FORWARD_IF_NOT_NONE POP_JUMP_BACKWARD_IF_NOT_NONE": [*_IS_NONE, _JUMP_IF_FALSE],
        "JUMP_IF_TRUE_OR_POP": [_COPY, _JUMP_IF_TRUE, _POP],
        "JUMP_IF_FALSE_OR_POP": [_COPY, _JUMP_IF_FALSE, _POP],
        "RETURN_VALUE": [Step("return", 1)],
        "YIELD_VALUE": [Step("yield", 1), _NULL],
        "RERAISE": [Step("raise", 1)],
        # The argument of "unknown" is the number of its results. The attribute must not reach these steps.
        "INTRINSIC_STOPITERATION_ERROR": [Step("unknown", 1, 1)],
        "PUSH_EXC_INFO BEFORE_WITH LOAD_SPECIAL": [Step("unknown", 1, 2)],
        "GET_LEN MATCH_MAPPING MATCH_SEQUENCE IMPORT_FROM WITH_EXCEPT_START": [_COPY, Step("unknown", 1, 1)],
        "CHECK_EXC_MATCH": [Step("unknown", 2, 2)],
        "IMPORT_NAME": [Step("unknown", 2, 1)],
        "MATCH_KEYS": [Step("unknown", 2, 3)],
        "MATCH_CLASS": [Step("unknown", 3, 1)],
    }
)
_ON_VARIABLES: Final = {
    **dict.fromkeys(("LOAD_FAST", "LOAD_FAST_BORROW", "LOAD_FAST_CHECK", "LOAD_DEREF", "LOAD_CLOSURE"), ("load",)),
    **dict.fromkeys(("LOAD_FAST_LOAD_FAST", "LOAD_FAST_BORROW_LOAD_FAST_BORROW"), ("load", "load")),
    **dict.fromkeys(("STORE_FAST", "STORE_DEREF"), ("store",)),
    **dict.fromkeys(("DELETE_FAST", "DELETE_DEREF"), ("delete",)),
    "STORE_FAST_LOAD_FAST": ("store", "load"),
    "STORE_FAST_STORE_FAST": ("store", "store"),
    "LOAD_FAST_AND_CLEAR": ("save",),
}
_COMMON_CONSTANTS: Final = (AssertionError, NotImplementedError, tuple, all, any, list, set, None, "", True, False, -1)
_NEVER_RAISING: Final = ("constant", "pop", "copy", "swap", "store", "save", "jump", "return")


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield a function's code, and that of all functions inside it."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from nested_code(constant)


@functools.lru_cache(maxsize=1024)
def attribute_names(code: CodeType) -> frozenset[str]:
    """Return the names that a function and its inner functions may use as attributes, of any object."""
    instructions = (one for inner in nested_code(code) for one in _instructions(inner))
    return frozenset(one.argval for one in instructions if one.opcode in dis.hasname and one.opname != "LOAD_GLOBAL")


@functools.lru_cache(maxsize=1024)
def find_global_names(code: CodeType) -> frozenset[str]:
    """Return the global names that a function and its inner functions read."""
    return frozenset(
        one.argval for inner in nested_code(code) for one in _instructions(inner) if one.opname == "LOAD_GLOBAL"
    )


@functools.lru_cache(maxsize=4096)
def find_accesses(code: CodeType, variable: str) -> list[Access]:
    """Return how a function and its inner functions use the object in a variable, directly or through `super()`.

    Unlike `translate`, this takes any function. An unlisted instruction that names the variable counts as an escape.
    """
    found = []
    for inner in nested_code(code):
        instructions = [*_split_variable_instructions(inner)]
        for at, one in enumerate(instructions):
            if (one.opname, one.argval) == ("load", variable):
                found.append(_classify_access(instructions[at - 1], instructions[at + 1 :]))
            elif (one.opname, one.argval) == ("LOAD_GLOBAL", "super") and instructions[at + 1].argval != "__class__":
                is_called = instructions[at + 1].opname == "CALL"
                found.append(
                    _classify_access(instructions[at + 1], instructions[at + 2 :]) if is_called else Access("escape")
                )
            elif one.opcode in (*dis.haslocal, *dis.hasfree) and variable in _list_variables(one):
                found.append(Access("escape"))
    return found


def _split_variable_instructions(code: CodeType) -> Iterator[dis.Instruction]:
    """Yield the instructions with one "load" or "store" for each variable, and without those that only set up a closure."""
    for one in _instructions(code):
        if steps := _on_variables(one):
            cells = () if "DEREF" in one.opname else (*code.co_cellvars, *code.co_freevars)
            yield from (
                one._replace(opname=step.action, argval=step.argument) for step in steps if step.argument not in cells
            )
        elif one.opname not in ("NOP", "MAKE_CELL"):
            yield one


def _classify_access(previous: dis.Instruction, following: list[dis.Instruction]) -> Access:
    """Return what happens to an object that is loaded between these instructions."""
    one = following[0]
    if (one.opname, one.arg) == ("COPY", 1) and following[1].opname == "LOAD_ATTR":  # as in `self.count += 1`
        return Access("change", following[1].argval)
    if one.opname in ("STORE_ATTR", "DELETE_ATTR"):
        return Access("change", one.argval)
    if one.opname in ("LOAD_ATTR", "LOAD_METHOD"):
        return Access("call" if dis.stack_effect(one.opcode, one.arg) else "load", one.argval)
    if one.opname == "LOAD_SUPER_ATTR" and one.arg is not None and not one.arg & 2:  # that bit marks explicit arguments
        return Access("call" if one.arg & 1 else "load", one.argval)

    # In `function(self, order.name, 1)`, only loads lie between the function and its call.
    loads = [*itertools.takewhile(lambda later: later.opname.upper().startswith("LOAD"), following)]
    argument_count = 1 + sum(load.opname != "LOAD_ATTR" for load in loads)
    call = following[len(loads)]
    follows_callee = previous.opname == "LOAD_GLOBAL" and dis.stack_effect(previous.opcode, previous.arg) == 2
    is_first_argument = follows_callee and (call.opname, call.arg) == ("CALL", argument_count)
    return Access("pass", receiver=previous.argval) if is_first_argument else Access("escape")


@functools.lru_cache(maxsize=1024)
def assigned_from_inside(code: CodeType) -> frozenset[str]:
    """Return the variables that an inner function assigns as `nonlocal`, or a comprehension with `:=`."""
    names = set()
    for inner in nested_code(code):
        instructions = _instructions(inner)
        saved = {one.argval for one in instructions if one.opname == "LOAD_FAST_AND_CLEAR"}
        begins_comprehension = False
        comprehension_end = 0
        for one in instructions:
            if one.opname == "LOAD_FAST_AND_CLEAR":
                begins_comprehension = True
            elif one.opname == "FOR_ITER" and begins_comprehension:
                begins_comprehension = False
                comprehension_end = max(comprehension_end, one.argval)
            assigned = {step.argument for step in _on_variables(one) if step.action in ("store", "delete")} - saved
            names |= assigned if one.offset < comprehension_end else assigned.intersection(inner.co_freevars)
    return frozenset(names)


def translate(code: CodeType) -> list[tuple[Step, object]]:
    """Return the steps of a function, each with its place in the source.

    Raises:
        UnknownCodeError: An instruction or this version of Python is not listed.
    """
    if sys.version_info[:2] > NEWEST_PYTHON:
        raise UnknownCodeError(sys.version)
    instructions = _instructions(code)
    pairs = [(one, step) for at, one in enumerate(instructions) for step in _in_context(code, instructions, at)]
    entries = dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]

    def position_of(offset: int) -> int:
        return bisect.bisect_left(pairs, offset, key=lambda pair: pair[0].offset)

    linked: list[tuple[Step, object]] = []
    for at, (one, step) in enumerate(pairs):
        successors: tuple[int, ...] = () if step.action in ("return", "raise") else (at + 1,)
        if step.action == "jump":
            successors = (position_of(one.argval),)
        elif step.action in ("branch", "next"):
            successors = (position_of(one.argval), at + 1) if step.argument else (at + 1, position_of(one.argval))
        entry = next((entry for entry in entries if entry.start <= one.offset < entry.end), None)
        handler = None
        if entry and step.action not in _NEVER_RAISING:
            handler = Handler(position_of(entry.target), entry.depth, 1 + entry.lasti)
        linked.append((step._replace(successors=successors, handler=handler), one.positions))
    return linked


@functools.lru_cache(maxsize=64)
def _instructions(code: CodeType) -> list[dis.Instruction]:
    return [one for one in dis.get_instructions(code) if one.opname not in ("EXTENDED_ARG", "PRECALL")]


def _in_context(code: CodeType, instructions: list[dis.Instruction], at: int) -> list[Step]:
    """Translate an instruction, whose meaning may depend on its neighbours."""
    one = instructions[at]
    previous = instructions[at - 1]
    if one.opname == "CALL":
        keywords = code.co_consts[previous.arg or 0] if previous.opname == "KW_NAMES" else ()
        return [Step("call", one.argval + 2, keywords)]
    if one.opname == "CALL_KW" and previous.opname == "LOAD_CONST":
        return [_POP, Step("call", one.argval + 2, previous.argval)]
    if one.opname == "END_FOR" or (previous.opname == "END_FOR" and sys.version_info >= (3, 13)):
        return []  # these remove the iterator at the end of a loop, which "next" does itself
    if one.opname == "TO_BOOL":
        is_tested = instructions[at + 1].opname in ("POP_JUMP_IF_TRUE", "POP_JUMP_IF_FALSE", "UNARY_NOT")
        return [] if is_tested else [_NOT, _NOT]
    if one.opname == "POP_JUMP_IF_FALSE" and previous.opname == "IS_OP":
        compared = instructions[at - 2]
        if compared.opname == "LOAD_COMMON_CONSTANT" and callable(_COMMON_CONSTANTS[compared.arg or 0]):
            return [_POP, Step("jump")]  # `any(…)` is compiled both as a loop and as a call, and the jump leads to the call
    name = one.argrepr if one.opname == "CALL_INTRINSIC_1" else one.opname
    return _FIXED[name] if name in _FIXED else _on_variables(one) or _with_argument(one)


def _on_variables(one: dis.Instruction) -> list[Step]:
    actions = _ON_VARIABLES.get(one.opname, ())
    return [Step(action, int(action == "store"), name) for action, name in zip(actions, _list_variables(one), strict=False)]


def _list_variables(one: dis.Instruction) -> tuple[Any, ...]:
    return one.argval if isinstance(one.argval, tuple) else (one.argval,)


def _with_argument(one: dis.Instruction) -> list[Step]:  # noqa: C901, PLR0912 (a table)
    number = one.arg or 0
    value = one.argval
    effect = dis.stack_effect(one.opcode, one.arg)
    match one.opname:
        case "LOAD_CONST" if isinstance(value, slice):
            return [*(Step("constant", 0, part) for part in (value.start, value.stop, value.step)), Step("slice", 3)]
        case "LOAD_CONST" | "LOAD_SMALL_INT":
            return [Step("constant", 0, value)]
        case "LOAD_COMMON_CONSTANT" if number < len(_COMMON_CONSTANTS):
            return [Step("constant", 0, _COMMON_CONSTANTS[number])]
        case "RETURN_CONST":
            return [Step("constant", 0, value), Step("return", 1)]
        case "LOAD_GLOBAL":  # before 3.13, NULL lies below the function, and further attributes may be loaded above it
            return [_NULL] * (effect - 1) + [Step("global", 0, value)]
        case "LOAD_ATTR" | "LOAD_METHOD":
            return [Step("get_attribute", 1, value)] + [_NULL] * effect
        case "LOAD_SUPER_ATTR":
            return [Step("call", 3, ()), Step("get_attribute", 1, value)] + [_NULL] * (effect + 2)
        case "STORE_ATTR":
            return [Step("set_attribute", 2, value), _POP]
        case "DELETE_ATTR":
            return [Step("get_attribute", 1, value), Step("unknown", 1, 0)]
        case "COPY" | "SWAP":
            return [Step(one.opname.lower(), 0, number)]
        case "POP_ITER":
            return [_POP] * ITERATOR_PLACES
        case "BINARY_OP":
            return [Step("get_item", 2) if one.argrepr == "[]" else Step("calculate", 2, one.argrepr)]
        case "COMPARE_OP":
            return [Step("compare", 2, value)]
        case "IS_OP":
            return [Step("is", 2)] + [_NOT] * number
        case "CONTAINS_OP":
            return [Step("contains", 2)] + [_NOT] * number
        case (
            "BUILD_LIST" | "BUILD_SET" | "BUILD_TUPLE" | "BUILD_MAP" | "BUILD_CONST_KEY_MAP" | "BUILD_SLICE" | "BUILD_STRING"
        ):
            return [Step(one.opname.removeprefix("BUILD_").lower(), 1 - effect)]
        case "LIST_APPEND" | "SET_ADD" | "MAP_ADD":
            return [Step("collect", -effect, number)]
        case "LIST_EXTEND" | "SET_UPDATE" | "DICT_UPDATE" | "DICT_MERGE":
            return [Step("collect_all", 1, number)]
        case "FORMAT_VALUE" if number & 3 and effect:  # a conversion such as `!r`, and then a format
            return [Step("swap", 0, 2), Step("format", 1), Step("swap", 0, 2), Step("format", 2)]
        case "FORMAT_VALUE":
            return [Step("format", 1 - effect)]
        case "MAKE_FUNCTION":
            return [Step("function", 1 - effect)]
        case "UNPACK_SEQUENCE":
            return [Step("unpack", 1, number)]
        case "UNPACK_EX":
            return [Step("unknown", 1, 1 + effect)]
        case "CALL_FUNCTION_EX":
            return [Step("call_unpacked", 1 - effect)]
        case "RAISE_VARARGS":
            return [Step("raise", number)]
        case _:
            raise UnknownCodeError(one.opname)
