"""The setting of node.toml that selects a class instead of the key-value store, for the node, raftctl and the installer."""

from __future__ import annotations

from typing import Final

CLASS_SETTING: Final = "state_machine.class"
CLASS_OPTION: Final = "--state-machine"
"""The option that selects a class in the same way."""
RECORD_OF_CLASS: Final = "log/class"
"""The file in a data directory that exists if the last start had the setting (`lifecycle/class_guard.py`)."""
RECORD_OF_OPTION: Final = "log/class-option"
"""The same for the option."""
SHARED: Final = "Shared"
"""The only name without a module."""


def why_no_class_name(name: str) -> str:
    """Return the end of a sentence if `name` is neither `MODULE:CLASS` nor `Shared`, and otherwise ""."""
    module_name, _, class_name = name.partition(":")
    if name == SHARED or (module_name and class_name and "/" not in name and name.isprintable()):
        return ""
    return f"{name!r} is neither MODULE:CLASS, such as shop.state:Shop, nor {SHARED}"
