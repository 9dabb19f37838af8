"""Checks of errors and findings that do not depend on their wording."""

from __future__ import annotations

import re
import shlex


def advised(fields: dict, name: str = "hint") -> list[str]:
    """Return the commands of a JSON field with advice, as they are typed."""
    return [shlex.join(arguments) for arguments in fields[f"{name}_commands"]]


def mentions(message: object, *tokens: object) -> bool:
    """Return whether a message contains these names and values, in this order."""
    return re.search(".*".join(re.escape(str(token)) for token in tokens), str(message), re.DOTALL) is not None
