"""The text of `raftctl/cli/help_pages.py`: what `--help` prints for every command, out of the
program itself.

Typer lays the pages out; `cli/fast_help.py` prints them without loading it.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, Final

import typer.main

from raftctl.cli.app import app
from raftctl.cli.command_table import COMMANDS
from raftctl.cli.fast_completion import TOPICS
from raftctl.cli.fast_help import COLUMNS
from raftctl.cli.help import command_help, topic_page

PAGE: Final = Path("raftctl/cli/help_pages.py")
_HEAD: Final = '''\
"""The help of every command, and of the topics of `raftctl help`. Written by `make fix`; do not edit."""
# ruff: noqa: Q000
# fmt: off

from __future__ import annotations

from typing import Final

'''


def source() -> str:
    """Return the module's text."""
    root: Any = typer.main.get_command(app)
    context = root.make_context("raftctl", [], resilient_parsing=True, terminal_width=COLUMNS - 2)
    commands = {path: command_help(path.split(), root, context) or "" for path in COMMANDS}
    topics = {topic: topic_page(topic, root, context) for topic in TOPICS if topic != "cli"}  # that is all of these
    return _HEAD + _dictionary("PAGES", commands) + _dictionary("TOPIC_PAGES", topics)


def _dictionary(name: str, pages: dict[str, str]) -> str:
    rows = [f"{name}: Final = {{"]
    for path, text in pages.items():
        rows += [f"    {path!r}: (", *(f"        {line!r}" for line in f"{text}\n".splitlines(keepends=True)), "    ),"]
    return "\n".join([*rows, "}", ""])
