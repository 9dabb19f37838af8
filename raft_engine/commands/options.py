"""Declares the options of `raft-engine` as its help shows them."""

import argparse
from typing import Any


def add_option(command: argparse._ActionsContainer, form: str, text: str, **settings: Any) -> None:
    """Add an option to a command, or to a group of its options.

    Args:
        form: The names of the option, and then the word for its value if it has one: `--config FILE`.
            A name without dashes is that of a positional argument: `directory DIR`.
        settings: Further arguments of `add_argument`.
    """
    names = form.split()
    metavar = None if names[-1].startswith("-") else names.pop()
    command.add_argument(*names, metavar=metavar, help=text, **settings)


def add_flag(command: argparse.ArgumentParser, name: str, text: str, *, default: bool = False) -> None:
    """Add an option that takes no value."""
    command.add_argument(name, action="store_true", default=default, help=text)
