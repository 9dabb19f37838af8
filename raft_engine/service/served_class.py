"""Loads and hosts the class that `raft-engine serve --state-machine` runs in place of the key-value store."""

from __future__ import annotations

import os
import pkgutil
import sys
from typing import Final

from raft_engine.errors import ConfigError
from raft_engine.service.host import ApplicationHost
from raft_engine.service.new_cluster import state_kind_of
from raft_engine.service.state_machine import MachineSource, ServiceMachine
from raft_engine.storage.directory.data_dir import CLASS_FILE
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.storage.files import Files, disk_errors
from raft_engine.types.metrics import Alarm

SHARED: Final = "raft_engine.recipes:Shared"
_METHODS: Final = ("applied", "apply", "snapshot", "restore")


def load_class(name: str) -> MachineSource:
    """Import the state machine `MODULE:CLASS` or `Shared`.

    As with gunicorn and uvicorn, the module is also looked for in the working directory.

    Raises:
        ConfigError: The class cannot be imported, or is not a state machine.
    """
    if name == "Shared":
        full_name = SHARED
    else:
        _check_form(name)
        full_name = name
        if not sys.flags.safe_path:
            sys.path.insert(0, os.getcwd())  # noqa: PTH109 (a string is needed)
    try:
        loaded = pkgutil.resolve_name(full_name)
    except Exception as error:
        problem = f"--state-machine {name} cannot be loaded: {type(error).__name__}: {error}"
        if isinstance(error, ImportError):
            problem += "; start the node in the directory with that module, or set PYTHONPATH"
        raise ConfigError(problem) from error
    if not isinstance(loaded, type) or not all(hasattr(loaded, method) for method in _METHODS):
        raise ConfigError(f"--state-machine {name} is not a class derived from Replicated, or with {', '.join(_METHODS)}")
    return loaded


def _check_form(name: str) -> None:
    """Raise `ConfigError` unless `name` has the form `MODULE:CLASS`."""
    module_name, _, class_name = name.partition(":")
    if not module_name or not class_name or "/" in name:
        raise ConfigError(f"--state-machine {name!r} is neither MODULE:CLASS, such as shop.state:Shop, nor Shared")


def state_kind_named(name: str) -> StateKind:
    """Describe the class `name` for a new cluster.

    Raises:
        ConfigError: The class cannot be imported or used.
    """
    state_machine = load_class(name)
    try:
        return state_kind_of(state_machine)
    except TypeError as error:
        raise ConfigError(f"--state-machine {name} cannot be used: {error}") from error


class ServedHost(ApplicationHost):
    """Runs a class that is named on the command line, in a node that node.toml configures."""

    def __init__(self, name: str) -> None:
        """Load the class, before the directory is touched.

        Raises:
            ConfigError: `name` names no state machine.
        """
        super().__init__(load_class(name))
        self._name = name

    def open_state_machine(self) -> ServiceMachine:
        try:
            machine = super().open_state_machine()
        except TypeError as error:  # the class is refused, or needs arguments
            raise ConfigError(f"--state-machine {self._name} cannot be used: {error}") from error
        with disk_errors("saving the name of the class", self.node.data_dir.path):
            Files().replace(self.node.data_dir.state_machine_path / CLASS_FILE, f"{self._name}\n".encode())
        return machine

    async def _end_node(self) -> None:
        self.node.request_shutdown()

    def alarms(self, of_node: tuple[Alarm, ...]) -> tuple[Alarm, ...]:
        """Return the node's alarms, and those about the time.

        The base class also rewords hints for `open_raft`, and compares the members' addresses with that
        function's arguments. Neither applies here, because node.toml configures this node.
        """
        return (*of_node, *self._time_alarms())

    def begin_closing(self) -> None:
        super().begin_closing()
        if self._handle is not None:
            self._handle.mark_closed()
