"""Paths on the command line. A shell expands `~` only at the start of a word, not in
`--config=~/x`; service managers never expand it.
"""

from __future__ import annotations

import argparse
import os
from pathlib import Path

from raft_engine.common.system.paths import expand


def written_path(text: str) -> Path:
    """Return the path that an argument means. The name of an existing file is taken literally.

    Raises:
        argparse.ArgumentTypeError: The text is not a valid value.
    """
    if os.path.lexists(text):
        return Path(text)
    try:
        return expand(text)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


def file_or_pipe(text: str) -> str:
    """Like `written_path`, for a file that may be `-`, which means standard input or output."""
    return text if text == "-" else str(written_path(text))
