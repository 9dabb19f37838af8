"""rejoin-node: re-admits a voter that lost its data directory, and with it its vote.

For Raft a blank node is a new server with the id and addresses of the old server. With permission, the leader
adds the node as a learner. Once the node has caught up, the leader replaces the old incarnation with the new
incarnation in one joint change. This runbook grants the permission, waits, and compares the data. If the
leader changes before the permission is used, the runbook grants the permission again. A rollback revokes
the permission. That is possible only until the new incarnation is in the configuration. From then on every
leader finishes the change.

An older copy of the directory may lack votes, so it counts as lost. The node moves the copy aside first, and
starts empty. The move is not rolled back: the copy can never be used again, and is kept.
Source: docs/rejoin.md; docs/internals/design.md.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.advice import Advice, Command, Hint
from raftctl.checks.findings import Finding, LockHolder
from raftctl.checks.limits import tolerates
from raftctl.checks.member_rules import check_intact_copy, quorum_without_target, tolerance_left
from raftctl.checks.recovery_advice import has_lost_vote, must_retire
from raftctl.checks.rejoin_rules import blank_rules, comparable, quorum_stays
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import Observation
from raftctl.cluster.states import Role
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.output.render import Part
from raftctl.runbook.builtin.drain import set_campaigns
from raftctl.runbook.builtin.rejoin import Rebuild, proof_lines, rollback_note, with_own_driver
from raftctl.runbook.drivers.interface import status_if_answering
from raftctl.runbook.drivers.selection import how_by
from raftctl.runbook.framework import Detail, Plan, Run, Step
from raftctl.runbook.state import Facts, facts_of, state_of
from raftctl.runbook.steps.catch_up import LAG_SMALL, CatchUp, Watch, progress_text
from raftctl.runbook.steps.goal import is_settled, reach, retry_on_leader_change
from raftctl.runbook.steps.leadership import disarm, grant_permission_through, leader_without
from raftctl.runbook.steps.node_outage import preflight, why_gone
from raftctl.runbook.steps.source_check import SOURCE_AGREES
from raftctl.runbook.steps.wipe import RebuildState, discard_retired
from raftctl.session import Session
from raftctl.text import human_seconds, printable
from raftctl.views.catch_up import show_catch_up

ADMIT_S: Final = 60.0
"""The leader notices a blank node when it next connects to it, perhaps after a back-off."""
_POLL_EVERY_S: Final = 0.2
_NOT_RECORDED: Final = ""
"""The value of `BlankState.incarnation` until the preflight has recorded the new incarnation."""


class BlankState(RebuildState, kw_only=True):
    """What a rejoin with a new incarnation remembers.

    Attributes:
        starts: Whether the plan has the step `start`, because the node was down.
        is_chosen: Whether raftctl chose this procedure by itself, without `--blank`.
        retires: Whether the plan has the step `retire`, which sets the directory aside if it is an older copy.
        drained: Whether the node was drained when the plan was made.
        incarnation: The incarnation that will be admitted; empty until it was observed.
        old_incarnations: The node's incarnations in the configuration when the plan was made.
        allowed_again: How often a new leader was granted the permission.
    """

    starts: bool = False
    is_chosen: bool = False
    retires: bool = False
    old_incarnations: list[str] = msgspec.field(default=[], name="old_lives")
    allowed_again: int = 0

    @property
    def has_blank_option(self) -> bool:
        """Whether the operator typed `--blank`, and so has said that the directory is lost."""
        return not self.is_chosen


class RejoinBlank(Rebuild):
    """The procedure for a node that has lost its vote."""

    happens_once = True
    state: BlankState

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:
        """Return the progress of an earlier run. If the node's directory has changed again, return None to start anew."""
        status = observed.status(self._target)
        recorded = state_of(progress.facts, BlankState).incarnation
        has_other_directory = status is not None and recorded not in {_NOT_RECORDED, status.incarnation}
        return None if has_other_directory else with_own_driver(session, self.params, progress)

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:
        """Return the rules that no longer apply. The admission changes the configuration, and fills the blank node."""
        admitted = observed.membership.incarnations.get(self._target, ())
        new_incarnation = state_of(progress.facts, BlankState).incarnation
        if new_incarnation in admitted:
            return {"blank-target", "config-settled"}
        return ()

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        node = self._target
        status = observed.status(node)
        can_start_process = self.params.driver != "http"
        starts = status is None and can_start_process
        # A node that is down cannot show what its directory holds, so the plan allows for an older copy.
        retires = starts or (status is not None and must_retire(observed, status))
        notes: list[Hint] = []
        if has_lost_vote(observed, node):
            directory = "an older copy of its directory" if retires else "an empty directory"
            notes.append(f"node {node} has {directory}, so it rejoins as a new server with the same id")
        notes.append(rollback_note("the node is admitted"))
        rules = blank_rules(
            observed,
            node,
            lock_holder,
            starts=starts,
            is_asked=self._is_asked,
            discards=self.params.discards,
            old_bytes=self._measure_old_data(session, observed),
        )
        return Plan(
            what=f"rejoin node {node} of cluster {observed.cluster} as a new server",
            findings=[*rules, SOURCE_AGREES, *comparable(observed, node)],
            tier=Tier.SEVERE,
            steps=self._sentences(observed, starts=starts, retires=retires),
            notes=notes,
            state=BlankState(
                cluster=observed.cluster,
                driver=self.params.driver,
                starts=starts,
                is_chosen=not self._is_asked,
                retires=retires,
                drained=node in observed.drained,
                old_incarnations=list(observed.membership.incarnations.get(node, ())),
            ),
        )

    def _sentences(self, observed: Observation, *, starts: bool, retires: bool) -> list[str]:
        """Return the steps as the plan lists them."""
        node = self._target
        preparations = [f"start node {node} {how_by(self.params.driver)}"] if starts else []
        if retires:
            restart = "and restart the node empty (a rollback does not reverse this)"
            if starts:
                preparations.append(f"if its data directory is an older copy, move it aside, {restart}")
            else:
                preparations.append(f"move the outdated data of node {node} aside, {restart}")
            preparations += self._draining(observed)
        tolerance = tolerates(tolerance_left(observed, node))
        return [
            *preparations,
            *self._discarding,
            f"allow the leader to admit the empty node {node}; until the node votes again, the cluster {tolerance}",
            "the leader adds the node as a learner, sends it all data, and then makes it a voter again",
            "wait until the node votes, and compare its data with the leader",
        ]

    def steps(self) -> Sequence[Step]:
        node = self._target
        driver = self.params.driver
        start = Step(
            name="start",
            title=f"Start node {node} {how_by(driver)}",
            driver=driver,
            try_tools=self._try_tools,
            do=self._start,
            undo=lambda run: self._driver(run).stop(),
            undo_rules=lambda _run, observed: [quorum_stays(observed, node)],
            why_gone=partial(why_gone, node),
        )
        retire = Step(name="retire", title=f"Move outdated data of node {node} aside", rules=self._rules, do=self._retire)
        return [
            *([start] if self.state.starts else []),
            *([retire] if self.state.retires else []),
            preflight(self._rules, self._preflight),
            Step(
                name="allow",
                title=f"Allow the leader to admit node {node}",
                rules=self._rules_to_discard if self.params.discards else None,
                do=self._allow,
                undo=partial(disarm, target=node),
            ),
            Step(name="admit", title=f"Wait until node {node} is a learner", do=self._await_admission),
            Step(name="replace", title=f"Wait until node {node} has caught up and votes again", do=self._await_replacement),
            *self._last_steps(),
        ]

    def attention_hint(self, run: Run, *, way_back: bool) -> Advice:
        if run.progress.undoing:
            return super().attention_hint(run, way_back=way_back)
        return Advice(
            f"once node {self._target} is admitted, the leader continues by itself",
            "to wait until it is done",
            Command("runs resume", run.run_id),
            "to see what was done",
            Command("runs show", run.run_id),
        )

    def _start(self, run: Run) -> str:
        self._driver(run).start()
        return f"node {self._target} answers"

    def _rules(self, run: Run, observed: Observation) -> list[Finding]:
        """Return the rules of the plan again.

        The node may be down only until the step `start` is done, and may have an older copy only until `retire` is done.
        """
        done = run.progress.done
        state = self.state
        start_is_pending = state.starts and "start" not in done
        retire_is_pending = state.retires and "retire" not in done
        findings = blank_rules(
            observed,
            self._target,
            lock_holder=None,
            starts=start_is_pending,
            retires=retire_is_pending,
            is_asked=state.has_blank_option,
            discards=self.params.discards,
            old_bytes=self._measure_old_data(run.session, observed),
        )
        if retire_is_pending:
            # The older copy may come from a node that was recovering, which `no-lock` would mistake for another run.
            return [one for one in findings if one.rule != "no-lock"]
        return findings

    def _rules_to_discard(self, _run: Run, observed: Observation) -> list[Finding]:
        return [quorum_without_target(observed, self._target), *check_intact_copy(observed, [self._target])]

    def _retire(self, run: Run) -> str:
        node = self._target

        def is_empty(observed: Observation) -> bool:
            status = observed.status(node)
            return status is not None and observed.is_new_incarnation(status) and not must_retire(observed, status)

        def retire(observed: Observation) -> None:
            status = observed.status(node)
            if status is not None and must_retire(observed, status):
                run.guard()
                self._request_retirement(run, status.incarnation)

        self._check_source(run)
        reach(run, is_empty, retire, f"the data directory of node {node} is not empty", told_by=(node,))
        if self.state.drained:
            set_campaigns(run, node, campaigns=False)
        return f"node {node} runs with an empty data directory"

    def _request_retirement(self, run: Run, incarnation: str) -> None:
        """Ask the node to move the directory of this incarnation aside."""
        reply = run.session.engine.retire(self._target, cluster=self.state.cluster, incarnation=incarnation)
        run.note(printable(reply.detail))

    def _preflight(self, run: Run) -> str:
        """Record the node's new incarnation, which alone will be admitted, and check the source of its data."""
        self.state.incarnation = retry_on_leader_change(run, lambda: run.client.status(self._target)).incarnation
        source_verdict = self._check_source(run)
        return f"{source_verdict}, and the new incarnation is {self.state.incarnation[:8]}"

    # -- the permission ----------------------------------------------------------------------------

    def _allow(self, run: Run) -> str:
        def attempt() -> str:
            observed = run.client.observe()
            if self._is_admitted(observed):
                return f"the leader has already admitted node {self._target}"
            self._check_source(run)
            self._check_incarnation(status_if_answering(run.client, self._target))
            if self.params.discards and "allow" not in run.progress.done:
                run.guard()  # the comparison may have found damage
                discard_retired(run, self._target)
            leader = leader_without(observed, self._target)
            grant_permission_through(run, leader, self._target)
            return f"node {leader.node_id}, leader of term {leader.term}, may admit node {self._target} once"

        return retry_on_leader_change(run, attempt)

    def _await_admission(self, run: Run) -> str:
        """Wait until a leader admits the node. A permission ends with its leader's term, so each new leader
        gets a new permission.
        """
        again = run.poll(ADMIT_S, every_s=_POLL_EVERY_S)
        while not self._is_admitted(observed := run.client.observe()):
            replication = observed.replication(self._target)
            if replication is not None and not replication.revert_armed:
                self.state.allowed_again += 1
                run.note(
                    f"the new leader (term {observed.term}) has no permission to admit node {self._target}; granting it"
                )
                self._allow(run)
            if not again():
                self._check_incarnation(status_if_answering(run.client, self._target))
                raise CtlError("not_observed", f"no leader admitted node {self._target} within {human_seconds(ADMIT_S)}")
        return f"node {self._target} is a member with its new incarnation"

    def _is_admitted(self, observed: Observation) -> bool:
        return self.state.incarnation in observed.membership.incarnations.get(self._target, ())

    # -- catch-up ----------------------------------------------------------------------------------

    def _await_replacement(self, run: Run) -> str:
        pause = run.poll(math.inf, every_s=_POLL_EVERY_S)
        watch = Watch(self.params)  # follows the progress, and decides when to give up
        with run.output.progress() as bar:
            while not self._is_replaced(observed := run.client.observe(full_timeout_for=[self._target])):
                self._check_incarnation(status_if_answering(run.client, self._target))
                membership_index = index_of(observed.membership.log_id)
                watch.note(observed, self._target, membership_index)  # a new configuration counts as progress too
                show_catch_up(bar, observed, self._target)
                if why := watch.why_give_up():
                    message = f"node {self._target} does not vote yet: {why} ({progress_text(observed, self._target)})"
                    raise CtlError("needs_attention", message)
                pause()
            bar.finish()
        return self._record_catch_up(observed, watch)

    def _record_catch_up(self, observed: Observation, watch: Watch) -> str:
        """Keep the figures of the finished catch-up for the receipt, and return the step's summary."""
        status = observed.status(self._target)
        applied = index_of(status.applied) if status is not None else 0
        seconds = round(watch.waited_s, 3)
        self.state.catch_up = CatchUp(
            seconds=seconds,
            matching=applied,
            lag=observed.lag(self._target) or 0,
            snapshot_bytes=watch.snapshot_bytes,
            rearmed=0,
        )
        role = "votes again" if observed.role(self._target) == Role.VOTER else "has caught up, and was demoted meanwhile"
        return f"node {self._target} {role}, after {human_seconds(seconds)}"

    def _is_replaced(self, observed: Observation) -> bool:
        """Return whether the replacement is complete.

        The committed configuration must name only the new incarnation. The node must follow the leader, and
        must know that it was admitted.
        """
        incarnations = observed.membership.incarnations.get(self._target, ())
        is_only = list(incarnations) == [self.state.incarnation]
        status = observed.status(self._target)
        knows_it = status is None or all(alarm.code != "not_admitted" for alarm in status.alarms)
        return is_only and is_settled(observed) and observed.has_caught_up(self._target, LAG_SMALL) and knows_it

    def why_no_undo(self, run: Run) -> str | None:
        if self.state.incarnation == _NOT_RECORDED:
            return None  # no permission has been granted yet
        observed = run.client.observe()
        if self._is_admitted(observed) and not why_gone(self._target, observed, incarnation=self.state.incarnation):
            return f"node {self._target} is already admitted, and any leader will finish the change"
        return None

    # -- the receipt -------------------------------------------------------------------------------

    def receipt(self, run: Run) -> Facts:
        # `old_lives` is the name under which `old_incarnations` is stored. The receipt has both names.
        kept = ("incarnation", "old_lives", "driver", "source_check", "allowed_again", "catch_up", "proof", "evidence")
        facts = facts_of(run.state)
        return {name: facts[name] for name in kept} | {"old_incarnations": self.state.old_incarnations, "blank": True}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[Part]:
        old = ", ".join(incarnation[:8] for incarnation in data["old_lives"])
        return [*proof_lines(data), Detail(f"  incarnation: {data['incarnation'][:8]} replaces {old}")]
