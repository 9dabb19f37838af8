"""`raft-engine set-address`: gives a stopped node the new addresses of members, when too many have
moved to elect a leader.
"""

from __future__ import annotations

import argparse
from typing import Final

from raft_engine.commands.audit import note_change
from raft_engine.commands.exit_codes import DONE
from raft_engine.commands.messages import say
from raft_engine.commands.options import add_option
from raft_engine.commands.path_arguments import written_path
from raft_engine.commands.wipe import stopped_directory, target_of
from raft_engine.errors import ConfigError
from raft_engine.server.node_config import check_address
from raft_engine.storage.directory.address_file import read_moved, write_moved
from raft_engine.storage.files import Files
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress

SUMMARY: Final = "Change member addresses on a stopped node, when the cluster has no leader."


def add_options(command: argparse.ArgumentParser) -> None:
    node = command.add_mutually_exclusive_group(required=True)
    add_option(node, "--config FILE", "the node's node.toml", type=written_path)
    add_option(node, "--directory DIR", "the data directory, if the node has no node.toml", type=written_path)
    text = "the id, the new raft address and the management URL of each member that has moved"
    add_option(command, "members ID=RAFT,URL", text, nargs="+")


def run(options: argparse.Namespace) -> int:
    """Carry out `raft-engine set-address` and return its exit code."""
    given = dict(_parse(text) for text in options.members)
    path, cluster, node_id = target_of(options)
    with stopped_directory(path, cluster, node_id):
        write_moved(path, read_moved(path, Files()) | given, Files())
        note_change(path, node_id, "set-address", members=options.members)
    names = ", ".join(f"{member} at {address.raft}" for member, address in sorted(given.items()))
    say(f"node {node_id} will now connect to node {names}; do the same on every node, then start them")
    return DONE


def _parse(text: str) -> tuple[NodeId, NodeAddress]:
    """Return the node id and the addresses in an argument.

    Raises:
        ConfigError: The argument is invalid.
    """
    node_id, _, addresses = text.partition("=")
    raft, _, management = addresses.partition(",")
    if not (node_id.isascii() and node_id.isdecimal() and int(node_id) and raft):
        raise ConfigError(f"{text!r} is not a member; write ID=RAFT,URL, as in 2=10.0.1.2:7101,https://10.0.1.2:9101")
    return NodeId(int(node_id)), check_address(NodeAddress(raft, management.rstrip("/")), f"node {node_id}")
