"""Reports which build of the engine runs: plain Python, or with compiled modules.

Both are built from the same source and behave alike (docs/install.md).
"""

from __future__ import annotations

from importlib.util import find_spec
from pathlib import Path

REASON = Path(__file__).with_name("plain_because.txt")
"""In a wheel that could not be compiled, this file gives the reason in one line."""


def is_compiled() -> bool:
    """Return whether the engine's core is compiled to machine code, or runs as plain Python."""
    core = find_spec("raft_engine.core.engine")
    return core is not None and core.origin is not None and not core.origin.endswith(".py")


def describe_build() -> str:
    """Return which build this is, with the reason if the compilation failed."""
    if is_compiled():
        return "compiled"
    try:
        return f"plain Python: {REASON.read_text('utf-8').strip()}"
    except FileNotFoundError:
        return "plain Python"
