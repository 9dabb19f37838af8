"""Lets a module that has moved be imported by the path that it had in an earlier release."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType


class _Importer:
    """Answers the import of a released path with the present module."""

    def __init__(self, present_by_released: Mapping[str, str]) -> None:
        self._present_by_released = present_by_released

    def find_spec(self, name: str, _path: Sequence[str] | None, _target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in self._present_by_released else None  # type: ignore[arg-type]

    def create_module(self, _spec: ModuleSpec) -> None:
        """Let Python make an empty module, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._present_by_released[module.__name__])


def keep_released_paths(present_by_released: Mapping[str, str]) -> None:
    """Make the released paths work, without loading any module."""
    sys.meta_path.append(_Importer(present_by_released))
    # Decoding imports nothing, so it finds a stored name only if its path is in `sys.modules`.
    for released, present in present_by_released.items():
        if present in sys.modules:
            package, _, name = released.rpartition(".")
            sys.modules[released] = sys.modules[present]
            setattr(sys.modules[package], name, sys.modules[present])
