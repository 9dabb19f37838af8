"""Names the version of an application's state machine, so that only equal versions are compared."""

from __future__ import annotations

import functools
import hashlib
import inspect
from pathlib import Path

from raft_engine.api.exactly_once import ExactlyOnce
from raft_engine.service.state_machine import ServedMachine
from raft_engine.storage.interface import StateMachine


def program_of(machine: StateMachine) -> str:
    """Return a name that changes with the state machine's version.

    A replicated class names its own version. For any other state machine, the name is derived from
    the source files of its class and base classes.
    """
    if isinstance(machine, ServedMachine):
        return machine.raft_program()
    if isinstance(machine, ExactlyOnce):
        return program_of(machine.inner)
    sources = b"".join(_hash_of_source(kind) for kind in type(machine).__mro__)
    return f"{type(machine).__name__}/{hashlib.sha256(sources).hexdigest()[:12]}"


@functools.cache
def _hash_of_source(kind: type) -> bytes:
    """Return the hash of a class's source file. The file is read only once, because a deployment
    may replace it while the old code runs.
    """
    if kind.__module__.partition(".")[0] in {"raft_engine", "abc", "typing"}:
        return b""  # the snapshot of a class does not depend on the release of the engine or of Python
    try:
        return hashlib.sha256(Path(inspect.getfile(kind)).read_bytes()).digest()
    except (OSError, TypeError):
        return b""
