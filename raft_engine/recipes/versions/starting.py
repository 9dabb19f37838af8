"""Checks the version of a node when it starts, and again before it announces that version."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Collection
from typing import Final

import msgspec

from raft_engine.api.engine_view import outline_of
from raft_engine.errors import ConfigError, Fatal, RaftError, Refused
from raft_engine.recipes.stored.state import State
from raft_engine.recipes.versions import removing
from raft_engine.service.handle import ServiceRaft
from raft_engine.service.state_machine import InThread
from raft_engine.types.deploys import ASK_NEEDS, Needs
from raft_engine.types.ids import NodeId
from raft_engine.types.unreadable import UNREADABLE

CATCH_UP_S: Final = 5.0
"""How long a node that may have a new version waits at its start to catch up."""

logger = logging.getLogger("raft_engine.recipes")


async def check_start(state: State, raft: ServiceRaft) -> None:
    """Let a node that may have a new version catch up, so that a refusal of that version ends its start.

    Without a quorum the node starts, and stops once it has one.

    Raises:
        ConfigError: The engine was stopped.
    """
    membership = outline_of(raft).membership.membership
    if state.programs.of_members.get(raft.node_id) == state.full_program.id:
        return
    running = {raft.node_id, *await _answers_of_members(raft)}
    voters = membership.voter_ids()
    has_quorum = 2 * len(running.intersection(voters)) > len(voters)
    if not has_quorum and not removing.why_data_is_lost(state, membership.nodes):
        return
    try:
        await raft.forwarder.catch_up(CATCH_UP_S)
    except Refused:
        return
    except Fatal:  # the refusal below says why, unless the cause is no matter of versions
        pass
    if state.refusal:
        raise ConfigError(state.refusal)
    await check_version(state, raft)


async def check_version(state: State, raft: ServiceRaft) -> Collection[int]:
    """Stop the engine of a node that has caught up, if its version loses data or cannot run beside a member.

    Returns:
        The members that were asked, and gave no answer.

    Raises:
        ConfigError: The engine was stopped.
    """
    members = outline_of(raft).membership.membership.nodes
    running = state.programs.running(members).values()
    has_older_member = any(program.fingerprints is None for program in running)
    change = removing.change_that_needs_fingerprints(state.full_program, running) if has_older_member else ""
    if not change and not removing.removed_attributes(state, members):
        return ()

    # Only a running member of 0.9.0 counts, so that a cluster can be restarted as a whole.
    answers = await _answers_of_members(raft)
    older = [node for node, needs in answers.items() if not needs.has_fingerprints]
    if change and older:
        reason = f"this version of {state.owner} {change}, which node {older[0]} of an earlier release would not notice"
        _refuse(state, raft, f"{reason}; {removing.UPGRADE_FIRST}")
    filled = {name for needs in answers.values() for name in needs.filled}
    if reason := removing.why_data_is_lost(state, members, filled):
        _refuse(state, raft, reason)
    return members.keys() - {raft.node_id, *answers}


def _refuse(state: State, raft: ServiceRaft, reason: str) -> None:
    state.refusal = reason
    raft.fail(Fatal(reason))  # a failed engine takes no snapshot of what this version has applied
    raise ConfigError(reason)


async def warn_of_revived(state: State, raft: ServiceRaft) -> None:
    """Warn if this node is the first to bring back attributes whose values a rollback has left behind."""
    running = state.programs.running(outline_of(raft).membership.membership.nodes).values()
    lacking = [state.full_program.set_aside_for(program) for program in running]
    added = sorted(set.intersection(*lacking)) if lacking else []
    if added and (
        revived := await raft.look(InThread(lambda _: [*filter(state.tracker.is_hidden_by_setting_aside, added)]))
    ):
        logger.warning(
            "once every member runs this version, commands see the earlier value of %s again, which may be outdated (hint: %s)",
            ", ".join(revived),
            "to begin with the initial value, deploy a version in which the attribute has a new name",
        )


async def _answers_of_members(raft: ServiceRaft) -> dict[NodeId, Needs]:
    """Return the answer of each other member whose engine runs."""
    members = outline_of(raft).membership.membership.nodes
    answers = {}

    async def ask(node: NodeId) -> None:
        with contextlib.suppress(RaftError, *UNREADABLE):
            answers[node] = msgspec.json.decode(await raft.ask_member(node, members[node], ASK_NEEDS), type=Needs)

    await asyncio.gather(*map(ask, members.keys() - {raft.node_id}))
    return answers
