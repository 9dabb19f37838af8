"""Names the kind and the version of an application's state machine, which nodes compare."""

from __future__ import annotations

import gc
import hashlib
from types import FunctionType, ModuleType

from raft_engine.api.backup import kind_of
from raft_engine.api.exactly_once import ExactlyOnce
from raft_engine.common.source_hash import hash_of_source
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.store import KeyValueStore
from raft_engine.kv.stream import STATE_MACHINE as STORE_NAME_IN_BACKUPS
from raft_engine.service.state_machine import ServedMachine
from raft_engine.storage.interface import DurableStateMachine, StateMachine, SuppliesDigest
from raft_engine.types.log_id import BEFORE_LOG
from raft_engine.types.machine_kind import MachineKind

_LIBRARIES = ("raft_engine", "abc", "typing")
"""The packages whose base classes are left out of a state machine's version. An upgrade of the engine
or of Python does not change the application's snapshots.
"""
_SEARCHED_MAX = 1000
"""The most objects that are searched to find a key-value store inside a state machine."""


def machine_kind(machine: StateMachine) -> MachineKind:
    """Classify a state machine, so that a node can refuse a log that another kind has written."""
    if type(machine) in {MemoryStore, DiskStore}:
        return MachineKind.KEY_VALUE
    if isinstance(machine, ServedMachine):
        return MachineKind.REPLICATED
    # A machine that has applied entries before its node starts must have read their effects from its own files.
    has_files = machine.applied() != BEFORE_LOG or isinstance(machine, DurableStateMachine)
    # This must follow the call of `applied`, because a wrapper may open its store at its first use.
    if _is_built_on_store(machine):
        return MachineKind.BUILT_ON_STORE
    if has_files:
        return MachineKind.ON_DISK
    return MachineKind.IN_MEMORY


def _is_built_on_store(machine: StateMachine) -> bool:
    """Return whether a state machine contains a key-value store, or has the store's name in its backups."""
    contains_store = any(KeyValueStore in type(part).__mro__ for part in _nearest_objects(machine))
    name_in_backups = kind_of(machine)
    return name_in_backups == STORE_NAME_IN_BACKUPS or contains_store


def _nearest_objects(machine: StateMachine) -> list[object]:
    """Return a state machine and what it refers to, breadth first."""
    parts: list[object] = [machine]
    for part in parts:  # the list grows during the loop
        if not issubclass(type(part), type | ModuleType | FunctionType):  # these lead to the whole program
            parts.extend(gc.get_referents(part)[: _SEARCHED_MAX - len(parts)])
    return parts


def program_of(machine: StateMachine) -> str:
    """Return the name by which members decide whether their digests are comparable.

    Members compare digests only if this name is equal. A replicated class supplies a fingerprint of its
    interface. For any other state machine, the name is derived from the source files of its class and
    base classes.

    The last part of the name says what the digests cover (`common/programs.py`).
    """
    if isinstance(machine, ServedMachine):
        return f"{machine.raft_program()}/values"
    if isinstance(machine, ExactlyOnce):
        return program_of(machine.inner)
    bases = [base for base in type(machine).__mro__ if base.__module__.partition(".")[0] not in _LIBRARIES]
    sources = b"".join(map(hash_of_source, bases))
    covered = "digest" if isinstance(machine, SuppliesDigest) else "snapshot"
    return f"{type(machine).__name__}/{hashlib.sha256(sources).hexdigest()[:12]}/{covered}"


def version_of(machine: StateMachine) -> str:
    """Return the version that operators see. It changes with any edit of the class.

    For a replicated class, it adds a fingerprint of the source. So it also changes with an edit that
    keeps the interface, which leaves `program_of` the same.
    """
    if isinstance(machine, ServedMachine):
        return machine._raft_version()  # noqa: SLF001 (a subclass may have any public name)
    return program_of(machine).rpartition("/")[0]
