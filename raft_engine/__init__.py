"""An embeddable Raft engine: a consensus core without I/O, durable storage, peer transport and a
management endpoint.

The exported names are listed in `__init__.pyi`. Each is imported on first use (PEP 562), because
raftctl imports this package for `raft_engine.common` and must not load the engine.
"""

import re
from functools import cache
from importlib import import_module

__version__ = "0.10.0"


@cache
def _exports() -> dict[str, str]:
    """Return the module that defines each exported name."""
    stub = __spec__.loader.get_data(f"{__path__[0]}/__init__.pyi").decode()
    return {name: module for module, name in re.findall(r"^from (\S+) import (\w+) as \2\b", stub, re.MULTILINE)}


def __getattr__(name: str) -> object:
    if name == "__all__":
        return __dir__()
    if name not in _exports():
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_exports()[name]), name)


def __dir__() -> list[str]:
    return sorted([*_exports(), "__version__"])
