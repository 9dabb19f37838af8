"""Foreign text made safe for a terminal, and numbers made readable.

Names, errors and keys may contain escape sequences that repaint the screen or hide a warning.
Control characters and marks that change the reading direction are shown as escapes instead.
"""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterable

from raft_engine.common.texts.quantities import human_bytes as human_bytes  # noqa: PLC0414 (exported from here)
from raft_engine.common.texts.quantities import human_seconds as human_seconds  # noqa: PLC0414
from raft_engine.common.texts.text import printable as printable  # noqa: PLC0414 (exported)
from raft_engine.common.texts.wording import listed as listed  # noqa: PLC0414
from raft_engine.common.texts.wording import node_list as node_list  # noqa: PLC0414


def for_shell(word: str) -> str:
    """Return the last argument of a command line, quoted; after `--` if it looks like an option."""
    return f"-- {quoted(word)}" if word.startswith("-") else quoted(word)


def command_line(words: Iterable[str]) -> str:
    """Return words as a person types them. Every command that raftctl prints is put together here."""
    return " ".join(map(quoted, words))


def quoted(word: str) -> str:
    """Return one word, quoted for bash, zsh and ksh; control characters and invalid UTF-8 as escapes."""
    if word.isprintable():
        return shlex.quote(word)
    escaped = "".join(_as_typed(character) for character in word)
    return f"$'{escaped}'"


def _as_typed(character: str) -> str:
    if character in "\\'":
        return f"\\{character}"
    if character.isprintable():
        return character
    return "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape"))


def typed_bytes(typed: str) -> bytes:
    """Return the bytes of a typed key or value in UTF-8, whatever the locale.

    Bytes that are not valid characters in the locale stay unchanged.
    """
    return typed.encode("utf-8", "surrogateescape")


def human_ms(millis: float | None) -> str:
    """Return `12 ms`, `3.4 s`; a dash when it is not known."""
    if millis is None:
        return "-"
    return f"{millis:.0f} ms" if millis < 1000 else human_seconds(millis / 1000)


def expiry(ends_at: float) -> str:
    """Return `expires on 2026-12-24, in 5 days`, or `expired on …`."""
    days = round((ends_at - time.time()) / 86400)
    date = time.strftime("%Y-%m-%d", time.gmtime(ends_at))
    if ends_at < time.time():
        return f"expired on {date}"
    return f"expires on {date}, in {counted(days, 'day')}"


def counted(count: int, what: str) -> str:
    """Return `1 key`, `1,204 keys`."""
    return f"{count:,} {what}{'' if count == 1 else 's'}"


def by_count(count: int, one: str, several: str) -> str:
    """Return the form that agrees with the number."""
    return one if count == 1 else several


def are(what: str, items: Iterable[object]) -> str:
    """Return `voters are 1 and 2`, `the only voter is 1`, `there is no voter`."""
    words = list(items)
    if len(words) > 1:
        return f"{what}s are {listed(words)}"
    return f"the only {what} is {words[0]}" if words else f"there is no {what}"
