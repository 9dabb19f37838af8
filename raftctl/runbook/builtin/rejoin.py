"""rejoin-node: wipes a voter, keeps its vote, and rebuilds it from the other nodes.

The steps are:

1. Compare the leader with another voter. Meanwhile the node copies the leader's data (`runbook/steps/early_copy.py`).
2. Stop the node.
3. Make the leader append a barrier that enough other voters hold. The barrier is written after the stop, so
   everything that the node acknowledged is at or below it.
4. Permit the node to rejoin with less data.
5. Check that the leader and the term are unchanged, and wipe the node.
6. Start the node, and wait until it has caught up.
7. Prove that its data equals the leader's.

What a rollback does depends on how far the run has come:

- Before the wipe, the permission is revoked and the node is started.
- After the wipe, and until the node holds entries beyond the barrier, the node is stopped, gets its old data back,
  and is started. What the node acknowledged in between is at or below the barrier, which enough other voters hold,
  and the leader ignores those acknowledgements. If the node has run in between, its log may become shorter a second
  time. So the permission is granted again before the start, and is revoked once the leader replicates to the node.
- Later, the run can only be finished.

`runbook/steps/wipe.py` explains how the wipe continues after a crash. Every other step checks first, or is safe to
repeat. A node that was started again before the wipe is stopped again, under all rules of the plan, and gets a new
barrier.

Source: docs/rejoin.md; spec/RejoinKept.tla.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.advice import Advice, Command, Hint
from raftctl.checks.findings import Finding, LockHolder, Verdict, enforce
from raftctl.checks.limits import tolerates
from raftctl.checks.member_rules import check_intact_copy, tolerance_left
from raftctl.checks.rejoin_rules import comparable, quorum_stays, rejoin_rules, wipe_rules
from raftctl.checks.space_rules import enough_space
from raftctl.cluster.models import BarrierReply, LogId, NodeStatus, RetiredList, index_of
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, ignoring
from raftctl.output.prompt import Tier
from raftctl.output.render import Part
from raftctl.runbook.builtin.drain import set_campaigns
from raftctl.runbook.drivers.interface import Driver, WipeOrder, is_up, status_if_answering
from raftctl.runbook.drivers.selection import check_driver, driver_of, how_by, undoes_wipes, with_driver
from raftctl.runbook.framework import Detail, Plan, Run, Runbook, Step
from raftctl.runbook.state import Facts, facts_of
from raftctl.runbook.steps import wipe
from raftctl.runbook.steps.catch_up import watch_catch_up
from raftctl.runbook.steps.digest_proof import no_proof, prove_equal
from raftctl.runbook.steps.early_copy import EarlyCopy, NoCopy, has_space_for_copy
from raftctl.runbook.steps.goal import leader_wait_s, retry_on_leader_change
from raftctl.runbook.steps.leadership import (
    barrier_without,
    clean_up,
    disarm,
    grant_permission,
    grant_permission_through,
    hand_over,
    leader_without,
)
from raftctl.runbook.steps.node_outage import preflight, why_gone
from raftctl.runbook.steps.source_check import SOURCE_AGREES, check_source, expects_early_copy
from raftctl.session import Session
from raftctl.text import human_bytes, human_seconds, node_list

FOLLOW_S: Final = 30.0
"""The time limit for the leader to resume replication to a restarted node."""


class RejoinParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a rejoin.

    Attributes:
        blank: Whether the data directory is lost.
        discards: Whether the node's old data is deleted before the new data arrives.
        timeout_s: The time limit for the catch-up, and for a person to follow the manual driver.
        has_timeout: Whether the operator chose `timeout_s`.
    """

    node: int
    driver: str
    timeout_s: float
    has_timeout: bool = True
    blank: bool = False
    discards: bool = False


class RejoinState(wipe.WipeState, kw_only=True):
    """What a rejoin remembers.

    The base classes have the node's `incarnation` at the time of the plan, and whether it was `drained` at its stop.
    They also have two facts that guide a rollback. While `wipe_order` is None, the node has its old data. Once
    `ran_wiped` is true, the node may have run without that data.

    Attributes:
        reason: The operator's `--reason`, which is stored with the old data.
        transfers: Whether the node led when the plan was made.
        ran: Whether the node's engine was found running, by the plan or before a stop.
        discarded: Whether the run has begun to delete the old data.
        stops_writes: Whether the plan says that writes stop while the node is away.
        leader: The node that wrote the barrier and granted the permission.
        term: The term in which it did both.
        barrier: The barrier, and the voters that hold it.
    """

    reason: str = ""
    transfers: bool = False
    ran: bool = True
    discarded: bool = False
    stops_writes: bool = False
    leader: int | None = None
    term: int | None = None
    barrier: BarrierReply | None = None


class Rebuild(Runbook):
    """What the two procedures of `rejoin-node` share.

    `Rejoin` is for a node that has its vote. `RejoinBlank` (rejoin_blank.py) is for a node that has lost it, and
    `rejoin_choice.py` chooses between them.

    Args:
        is_asked: Whether the operator typed `--blank`. `params.blank` is also true if raftctl chose that procedure.
    """

    name = "rejoin-node"
    rebuilds = True
    state: wipe.RebuildState
    doubt = ""
    """Why an earlier run's rebuild of the node cannot be trusted, or an empty string. `rejoin_choice.py` sets it."""

    def __init__(self, params: RejoinParams, *, is_asked: bool = False) -> None:
        self.params: RejoinParams = params
        self._is_asked = is_asked
        self.node = params.node
        self._target = params.node
        """The same as `node`, which other runbooks may leave at None."""
        command = Command("rejoin-node", params.node, blank=is_asked, discard_old_data=params.discards)
        self.command = with_driver(command, [params.driver])

    @property
    def goals(self) -> Collection[str]:
        """Either procedure replaces an unfinished run of the other, as when a node loses its disk during a wipe."""
        return [self._goal_of(msgspec.structs.replace(self.params, blank=blank)) for blank in (False, True)]

    def still_holds(self, observed: Observation) -> bool:
        """Return whether the node is up and undamaged, and there is no `doubt`, so that an earlier rebuild counts."""
        return not self.doubt and super().still_holds(observed)

    def _driver(self, run: Run) -> Driver:
        params = self.params
        return driver_of(run, params.node, params.driver, params.timeout_s, wipes=not params.blank)

    def _try_tools(self, run: Run) -> None:
        self._driver(run).check()

    def _check_incarnation(self, status: NodeStatus | None) -> None:
        """Refuse a node whose directory was replaced since the plan was made."""
        planned = self.state.incarnation
        if status is not None and status.incarnation != planned:
            message = f"node {self._target} now has incarnation {status.incarnation[:8]}, but the plan is for {planned[:8]}"
            rule = "blank-target" if self.params.blank else "identity"
            raise CtlError("refused", message, rule_ids=[rule], hint="run the command again to make a new plan")

    def _check_source(self, run: Run) -> str:
        return check_source(run, self._target)

    def _measure_old_data(self, session: Session, observed: Observation) -> int | None:
        """Return what `--discard-old-data` would free, or None if the node has space without that, or cannot tell."""
        node = self._target
        if observed.status(node) is None or enough_space(observed, node).verdict is Verdict.OK:
            return None
        return wipe.measure_discardable_bytes(session, node)

    @property
    def _discarding(self) -> list[str]:
        """The line of the plan for `--discard-old-data`."""
        return [f"delete all old data of node {self._target}, which cannot be undone"] if self.params.discards else []

    def _draining(self, observed: Observation) -> list[str]:
        """Return the line of the plan for a drained node that the run restarts."""
        return [f"drain node {self._target} again as soon as it has started"] if self._target in observed.drained else []

    def _prove(self, run: Run) -> str:
        self.state.proof = prove_equal(run, self._target)
        return str(self.state.proof)

    def lacks_proof(self) -> bool:
        return self.state.proof is None or not self.state.proof.equal

    def _last_steps(self) -> list[Step]:
        """Return the proof and the clean-up. A run that is resumed after its proof repeats the proof."""

        def prove_again(run: Run) -> None:
            if run.is_resumed:
                self._prove(run)

        return [
            Step(name="prove", title="Compare the data with the leader", do=self._prove),
            msgspec.structs.replace(clean_up(self._target), verify=prove_again),
        ]


class Rejoin(Rebuild):
    """The procedure for a node that has its vote."""

    state: RejoinState

    def __init__(self, params: RejoinParams) -> None:
        super().__init__(params)
        self.rolled_back = f"node {params.node} has its old data"

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:
        """Return the progress of an earlier run, or None to start anew."""
        if self._is_faulty_again(observed, progress):
            return None  # the earlier wipe has not helped, so the node needs another one
        reason_if_gone = why_gone(self._target, observed, incarnation=progress.facts.get("incarnation", ""))
        if reason_if_gone and not progress.undoing:
            return None  # the node for which that run was planned cannot be rebuilt any more
        if "stop" not in progress.begun:
            return None  # that run has not touched the node's engine or data
        return with_own_driver(session, self.params, progress)

    def _is_faulty_again(self, observed: Observation, progress: RunProgress) -> bool:
        """Return whether an earlier run has wiped the node, the node has come back, and there is a `doubt` about it."""
        if observed.is_revert_permitted(self._target):
            return False  # the permission is unused, so the node has not come back empty yet
        has_wiped = bool(progress.facts.get("wipe_order"))
        return has_wiped and bool(self.doubt)

    def why_needless(self, run: Run, observed: Observation) -> str:
        """Return a sentence if another run has rebuilt the node. Retired data that is newer than this run shows that."""
        node = self._target
        state = self.state
        if state.wipe_order or run.progress.undoing:
            return ""  # this run has work of its own to finish
        if state.retired_before is None:
            return ""  # new retired data cannot be told from old
        if not self.still_holds(observed):
            return ""  # the node needs a rebuild, whatever another run has done
        listing = run.session.engine.retired([node])[node]
        is_rebuilt = isinstance(listing, RetiredList) and wipe.retired_since(state, listing)
        return f"node {node} has been rebuilt" if is_rebuilt else ""

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:
        """Return the rules of the plan that a continued run is excused from, because its own steps may break them.

        The new data may already fill the space that the plan has asked for. A node whose process was stopped cannot
        show its identity.
        """
        if "stop" not in progress.begun:
            return ()
        return {"identity", "space"} if observed.status(self._target) is None else {"space"}

    # -- the plan ----------------------------------------------------------------------------------

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        node = self._target
        findings = self._rules(session, observed, lock_holder)
        # If the node leads, the rule `not-leader` does not fail, but asks for a step that transfers leadership.
        transfers = any(item.verdict is Verdict.STEP for item in findings)
        tolerance = tolerance_left(observed, node)
        status = observed.status(node)
        notes: list[Hint] = []
        identity = findings[0]  # `rejoin_rules` returns this rule first
        if identity.verdict is Verdict.OK:  # the note describes the node's data, so it must be the right node
            notes.append(self._procedure_note(observed))
        notes.append(rollback_note(self._point_of_no_return(session)))
        return Plan(
            what=f"rejoin node {node} of cluster {observed.cluster}",
            findings=[*findings, SOURCE_AGREES, *comparable(observed, node)],
            tier=Tier.SEVERE,
            steps=self._sentences(observed, tolerance, transfers=transfers),
            notes=notes,
            state=RejoinState(
                cluster=observed.cluster,
                driver=self.params.driver,
                incarnation=status.incarnation if status is not None else "",
                reason=session.flags.reason or "",
                transfers=transfers,
                ran=status is None or not status.stopped,
                stops_writes=tolerance < 0,
                retired_before=_retired_before(session, status),
            ),
        )

    def _sentences(self, observed: Observation, tolerance: int, *, transfers: bool) -> list[str]:
        """Return the steps as the plan lists them. `tolerance` is how many more voters may fail while the node is away."""
        node = self._target
        transfer = [f"transfer leadership from node {node} to another voter"] if transfers else []
        meanwhile = "writes stop" if tolerance < 0 else f"the cluster {tolerates(tolerance)}"
        return [
            *transfer,
            *self._copying(observed),
            f"stop node {node} {how_by(self.params.driver)}; meanwhile, {meanwhile}",
            f"check that the other voters have every write, and let node {node} return empty",
            f"move the data of node {node} aside; it keeps only its identity and last vote",
            *self._discarding,
            "start it, let it catch up, and compare its data with the leader's",
            *self._draining(observed),
        ]

    @property
    def _may_copy_early(self) -> bool:
        """Whether an early copy can help. It needs space beside the old data, and expires sooner than a person acts."""
        return not self.params.discards and self.params.driver != "manual"

    def _copying(self, observed: Observation) -> list[str]:
        """Return the line of the plan for an early copy."""
        node = self._target
        is_expected = self._may_copy_early and expects_early_copy(observed, node) and has_space_for_copy(observed, node)
        return [f"copy the leader's data to node {node}, which keeps running meanwhile"] if is_expected else []

    def _procedure_note(self, observed: Observation) -> str:
        status = observed.status(self._target)
        role = "learner" if self._target in observed.membership.learners else "voter"
        data = "its data directory"
        if status is not None and (status.is_damaged or status.cannot_start):
            data = f"{status.data_fault} data"
        note = f"node {self._target} has {data}, and stays a {role} while it is rebuilt"
        if self.doubt:
            note += f"; the earlier run does not count, because {self.doubt}"
        return note

    def _point_of_no_return(self, session: Session) -> str:
        if not undoes_wipes(session, self._target, self.params.driver):
            return "the wipe begins"
        if self.params.discards:
            return "the old data is deleted"
        return "the restarted node has received new data"

    def steps(self) -> Sequence[Step]:
        node = self._target
        driver = self.params.driver
        state = self.state
        rules_to_discard = self._rules_to_discard if self.params.discards else None
        transfer = Step(
            name="transfer",
            title=f"Transfer leadership from node {node} to another voter",
            do=lambda run: hand_over(run, node).summary,
        )
        checks = preflight(lambda run, observed: self._rules(run.session, observed), self._compare_and_copy)
        return [
            *([transfer] if state.transfers else []),
            msgspec.structs.replace(checks, title="Compare the voters' data, and copy it ahead if that saves time"),
            Step(
                name="stop",
                title=f"Stop node {node} {how_by(driver)}",
                driver=driver,
                stops=True,
                try_tools=self._try_tools,
                precheck=self._before_stop,
                rules=self._rules_to_stop,
                do=self._stop,
                verify=self._check_stopped,
                undo=self._start_again,
                why_gone=self._why_gone,
            ),
            Step(
                name="protect",
                title=f"Check that the other voters have every write, and let node {node} return",
                rules=self._rules_to_stop,
                do=self._protect,
                undo=self._undo_protect,
            ),
            Step(
                name="wipe",
                title=f"Move the data of node {node} aside",
                driver=driver,
                precheck=self._check_source,
                rules=self._rules_to_wipe,
                do=lambda run: wipe.wipe(run, state, node, self._driver(run), lambda: self._prepare_wipe_order(run)),
                verify=lambda run: wipe.check_wipe_while_stopped(run, state, node),
                undo=self._undo_wipe,
                undo_rules=self._rules_to_undo,
                why_gone=self._why_gone,
            ),
            Step(
                name="start",
                title=f"Start node {node}",
                driver=driver,
                rules=rules_to_discard,
                do=self._start,
                verify=self._check_started,
                undo=self._undo_start,
                undo_rules=self._rules_to_undo,
                why_gone=self._why_gone,
            ),
            Step(name="catch-up", title=f"Wait until node {node} has caught up", rules=rules_to_discard, do=self._catch_up),
            *self._last_steps(),
        ]

    def has_stopped_writes(self, run: Run) -> bool:
        return self.state.stops_writes and "stop" in run.progress.done and "start" not in run.progress.done

    def attention_hint(self, run: Run, *, way_back: bool) -> Advice:
        if run.progress.undoing:
            return super().attention_hint(run, way_back=way_back)
        return Advice(
            f"node {self._target} catches up by itself while it is running",
            run.how_to_continue(way_back=way_back, when="once it answers"),
            "to see what was done",
            Command("runs show", run.run_id),
        )

    def _why_gone(self, observed: Observation) -> str:
        return why_gone(self._target, observed, incarnation=self.state.incarnation)

    # -- the rules of the steps --------------------------------------------------------------------

    def _rules(self, session: Session, observed: Observation, lock_holder: LockHolder | None = None) -> list[Finding]:
        old_bytes = self._measure_old_data(session, observed)
        return rejoin_rules(observed, self._target, lock_holder, discards=self.params.discards, old_bytes=old_bytes)

    def _rules_to_stop(self, run: Run, observed: Observation) -> list[Finding]:
        """Return the rules for the stop. A running node is stopped only if a new run could stop it now."""
        node = self._target
        rules = self._rules(run.session, observed) if observed.runs(node) else []
        stays = quorum_stays(observed, node, planned=self.state.stops_writes)
        return [stays, *(one for one in rules if one.rule != "no-lock")]  # the lock and the permission belong to this run

    def _rules_to_wipe(self, run: Run, observed: Observation) -> list[Finding]:
        node = self._target
        if self._is_wiped(run, observed.status(node)):
            return []
        if observed.runs(node):  # the node was started again, so the step has to stop it first
            return self._rules_to_stop(run, observed)
        return wipe_rules(observed, node)

    def _rules_to_discard(self, _run: Run, observed: Observation) -> list[Finding]:
        """Return the rules for deleting the old data. Once that has begun, only damage is a reason not to finish the run."""
        node = self._target
        return check_intact_copy(observed, [node]) if self.state.discarded else wipe_rules(observed, node)

    def _is_wiped(self, run: Run, status: NodeStatus | None) -> bool:
        """Return whether the node shows this run's wipe: it recovers up to the barrier, or runs with new retired data."""
        order = self.state.wipe_order
        if status is None or order is None:
            return False
        if wipe.recovers(status, order):
            return True
        return not status.stopped and wipe.look_for_wipe(run, self.state, self._target)

    def _rules_to_undo(self, _run: Run, observed: Observation) -> list[Finding]:
        """Return the rules for an undo. An undo stops the node only if the node may have been wiped."""
        if self.state.wipe_order is None:
            return []
        return [quorum_stays(observed, self._target, planned=self.state.stops_writes)]

    # -- before the wipe ---------------------------------------------------------------------------

    def _compare_and_copy(self, run: Run) -> str:
        """Check the source, and let the node copy its data meanwhile."""
        summary = self._check_source_with_copy(run) if self._may_copy_early else self._check_source(run)
        self._check_reachable(run)
        return summary

    def _check_source_with_copy(self, run: Run) -> str:
        """Repeat a spoiled copy once. Without a usable copy, the leader sends its data after the wipe."""
        node = self._target
        copy = EarlyCopy(run, node, self.params)
        with copy.discarded_on_failure():
            compared = check_source(run, node, copy)
            copied = copy.finish()
            if isinstance(copied, NoCopy) and copied.is_spoiled:
                run.note(f"{copied.why}; trying the copy once more")
                self._prepare_second_copy(run)
                compared = check_source(run, node, copy)
                copied = copy.finish() or NoCopy(f"{copied.why}, and no second copy is possible")
        if isinstance(copied, NoCopy):
            run.note(f"node {node} gets the data after its wipe, because copying it first failed: {copied.why}")
            return compared
        return f"{compared}; {copied}" if copied else compared

    def _prepare_second_copy(self, run: Run) -> None:
        """Check that the node could still be stopped, and move leadership away from it if it was elected."""
        enforce(run.judge(self._rules_to_stop), f"stop node {self._target}")
        hand_over(run, self._target)
        run.sources = ()  # a copy needs a comparison of its own

    def _check_reachable(self, run: Run) -> None:
        """End the run if the driver has lost the node's machine, because a failed stop could not be rolled back."""
        node = self._target
        again = run.poll(leader_wait_s(run), every_s=0.5)
        while status_if_answering(run.client, node) is None:
            if self.params.driver != "http":  # the other drivers need no running process
                with ignoring("command_failed"):
                    self._driver(run).check()
                    return
            if not again():
                message = f"node {node} no longer answers, so it was not stopped"
                raise CtlError("refused", message, rule_ids=["identity"], hint=Advice("once it answers", self.command))

    def _before_stop(self, run: Run) -> None:
        self._check_incarnation(status_if_answering(run.client, self._target))
        if run.is_resumed and not run.has_begun("stop"):  # the new comparison spoils the copy of the earlier process
            self._compare_and_copy(run)
        else:
            self._check_source(run)

    def _stop(self, run: Run) -> str:
        """Stop the node, and record which run of its engine ends here. The wipe applies only to that run."""
        status = status_if_answering(run.client, self._target)
        self._check_incarnation(status)
        if status is not None:
            if status.leads and not status.stopped:  # the node was elected after the plan was made
                hand_over(run, self._target)
            self._record_before_stop(run, status)
        self._driver(run).stop()
        return f"the engine of node {self._target} is stopped"

    def _record_before_stop(self, run: Run, status: NodeStatus) -> None:
        """Save how the node was found. A repeated stop does not forget that it once ran, or was drained."""
        self.state.engine_run = status.engine_run
        if not status.stopped:
            self.state.ran = True
        if not status.runtime_config.enable_elect:
            self.state.drained = True
        run.save()

    def _check_stopped(self, run: Run) -> None:
        if is_up(run.client, self._target):
            raise CtlError("not_observed", f"the engine of node {self._target} is running, although it was stopped")

    def _protect(self, run: Run) -> str:
        """Write the barrier and grant the permission.

        Both must come from one leader in one term, so both are repeated if the leader changes.
        """

        def attempt() -> str:
            observed = run.client.observe()
            if self._has_run_since_stop(observed.status(self._target)):
                run.note(f"node {self._target} was started meanwhile; stopping it again")
                self._stop(run)
            leader = leader_without(observed, self._target)
            barrier = barrier_without(run, observed, leader, self._target)
            grant_permission_through(run, leader, self._target)
            self.state.leader = leader.node_id
            self.state.term = leader.term
            self.state.barrier = barrier
            return f"{node_list(barrier.acked_by, 'has', 'have')} every write up to the barrier, {barrier.log_id}"

        return retry_on_leader_change(run, attempt)

    def _has_run_since_stop(self, status: NodeStatus | None) -> bool:
        return status is not None and (not status.stopped or status.engine_run != self.state.engine_run)

    # -- the wipe ----------------------------------------------------------------------------------

    def _prepare_wipe_order(self, run: Run) -> WipeOrder:
        """Return the instruction to wipe, once the barrier and the permission are known to be valid."""
        self._renew_protection(run)
        reason = self.state.reason or f"wiped by rejoin-node in run {run.run_id}"
        return WipeOrder(recover_until=self._barrier, engine_run=self.state.engine_run, reason=reason)

    @property
    def _barrier(self) -> LogId:
        assert self.state.barrier is not None, "the barrier exists before the wipe"
        return self.state.barrier.log_id

    def _renew_protection(self, run: Run) -> None:
        """Check the barrier and the permission, and repeat the step `protect` for as long as that check fails."""
        again = run.poll(leader_wait_s(run), every_s=0.2)
        while why := self._why_unprotected(run):
            run.note(f"{why}; repeating the previous step")
            if not again():
                raise CtlError(
                    "refused", f"{why} each time the step was repeated, so nothing was wiped", rule_ids=["one-leader"]
                )
            self._check_source(run)
            self._protect(run)
            run.save()

    def _why_unprotected(self, run: Run) -> str:
        """Return why the barrier or the permission no longer makes a wipe safe, or an empty string."""
        observed = run.client.observe()
        leader = observed.leader
        status = observed.status(self._target)
        self._check_incarnation(status)
        if self._has_run_since_stop(status):
            return f"node {self._target} was started"
        if leader is None or leader.node_id != self.state.leader or leader.term != self.state.term:
            return "the leader changed"
        if not observed.is_revert_permitted(self._target):
            return "the permission to come back empty has expired"
        return ""

    # -- after the wipe ----------------------------------------------------------------------------

    def _start(self, run: Run) -> str:
        self.state.ran_wiped = True  # saved before the start, because an undo cannot tell later whether the node ran
        run.save()
        self._discard_old_data(run)
        self._start_node(run)
        return f"the node starts no election and serves no read until it has {self._barrier}"

    def _start_node(self, run: Run) -> None:
        """Start the node, and drain it again if it was drained, because a start ends a drain."""
        self._driver(run).start()
        if self.state.drained:
            set_campaigns(run, self._target, campaigns=False)

    def _discard_old_data(self, run: Run) -> None:
        """Delete the old data if `--discard-old-data` was given.

        Only a running process can do that. The driver `http` leaves the process running, so the call in the step `start`
        deletes the data. The other drivers have stopped the process, so the call in the step `catch-up` does.
        """
        node = self._target
        state = self.state
        if not self.params.discards:
            return
        if status_if_answering(run.client, node) is not None:
            wipe.check_wipe_after_start(run, state, node)
            state.forbid_undo(f"the old data of node {node} is deleted")
            state.discarded = True
            run.save()
            wipe.discard_retired(run, node)

    def _check_started(self, run: Run) -> None:
        if run.client.status(self._target).stopped:
            raise CtlError("not_observed", f"the engine of node {self._target} is stopped, although it was started")
        wipe.check_wipe_after_start(run, self.state, self._target)

    def _catch_up(self, run: Run) -> str:
        state = self.state
        self._discard_old_data(run)
        state.catch_up = watch_catch_up(run, self._target, state.incarnation, self._barrier, self.params)
        state.forbid_undo(f"node {self._target} has already received new data (beyond {self._barrier})")
        return f"caught up to entry {state.catch_up.matching} in {human_seconds(state.catch_up.seconds)}"

    def _prove(self, run: Run) -> str:
        # The step `start` makes this check, but a run that an earlier version of raftctl began may have passed without it.
        wipe.check_wipe_after_start(run, self.state, self._target)
        return super()._prove(run)

    # -- the rollback, in the order in which it runs -------------------------------------------------

    def why_no_undo(self, run: Run) -> str | None:
        """Return why the run cannot be undone. After the wipe, an undo is possible until the node holds
        entries beyond the barrier.
        """
        return wipe.why_undo_is_impossible(run, self.state, self._target) if run.has_begun("wipe") else None

    def _undo_start(self, run: Run) -> None:
        """Undo the step `start`. A node that has turned out not to be wiped keeps running."""
        if self.state.wipe_order is not None:
            self._driver(run).stop()

    def _undo_wipe(self, run: Run) -> None:
        """Give the node its old data back.

        If the reply to the wipe was lost, `take_back` may repeat the order to learn where the old data is. That could
        wipe a node which the first order never reached, so `may_wipe` tells it whether a wipe is safe now.
        """
        may_wipe = not any(one.verdict.refuses for one in wipe_rules(run.client.observe(), self._target))
        wipe.take_back(run, self.state, self._target, self._driver(run), may_wipe=may_wipe)

    def _undo_protect(self, run: Run) -> None:
        """Revoke the permission, or grant it again if the node needs it to come back with its old log."""
        node = self._target
        if not self.state.ran_wiped:
            disarm(run, node)
            return
        observed = run.client.observe()
        if self._why_gone(observed):
            disarm(run, node)
            return

        # The old log lacks what the node acknowledged after the wipe, so the leader must accept a shorter log again.
        others_lack_quorum = self.state.stops_writes or tolerance_left(observed, node) < 0
        if others_lack_quorum:
            # Only a leader can grant the permission, and none can be elected without the node's vote. The node
            # cannot become the leader itself, because its old log lacks the barrier. `_start_again` repeats this
            # start, which is harmless.
            self._start_node(run)
        grant_permission(run, node)

    def _start_again(self, run: Run) -> None:
        """Undo the step `stop`. If the run found the engine stopped, it is enough that the process answers.

        A node that may have run without its old data (`ran_wiped`) needs the permission to come back with that data.
        """
        was_found_running = self.state.ran
        if self.state.ran_wiped:
            self._start_under_permission(run)
        elif was_found_running:
            self._start_node(run)
        elif status_if_answering(run.client, self._target) is None:
            self._try_to_start(run)

    def _start_under_permission(self, run: Run) -> None:
        """Start the node, let the leader accept its old log, and revoke the permission that `_undo_protect` has granted."""
        was_found_running = self.state.ran
        if was_found_running:
            self._start_node(run)
            self._await_replication(run)
        elif self._try_to_start(run):
            self._await_replication(run)
        disarm(run, self._target)

    def _try_to_start(self, run: Run) -> bool:
        """Start a node that was found stopped, and return whether its engine runs. Damaged data is not an error here."""
        return wipe.start_for_undo(run, self._target, lambda: self._start_node(run))

    def _await_replication(self, run: Run) -> None:
        """Wait until the leader replicates to the node again.

        The undo has put the old log back, so replication must resume before the permission is revoked.
        """

        def follows() -> bool:
            observed = run.client.observe()
            replication = observed.replication(self._target)
            leads_or_receives_entries = observed.has_caught_up(self._target, lag_max=math.inf)
            if not leads_or_receives_entries:
                return False
            if replication is None:  # the node itself leads
                return True
            return index_of(replication.matching) > 0  # the leader has found where the old log matches its own

        run.wait(follows, FOLLOW_S, f"node {self._target} runs with its old data, but no leader replicates to it")

    def secure(self, run: Run) -> None:
        """Start a node that may be wiped, so that it catches up although the run ends here without a rollback."""
        if self.state.wipe_order is not None:
            self._start_node(run)

    # -- the receipt -------------------------------------------------------------------------------

    def receipt(self, run: Run) -> Facts:
        kept = (
            "incarnation",
            "driver",
            "source_check",
            "barrier",
            "retired_to",
            "discarded",
            "catch_up",
            "proof",
            "evidence",
        )
        return {name: facts_of(run.state)[name] for name in kept}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[Part]:
        return [*proof_lines(data), *_barrier_lines(data)]


def rollback_note(until: str) -> Advice:
    """Return the note of a plan that says up to which moment the run can be rolled back."""
    return Advice(f"a failure or Ctrl-C rolls everything back until {until}", "after that, the run can only be resumed")


def _retired_before(session: Session, status: NodeStatus | None) -> list[str] | None:
    """Return the names of the retired data that the node had before this run, or None if that is not known."""
    if status is None:
        return None
    listing = session.engine.retired([status.node_id])[status.node_id]
    if not isinstance(listing, RetiredList):
        return None
    names = [one.name for one in listing.items]
    is_empty_since_wipe = status.recovering is not None and status.last_log is None
    if is_empty_since_wipe:
        # This run continues the node's last wipe, so that wipe's data does not count as earlier data.
        return names[:-1]
    return names


def with_own_driver(session: Session, params: RejoinParams, progress: RunProgress) -> RunProgress:
    """Return the progress of an earlier run, with the driver of `params`.

    The driver is checked here, because the continued run may skip the step that checks the driver.

    Raises:
        CtlError: `config` if the settings of the driver are missing or wrong.
    """
    check_driver(session, params.node, params.driver, wipes=not params.blank)
    return msgspec.structs.replace(progress, facts=progress.facts | {"driver": params.driver})


def proof_lines(data: Mapping[str, Any]) -> list[Part]:
    """Return the proof as text, for both kinds of rejoin."""
    proof = data["proof"]
    catch_up = data["catch_up"]
    if not proof.get("equal", True):
        return [f"Node {data['node']} of cluster {data['cluster']} has rejoined.", no_proof(proof)]
    snapshot = f", snapshot of {human_bytes(catch_up['snapshot_bytes'])}" if catch_up["snapshot_bytes"] else ""
    compared_id = proof.get("compared_with") or proof["leader"]
    if compared_id == proof["leader"]:
        whose = "the leader's"
        compared = f"leader {compared_id}"
    else:
        whose = f"node {compared_id}'s"
        compared = f"node {compared_id}"
    node = data["node"]
    return [
        f"Node {node} of cluster {data['cluster']} has rejoined, and its data equals {whose}.",
        Detail(f"  proof:     the same {proof['algorithm']} at entry {proof['index']} on node {node} and on {compared}"),
        Detail(f"             {proof['digest']}"),
        *_evidence_lines(data),
        Detail(f"  catch-up:  to entry {catch_up['matching']} in {human_seconds(catch_up['seconds'])}{snapshot}"),
    ]


def _evidence_lines(data: Mapping[str, Any]) -> list[str]:
    if data.get("evidence") != "file_hash":
        return []
    return [Detail(f"             node {data['node']} has read its whole file, and found the hash of the leader's file")]


def _barrier_lines(data: Mapping[str, Any]) -> list[Part]:
    barrier = msgspec.convert(data["barrier"], BarrierReply)
    held = Detail(f"  barrier:   {barrier.log_id}, held by {node_list(barrier.acked_by)}")
    if data.get("discarded"):
        return [held, "  old data:  deleted"]
    where = data["retired_to"] or "in its data directory, under an unknown name"
    removal = Advice("To delete the old data", Command("retired remove", node=data["node"]))
    return [held, f"  old data:  {where}", removal]
