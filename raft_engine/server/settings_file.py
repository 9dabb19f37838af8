"""The node.toml of a running node: a restarted engine uses its current settings.

Settings of the process or of the data only change when the process is restarted. If such a setting
differs, the engine keeps all its settings, and an alarm names the differing setting. An invalid
file changes nothing either. The alarm for an invalid file is raised as soon as the file is written,
before a restart depends on the file.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.common.settings.class_setting import CLASS_SETTING
from raft_engine.common.settings.deployment import command_line
from raft_engine.common.settings.node_toml import parse_node_toml
from raft_engine.common.system.paths import is_file
from raft_engine.common.texts.text import read_text
from raft_engine.errors import ConfigError
from raft_engine.server.file_hints import to_deliver
from raft_engine.server.file_watch import FileWatch
from raft_engine.server.node_config import NodeConfig, TokensSettingError, load_node_config, with_alarms_of_risks
from raft_engine.types.metrics import Alarm

logger = logging.getLogger("raft_engine.node")

_INVALID: Final = "settings_invalid"
_OF_PROCESS: Final = {
    "cluster": "cluster",
    "node_id": "node_id",
    "data_dir": "data_dir",
    "listen_management": "listen.management",
    "served_class": CLASS_SETTING,
}
"""The settings that change only with a restart of the process, by their fields in `NodeConfig`."""


class SettingsFile:
    """Reads one file repeatedly. `check_start` raises `ConfigError` for valid settings that a start would still refuse."""

    def __init__(self, path: Path, check_start: Callable[[NodeConfig], Awaitable[None]] | None = None) -> None:
        self._path = path
        self._check_start = check_start
        self.watch = FileWatch()
        self.alarms: tuple[Alarm, ...] = ()
        self._in_use_since_refusal: NodeConfig | None = None
        """The settings in use, for as long as the file has a change that `take_up` has refused."""
        self._reading = asyncio.Lock()
        """Allows one read at a time, so that the alarm describes the latest content."""

    async def check(self) -> None:
        """Check the file if it has changed. Also check an unchanged file that is invalid, because
        the cause may be in another file that it names.
        """
        is_invalid = any(alarm.code == _INVALID for alarm in self.alarms)
        if is_invalid or await self.watch.has_changed([self._path]):
            await self._read_and_update_alarm()

    async def read_security(self, present: NodeConfig) -> NodeConfig:
        """Return the present settings with [security] and [tls] taken from the file, if those two
        sections can be used now. This works even if other settings need a restart of the process.

        `listen.dual_stack` is taken too, because it overrides what those sections mean for IPv4.

        The ports stay where they are, so the two sections must be safe for the present addresses, not only for the file's.
        """
        in_file = await self._read_and_update_alarm()
        if in_file is None:
            return present
        wanted = msgspec.structs.replace(
            present,
            security=in_file.security,
            tls=in_file.tls,
            tokens_file=in_file.tokens_file,
            alarms=in_file.alarms,
            dual_stack=in_file.dual_stack,
            waivers=in_file.waivers,
        )
        try:
            wanted = with_alarms_of_risks(wanted)
        except ConfigError:
            self._warn_of_restart(["[listen]"], present)
            return present
        names = ", ".join(token.name for token in in_file.security.tokens) or "none"
        logger.info("[security] in %s was read again; tokens: %s", self._path, names)
        return wanted

    async def take_up(self, present: NodeConfig) -> NodeConfig:
        """Return the settings for an engine that is about to start again.

        These are the settings in the file, or the present settings if the file cannot be used now.
        """
        async with self._reading:
            in_file = await self._load_or_warn()
            if in_file is None:
                return present
            if changed := _needing_process_restart(in_file, present):
                self._in_use_since_refusal = present
                self._warn_of_restart(changed, present)
                return present
            self._clear_alarm()
        if in_file != present:
            logger.info("the engine now uses the changed settings in %s", self._path)
        return in_file

    async def _read_and_update_alarm(self) -> NodeConfig | None:
        """Return the settings in the file, or None if it is invalid.

        A valid file clears the alarm, unless `take_up` has refused the file and would do so again.
        """
        async with self._reading:
            in_file = await self._load_or_warn()
            if in_file is None:
                return None
            in_use = self._in_use_since_refusal
            if in_use is not None and (changed := _needing_process_restart(in_file, in_use)):
                self._warn_of_restart(changed, in_use)
            else:
                self._clear_alarm()
            return in_file

    async def _load_or_warn(self) -> NodeConfig | None:
        """Return the settings, or None if the file is invalid. An alarm then says why."""
        try:
            in_file = await self.watch.read([self._path], lambda: _load_with_safe_error(self._path))
            if self._check_start is not None:
                await self._check_start(in_file)
        except ConfigError as error:
            detail = f"the next start would be refused: {error}; the engine keeps its earlier settings"
            check = command_line("raft-engine check-config --config", self._path)
            self._warn(Alarm(_INVALID, detail, self._to_move_edit(by_hand=check)))
            return None
        return in_file

    def _clear_alarm(self) -> None:
        self._in_use_since_refusal = None
        self.alarms = ()

    def _warn_of_restart(self, changed: list[str], present: NodeConfig) -> None:
        names = " and ".join(changed)
        detail = f"{names} in {self._path} changed, which requires a restart of the process; the engine keeps all earlier settings"
        hint = self._to_move_edit(by_hand="restart the process, or revert the change")
        self._warn(Alarm("settings_need_process", detail, hint, present.node_id))

    def _to_move_edit(self, by_hand: str) -> str:
        """Return the hint about a file that cannot be used. `cluster apply` writes no such file, but keeps an edit."""
        undo = f"if {self._path} was edited on the node's machine, undo that edit there"
        return to_deliver(undo, "make changes in the cluster's directory instead", by_hand=by_hand)

    def _warn(self, alarm: Alarm) -> None:
        if alarm not in self.alarms:
            logger.warning("%s (hint: %s)", alarm.detail, alarm.hint)
        self.alarms = (alarm,)


def _needing_process_restart(in_file: NodeConfig, present: NodeConfig) -> list[str]:
    """Return the names of the changed settings that need a restart of the process."""
    return [name for field, name in _OF_PROCESS.items() if getattr(in_file, field) != getattr(present, field)]


def _load_with_safe_error(path: Path) -> NodeConfig:
    try:
        return load_node_config(path)
    except TokensSettingError as error:
        raise ConfigError(_safe_message(path, str(error))) from None


def _safe_message(path: Path, error: str) -> str:
    """Return `error` if `security.tokens` names a file, and otherwise a message that does not show its value.

    An operator may have written a token in place of the path, and every reader of the status sees alarms.
    """
    try:
        written = parse_node_toml(read_text(path))["security"]["tokens"]
        names_file = any(is_file(folder / Path(written).expanduser()) for folder in (path.parent, path.resolve().parent))
    except KeyError, OSError, ValueError, TypeError, RuntimeError:
        names_file = False
    return error if names_file else "security.tokens names no file"
