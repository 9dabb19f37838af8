"""Chooses, loads and hosts the class that `raft-engine serve` runs in place of the key-value store.

Either `state_machine.class` or the option `--state-machine` names the class. If both do, they must agree.
"""

from __future__ import annotations

import os
import pkgutil
import sys
from pathlib import Path
from typing import Final, NamedTuple

from raft_engine.api.backup import kind_of
from raft_engine.common.settings import class_setting
from raft_engine.common.settings.class_setting import CLASS_OPTION, CLASS_SETTING, why_no_class_name
from raft_engine.errors import ConfigError
from raft_engine.lifecycle.class_guard import Served, has_entries, last_served, other_class_error, record_class
from raft_engine.lifecycle.kind_guard import check_kind
from raft_engine.server.node_config import NodeConfig
from raft_engine.service.host import ApplicationHost
from raft_engine.service.new_cluster import state_kind_of
from raft_engine.service.state_machine import MachineSource, ServiceMachine
from raft_engine.storage.directory.data_dir import CLASS_FILE
from raft_engine.storage.directory.new_cluster import StateKind
from raft_engine.storage.files import Files, disk_errors
from raft_engine.types.metrics import Alarm

SHARED: Final = "raft_engine.recipes:Shared"
_METHODS: Final = ("applied", "apply", "snapshot", "restore")


class Choice(NamedTuple):
    """The name of a class, and the setting or the option that gave it."""

    name: str
    given_by: str


def chosen_class(config: NodeConfig, option: str | None) -> Choice | None:
    """Return the class that node.toml or the option selects, or None for the key-value store.

    Raises:
        ConfigError: The two name different classes.
    """
    setting = config.served_class
    if setting is None:
        return None if option is None else Choice(option, CLASS_OPTION)
    if option is not None and _full_name(option) != _full_name(setting):
        raise ConfigError(f'{CLASS_OPTION} {option} contradicts {CLASS_SETTING} = "{setting}"; leave out the option')
    return Choice(setting, CLASS_SETTING)


def _full_name(name: str) -> str:
    return SHARED if name == class_setting.SHARED else name


def load_class(name: str, given_by: str = CLASS_OPTION) -> MachineSource:
    """Import the state machine `MODULE:CLASS` or `Shared`.

    As with gunicorn and uvicorn, the module is also looked for in the working directory.

    Raises:
        ConfigError: The class cannot be imported, or is not a state machine.
    """
    if why := why_no_class_name(name):
        raise ConfigError(f"{given_by} {why}")
    if name != class_setting.SHARED and not sys.flags.safe_path:
        sys.path.insert(0, os.getcwd())  # noqa: PTH109 (a string is needed)
    try:
        loaded = pkgutil.resolve_name(_full_name(name))
    except Exception as error:
        problem = f"{given_by} {name} cannot be loaded: {type(error).__name__}: {error}"
        if isinstance(error, ImportError):
            problem += (
                "; install its package beside raftctl (cluster apply installs each wheel that depends on raftctl), "
                "start the node in the directory with that module, or set PYTHONPATH"
            )
        raise ConfigError(problem) from error
    if not isinstance(loaded, type) or not all(hasattr(loaded, method) for method in _METHODS):
        raise ConfigError(f"{given_by} {name} is not a class derived from Replicated, or with {', '.join(_METHODS)}")
    return loaded


def state_kind_named(name: str, given_by: str = CLASS_OPTION) -> StateKind:
    """Describe the class `name`. The result's `name` is the id of the class.

    Raises:
        ConfigError: The class cannot be imported or used.
    """
    state_machine = load_class(name, given_by)
    try:
        return state_kind_of(state_machine)
    except TypeError as error:
        raise ConfigError(f"{given_by} {name} cannot be used: {error}") from error


def check_data(path: Path, choice: Choice) -> None:
    """Check that a class may use a data directory, whose node may be running. Nothing is changed.

    Raises:
        ConfigError: The class cannot be imported or used.
        WrongDirectory: The directory has the data of the key-value store, or of another class.
    """
    kind = state_kind_named(*choice)
    if has_entries(path):
        check_kind(path, kind.machine)
        check_same_class(path, choice)


def check_same_class(path: Path, choice: Choice) -> None:
    """Check that a class continues the one that has last used a data directory.

    Raises:
        WrongDirectory: The directory has the data of another class.
    """
    earlier = last_served(path)
    if earlier is None or _full_name(earlier.name) == _full_name(choice.name) or not has_entries(path):
        return
    earlier = Served(earlier.name, earlier.id or _id_of_earlier(earlier.name))
    if earlier.id != state_kind_named(*choice).name:
        raise other_class_error(path, earlier, choice.name, choice.given_by)


def _id_of_earlier(name: str) -> str:
    """Return the id of a class for which only the name is recorded. If the class is gone, assume the default id."""
    try:
        return state_kind_named(name).name
    except ConfigError:
        return name.replace(":", ".")


class ServedHost(ApplicationHost):
    """Runs the chosen class, in a node that node.toml configures."""

    def __init__(self, name: str, given_by: str = CLASS_OPTION) -> None:
        """Load the class, before the directory is touched.

        Raises:
            ConfigError: `name` names no state machine.
        """
        super().__init__(load_class(name, given_by))
        self._choice = Choice(name, given_by)

    def open_state_machine(self) -> ServiceMachine:
        name, given_by = self._choice
        data_dir = self.node.data_dir
        check_same_class(data_dir.path, self._choice)
        try:
            machine = super().open_state_machine()
        except TypeError as error:  # the class is refused, or needs arguments
            raise ConfigError(f"{given_by} {name} cannot be used: {error}") from error
        with disk_errors("saving the name of the class", data_dir.path):
            Files().replace(data_dir.state_machine_path / CLASS_FILE, f"{name}\n".encode())
        record_class(data_dir.path, Served(name, kind_of(machine.inner)), given_by)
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
