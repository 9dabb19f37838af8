"""Judges a call by the object that is called. A rule's signature lists the calls that it knows."""

from __future__ import annotations

import dataclasses
import inspect
import math
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from types import CodeType
from typing import Final

import msgspec

from raft_engine.recipes.definition.influence import methods, operators, results, traits
from raft_engine.recipes.definition.influence import static_types as types
from raft_engine.recipes.definition.influence.frames import OWN, OWN_ITERATOR, OWN_LENGTH, OWN_METHOD, Fact, Value, known
from raft_engine.recipes.definition.influence.methods import NONE, ZERO, Rule
from raft_engine.recipes.definition.influence.operation import Operation
from raft_engine.recipes.definition.influence.static_types import INTEGERS, REALS, Finite, Plain, Row, is_among, of, union

_EMPTY: Final = known(())


def call(op: Operation, callee: Value, arguments: list[Value], keywords: dict[str, Value]) -> Value:
    """Return the result of a call. What no rule covers may do anything."""
    function = callee.constant
    if isinstance(function, operators.BuiltInMethod):
        source = OWN if callee.source == OWN_METHOD else ()
        receiver = Value(types.items_of(callee.type), callee.is_derived, function.receiver_constant, source)
        op.operands.append(receiver)
        arguments = [receiver, *arguments]
        rule = methods.rule_for(receiver.type, function.name)
    elif isinstance(function, operators.TextMethod) and arguments and arguments[0].type == of(str):
        rule = methods.rule_for(of(str), function.name)
    else:
        rule = next((rule for listed, rule in _RULES.items() if listed is function), None)
    if rule is not None and _accepts(rule, arguments, keywords):
        return rule(op, *arguments, **keywords)
    if isinstance(function, type) and traits.can_construct(function, len(arguments), [*keywords]):
        fields = inspect.signature(function).bind(*arguments, **keywords).arguments
        return Value(traits.constructed(function, {name: value.type for name, value in fields.items()}))
    if isinstance(function, operators.BuiltInMethod | operators.TextMethod) and arguments:
        return op.unknown(results.of_method(arguments[0].type, function.name))
    if (result := results.of_function(function)) and "cls" not in keywords:  # an encoder for JSON may return anything
        return op.unknown(result)
    is_method_of_plain_data = all(is_among(value.type, Plain, *REALS, str) for value in (callee, *arguments))
    return op.unknown(of(Plain) if is_method_of_plain_data else traits.returned_by(function))


def call_unpacked(op: Operation, operands: list[Value]) -> Value:
    """Return the result of a call with `*` or `**`. It may always fail, because the number of arguments is unknown."""
    if len(operands) == 2 and any(operands[0].constant is extreme for extreme in (min, max)):
        items = types.items_of(operands[1].type)
        if items and is_among(items, *REALS, Decimal, str):  # a sole collection would give one of its own items
            return op.unknown(items)
    return op.unknown()


def _accepts(rule: Rule, arguments: list[Value], keywords: dict[str, Value]) -> bool:
    try:
        inspect.signature(rule).bind(None, *arguments, **keywords)
    except TypeError:
        return False
    return True


def _len(op: Operation, value: Value, /) -> Value:
    op.needs(is_among(value.type, *types.COLLECTIONS))
    return Value(of(int), source=OWN_LENGTH, if_true=value.fact("true")) if value.source == OWN else Value(of(int))


def _extreme(op: Operation, first: Value, /, *others: Value, key: Value = NONE, default: Value | None = None) -> Value:
    if others:
        op.needs(default is None)
        if key.constant is None:
            return Value(operators.orders(op, first, *others))
        first = Value(of(Row, first.type, *(other.type for other in others)), op.is_affected)
    items = types.items_of(methods.sorted_items(op, first, key=key).type)
    if default is not None:
        return Value(union([items, default.type]))
    op.needs(op.has_items(first))
    return Value(items, is_member=first.source == OWN)


def _next(op: Operation, iterator: Value, default: Value | None = None, /) -> Value:
    op.needs(is_among(iterator.type, types.SafeIterator))
    if default is not None:
        return Value(union([op.items(iterator), default.type]))
    is_member = iterator.source == OWN_ITERATOR and Fact("true", OWN) in op.frame.facts
    op.needs(is_member)
    return Value(op.items(iterator), is_member=is_member)


def _sum(op: Operation, iterable: Value, /, start: Value = ZERO) -> Value:
    terms = op.items(iterable) | start.type
    if is_among(terms, *REALS) or is_among(terms, *INTEGERS, Decimal):
        return Value(operators.number_type(terms))
    return op.unknown(of(Plain) if is_among(terms, *REALS, Plain) else types.UNKNOWN)


def _to_int(op: Operation, value: Value, /) -> Value:
    op.needs(is_among(value.type, *INTEGERS, Finite, Decimal))
    return Value(of(int))


def _on_integers(op: Operation, /, *values: Value) -> Value:
    op.needs(all(is_among(value.type, *INTEGERS) for value in values))
    return Value(of(int))


def _to_float(op: Operation, value: Value, /) -> Value:
    return Value(of(float)) if value.constant in ("inf", "-inf") else _to_float_of_number(op, value)


def _to_float_of_number(op: Operation, value: Value, /) -> Value:
    op.needs(is_among(value.type, *REALS, Decimal))
    return Value(of(Finite if is_among(value.type, *INTEGERS, Finite) else float))


def _to_decimal(op: Operation, value: Value = ZERO, /) -> Value:
    is_numeral = isinstance(value.constant, str) and value.constant.replace(".", "", 1).isdecimal()
    op.needs(is_numeral or is_among(value.type, *INTEGERS, Decimal))
    return Value(of(Decimal))


def _round(op: Operation, value: Value, /, ndigits: Value = NONE) -> Value:
    if ndigits.constant is None:
        return _to_int(op, value)
    op.needs(is_among(ndigits.type, *INTEGERS))
    return operators.negate(op, value) if is_among(value.type, *REALS, Decimal, Plain) else op.unknown()


def _to_bool(op: Operation, value: Value, /) -> Value:
    op.needs(traits.can_test(value.type))
    return Value(of(bool))


def _isinstance(op: Operation, _value: Value, classes: Value, /) -> Value:
    metaclasses = types.items_of(classes.type) if is_among(classes.type, Row) else classes.type
    op.needs(is_among(metaclasses, type))
    return Value(of(bool))


def _range(op: Operation, start: Value, stop: Value = ZERO, step: Value | None = None, /) -> Value:
    op.needs(
        is_among(start.type | stop.type, *INTEGERS) and (step is None or (type(step.constant) is int and step.constant))
    )
    return Value(of(types.View, of(int)))


def _zip(op: Operation, first: Value, /, *others: Value, strict: Value = ZERO) -> Value:
    iterators = [operators.iterate(op, iterable).type for iterable in (first, *others)]
    is_safe = strict.constant == 0 and is_among(union(iterators), types.SafeIterator)
    op.needs(is_safe)
    home = max(case.home for case in union(iterators))
    return Value(
        of(types.SafeIterator if is_safe else types.AnyIterator, of(Row, *map(types.items_of, iterators)), home=home)
    )


def _map(op: Operation, function: Value, iterable: Value, /) -> Value:
    if isinstance(function.constant, CodeType) and function.constant.co_freevars:
        return op.unknown()  # the variables may have other types by the time that it runs
    item = op.call_key(op, function, Value(types.shared(types.items_of(iterable.type)), iterable.is_derived))
    return op.unknown(of(types.AnyIterator, types.shared(item)))


def _divmod(op: Operation, left: Value, right: Value, /) -> Value:
    both = left.type | right.type
    part = operators.number_type(both)
    return op.unknown(of(Row, part, part) if is_among(both, *REALS, Decimal) else types.UNKNOWN)


def _super(op: Operation, cls: Value, instance: Value, /) -> Value:
    classes = type(op.subject.machine).__mro__
    if instance.type != of(types.Machine) or cls.constant not in classes:
        return op.unknown()
    return op.unknown()._replace(constant=operators.Parents(classes[classes.index(cls.constant) + 1 :]))


def _reversed(op: Operation, sequence: Value, /) -> Value:
    op.needs(is_among(sequence.type, *types.SEQUENCES, *types.MAPPINGS, types.View))
    return operators.iterate(op, sequence)


def _deque(op: Operation, /, iterable: Value = _EMPTY, maxlen: Value = NONE) -> Value:
    op.needs(maxlen.constant is None or (type(maxlen.constant) is int and maxlen.constant >= 0), decided_by=maxlen)
    return Value(of(deque, op.items(iterable)))


def _defaultdict(op: Operation, factory: Value, /) -> Value:
    made = types.made_by(factory.constant)
    return Value(of(defaultdict, types.NOTHING, made)) if made else op.unknown(of(types.WithFactory))


def _replace_in_dataclass(op: Operation, value: Value, /, **changes: Value) -> Value:
    op.needs(all(dataclasses.is_dataclass(case.cls) for case in value.type))
    return methods.replace_fields(op, value, **changes)


def _replace_in_struct(op: Operation, value: Value, /, **changes: Value) -> Value:
    op.needs(all(issubclass(case.cls, msgspec.Struct) for case in value.type))
    return methods.replace_fields(op, value, **changes)


_RULES: Final[dict[object, Rule]] = {
    **dict.fromkeys((min, max), _extreme),
    **dict.fromkeys((int, math.floor, math.ceil, math.trunc), _to_int),
    **dict.fromkeys((str, repr), lambda op, value, /: operators.to_text(op, value)),
    **dict.fromkeys((any, all), lambda op, items, /: _to_bool(op, Value(op.items(items)))),
    **dict.fromkeys((math.fabs, math.atan, math.tanh), _to_float_of_number),
    **dict.fromkeys(
        (math.isnan, math.isinf, math.isfinite), lambda op, value, /: _to_bool(op, _to_float_of_number(op, value))
    ),
    **dict.fromkeys((math.gcd, math.lcm), _on_integers),
    len: _len,
    super: _super,
    map: _map,
    filter: lambda op, _, items, /: op.unknown(of(types.AnyIterator, types.shared(types.items_of(items.type)))),
    divmod: _divmod,
    math.prod: lambda op, items, /: op.unknown(_sum(op, items).type),
    pow: lambda op, base, power, /: operators.RULES["calculate"](dataclasses.replace(op, argument="**"), base, power),
    sum: _sum,
    next: _next,
    abs: operators.negate,
    round: _round,
    float: _to_float,
    Decimal: _to_decimal,
    bool: _to_bool,
    isinstance: _isinstance,
    sorted: methods.sorted_items,
    iter: operators.iterate,
    range: _range,
    zip: _zip,
    enumerate: lambda op, items, /, start=ZERO: _zip(op, _range(op, start), items),
    reversed: _reversed,
    list: lambda op, items=_EMPTY, /: Value(of(list, op.items(items))),
    tuple: lambda op, items=_EMPTY, /: Value(of(tuple, op.items(items))),
    set: lambda op, items=_EMPTY, /: Value(of(set, methods.hashed_items(op, items))),
    frozenset: lambda op, items=_EMPTY, /: Value(of(frozenset, methods.hashed_items(op, items))),
    deque: _deque,
    dict: methods.new_dict,
    OrderedDict: lambda op, items=None, /: Value(of(OrderedDict, *op.pairs(methods.new_dict(op, items)))),
    defaultdict: _defaultdict,
    Counter: methods.new_counter,
    dataclasses.replace: _replace_in_dataclass,
    msgspec.structs.replace: _replace_in_struct,
}
