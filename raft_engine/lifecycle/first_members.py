"""Forms a cluster from the initial members in the node's settings, as soon as they all answer.

If the cluster has already started without this node, the node raises an alarm and waits to be admitted.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import dataclass
from typing import Any

from raft_engine.common.system.tasks import wait_set
from raft_engine.errors import InitializeError
from raft_engine.lifecycle import bootstrap
from raft_engine.lifecycle.admission import any_admits
from raft_engine.lifecycle.bootstrap import Ask
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.directory.misplaced_data import data_elsewhere
from raft_engine.storage.identity import Identity, bootstrap_state
from raft_engine.types import hints
from raft_engine.types.bootstrap import BootstrapQuery, BootstrapReply, BootstrapRequest, BootstrapState
from raft_engine.types.hints import Hint
from raft_engine.types.ids import NodeId, PeerId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm

logger = logging.getLogger("raft_engine.node")

RETRY_S = 0.25
"""The pause between two attempts to form the cluster. Members are usually started within a second
of each other.
"""
LATER_S = 2.0
"""The pause between two checks of whether a cluster that started without this node has added the node."""


@dataclass(eq=False, repr=False)
class FirstMembers:
    """Forms the cluster from its initial members. Call `begin` once.

    `alarm` says why the node waits. The callbacks come from the `Forming` that owns this object.

    Attributes:
        answer: What this node answers to requests of other nodes.
        init: Forms the cluster, or raises InitializeError.
        restarted: Returns when the engine runs with the first configuration.
        run: Starts a task, and keeps it.
    """

    data_dir: DataDir
    address: Callable[[], NodeAddress]
    ask: Ask
    answer: Callable[[BootstrapRequest], BootstrapReply]
    init: Callable[[Mapping[NodeId, NodeAddress]], Awaitable[None]]
    restarted: Callable[[], Awaitable[None]]
    run: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]]

    def __post_init__(self) -> None:
        self.alarm: Alarm | None = None
        self.members: Mapping[NodeId, NodeAddress] = {}
        """The initial members that the settings name."""
        self.settled = asyncio.Event()
        """Set when the cluster is formed, or is found to have started without this node."""
        self.start_requested = asyncio.Event()
        """Set by `Forming` when the node is asked to start its engine. It ends the pause between two attempts."""
        self._forming: asyncio.Task[None] | None = None
        self._asking: asyncio.Task[None] | None = None
        self._is_expected = False
        """Whether a member said in the last round of `is_being_admitted` that this node will be admitted."""

    @property
    def _identity(self) -> Identity:
        return self.data_dir.identity

    def begin(self, members: Mapping[NodeId, NodeAddress]) -> None:
        """Participate in forming a cluster with exactly these members, unless this node already
        belongs to a cluster. The member with the lowest id initiates the bootstrap.
        """
        self.members = members
        if bootstrap_state(self._identity) is BootstrapState.STARTED or bootstrap.waits_to_join(self._identity):
            self.settled.set()
        else:
            self._forming = self.run(self._until_started(dict(members)))

    def cancel(self) -> None:
        if self._forming is not None:
            self._forming.cancel()

    async def is_being_admitted(self, members: Mapping[NodeId, NodeAddress]) -> bool:
        """Ask the members whether this empty node will be admitted without an operator.

        Concurrent callers share one round of requests.
        """

        async def ask_members() -> None:
            query = BootstrapQuery(self._identity.cluster, PeerId(self._identity.node_id, self._identity.incarnation))
            self._is_expected = await any_admits(self.ask, query, members.values())

        if self._asking is None or self._asking.done():
            self._asking = self.run(ask_members())
        await asyncio.wait([self._asking])
        return self._is_expected

    async def _until_started(self, members: dict[NodeId, NodeAddress]) -> None:
        """Repeat this node's part in forming the cluster, until the node belongs to a started cluster.

        The member with the lowest id tries to form the cluster. The others get its requests through their
        transport, so here they only check whether the cluster has started without them.
        """
        logged_obstacle = ""
        while bootstrap_state(self._identity) is not BootstrapState.STARTED:
            if self._identity.node_id == min(members):
                obstacle = await self._initiate(members)
                if obstacle is not None and str(obstacle) != logged_obstacle:
                    logged_obstacle = str(obstacle)
                    logger.info("waiting for the other initial members: %s", obstacle)
            else:
                await self._check_whether_left_out(members)
            await wait_set(self.start_requested, LATER_S if self.alarm is not None else RETRY_S)
        self.alarm = None
        await self.restarted()
        self.settled.set()

    async def _initiate(self, members: dict[NodeId, NodeAddress]) -> InitializeError | None:
        """Try to form the cluster. Return the obstacle, if any."""
        try:
            await self.init(members)
        except InitializeError as error:
            if error.hint == bootstrap.ELSEWHERE_HINT:
                self._wait_with(Alarm("data_elsewhere", error.detail, error.hint, self._identity.node_id))
            elif error.code == "already_initialized":
                self._wait_to_be_admitted(error.detail)
            return error
        return None

    async def _check_whether_left_out(self, members: dict[NodeId, NodeAddress]) -> None:
        """Raise an alarm if the cluster has started without this node."""
        started = await self._started_without_me(members)
        if started:
            why = f"{bootstrap.names(list(started))} already in a started cluster"
            self._wait_to_be_admitted(why, is_new=self._is_new_to(started))

    async def _started_without_me(self, members: dict[NodeId, NodeAddress]) -> dict[NodeId, BootstrapReply]:
        """Return the replies of the members whose cluster has started without this incarnation of the node."""
        request = BootstrapQuery(self._identity.cluster)
        replies = await asyncio.gather(
            *(self.ask(address.raft, request) for address in members.values()), return_exceptions=True
        )
        answers = {
            node_id: reply for node_id, reply in zip(members, replies, strict=True) if isinstance(reply, BootstrapReply)
        }
        started = bootstrap.started_without(self.answer(request), answers)
        return {node_id: answers[node_id] for node_id in started}

    def _is_new_to(self, started: Mapping[NodeId, BootstrapReply]) -> bool:
        """Return whether these replies show that their cluster was formed without any node of this node's id."""
        first_memberships = [reply.membership for reply in started.values() if reply.membership is not None]
        if not first_memberships:  # a node that joined later does not report the first configuration
            return False
        return not any(membership.names(self._identity.node_id) for membership in first_memberships)

    def data_elsewhere(self, *, is_member: bool = False) -> str:
        """Return a sentence that says where the data of this empty node seems to be, or ""."""
        return data_elsewhere(self.data_dir.path, self._identity.cluster, self._identity.node_id, is_member=is_member)

    def _wait_to_be_admitted(self, why: str, *, is_new: bool = False) -> None:
        """Raise an alarm and wait to be added: the cluster has started without this incarnation of
        the node.

        Args:
            is_new: Whether the cluster was formed without any node of this id.
        """
        me = self._identity.node_id
        detail = (
            f"this node is blank and was not admitted: {why}; it does not vote until it is admitted "
            f"(if another process is node {me}, correct the node_id of this one instead)"
        )
        if is_new:
            address = self.address()
            hint = Hint(
                hints.run("", "raftctl member add", f"{me}={address.raft},{address.management}", "--voter"),
                hints.run("if it was a member", "raftctl rejoin-node", me),
            )
        else:
            hint = Hint(hints.run("", "raftctl rejoin-node", me))
        self._wait_with(Alarm("not_admitted", detail, hint, me))

    def _wait_with(self, alarm: Alarm) -> None:
        if self.alarm is None:
            logger.warning("%s (hint: %s)", alarm.detail, alarm.hint)
        self.alarm = alarm
        self.settled.set()
