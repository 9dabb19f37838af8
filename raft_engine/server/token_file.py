"""The tokens file of a running node: a change takes effect without a signal or a restart."""

from __future__ import annotations

import logging
from collections.abc import Callable

import msgspec

from raft_engine.errors import ConfigError
from raft_engine.management.protocol.access import TokensFile
from raft_engine.server.file_hints import to_restore_files
from raft_engine.server.file_watch import FileWatch
from raft_engine.server.node_config import TOKENS_EXPOSED, NodeConfig, read_tokens
from raft_engine.types.metrics import Alarm

logger = logging.getLogger("raft_engine.node")


class TokenFile:
    """Keeps the tokens in a node's settings up to date. An invalid file changes nothing, and raises
    an alarm.
    """

    def __init__(self, config: Callable[[], NodeConfig], use: Callable[[NodeConfig], None]) -> None:
        """Create the watch.

        Args:
            config: Returns the settings in use, which name the file.
            use: Called with a copy of these settings that has the new tokens.
        """
        self.alarms: tuple[Alarm, ...] = ()
        """The alarm that the file could not be loaded. An alarm about its permissions is in `NodeConfig.alarms` instead."""
        self._config = config
        self._use = use
        self.watch = FileWatch()
        self._checked: NodeConfig | None = None
        """The settings with which the file was last checked. Settings that have replaced them
        since, for example after SIGHUP, may have older tokens than the file.
        """

    async def check(self) -> None:
        """Use the file if it has changed."""
        config = self._config()
        path = config.tokens_file
        if path is None:
            self.alarms = ()
            return
        if config is self._checked and not await self.watch.has_changed([path]):
            return
        self._checked = config
        try:
            in_file, exposure_alarms = await self.watch.read([path], lambda: read_tokens(path))
        except ConfigError as error:
            self._warn(str(error), config)
            return
        self.alarms = ()
        if self._config() is not config:  # the settings were replaced during the read; the next check reads again
            return
        updated = _updated_if_changed(config, in_file, exposure_alarms)
        if updated is not None:
            self._checked = updated
            self._use(updated)
            logger.info("tokens were read again from %s: %s", path, ", ".join(token.name for token in in_file.tokens))

    def _warn(self, why: str, config: NodeConfig) -> None:
        detail = f"{why}; the earlier tokens stay in use"
        hint = to_restore_files("correct the file (the node reloads it automatically)")
        alarm = Alarm("tokens_not_loaded", detail, hint, config.node_id)
        if alarm not in self.alarms:
            logger.warning("%s (hint: %s)", alarm.detail, alarm.hint)
        self.alarms = (alarm,)


def _updated_if_changed(config: NodeConfig, in_file: TokensFile, exposure_alarms: tuple[Alarm, ...]) -> NodeConfig | None:
    """Return the settings with the tokens and the alarms of the file, or None if they have both already."""
    other_alarms = [alarm for alarm in config.alarms if alarm.code != TOKENS_EXPOSED]
    alarms = (*other_alarms, *exposure_alarms)
    security = msgspec.structs.replace(config.security, tokens=in_file.tokens, notes=in_file.notes)
    if security == config.security and set(alarms) == set(config.alarms):
        return None
    return msgspec.structs.replace(config, security=security, alarms=alarms)
