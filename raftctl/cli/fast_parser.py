"""The fast path from a command line to its function, without loading Typer.

It handles well-formed command lines only, with a table that is generated from the Typer
declarations. Requests for help, errors and unusual forms are left to Typer. Where both parsers
accept a command line, they give the same result.
Source: docs/decisions/0014-a-fast-parser-beside-typer.md.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from raftctl.cli.command_table import COMMANDS, COMMON, Parameter
from raftctl.config.settings import Flags
from raftctl.session import Invocation, TypedNode

_DIGITS_MAX: Final = 18
_COMMON_NAMES: Final = frozenset(parameter[1] for parameter in COMMON)
_FIELD_OF: Final = {"tls_key": "key"}
_WITHOUT_MSGSPEC: Final = frozenset({"version", "completion", "config path"})


class NeedsTyper(Exception):
    """Only Typer can parse this command line."""


class Call:
    """A parsed command line: the options before the command, those after it, and the values of the
    command.
    """

    def __init__(self, path: str, before: dict[str, Any], common: dict[str, Any], own: dict[str, Any]) -> None:
        self.path = path
        self._before = before
        self._common = common
        self.own = own

    def run(self, current: Invocation) -> None:
        """Run the command."""
        current.begin(_flags(self._before))
        current.begin(_flags(self._common))
        if self.path not in _WITHOUT_MSGSPEC:
            _load_msgspec()
        current.call(self.function, self.own)

    @property
    def function(self) -> Callable[..., None]:
        found: Callable[..., None] = _named(COMMANDS[self.path][1])
        return found


def read(arguments: Sequence[str]) -> Call | None:
    """Return the parsed command line, None if only Typer can parse it."""
    try:
        return _read(list(arguments))
    except NeedsTyper:
        return None


def _read(words: list[str]) -> Call:
    before: dict[str, Any] = {}
    path = ""
    while words and words[0].startswith("-"):
        _take_option(words, COMMON, before)
    while words and words[0] in COMMANDS[path][2]:
        path = f"{path} {words.pop(0)}".strip()
    _short, function, _subcommands, parameters = COMMANDS[path]
    if not function:
        raise NeedsTyper
    given: dict[str, Any] = {}
    loose: list[str] = []
    while words:
        if words[0].startswith("-"):
            _take_option(words, (*parameters, *COMMON), given)
        else:
            loose.append(words.pop(0))
    arguments = [parameter for parameter in parameters if not parameter[0]]
    _take_arguments(loose, arguments, given)
    return Call(path, before, *_split_options(given, parameters))


def _take_option(words: list[str], known: Iterable[Parameter], given: dict[str, Any]) -> None:
    """Move an option and its value from `words` to `given`."""
    word = words.pop(0)
    name, equals, value = word.partition("=")
    parameter = next((one for one in known if name in one[0]), None)
    if parameter is None or (equals and not name.startswith("--")):
        raise NeedsTyper
    kind, destination = parameter[2].rstrip("!"), parameter[1]
    if kind in {"flag", "switch"}:
        if equals or destination in given:
            raise NeedsTyper
        given[destination] = kind == "flag" or name != parameter[0][-1]
        return
    if not equals:
        if not words or words[0].startswith("-"):
            raise NeedsTyper
        value = words.pop(0)
    if kind == "many":
        given.setdefault(destination, []).append(value)
    elif destination in given:
        raise NeedsTyper
    else:
        given[destination] = _value(value, parameter)


def _take_arguments(loose: list[str], arguments: Sequence[Parameter], given: dict[str, Any]) -> None:
    for argument in arguments:
        if argument[2].startswith("many"):
            given[argument[1]] = loose[:]
            loose.clear()
        elif loose:
            given[argument[1]] = _value(loose.pop(0), argument)
    if loose:
        raise NeedsTyper


def _value(text: str, parameter: Parameter) -> object:
    kind = parameter[2].rstrip("!")
    if kind == "text":
        return text
    if kind == "path":
        from pathlib import Path

        return Path(text)
    if parameter[5] == "complete_nodes":
        return TypedNode(text)
    if kind == "number":
        return _number(text, parameter[3])
    if text.lower() not in parameter[5].split(" "):
        raise NeedsTyper
    return _named(kind)(text.lower())


def _number(text: str, bounds: tuple[int | None, int | None] | None) -> int:
    least, most = bounds or (None, None)
    if not text.isascii() or not text.isdigit() or len(text) > _DIGITS_MAX:
        raise NeedsTyper
    number = int(text)
    if (least is not None and number < least) or (most is not None and number > most):
        raise NeedsTyper
    return number


def _split_options(given: dict[str, Any], parameters: Sequence[Parameter]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the common options that were given, and all options of the command with their
    defaults.
    """
    own: dict[str, Any] = {}
    for parameter in parameters:
        name, kind, default = parameter[1], parameter[2], parameter[4]
        if name in _COMMON_NAMES:
            continue
        if kind.endswith("!") and not given.get(name):
            raise NeedsTyper
        own[name] = given.pop(name, default)
    return given, own


def _flags(common: dict[str, Any]) -> Flags:
    return Flags(**{_FIELD_OF.get(name, name): value for name, value in common.items()})


def _load_msgspec() -> None:
    """Load msgspec without typing_extensions, which takes longer than msgspec itself. msgspec needs
    it for types that Python's own `typing` has since 3.11.
    """
    if {"msgspec", "typing_extensions"} & sys.modules.keys():
        return
    sys.modules["typing_extensions"] = None  # type: ignore[assignment]  # None makes the import fail
    try:
        importlib.import_module("msgspec")
    finally:
        del sys.modules["typing_extensions"]


def _named(reference: str) -> Any:
    module, _, name = reference.partition(":")
    return getattr(importlib.import_module(module), name)
