"""Reports which version and which build of the engine runs: plain Python, or with compiled modules.

Both builds come from the same source and behave alike (docs/raft-engine.md).
"""

from __future__ import annotations

from importlib.util import find_spec

__version__ = "0.10.0"


def is_compiled() -> bool:
    """Return whether the engine's core is compiled to machine code, or runs as plain Python."""
    core = find_spec("raft_engine.core.engine")
    return core is not None and core.origin is not None and not core.origin.endswith(".py")


def describe_build() -> str:
    """Return the name of this build, as `raft-engine --version` prints it."""
    return "compiled" if is_compiled() else "plain Python"
