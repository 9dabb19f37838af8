"""Adds the options that chose the cluster to the commands that raftctl recommends.

Without them, a hint that is typed as printed acts on the cluster of the current context.
"""

from __future__ import annotations

import re
from typing import Any, Final

from raftctl.advice import Command, EngineCommand
from raftctl.command_table import reaches_cluster
from raftctl.config.settings import Settings
from raftctl.errors import CtlError
from raftctl.text import for_shell

LOCAL: Final = (
    *("backup get", "backup list", "backup verify", "cert", "cluster", "completion", "config", "context", "dev", "help"),
    *("runbook list", "runbook show", "runbook validate", "runs export", "runs list", "runs show"),
    *("token create", "token revoke", "version"),
)
"""The commands that reach no cluster, or name their context themselves."""
PROSE: Final = ("cannot", "ended", "has", "management", "of", "works")
"""Words behind the name of the program where it is the subject of a sentence."""
SHOW_USERS_TEXT: Final = ("kv.", "kv_bulk.", "backup_restore_keys.", "history.", "runs.show", "runs.export")
"""The beginnings of `Session.command` for which only hints and warnings are changed."""
_ARGUMENT: Final = r"(?<![\w'])'[^']*'"
_COMMAND: Final = rf"(?<![\w./-])raftctl (?!(?:{'|'.join((*LOCAL, *PROSE))})\b)(?=([a-z-](?:(?!raftctl )[^;()\n])*))"
_ACCESS: Final = ("engine", "token_file", "cacert", "cert", "key", "user", "password_file")


def on_cluster(command: Command, settings: Settings) -> Command:
    """Return a command that reaches the same cluster as the command that recommends it."""
    if not reaches_cluster(command.path) or isinstance(command, EngineCommand) or "help" in command.options:
        return command
    return command.on_cluster({name.lstrip("-").replace("-", "_"): value for name, value in _typed(settings)})


def aimed(text: str, settings: Settings) -> str:
    """Return advice whose commands reach the same cluster as the command that gives it."""
    if "raftctl " not in text or not (options := _typed(settings)):
        return text

    def with_options(command: re.Match[str]) -> str:
        own = (command[1] or "").split()
        if not own or "-c" in own or "--help" in own:
            return command[0]
        return "raftctl " + "".join(f"{name} {for_shell(value)} " for name, value in options if name not in own)

    return re.sub(f"{_ARGUMENT}|{_COMMAND}", with_options, text)


def aimed_fields(value: Any, settings: Settings, name: str = "") -> Any:
    """Return a JSON value in which the fields with advice are `aimed`."""
    if isinstance(value, dict):
        return {key: aimed_fields(item, settings, key) for key, item in value.items()}
    if isinstance(value, list):
        return [aimed_fields(item, settings, name) for item in value]
    return aimed(value, settings) if isinstance(value, str) and name in {"hint", "fix", "note", "steps"} else value


def _typed(settings: Settings) -> list[tuple[str, str]]:
    """Return the options of the command line that choose the cluster, and give access to it."""
    flags = settings.flags
    try:
        endpoints = settings.endpoints if flags.endpoint else ()
    except CtlError:  # an invalid URL may hold a password
        return []
    named = [("-c", flags.context), ("-e", ",".join(endpoints))]
    named += [(f"--{name.replace('_', '-')}", getattr(flags, name)) for name in _ACCESS]
    return [(name, str(value)) for name, value in named if value]
