"""Keeps the password in etcdctl's form `--user NAME:PASSWORD` out of the output."""

from __future__ import annotations

import re
from typing import Final

_IN_TOML: Final = (
    re.compile(r"""(\buser["']?\s*=\s*"+[^":\n]*:)(?:[^"\\\n]|\\.)*"""),
    re.compile(r"""(\buser["']?\s*=\s*'+[^':\n]*:)[^'\n]*"""),
)


def masked(user: str) -> str:
    """Return a user as it was written, without the text after the first colon."""
    name, colon, _password = user.partition(":")
    return f"{name}:…" if colon else name


def masked_in_toml(text: str) -> str:
    """Return a configuration file in which each `user` is masked."""
    for pattern in _IN_TOML:
        text = pattern.sub(r"\1…", text)
    return text
