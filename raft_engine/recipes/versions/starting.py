"""Asks the running members whether a node may start with a version that lacks an attribute (removing.py), or that
brings one back (returning.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection

import msgspec

from raft_engine.api.engine_view import outline_of
from raft_engine.errors import ConfigError, Fatal, RaftError
from raft_engine.recipes.stored.state import State
from raft_engine.recipes.versions import removing, returning
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.state_machine import InThread
from raft_engine.types.deploys import ASK_NEEDS, Needs, SetAside
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.unreadable import UNREADABLE

logger = logging.getLogger("raft_engine.recipes")


class _Status(msgspec.Struct):
    set_aside: SetAside | None = None


async def check_version(state: State, raft: ServiceRaft, *, warns: bool = False) -> Collection[int]:
    """Stop this node's engine if a member objects to its version. Return the members that gave no answer.

    Args:
        warns: Whether to log the attributes that return without an objection.

    Raises:
        ConfigError: The engine was stopped.
    """
    members = outline_of(raft).membership.membership.nodes
    removed = removing.removed_attributes(state, members)
    readers: dict[str, str] = {}
    if returning.added_attributes(state, members):
        readers = await raft.look(InThread(lambda _: returning.returning_readers(state, members)))
    if not removed and not readers:
        return ()
    silent = []
    questions = [asyncio.create_task(_ask(raft, node, address)) for node, address in members.items() if node != raft.node_id]
    try:
        for question in asyncio.as_completed(questions):
            node, needs = await question
            if needs is None:
                silent.append(node)
                continue
            if returning.objection(state, readers, node, needs):
                # After a crash, this node may not know yet that it has brought the attribute back already.
                returned = await _set_aside_on(raft, node, members[node])
                readers = {name: command for name, command in readers.items() if name not in returned}
            if reason := removing.objection(state, removed, node, needs) or returning.objection(state, readers, node, needs):
                raft.fail(Fatal(reason))  # a failed engine takes no snapshot of what this version has applied
                raise ConfigError(reason)
    finally:
        for task in questions:
            task.cancel()
    if warns and (revived := returning.revived(state, readers, members)):
        logger.warning(
            "once every member runs this version, commands see the earlier value of %s again, which may be outdated (hint: %s)",
            ", ".join(revived),
            "to begin with the initial value, deploy a version in which the attribute has a new name",
        )
    return silent


async def _set_aside_on(raft: ServiceRaft, node: NodeId, address: NodeAddress) -> list[str]:
    """Return the attributes that a member's status shows as set aside, or none if it does not answer."""
    try:
        status = msgspec.json.decode(await raft.ask_member(node, address, None), type=_Status)
    except (RaftError, *UNREADABLE):
        return []
    return status.set_aside.attributes if status.set_aside else []


async def _ask(raft: ServiceRaft, node: NodeId, address: NodeAddress) -> tuple[NodeId, Needs | None]:
    try:
        return node, msgspec.json.decode(await raft.ask_member(node, address, ASK_NEEDS), type=Needs)
    except (RaftError, *UNREADABLE):
        return node, None
