"""The commands and parameters that raftctl declares, for tests that try every one."""

from __future__ import annotations

import functools

from raftctl.cli.app import whole_tree
from raftctl.command_table import COMMANDS
from raftctl.commands.options import COMMON_NAMES

ROOT = whole_tree()
LEAVES = [path for path, entry in COMMANDS.items() if entry.function]
COMMON = [parameter for parameter in ROOT.params if parameter.name in COMMON_NAMES]


def command(path):
    return functools.reduce(lambda group, name: group.commands[name], path.split(), ROOT)


def parameters(path):
    """Return the arguments and options of a command, without the common ones."""
    return [parameter for parameter in command(path).params if parameter.name not in COMMON_NAMES and not parameter.hidden]


def option_name(parameter):
    """Return the first name of an option in a list; that of an argument is empty."""
    return parameter.opts[:1] if parameter.param_type_name == "option" else []


def is_flag(parameter):
    return getattr(parameter, "is_flag", False)


def is_number(parameter):
    return parameter.type_descriptor.annotation is int


def is_node(parameter):
    return getattr(parameter.type_descriptor.parameter_info.autocompletion, "__name__", "") == "complete_nodes"
