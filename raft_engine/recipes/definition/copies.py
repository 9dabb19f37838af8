"""Copies results, so that a caller cannot change the state through them."""

from __future__ import annotations

import copy
from typing import Any

from raft_engine.recipes.definition.tracking import encoded
from raft_engine.recipes.values.exact import Reader
from raft_engine.recipes.values.kinds import SCALARS
from raft_engine.recipes.values.names import Names


def detached(value: Any, machine: object) -> Any:
    """Return a copy of a result that shares nothing with the state, if it can be copied."""
    if type(value) in SCALARS or type(value) is object:
        return value
    try:
        if hasattr(value, "mapping") and type(value).__name__ in ("dict_keys", "dict_values", "dict_items"):
            # A view of a dict cannot be copied, so return the same view of a copy of the dict.
            copied = copy.deepcopy(dict(value.mapping), {id(machine): machine})
            view = getattr(copied, type(value).__name__.removeprefix("dict_"))
            return view()
        return copy.deepcopy(value, {id(machine): machine})
    except Exception:  # noqa: BLE001 (the value is nested too deeply, or refuses to be copied)
        try:  # the encoding of snapshots copies values of any depth
            names = Names(type(machine))
            return next(Reader(names).read(encoded(value, names)))
        except Exception:  # noqa: BLE001 (the value is not data, but something like a lock)
            return value
