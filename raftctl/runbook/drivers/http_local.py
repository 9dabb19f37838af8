"""The drivers `http`, which uses the endpoint of the node, and `local`, for the processes of
`raftctl dev`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path

from raftctl.errors import CtlError, ignoring
from raftctl.local_cluster import Sandbox
from raftctl.runbook.drivers.interface import START_STOP_S, Driver, WipeOrder, status_if_answering
from raftctl.runbook.framework import Run


class HttpDriver(Driver):
    """Stops, wipes and starts the engine over the endpoint of the node. A request is repeated for `limit_s`."""

    def _stop(self) -> None:
        self._send_and_await(self.run.session.engine.stop_raft, stopped=True)

    def _wipe(self, order: WipeOrder) -> str:
        wipe = partial(self.run.session.engine.wipe, self.node, cluster=self.run.state.cluster, reason=order.reason)
        reply = self._repeat_until_answered(lambda: wipe(recover_until=order.recover_until, expect_run=order.engine_run))
        return reply.retired_to

    def _restore(self, retired: str) -> None:
        name = Path(retired).name  # a node may report the directory's whole path
        self._repeat_until_answered(
            lambda: self.run.session.engine.restore(self.node, cluster=self.run.state.cluster, retired=name)
        )

    def start(self) -> None:
        self._send_and_await(self.run.session.engine.start_raft, stopped=False)

    def _send_and_await(self, send: Callable[[int], object], *, stopped: bool) -> None:
        """Send the request until it is answered, then wait for the effect.

        If another node answers, or the request is forbidden, the step still succeeds if the effect is
        already there.
        """

        def is_seen() -> bool:
            with ignoring("unreachable"):
                return self.run.client.status(self.node).stopped == stopped
            return False

        try:
            self._repeat_until_answered(lambda: send(self.node))
        except CtlError as error:
            if error.code not in {"other_node", "forbidden"} or not is_seen():
                raise
        otherwise = f"the engine of node {self.node} did not {'stop' if stopped else 'start'} within {self.limit_s:g} s"
        self.run.wait(is_seen, self.limit_s, otherwise)

    def _repeat_until_answered[T](self, ask: Callable[[], T]) -> T:
        """Repeat a request while the node is unreachable or its reply is lost, for at most `limit_s`.

        Raises:
            CtlError: `reply_lost` if the reply to any attempt was lost. That attempt may have taken effect, even if
                a later one is refused. Otherwise the error of the last attempt.
        """
        again = self.run.poll(self.limit_s)
        has_announced_retries = False
        was_any_reply_lost = False
        while True:
            try:
                return ask()
            except CtlError as error:
                was_any_reply_lost = was_any_reply_lost or error.outcome_unknown
                is_unanswered = error.outcome_unknown or error.code == "unreachable"
                if is_unanswered:
                    if not has_announced_retries:
                        self.run.quote(f"node {self.node}: {error.message}; retrying for up to {self.limit_s:g} s")
                        has_announced_retries = True
                    has_time_left = again()
                    if has_time_left:
                        continue

                # This was the last attempt: the error is final, or the time is up.
                if not was_any_reply_lost:
                    raise
                message = f"a reply of node {self.node} was lost, and repeating the request failed: {error.message}"
                raise CtlError("reply_lost", message, hint=error.hint) from error


class LocalDriver(Driver):
    """Stops, wipes and starts a process of the local cluster."""

    def __init__(self, run: Run, node: int, sandbox: Sandbox) -> None:
        super().__init__(run, node, START_STOP_S)
        self._sandbox = sandbox

    def _stop(self) -> None:
        self._sandbox.stop(self.node)

    def _wipe(self, order: WipeOrder) -> str:
        boot = order.engine_run.boot_count if order.engine_run is not None else None
        return self._sandbox.wipe(self.node, order.recover_until, order.reason, boot)

    def _restore(self, retired: str) -> None:
        self._sandbox.restore(self.node, Path(retired).name)

    def start(self) -> None:
        was_running = not self._sandbox.start(self.node)  # `start` returns whether it has started a process
        again = self.run.poll(self.limit_s)
        while not self._is_up():
            self._sandbox.check_alive([self.node])
            if not again():
                if was_running and status_if_answering(self.run.client, self.node) is None:
                    raise self._sandbox.hung(self.node)
                raise CtlError("not_observed", f"the process of node {self.node} was started, but does not answer")
