"""The last step of an upgrade, which raises the cluster's level (`types/levels.py`) and closes the way back.

1. The leader asks every member for the level of its program, and refuses if one is too old or silent.
2. It appends a membership with the new level, unless the members have changed meanwhile. From here on, this is an
   ordinary change of the membership, which any later leader commits or discards.
3. Before a node stores such a membership, from the log or from a snapshot, it notes the level in its identity
   (`DataDir`). That makes an earlier release refuse the directory.
4. From then on, the node refuses peers of a lower level, also on open connections (`transport/handshake.py`). So a
   member that goes back right after step 1 counts towards nothing until it is upgraded again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable

from msgspec.structs import replace

from raft_engine.api.raft import Raft
from raft_engine.errors import TransportError, refused
from raft_engine.lifecycle.bootstrap import Ask
from raft_engine.transport.address_book import AddressBook
from raft_engine.types.bootstrap import BootstrapQuery, BootstrapReply
from raft_engine.types.ids import NodeId
from raft_engine.types.levels import LEVEL
from raft_engine.types.outcomes import NOTHING_EXPECTED, Expectation, Refusal, RefusalCode, TriggerOutcome


async def finish_upgrade(
    raft: Raft, cluster: str, ask: Ask, addresses: AddressBook, wait_s: float, expect: Expectation = NOTHING_EXPECTED
) -> TriggerOutcome:
    """Raise the cluster's level to that of this program. Any node answers if the level is reached already.

    Raises:
        ForwardToLeader: This node is not the leader.
        Refused: A member runs an earlier release or does not answer, or for the reasons of any change of members.
    """
    seen = raft.metrics()
    if seen.committed_membership.membership.is_upgrade_finished:
        return TriggerOutcome(changed=False, observed=True, detail="the upgrade is finished already")
    if not raft.is_leader:
        if seen.leader is None:
            raise refused(Refusal(RefusalCode.NO_LEADER, "no leader is known"))
        raise refused(Refusal(RefusalCode.NOT_LEADER, f"node {seen.leader} leads", seen.leader))

    checks = [
        _why_not_ready(node_id, ask(addresses.raft_address(node_id, address.raft), BootstrapQuery(cluster)))
        for node_id, address in sorted(seen.membership.membership.nodes.items())
        if node_id != raft.node_id
    ]
    for refusal in await asyncio.gather(*checks):
        if refusal is not None:
            raise refused(refusal)
    if expect.membership_log_id is None:
        expect = replace(expect, membership_log_id=seen.membership.log_id)
    outcome = await raft._raise_level(LEVEL, wait_s, expect)  # noqa: SLF001 (not for applications)
    detail = "the upgrade is finished" if outcome.observed else "the last step of the upgrade is not committed yet"
    return TriggerOutcome(outcome.changed, outcome.observed, detail)


async def _why_not_ready(node_id: NodeId, query: Awaitable[BootstrapReply]) -> Refusal | None:
    try:
        reply = await query
    except TransportError as error:
        return _silent(node_id, str(error))
    if reply.error or reply.node_id != node_id:
        return _silent(node_id, reply.error or f"node {reply.node_id} answers at its address")
    if reply.level < LEVEL:
        return Refusal(RefusalCode.TARGET_REFUSED, f"node {node_id} runs an earlier release", hint="upgrade it first")
    return None


def _silent(node_id: NodeId, why: str) -> Refusal:
    detail = f"the release of node {node_id} is unknown: {why}"
    return Refusal(RefusalCode.TARGET_UNREACHABLE, detail, hint="start that node, or remove it")
