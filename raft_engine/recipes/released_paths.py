"""Keeps the import paths that the modules of the subpackages had in earlier releases.

Programs, pickles and stored names may use these paths. An error of a call is also stored and sent
under the name of its module, and members of earlier releases look that name up. So an error class
that has moved sets its `__module__` to the released path.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

_PACKAGE: Final = "raft_engine.recipes"
_MOVED_TO: Final = {
    "calling": "clock codec leaving once slow_queries waiting",
    "client": "awaited_connections batches connections endpoints leader_search remote",
    "definition": "attributes calls copies program styles tracking unstorable uses",
    "stored": "leases state state_reading state_writing",
    "values": "exact fields kinds names",
    "versions": "admission announcing first_values removing replaying set_aside",
}
_RENAMED_IN_VALUES: Final = {
    "hints": "annotations",
    "conforming": "coercion",
    "encoding": "plain",
    "conversion": "from_plain",
}

PRESENT_BY_RELEASED: Final = {
    **{f"{_PACKAGE}.{name}": f"{_PACKAGE}.{place}.{name}" for place, names in _MOVED_TO.items() for name in names.split()},
    **{f"{_PACKAGE}.{old}": f"{_PACKAGE}.values.{new}" for old, new in _RENAMED_IN_VALUES.items()},
}


class _Importer:
    """Answers the import of a released path with the present module."""

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in PRESENT_BY_RELEASED else None  # type: ignore[arg-type]

    def create_module(self, _spec: ModuleSpec) -> None:
        """Let Python make an empty module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(PRESENT_BY_RELEASED[module.__name__])


def install() -> None:
    """Make the released paths work, without loading the clients of `connect` and their libraries."""
    sys.meta_path.append(_Importer())
    # Decoding imports nothing, so it finds a stored name only if its path is in `sys.modules`.
    for released, present in PRESENT_BY_RELEASED.items():
        if present in sys.modules:
            sys.modules[released] = sys.modules[present]
            setattr(sys.modules[_PACKAGE], released.rpartition(".")[2], sys.modules[present])
