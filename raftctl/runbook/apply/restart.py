"""The step of `cluster apply` that gives one node its new settings and software, restarts it, and can put both back.

The step first asks the installer on the node's machine for a *switch*, which puts the new settings and software in
place. Then it restarts the node.

The machine keeps the previous settings and software until it knows that the change works. It cannot see the cluster,
so raftctl passes the result of `takes_part` in `Request.is_up`. If the node takes part after its restart, the change
works.

A rollback of the run therefore has three cases:

- The step has finished. The node keeps the change.
- The step is unfinished, but the node takes part. The node is not stopped. It keeps the change if it was restarted.
- The step is unfinished, and the node does not take part. It gets its previous settings and software back, and is
  restarted unless its old process still runs.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace

import msgspec

from raft_engine.common.installer.machine import Report, Request
from raft_engine.common.settings.deployment import SHIPPED
from raftctl.advice import NO_ADVICE, Advice, Command
from raftctl.checks.findings import Finding
from raftctl.checks.recovery_advice import to_move
from raftctl.cluster.observation import Observation
from raftctl.cluster.sites import Site
from raftctl.errors import CtlError
from raftctl.runbook.framework import Run, Step
from raftctl.runbook.journal import restated
from raftctl.text import printable


def takes_part(observed: Observation, node: int) -> bool:
    """Return whether a node answers, and leads or follows the leader."""
    status = observed.status(node)
    return status is not None and status.leader is not None and observed.leader is not None and observed.is_up(node)


@dataclass(frozen=True)
class Restart:
    """The change of one node.

    Attributes:
        restart_step: The node's step of `rolling-restart`.
        request: The basic request for the node's machine. The steps add the fields that switch or roll back.
        deliver: Runs the installer.
        command: The command that makes a new plan.
    """

    restart_step: Step
    request: Request
    deliver: Callable[[Run, Mapping[int, Request]], dict[int, Report]]
    command: Command | str
    timeout_s: float

    @property
    def step(self) -> Step:
        return msgspec.structs.replace(self.restart_step, do=self._do, undo=self._undo, undo_rules=self._rollback_rules)

    @property
    def _node(self) -> int:
        return self.request.node

    def _is_step_finished(self, run: Run) -> bool:
        return self.restart_step.name in run.progress.done

    def _send(self, run: Run, request: Request) -> Report:
        return self.deliver(run, {self._node: request})[self._node]

    def _observe(self, run: Run) -> Observation:
        return run.client.observe(full_timeout_for=[self._node])

    def _do(self, run: Run) -> str:
        observed = self._observe(run)
        self._switch(run, replace(self.request, switches=True, is_up=takes_part(observed, self._node)))
        try:
            return self.restart_step.do(run)
        except CtlError as error:
            raise self._explained(run, error) from error

    def _switch(self, run: Run, request: Request) -> None:
        if problems := self._send(run, request).problems:
            raise CtlError(
                "command_failed", printable(f"node {self._node}: {problems[0]}"), hint=Advice("then", self.command)
            )

    def _wait_for_node(self, run: Run, otherwise: str) -> None:
        run.wait(lambda: takes_part(self._observe(run), self._node), self.timeout_s, otherwise)

    def _explained(self, run: Run, error: CtlError) -> CtlError:
        """Return the failure of a restart, with the node's own error if it has logged one."""
        error.add_hint("once the cause is fixed, to go on", self.command)
        with suppress(CtlError):  # an explanation that fails must not hide the error
            observed = self._observe(run)
            error.add_hint(self._how_to_move(observed))
            if error.code in {"command_failed", "not_observed"} and (failure := self._failure(run, observed)):
                return restated(error, error.code, f"node {self._node} did not come back: {failure}")
        return error

    def _how_to_move(self, observed: Observation) -> Advice:
        """Return how a node keeps a new Raft address. The leader cannot reach it there, so each restart is rolled back."""
        status = observed.status(self._node)
        if status is None or not observed.moved_from(self._node):
            return NO_ADVICE
        stop = Site(SHIPPED, observed.membership.nodes[self._node]).service("stop")
        lead_in = f"if node {self._node} is meant to move to {printable(status.advertised.raft)}"
        return Advice(lead_in, stop, "then", self.command, "then", to_move(observed, status))

    def _failure(self, run: Run, observed: Observation) -> str:
        """Return the node's own error, or "" if the node takes part or has logged none."""
        if takes_part(observed, self._node):
            return ""
        # The dry run of a rollback changes nothing, and reports the error in the node's log.
        inquiry = replace(self.request, rolls_back=True, dry_run=True)
        return printable(self._send(run, inquiry).failure)

    def _rollback_rules(self, run: Run, observed: Observation) -> list[Finding]:
        """Check the rules for stopping the node, if the rollback may stop it."""
        if self._is_step_finished(run) or takes_part(observed, self._node):
            return []
        assert self.restart_step.rules is not None
        return [*self.restart_step.rules(run, observed)]

    def _undo(self, run: Run) -> None:
        """Keep the change of a finished step, or roll back that of an unfinished one. Leave the node running."""
        if self._is_step_finished(run):
            self._keep_change(run)
        else:
            self._put_back(run)
        assert self.restart_step.undo is not None
        self.restart_step.undo(run)

    def _keep_change(self, run: Run) -> None:
        """Tell the machine that the change works, so that it forgets the previous settings and software."""
        # Without `approved`, the machine does not compare the request with the confirmed plan again.
        confirmation = replace(self.request, is_up=True, approved=None)
        with suppress(CtlError):  # if this fails, the next run confirms the change
            self._send(run, confirmation)
        run.note(f"node {self._node} has come back, and keeps the change")

    def _put_back(self, run: Run) -> None:
        """Ask the machine to restore the previous settings and software, and wait for the node."""
        observed = self._observe(run)
        # The node may have dropped out since the run checked the rules, and the machine may then stop it.
        findings = self._rollback_rules(run, observed)
        if refusals := [str(finding) for finding in findings if finding.verdict.refuses]:
            raise CtlError("refused", "; ".join(refusals))

        rollback = replace(self.request, rolls_back=True, is_up=takes_part(observed, self._node))
        report = self._send(run, rollback)
        for change in report.changes:
            run.note(printable(change))
        if report.problems:
            raise CtlError("command_failed", printable("; ".join(report.problems)))
        if report.changes and observed.leader is not None:
            otherwise = f"node {self._node} has its previous settings and software, but does not follow the leader"
            self._wait_for_node(run, otherwise)
