"""Raises an alarm about members that run a release before 0.9.0, beside which this node does not work.

The handshake names the release only from 0.10.0 on. So a peer that names none is asked for the version in its status.
The alarm also reaches an older raftctl, which has no check of its own against such a mixture.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Final

import msgspec

from raft_engine.api.raft import Raft
from raft_engine.common.installer.differences import OLDEST_VERSION, is_unsupported
from raft_engine.common.system.tasks import Tasks
from raft_engine.errors import RaftError
from raft_engine.types.ids import NodeId
from raft_engine.types.membership import NodeAddress
from raft_engine.types.metrics import Alarm
from raft_engine.types.unreadable import UNREADABLE

_HINT: Final = "stop all nodes, and only then start each with this version: docs/upgrade.md#older-releases"


class _Status(msgspec.Struct, frozen=True):
    version: str


class OlderMembers:
    """The members whose latest handshake came from a release that is too old.

    Args:
        engine: Returns the member's running engine, or None.
        ask_status: Returns the status of another member as JSON.
    """

    def __init__(
        self,
        tasks: Tasks,
        engine: Callable[[], Raft | None],
        ask_status: Callable[[NodeId, NodeAddress], Awaitable[bytes]],
    ) -> None:
        self._tasks = tasks
        self._engine = engine
        self._ask_status = ask_status
        self._versions: dict[NodeId, str] = {}

    def note_hello(self, node_id: NodeId, release: str) -> None:
        self._versions.pop(node_id, None)
        if not release and (address := self._members().get(node_id)) is not None:
            self._tasks.start(self._ask_version(node_id, address))

    async def _ask_version(self, node_id: NodeId, address: NodeAddress) -> None:
        with suppress(RaftError, *UNREADABLE):  # without an answer, nothing is known against the member
            status = msgspec.json.decode(await self._ask_status(node_id, address), type=_Status)
            if is_unsupported(status.version):
                self._versions[node_id] = status.version

    def alarms(self) -> tuple[Alarm, ...]:
        return tuple(
            Alarm(
                "member_too_old",
                f"node {node_id} runs version {version}, which is older than {OLDEST_VERSION}",
                _HINT,
                node_id,
            )
            for node_id, version in sorted(self._versions.items())
            if node_id in self._members()
        )

    def _members(self) -> Mapping[NodeId, NodeAddress]:
        raft = self._engine()
        return {} if raft is None else raft.metrics().membership.membership.nodes
