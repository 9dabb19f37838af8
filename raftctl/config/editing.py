"""Changes the configuration file: adds, removes and chooses contexts.

The user's comments, order and quotes are kept, and so is a link to the file. The result is parsed
before it replaces the old text. With `dry_run`, a function makes all its checks and writes nothing.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec
import tomlkit
import tomlkit.container
import tomlkit.items

from raft_engine.common.system.paths import exists
from raftctl.advice import Advice, Command
from raftctl.config.file import ConfigFile, ContextEntry, no_such_context, parse, text_of
from raftctl.config.known_clusters import unbind
from raftctl.config.locking import exclusive, replace_file
from raftctl.config.paths import config_path
from raftctl.config.writable import check_writable
from raftctl.errors import CtlError, or_error, os_errors_as, usage

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")
_CURRENT: Final = "current-context"
_WITHOUT_HEADERS: Final = (tomlkit.items.InlineTable, tomlkit.container.OutOfOrderTableProxy)
"""The types that tomlkit returns for `contexts = {…}`, and for several lines `contexts.NAME.key = …`."""
_TABLE_HEADER: Final = re.compile(r"\s*\[\s*([^\[\]]+?)\s*\]\s*(#.*)?")
"""Matches a line such as `[contexts.prod]  # comment`. The first group is the table's dotted name."""


def check_name(name: str) -> str:
    if _NAME.fullmatch(name) is None:
        raise usage(f"{name!r} is not a valid context name", "use at most 64 letters, digits, _ and -")
    return name


@contextmanager
def _editing(name: str, *, may_be_new: bool = False, dry_run: bool) -> Iterator[tuple[Path, str, ConfigFile]]:
    """Lock the configuration file, and yield its path, its text and its parsed contents.

    The file must have the context `name`, unless `may_be_new` is set.
    """
    path = config_path()
    with exclusive(path, dry_run=dry_run):
        text = text_of(path)
        config = parse(text, path)
        if name not in config.contexts and not may_be_new:
            raise no_such_context(name, config)
        yield path, text, config


def use_context(name: str, *, dry_run: bool = False) -> None:
    """Make `name` the current context, for whichever cluster its endpoints belong to now.

    Raises:
        CtlError: There is no such context.
    """
    with _editing(name, dry_run=dry_run) as (path, text, config):
        document = tomlkit.parse(text)
        _set_current(document, name)
        _check_and_write(
            path, tomlkit.dumps(document), msgspec.structs.replace(config, current_context=name), dry_run=dry_run
        )
    if not dry_run:
        unbind(name, is_same=True)  # the context itself is unchanged, so the name of its cluster stays known


def add_context(name: str, entry: ContextEntry, *, replace: bool = False, dry_run: bool = False) -> bool:
    """Add a context, and return whether it is the current context. It becomes current if no other context is."""
    with _editing(name, may_be_new=True, dry_run=dry_run) as (path, text, config):
        check_name(name)
        if name in config.contexts and not replace:
            hint = Advice("choose another name, or remove it", Command("context remove", name))
            raise CtlError("config", f"the context {name!r} exists already", hint=hint)
        is_current = _save_context(path, text, config, name, entry, dry_run=dry_run)
    if not dry_run:
        unbind(name)
    return is_current


def change_context(name: str, change: Callable[[ContextEntry], ContextEntry], *, dry_run: bool = False) -> None:
    """Apply a change to a context as the file has it now, not as it was read earlier. The context stays
    pinned to its cluster.
    """
    with _editing(name, dry_run=dry_run) as (path, text, config):
        _save_context(path, text, config, name, change(config.contexts[name]), dry_run=dry_run)


def _save_context(path: Path, text: str, config: ConfigFile, name: str, entry: ContextEntry, *, dry_run: bool) -> bool:
    """Write a context; return whether it is the current one."""
    current = config.current_context
    if not current or current not in config.contexts:
        current = name
    document = tomlkit.parse(text)
    contexts: Any = document.setdefault("contexts", tomlkit.table(is_super_table=True))
    wanted = _without_unset(msgspec.to_builtins(entry, str_keys=True))
    if name in contexts:
        _update_table(contexts[name], wanted)
    else:
        contexts[name] = _new_table(wanted, inline=isinstance(contexts, _WITHOUT_HEADERS))
    _set_current(document, current)
    _check_and_write(path, tomlkit.dumps(document), ConfigFile(current, {**config.contexts, name: entry}), dry_run=dry_run)
    return current == name


def _without_unset(table: Mapping[str, Any]) -> dict[str, Any]:
    """Return a table without the unset values: None (which TOML lacks), empty tables, and an empty driver."""
    kept = {}
    for key, value in table.items():
        if value in (None, {}) or (key, value) == ("driver", ""):
            continue
        kept[key] = _without_unset(value) if isinstance(value, dict) else value
    return kept


def remove_context(name: str, *, dry_run: bool = False) -> None:
    """Remove a context. If that context was current, there is no current context afterwards."""
    with _editing(name, dry_run=dry_run) as (path, text, config):
        current = config.current_context if config.current_context != name else None
        rest = {other: entry for other, entry in config.contexts.items() if other != name}
        document = tomlkit.parse(text)
        contexts: Any = document["contexts"]
        # For tomlkit, the comments above a header belong to the table before it. So the comments of the next table
        # would be deleted with this context. They are saved, and inserted again.
        next_header, comments = _comments_after_context(tomlkit.dumps(document), name)
        del contexts[name]
        if not rest:
            del document["contexts"]
        _set_current(document, current)
        new_text = _insert_comments(tomlkit.dumps(document), next_header, comments)
        _check_and_write(path, new_text, ConfigFile(current, rest), dry_run=dry_run)
    if not dry_run:
        unbind(name)


def _set_current(document: MutableMapping[str, Any], name: str | None) -> None:
    key = _as_spelled(document, _CURRENT)
    if name is None:
        document.pop(key, None)
    elif document.get(key) != name:
        document[key] = name


def _update_table(table: MutableMapping[str, Any], wanted: Mapping[str, Any]) -> None:
    """Make a table equal to `wanted`, and change only the keys that differ. The file may spell `-` as `_` in a key."""
    unwanted_keys = [key for key in table if key.replace("_", "-") not in wanted]
    for key in unwanted_keys:
        del table[key]
    for key, value in wanted.items():
        spelled = _as_spelled(table, key)
        if table.get(spelled) != value:
            table[spelled] = _new_table(value, inline=False) if isinstance(value, dict) else value


def _as_spelled(table: Mapping[str, Any], key: str) -> str:
    """Return a key as the table spells it, which may be with `_` for `-`. A key that the table lacks is unchanged."""
    return next((present for present in table if present.replace("_", "-") == key), key)


def _new_table(values: Mapping[str, Any], *, inline: bool) -> Any:
    table: Any = tomlkit.inline_table() if inline else tomlkit.table()
    for key, value in values.items():
        table[key] = _new_table(value, inline=inline) if isinstance(value, dict) else value
    return table


def _comments_after_context(text: str, name: str) -> tuple[str | None, str]:
    """Return the header that follows the last table of a context, and the comments before that header.

    If no table follows, the header is None, and the comments are those at the end of the file. For example:

        [contexts.NAME]
        # A key follows this comment, so it is not returned.
        endpoints = […]

        # This comment is returned, with the header below it.
        [contexts.other]
    """
    lines = text.splitlines(keepends=True)
    has_context_begun = False
    for at, line in enumerate(lines):
        header = _TABLE_HEADER.fullmatch(line.rstrip("\n"))
        if header is None:
            continue
        if _is_table_of_context(header[1], name):
            has_context_begun = True
        elif has_context_begun:
            return line, _comments_at_end(lines[:at])
    if not has_context_begun:  # the context is written without a header
        return None, ""
    return None, _comments_at_end(lines)


def _comments_at_end(lines: list[str]) -> str:
    """Return the comments after the last header or key, without blank lines."""
    comments = ""
    for line in reversed(lines):
        if line.lstrip().startswith("#"):
            comments = line + comments
        elif line.strip():
            break
    return comments


def _is_table_of_context(dotted_name: str, context: str) -> bool:
    """Return whether a table is `contexts.CONTEXT`, or a table inside it. The parts of its name may be quoted."""
    parts = [part.strip().strip("\"'") for part in dotted_name.split(".")]
    return parts[:2] == ["contexts", context]


def _insert_comments(text: str, header: str | None, comments: str) -> str:
    """Return `text` with comments before the line `header`, or at the end."""
    if not comments:
        return text
    found = re.search(f"^{re.escape(header)}", text, re.MULTILINE) if header else None
    at = found.start() if found else len(text)
    return text[:at] + comments + text[at:]


def _check_and_write(path: Path, text: str, wanted: ConfigFile, *, dry_run: bool) -> None:
    """Write the file, after checking that the new text parses to `wanted`. A symbolic link stays, and its
    target is changed.
    """
    if or_error(parse, text, path) != wanted:
        message = f"raftctl cannot edit {path} safely, because of its layout"
        raise CtlError("config", message, unchanged=True, hint="edit it by hand")
    target = Path(os.path.realpath(path))
    hint = "set HOME or RAFTCTL_CONFIG to a writable location"
    with os_errors_as("config", f"{path} cannot be written", hint=hint):
        if dry_run:
            _check_can_write(target)
        else:
            _write_with_line_endings(target, text)


def _check_can_write(target: Path) -> None:
    if not os.access(target, os.W_OK):  # a writable file is overwritten if it cannot be replaced
        check_writable(target, replaces=True, makes_directories=True)


def _write_with_line_endings(target: Path, text: str) -> None:
    """Write the text with the line endings that the file has."""
    target.parent.mkdir(parents=True, exist_ok=True)
    old_data = target.read_bytes() if exists(target) else b""
    if b"\r\n" in old_data:
        text = text.replace("\n", "\r\n")
    replace_file(target, text.encode())
