"""The drivers `http`, which uses the endpoint of the node, and `local`, for the processes of
`raftctl dev`.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from raftctl.client.cluster_client import HttpClusterClient
from raftctl.cluster.models import NodeStatus
from raftctl.errors import CtlError
from raftctl.local_cluster import Sandbox
from raftctl.runbook.drivers.interface import START_STOP_S, Poll, WipeOrder, is_up
from raftctl.runbook.waiting import wait_for

T = TypeVar("T")


class HttpDriver:
    """Stops, wipes and starts the engine over the endpoint of the node."""

    name = "http"
    undoes_wipes = True
    names_retired = True

    def __init__(
        self,
        client: HttpClusterClient,
        node: int,
        cluster: str,
        poll: Poll,
        report: Callable[[str], None],
        retry_s: float = START_STOP_S,
    ) -> None:
        """Create the driver for one node.

        Args:
            report: Shows a line while the node does not answer.
            retry_s: How long requests are repeated, and how long to wait for the effect.
        """
        self._client = client
        self._node = node
        self._cluster = cluster
        self._poll = poll
        self._report = report
        self._retry_s = retry_s

    def check(self) -> None:
        """Check nothing, because the plan has already reached the endpoint and checked the caller's role."""

    def stop(self) -> None:
        self._until(lambda: self._client.stop_raft(self._node), lambda status: status.stopped, "stop")

    def wipe(self, order: WipeOrder) -> str:
        def ask() -> str:
            reply = self._client.wipe(
                self._node,
                cluster=self._cluster,
                recover_until=order.recover_until,
                reason=order.reason,
                expect_run=order.engine_run,
            )
            return reply.retired_to

        return self._answered(ask)

    def restore(self, retired: str) -> None:
        self._answered(lambda: self._client.restore(self._node, cluster=self._cluster, retired=_name(retired)))

    def start(self) -> None:
        self._until(lambda: self._client.start_raft(self._node), lambda status: not status.stopped, "start")

    def _until(self, act: Callable[[], object], seen: Callable[[NodeStatus], bool], verb: str) -> None:
        """Send the request until it is answered, then wait for the effect.

        If the request cannot reach the node or is not allowed, the step still succeeds if the effect is
        already there.
        """
        try:
            self._answered(act)
        except CtlError as error:
            if error.code not in {"other_node", "forbidden"} or not self._is(seen):
                raise
        otherwise = f"the engine of node {self._node} did not {verb} within {self._retry_s:g} s"
        wait_for(lambda: self._is(seen), self._poll(self._retry_s), otherwise)

    def _is(self, seen: Callable[[NodeStatus], bool]) -> bool:
        try:
            return seen(self._client.status(self._node))
        except CtlError as error:
            if error.code != "unreachable":
                raise
            return False

    def _answered(self, ask: Callable[[], T]) -> T:
        """Repeat a request until it is answered.

        Raises:
            CtlError: `reply_lost` if the outcome is unknown. That includes a refusal that follows a lost
                reply.
        """
        again = self._poll(self._retry_s)
        is_lost = is_reported = False
        while True:
            try:
                return ask()
            except CtlError as error:
                if error.outcome_unknown or error.code == "unreachable":
                    if not is_reported:
                        is_reported = True
                        self._report(f"node {self._node}: {error.message}; retrying for up to {self._retry_s:g} s")
                    is_lost = is_lost or error.outcome_unknown
                    if again():
                        continue
                if not is_lost:
                    raise
                message = f"a reply of node {self._node} was lost, and repeating the request failed: {error.message}"
                raise CtlError("reply_lost", message, hint=error.hint) from error


class LocalDriver:
    """Stops, wipes and starts a process of the local cluster."""

    name = "local"
    undoes_wipes = True
    names_retired = True

    def __init__(self, sandbox: Path, client: HttpClusterClient, node: int, poll: Poll) -> None:
        self._sandbox = Sandbox.load(sandbox)
        self._client = client
        self._node = node
        self._poll = poll
        self._sandbox.check_has(node)

    def check(self) -> None:
        """Check nothing, because the constructor has already found the node in the local cluster."""

    def stop(self) -> None:
        self._sandbox.stop(self._node)

    def wipe(self, order: WipeOrder) -> str:
        boot = order.engine_run.boot_count if order.engine_run is not None else None
        return self._sandbox.wipe(self._node, order.recover_until, order.reason, boot)

    def restore(self, retired: str) -> None:
        self._sandbox.restore(self._node, _name(retired))

    def start(self) -> None:
        self._sandbox.start(self._node)
        again = self._poll(START_STOP_S)
        while not is_up(self._client, self._node):
            self._sandbox.check_alive([self._node])
            if not again():
                raise CtlError("not_observed", f"the process of node {self._node} was started, but does not answer")


def _name(retired: str) -> str:
    """Return the name of a directory with retired data. A node may report the directory's whole path."""
    return Path(retired).name
