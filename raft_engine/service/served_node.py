"""The node of `raft-engine serve --state-machine`: configured in node.toml like any other, with an
application's class in place of the key-value store.
"""

from __future__ import annotations

import os
import pkgutil
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from raft_engine.errors import ConfigError, WrongDirectory
from raft_engine.server.node import Node
from raft_engine.service.application_node import ApplicationNode
from raft_engine.service.new_cluster import state_kind_of
from raft_engine.service.state_machine import MachineSource, ServiceMachine
from raft_engine.storage.directory.data_dir import CLASS_FILE, STATE_MACHINE_DIRECTORY
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.storage.files import Files

SHARED: Final = "raft_engine.recipes:Shared"
_METHODS: Final = ("applied", "apply", "snapshot", "restore")


def load_class(name: str) -> MachineSource:
    """Import the state machine `MODULE:CLASS` or `Shared`. Modules are also found in the working
    directory, as with gunicorn and uvicorn.

    Raises: ConfigError.
    """
    if name != "Shared" and not all(name.partition(":")):
        raise ConfigError(f"--state-machine {name!r} is neither MODULE:CLASS, such as shop.state:Shop, nor Shared")
    if name != "Shared" and not sys.flags.safe_path:
        sys.path.insert(0, os.getcwd())  # noqa: PTH109 (a string is needed)
    try:
        found = pkgutil.resolve_name(SHARED if name == "Shared" else name)
    except Exception as error:
        hint = "; start the node in the directory with that module, or set PYTHONPATH" * isinstance(error, ImportError)
        raise ConfigError(f"--state-machine {name} cannot be loaded: {type(error).__name__}: {error}{hint}") from error
    if not isinstance(found, type) or not all(hasattr(found, method) for method in _METHODS):
        raise ConfigError(f"--state-machine {name} is not a class derived from Replicated, or with {', '.join(_METHODS)}")
    return found


def state_kind_named(name: str) -> StateKind:
    """Describe the class `name` for a new cluster. Raises: ConfigError."""
    state_machine = load_class(name)
    try:
        return state_kind_of(state_machine)
    except TypeError as error:
        raise ConfigError(f"--state-machine {name} cannot be used: {error}") from error


def check_same_kind(data_dir: Path, name: str | None) -> None:
    """Refuse to serve an application's log as a key-value store, or the reverse.

    Args:
        name: The value of --state-machine.

    Raises: WrongDirectory.
    """
    directory = data_dir / STATE_MACHINE_DIRECTORY
    try:
        served = (directory / CLASS_FILE).read_text("utf-8", "replace").strip()
    except OSError:
        served = None
    if name is None and served is not None:
        hint = f"add --state-machine {served}"
        raise WrongDirectory("this directory has the data of an application's class", path=str(data_dir), hint=hint)
    if name is not None and served is None and any(directory.glob("state-*.db")):
        hint = "leave out --state-machine; a cluster for the class needs directories of its own"
        raise WrongDirectory("this directory has the data of the key-value store", path=str(data_dir), hint=hint)


class ServedNode(ApplicationNode, Node):
    """A `Node` that is opened with `prepare=ServedNode.serving(name)`."""

    _name: str

    @staticmethod
    def serving(name: str) -> Callable[[ServedNode], None]:
        """Load a class, before the directory is touched. Raises: ConfigError."""
        state_machine = load_class(name)

        def prepare(node: ServedNode) -> None:
            async def close() -> None:
                node.request_shutdown()

            node._name = name
            node._host(state_machine, close, lambda: node._server.app)

        return prepare

    def _open_state_machine(self) -> ServiceMachine:
        try:
            machine = super()._open_state_machine()
        except TypeError as error:  # the class is refused, or needs arguments
            raise ConfigError(f"--state-machine {self._name} cannot be used: {error}") from error
        Files().replace(self._data_dir.state_machine_path / CLASS_FILE, f"{self._name}\n".encode())
        return machine

    async def run(self, on_end: Callable[[], None] = lambda: None) -> None:
        def end() -> None:
            on_end()
            self._end_hosting()
            self.raft_handle.mark_closed()

        await super().run(end)
