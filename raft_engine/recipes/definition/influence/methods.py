"""Judges the methods of the built-in collections and of `str`. A rule's signature lists the calls that it knows."""

from __future__ import annotations

import string
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable
from types import NoneType
from typing import Final

from raft_engine.recipes.definition.influence import static_types as types
from raft_engine.recipes.definition.influence import traits
from raft_engine.recipes.definition.influence.frames import OWN, Value, known
from raft_engine.recipes.definition.influence.operation import Operation
from raft_engine.recipes.definition.influence.operators import copy_of, to_text
from raft_engine.recipes.definition.influence.static_types import (
    INTEGERS,
    MAPPINGS,
    REALS,
    SETS,
    Row,
    Type,
    is_among,
    of,
    union,
)

Rule = Callable[..., Value]
NONE: Final = known(None)
ZERO: Final = known(0)


def _append(op: Operation, own: Value, item: Value, /) -> Value:
    is_list = is_among(own.type, list)  # a deque may drop items, and may even have the `maxlen` 0
    op.change(own, item.type, grows=True, shrinks=not is_list)
    if is_list:
        op.note_item(own, item)
    return NONE


def _insert(op: Operation, own: Value, index: Value, item: Value, /) -> Value:
    op.needs(is_among(index.type, *INTEGERS), decided_by=index)
    return _append(op, own, item)


def _extend(op: Operation, own: Value, items: Value, /) -> Value:
    op.change(own, op.items(items, takes_all=True), grows=True, shrinks=not is_among(own.type, list))
    return NONE


def _clear(op: Operation, own: Value, /) -> Value:
    op.change(own, shrinks=True)
    return NONE


def _reverse(op: Operation, own: Value, /) -> Value:
    op.change(own)
    return NONE


def sorted_items(op: Operation, iterable: Value, /, *, key: Value = NONE, reverse: Value = ZERO) -> Value:
    item = Value(op.items(iterable), iterable.is_derived, is_member=iterable.source == OWN)
    op.needs(traits.can_order(item.type if key.constant is None else op.call_key(op, key, item)))
    op.needs(is_among(reverse.type, *INTEGERS))
    return Value(of(list, item.type))


def _sort(op: Operation, own: Value, /, *, key: Value = NONE, reverse: Value = ZERO) -> Value:
    sorted_items(op, own._replace(source=()), key=key, reverse=reverse)  # the list looks empty to `key`
    return _reverse(op, own)


def _pop_any(op: Operation, own: Value, /) -> Value:
    op.needs(op.has_items(own))
    op.change(own, shrinks=True)
    return Value(types.items_of(own.type))


def _pop_at(op: Operation, own: Value, index: Value = ZERO, /) -> Value:
    op.looks_up(own, index)
    return _pop_any(op, own)


def _count(op: Operation, own: Value, item: Value, /) -> Value:
    op.needs(traits.can_equate(item.type | types.items_of(own.type)))
    return Value(of(int), if_true=own.fact("true") | op.membership(item) if own.source == OWN else frozenset())


def _index(op: Operation, own: Value, item: Value, /) -> Value:
    op.needs(op.has_member(own, item))
    return Value(_count(op, own, item).type, is_index=own.source == OWN)


def _remove(op: Operation, own: Value, item: Value, /) -> Value:
    _index(op, own, item)
    return _clear(op, own)


def _add(op: Operation, own: Value, item: Value, /) -> Value:
    op.hashes(item)
    op.change(own, item.type, grows=True)
    op.note_item(own, item)
    return NONE


def _discard(op: Operation, own: Value, item: Value, /) -> Value:
    op.hashes(item)
    return _clear(op, own)


def hashed_items(op: Operation, iterable: Value) -> Type:
    items = op.items(iterable, takes_all=True)
    op.hashes(Value(items, iterable.is_derived, is_member=iterable.source == OWN))
    return items


def _update_set(op: Operation, own: Value, /, *others: Value) -> Value:
    op.change(own, union(hashed_items(op, other) for other in others), grows=True)
    return NONE


def _combine_sets(op: Operation, own: Value, /, *others: Value) -> Value:
    items = union(op.items(one) for one in (own, *others))
    op.needs(traits.can_hash(items))
    return Value(union(of(case.cls, items) for case in own.type))


def _unite_sets(op: Operation, own: Value, /, *others: Value) -> Value:
    """Judge `union`, which exhausts its arguments whatever the set holds. `intersection` may stop early."""
    return _combine_sets(op, own, *(Value(of(list, op.items(other, takes_all=True))) for other in others))


def _get(op: Operation, own: Value, key: Value, default: Value = NONE, /) -> Value:
    op.hashes(key)
    values = types.values_of(own.type)
    return Value(values if op.has_member(own, key) else union([values, default.type]))


def _setdefault(op: Operation, own: Value, key: Value, default: Value = NONE, /) -> Value:
    op.hashes(key)
    op.change(own, key.type, default.type, grows=True)
    op.note_item(own, key)
    values = types.values_of(own.type)  # the attribute's type comes to cover the default
    return Value(values if own.is_derived else union([values, types.shared(default.type)]))


def _pop_key(op: Operation, own: Value, key: Value, default: Value | None = None, /) -> Value:
    # An empty dict does not hash the key, so a bad key fails only with some values of the attribute.
    op.needs(op.has_member(own, key) or (default is not None and traits.can_hash(key.type)))
    result = _get(op, own, key, default or Value(types.NOTHING))
    op.change(own, shrinks=True)
    return result


def _popitem(op: Operation, own: Value, /, last: Value | None = None) -> Value:
    op.needs(last is None or (is_among(own.type, OrderedDict) and is_among(last.type, *INTEGERS)))
    _pop_any(op, own)
    return Value(of(Row, *op.pairs(own)))


def _move_to_end(op: Operation, own: Value, /, key: Value, last: Value = ZERO) -> Value:
    op.hashes(key)
    op.needs(op.has_member(own, key) and is_among(last.type, *INTEGERS))
    return _reverse(op, own)


def new_dict(op: Operation, other: Value | None = None, /, **named: Value) -> Value:
    cases = [of(dict, types.NOTHING, types.NOTHING), *(of(dict, of(str), value.type) for value in named.values())]
    if other is not None:
        keys, values = op.pairs(other)
        op.hashes(Value(keys, other.is_derived, is_member=other.source == OWN))
        cases.append(of(dict, keys, values))
    return Value(union(cases))


def _update_dict(op: Operation, own: Value, other: Value | None = None, /, **named: Value) -> Value:
    op.change(own, *op.pairs(new_dict(op, other, **named)), grows=True)
    return NONE


def new_counter(op: Operation, items: Value = known(()), /) -> Value:  # noqa: B008 (a value is immutable)
    counts = types.values_of(items.type) if types.may_be(items.type, *MAPPINGS, object, types.Plain) else of(int)
    return Value(of(Counter, hashed_items(op, items), counts | of(int)))


def _update_counter(op: Operation, own: Value, items: Value, /) -> Value:
    keys, counts = op.pairs(new_counter(op, items))
    op.needs(is_among(counts | types.values_of(own.type), *REALS))
    op.change(own, keys, counts, grows=True)
    return NONE


def _most_common(op: Operation, own: Value, /, n: Value = NONE) -> Value:
    op.needs(is_among(n.type, *INTEGERS, NoneType) and traits.can_order(types.values_of(own.type)))
    return Value(of(list, of(Row, *op.pairs(own))))


def _view(own: Value, items: Type) -> Value:
    return Value(union(of(types.View, items, home=case.home) for case in own.type))


def _join(op: Operation, _own: Value, items: Value, /) -> Value:
    op.needs(is_among(op.items(items), str))
    return Value(of(str))


def _split(op: Operation, _own: Value, /, sep: Value = NONE, maxsplit: Value = ZERO) -> Value:
    is_separator = sep.constant is None or (isinstance(sep.constant, str) and sep.constant)
    op.needs(is_separator and is_among(maxsplit.type, *INTEGERS))
    return Value(of(list, of(str)))


def _on_texts(result: type, *counts: int) -> Rule:
    """Return the rule for a method that takes one of these numbers of texts."""

    def rule(op: Operation, _own: Value, /, *texts: Value) -> Value:
        op.needs(len(texts) in counts and all(is_among(text.type, str) for text in texts))
        return Value(of(result))

    return rule


def _has_affix(op: Operation, _own: Value, affixes: Value, /) -> Value:
    op.needs(is_among(affixes.type, str, tuple, Row) and is_among(types.items_of(affixes.type), str))
    return Value(of(bool))


def _format(op: Operation, own: Value, /, *values: Value, **named: Value) -> Value:
    try:
        fields = [field[1:] for field in string.Formatter().parse(own.constant) if field[1] is not None]
    except (TypeError, ValueError):  # the template is no constant, or is malformed
        return op.unknown(of(str))
    unused = iter(values)
    for name, specification, conversion in fields:
        value = named.get(name) if name else next(unused, None)
        if value is None or conversion:
            return op.unknown(of(str))
        to_text(op, value, known(specification) if specification else None)
    return Value(of(str))


def replace_fields(op: Operation, own: Value, /, **changes: Value) -> Value:
    if not all(traits.can_construct(case.cls, 0, [*changes], is_copy=True) for case in own.type):
        return op.unknown(own.type)
    fields = {name: value.type for name, value in changes.items()}
    return Value(union(traits.constructed(case.cls, fields) for case in own.type))


_RULES: Final[list[tuple[tuple[type, ...], dict[str, Rule]]]] = [
    ((list,), {"insert": _insert, "pop": _pop_at, "sort": _sort}),
    ((deque,), {"appendleft": _append, "extendleft": _extend, "popleft": _pop_any}),
    ((list, deque), {"append": _append, "extend": _extend, "reverse": _reverse}),
    ((list, deque, set), {"pop": _pop_any, "remove": _remove}),
    ((list, deque, tuple, Row), {"count": _count, "index": _index}),
    (types.MUTABLE, {"clear": _clear, "copy": lambda _, own, /: Value(copy_of(own.type))}),
    ((set,), {"add": _add, "discard": _discard, "update": _update_set}),
    (SETS, {"union": _unite_sets, "intersection": _combine_sets, "difference": _combine_sets}),
    (MAPPINGS, {"get": _get, "setdefault": _setdefault, "pop": _pop_key, "popitem": _popitem}),
    (MAPPINGS, {"keys": lambda _, own, /: _view(own, types.items_of(own.type))}),
    (MAPPINGS, {"values": lambda _, own, /: _view(own, types.values_of(own.type))}),
    (MAPPINGS, {"items": lambda op, own, /: _view(own, of(Row, *op.pairs(own)))}),
    ((dict, OrderedDict, defaultdict), {"update": _update_dict}),
    ((OrderedDict,), {"move_to_end": _move_to_end}),
    ((Counter,), {"update": _update_counter, "subtract": _update_counter, "most_common": _most_common}),
    ((str,), dict.fromkeys(("lower", "upper", "casefold", "title", "capitalize", "swapcase"), _on_texts(str, 0))),
    ((str,), dict.fromkeys(("strip", "lstrip", "rstrip"), _on_texts(str, 0, 1))),
    ((str,), dict.fromkeys(("startswith", "endswith"), _has_affix)),
    ((str,), {"count": _on_texts(int, 1), "replace": _on_texts(str, 2), "join": _join, "split": _split, "format": _format}),
]


def rule_for(receiver: Type, name: str) -> Rule | None:
    """Return the rule that covers a method for every class that its receiver may have."""
    if name == "_replace":  # of a named tuple
        return replace_fields
    return next((rules[name] for classes, rules in _RULES if name in rules and is_among(receiver, *classes)), None)
