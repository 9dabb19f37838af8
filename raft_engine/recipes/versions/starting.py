"""Asks the running members whether a node may start with a version that lacks an attribute (removing.py), or that
brings one back (returning.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from typing import Final

import msgspec

from raft_engine.api.engine_view import outline_of
from raft_engine.errors import ConfigError, Fatal, RaftError, Refused
from raft_engine.recipes.stored.state import State
from raft_engine.recipes.versions import removing, returning
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.state_machine import InThread
from raft_engine.types.deploys import ASK_NEEDS, Needs, SetAside
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.unreadable import UNREADABLE

CATCH_UP_S: Final = 5.0
"""How long a start waits for a quorum if the node's snapshot suggests that its version loses data."""

logger = logging.getLogger("raft_engine.recipes")


class _Status(msgspec.Struct):
    set_aside: SetAside | None = None


async def check_start(state: State, raft: ServiceRaft) -> None:
    """Check the version of a node that has just started. The node checks it again before it announces it.

    Raises:
        ConfigError: The engine was stopped.
    """
    seems_to_lose_data = bool(removing.why_data_is_lost(state, outline_of(raft).membership.membership.nodes))
    await check_version(state, raft, has_caught_up=seems_to_lose_data and await _catch_up(raft))


async def _catch_up(raft: ServiceRaft) -> bool:
    """Apply the committed entries. Return False if there is no quorum to say which those are."""
    try:
        await raft.read(lambda _: None, timeout_s=CATCH_UP_S)
    except Refused:
        return False
    except Fatal:  # the check before the announcement was faster, or an entry needs the missing attribute
        return True
    return True


async def check_version(state: State, raft: ServiceRaft, *, has_caught_up: bool = False) -> Collection[int]:
    """Stop this node's engine if its version loses data, or a member objects to it. Return the members that gave no answer.

    Args:
        has_caught_up: Whether the node has applied the committed entries, so that its own state is evidence too.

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
    filled: set[str] = set()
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
            _refuse_for(removing.objection(state, removed, node, needs), raft)
            _refuse_for(returning.objection(state, readers, node, needs), raft)
            filled.update(needs.filled)
    finally:
        for task in questions:
            task.cancel()
    if not has_caught_up:
        return silent
    _refuse_for(removing.why_data_is_lost(state, members, filled), raft)
    if revived := returning.revived(state, readers, members):
        logger.warning(
            "once every member runs this version, commands see the earlier value of %s again, which may be outdated (hint: %s)",
            ", ".join(revived),
            "to begin with the initial value, deploy a version in which the attribute has a new name",
        )
    return silent


def _refuse_for(reason: str, raft: ServiceRaft) -> None:
    if reason:
        raft.fail(Fatal(reason))  # a failed engine takes no snapshot of what this version has applied
        raise ConfigError(reason)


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
