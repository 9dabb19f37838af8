"""Lets a running node find out whether its next start would refuse a changed `state_machine.class`.

The check runs in another process, because it imports the class. In the node, the import could disturb the running
class, and Python would keep the module after the operator has corrected it.
"""

from __future__ import annotations

import logging
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from raft_engine.commands.exit_codes import DIRECTORY, DONE, FAILED
from raft_engine.common.settings.class_setting import CLASS_OPTION
from raft_engine.common.system.threads import in_thread
from raft_engine.errors import ConfigError
from raft_engine.server.node_config import NodeConfig
from raft_engine.service.served_class import chosen_class

logger = logging.getLogger("raft_engine.node")

_LIMIT_S: Final = 20.0
_VALID_S: Final = 60.0
"""How long a result is reused. A refused file is checked again and again, because the class may have been corrected."""


class NextStart:
    """The check for a node that was started with `config` from the file `path`, and with this value of the option."""

    def __init__(self, path: Path, config: NodeConfig, option: str | None) -> None:
        self._path = path
        self._option = option
        self._checked = self._at_start = config.served_class
        self._checked_at = 0.0
        self._refusal = ""

    async def check(self, in_file: NodeConfig) -> None:
        """Check the settings that the file has now.

        Raises:
            ConfigError: The next start would be refused.
        """
        name = in_file.served_class
        if name == self._at_start:
            return
        chosen_class(in_file, self._option)
        if name != self._checked or time.monotonic() > self._checked_at + _VALID_S:
            self._refusal = await self._why_refused()
            self._checked, self._checked_at = name, time.monotonic()
        if self._refusal:
            raise ConfigError(self._refusal)

    async def _why_refused(self) -> str:
        """Return why the data does not fit, or "". A class that is missing here may come with the next start's software."""
        option = [] if self._option is None else [CLASS_OPTION, self._option]
        command = [sys.executable, "-m", "raft_engine", "check-config", "--config", str(self._path), *option]
        try:
            code, errors = await _run(command)
        except (OSError, subprocess.TimeoutExpired) as error:
            code, errors = FAILED, str(error)
        last_line = errors.strip().rpartition("\n")[2].removeprefix("raft-engine: error: ")
        if code not in {DONE, DIRECTORY}:
            logger.warning("the changed class in %s was not checked: %s", self._path, last_line)
        return last_line if code == DIRECTORY else ""


async def _run(command: list[str]) -> tuple[int, str]:
    """Return the exit code and the errors of a program. It is killed if the node ends, so it delays no shutdown."""
    process = subprocess.Popen(  # noqa: S603, ASYNC220 (this very Python, our own module)
        command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, errors="replace"
    )
    try:
        _, errors = await in_thread(process.communicate, timeout=_LIMIT_S)
    finally:
        process.kill()
    return process.returncode, errors
