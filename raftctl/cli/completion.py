"""Answers requests for tab completion. The shell's script describes the command line in environment variables."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from typing import Final

from typer.completion import completion_init, shell_complete  # type: ignore[attr-defined]

from raftctl.cli.app import root

VARIABLE: Final = "_RAFTCTL_COMPLETE"


def complete(instruction: str) -> int:
    """Print the answer to the instruction in `VARIABLE`; return the exit code."""
    os.environ["COLUMNS"] = "10000"  # otherwise Typer wraps descriptions, and the shell reads each line as a candidate
    if instruction == "complete_bash":
        _rejoin_bash_words()
    completion_init()
    try:
        return shell_complete(root(), {}, "raftctl", VARIABLE, instruction)
    except SystemExit as ended:  # fish asks whether there are candidates
        return int(ended.code or 0)


def _rejoin_bash_words() -> None:
    """Undo bash's splitting at `:` and `=`, which turns a URL into five words."""
    try:
        words = shlex.split(os.environ["COMP_WORDS"])
        at = int(os.environ["COMP_CWORD"])
    except ValueError:  # a quote is open
        return
    upto_cursor = [*words, ""][: at + 1]  # after a space, the cursor is in a new, empty word
    joined = _joined(upto_cursor)
    os.environ.update(COMP_WORDS=shlex.join(joined), COMP_CWORD=str(len(joined) - 1))  # noqa: TID251 (not printed)


def _joined(words: Sequence[str]) -> list[str]:
    """Return the words as they were typed, by gluing each mark (`:` or `=`) to both of its neighbours.

        http : //host : 9101    becomes    http://host:9101
        --context = prod        becomes    --context prod

    An option's value stays a word of its own, because bash replaces only the value.
    """
    whole = [words[0]]
    follows_mark = False
    for word in words[1:]:
        is_mark = bool(word) and not word.strip(":=")
        if word == "=" and whole[-1].startswith("--"):
            whole.append("")  # begins the value, to which the next word is glued
        elif follows_mark or is_mark:
            whole[-1] += word
        else:
            whole.append(word)
        follows_mark = is_mark
    return whole
