"""rejoin-node: wipes a voter, keeps its vote, and rebuilds it from the other nodes.

The steps: stop the node; make the leader append a barrier that enough other voters hold; permit the
node to rejoin with less data; check that leader and term are unchanged; wipe; start; wait until the
node has caught up; prove that its data equals the leader's. The barrier is written after the stop,
so everything that the node acknowledged is at or below it.

Undo: before the wipe, the permission is revoked and the node started. After it, and until the node
holds entries beyond the barrier, the node is stopped, gets its old data back, and is started. What
it acknowledged in between is at or below the barrier, which enough other voters hold, and the
leader ignores it. Later the run can only be finished. After a crash: see `runbook/steps/wipe.py`; every
other step checks first, or is safe to repeat.
Source: docs/rejoin.md; spec/RejoinKept.tla.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Any, Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.checks.findings import LockHolder, Verdict, refusal, with_overrides
from raftctl.checks.member_rules import tolerance_left
from raftctl.checks.rejoin_rules import rejoin_rules
from raftctl.cluster.models import BarrierReply, EngineRun, Expect, LogId, NodeStatus, index_of
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.deadline import poll
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.runbook.drivers.interface import Driver, WipeOrder, status_if_up
from raftctl.runbook.drivers.selection import check_driver, driver_of, undoes_wipes, with_driver
from raftctl.runbook.framework import Facts, Plan, Run, Runbook, Step
from raftctl.runbook.steps import wipe
from raftctl.runbook.steps.catch_up import watch_catch_up
from raftctl.runbook.steps.digest_proof import prove_equal
from raftctl.runbook.steps.goal import leader_wait_s, retry_on_leader_change
from raftctl.runbook.steps.leadership import (
    ARM_TTL_S,
    allow_revert,
    barrier_without,
    disarm,
    hand_over,
    leader_without,
)
from raftctl.runbook.steps.node_outage import why_gone
from raftctl.session import Session
from raftctl.text import human_bytes, human_seconds, node_list

HEARD_S: Final = 3.0
"""Right after a transfer some voters may not know the new leader yet."""
FOLLOW_S: Final = 30.0
"""For the leader to resume replication to a restarted node."""


class RejoinParams(msgspec.Struct, frozen=True, kw_only=True):
    """`blank`: the data directory is lost; `timeout_s`: for the catch-up, and for a person to
    follow the manual driver.
    """

    node: int
    driver: str
    timeout_s: float
    blank: bool = False


class Rejoin(Runbook):
    """The runbook for one node."""

    name = "rejoin-node"

    def __init__(self, params: RejoinParams) -> None:
        self.params: RejoinParams = params
        self.node = self._target = params.node
        self.command = with_driver(f"raftctl rejoin-node {params.node}", [params.driver])

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:  # noqa: ARG002 (the context is sufficient)
        return with_own_driver(session, self.params, progress)

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:
        if "stop" not in progress.begun:
            return ()
        return {"identity", "space"} if observed.status(self._target) is None else {"space"}

    # -- the plan ----------------------------------------------------------------------------------

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        node = self._target
        findings = rejoin_rules(observed, node, lock_holder)
        transfers = any(item.verdict is Verdict.STEP for item in findings)
        left = tolerance_left(observed, node)
        tolerance = f"{left} more may fail" if left > 0 else "no other voter may fail"
        tolerance = "writes stop" if left < 0 else tolerance
        first = [f"transfer leadership from node {node} to another voter"] if transfers else []
        no_return = "the wipe begins"
        if undoes_wipes(session, node, self.params.driver):
            no_return = "the node holds entries beyond the barrier"
        status = observed.status(node)
        return Plan(
            cluster=observed.cluster,
            what=f"rejoin node {node} of cluster {observed.cluster}",
            findings=findings,
            tier=Tier.SEVERE,
            node=node,
            steps=[
                *first,
                f"stop the engine of node {node} ({self.params.driver}); until it is back, {tolerance}",
                f"write a barrier that enough other voters hold, and permit node {node} to rejoin with less data, once",
                f"set aside log, snapshots and state machine of node {node}; keep its vote and incarnation",
                "start it, wait until it has caught up, and compare its data with the leader",
            ],
            notes=[f"until {no_return}, a failure or Ctrl-C undoes everything; afterwards the run can only be finished"],
            facts={
                "cluster": observed.cluster,
                "driver": self.params.driver,
                "incarnation": status.incarnation if status is not None else "",
                "reason": session.flags.reason or "",
                "transfers": transfers,
                "stops_writes": left < 0,
            },
        )

    def steps(self, run: Run) -> Sequence[Step]:
        node, driver = self._target, self.params.driver
        gone = partial(self._why_gone, run)
        first = Step(
            name="transfer",
            title=f"Transfer leadership from node {node} to another voter",
            do=lambda run: hand_over(run, node),
        )
        return [
            *([first] if run.facts["transfers"] else []),
            Step(name="preflight", title="Check all rules again", do=self._preflight),
            Step(
                name="stop",
                title=f"Stop the engine of node {node} ({driver})",
                driver=driver,
                stops=True,
                precheck=lambda run: self._check_identity(run, status_if_up(run.client, node), may_be_silent=True),
                do=self._stop,
                verify=self._is_silent,
                undo=self._start_again,
                why_gone=gone,
            ),
            Step(
                name="protect",
                title=f"Write a barrier, and permit node {node} to rejoin with less data",
                do=self._protect,
                undo=self._revoke_permission,
            ),
            Step(
                name="wipe",
                title=f"Wipe node {node}, keeping its vote",
                driver=driver,
                do=self._wipe,
                verify=lambda run: wipe.check_wiped(run, node),
                undo=lambda run: wipe.take_back(run, node, self._driver(run)),
                why_gone=gone,
            ),
            Step(
                name="start",
                title=f"Start node {node}",
                driver=driver,
                do=self._start,
                verify=self._is_up,
                undo=self._stop_again,
                why_gone=gone,
            ),
            Step(name="catch-up", title=f"Wait until node {node} has caught up", do=self._catch_up),
            Step(
                name="prove",
                title="Compare the data with the leader",
                do=lambda run: prove_equal(run, node),
            ),
            Step(name="disarm", title="Revoke the permission if it was not used", do=self._disarm_if_unused),
        ]

    def has_stopped_writes(self, run: Run) -> bool:
        return bool(run.facts.get("stops_writes")) and "stop" in run.progress.done and "start" not in run.progress.done

    def attention_hint(self, run: Run, *, way_back: bool) -> str:
        if run.progress.undoing:
            return super().attention_hint(run, way_back=way_back)
        return (
            f"node {self._target} recovers by itself while it runs; once it answers, {run.how_to_continue(self, way_back=way_back)}; "
            f"what was done: raftctl runs show {run.run_id}"
        )

    def _why_gone(self, run: Run, observed: Observation) -> str:
        return why_gone(self._target, observed, incarnation=run.facts["incarnation"])

    def _driver(self, run: Run) -> Driver:
        return driver_of(run, self._target, self.params.driver, str(run.facts["cluster"]), self.params.timeout_s, wipes=True)

    # -- before the wipe ---------------------------------------------------------------------------

    def _preflight(self, run: Run) -> Facts:
        """The cluster may have changed since the plan was made."""
        again = poll(HEARD_S)
        while True:
            observed = run.session.observe(full_timeout_for=ALL_NODES)
            findings = with_overrides(rejoin_rules(observed, self._target, None), run.overrides)
            error = refusal(findings, f"rejoin-node {self._target}")
            if error is None or not again():
                break
        if error is not None:
            raise error
        self._check_identity(run, observed.status(self._target))
        self._driver(run)  # fails now if its settings are missing
        return {"summary": "all rules hold"}

    def _check_identity(self, run: Run, status: NodeStatus | None, *, may_be_silent: bool = False) -> None:
        planned = str(run.facts["incarnation"])
        if status is None and may_be_silent:
            return
        incarnation = status.incarnation if status is not None else "unknown"
        if incarnation != planned:
            message = f"node {self._target} now has incarnation {incarnation[:8]}, but the plan was made for {planned[:8]}"
            raise CtlError("refused", message, rule_ids=["identity"], hint="make a new plan: run the command again")

    def _stop(self, run: Run) -> Facts:
        """Record the run of the engine that ends here: the wipe applies to it alone."""
        status = status_if_up(run.client, self._target)
        self._check_identity(run, status, may_be_silent=True)
        if status is not None and status.leads and not status.stopped:  # it was elected since the plan
            hand_over(run, self._target)
        if status is not None:
            run.record(life=status.engine_run)
        self._driver(run).stop()
        return {"summary": f"the engine of node {self._target} is stopped"}

    def _is_silent(self, run: Run) -> None:
        status = status_if_up(run.client, self._target)
        if status is not None and not status.stopped:
            raise CtlError("not_observed", f"the engine of node {self._target} is running, although it was stopped")

    def _start_again(self, run: Run) -> None:
        self._driver(run).start()
        if run.facts.get("ran_wiped"):
            self._until_followed(run)
            disarm(run, self._target)

    def _until_followed(self, run: Run) -> None:
        """The old log replaced the present one, so the leader must resume replication before the
        permission is revoked.
        """
        again = run.poll(FOLLOW_S)
        while True:
            observed = run.client.observe()
            replication = observed.replication(self._target)
            if observed.has_caught_up(self._target, math.inf) and (replication is None or index_of(replication.matching)):
                return
            if not again():
                raise CtlError("not_observed", f"node {self._target} runs with its old data, but no leader replicates to it")

    def _protect(self, run: Run) -> Facts:
        """Barrier and permission must come from one leader in one term; both are repeated if the
        leader changes.
        """

        def attempt() -> Facts:
            observed = run.client.observe()
            status = observed.status(self._target)
            if status is not None and not status.stopped:
                run.note(f"node {self._target} was started; it is stopped again before the barrier")
                self._stop(run)
            leader = leader_without(observed, self._target)
            barrier = barrier_without(run, observed, leader, self._target)
            expect = Expect(term=leader.term, leader=leader.node_id)
            run.client.allow_next_revert(self._target, allow=True, ttl_s=ARM_TTL_S, expect=expect)
            text = f"the barrier, {barrier.log_id}, is on {node_list(barrier.acked_by)}; node {self._target} may rejoin with less data"
            return {
                "leader": leader.node_id,
                "term": leader.term,
                "barrier": msgspec.to_builtins(barrier),
                "summary": text,
            }

        return retry_on_leader_change(run, attempt)

    def _revoke_permission(self, run: Run) -> None:
        if run.facts.get("ran_wiped") and not self._why_gone(run, run.client.observe()):
            if run.facts.get("stops_writes"):
                self._driver(run).start()  # no leader is elected without it; it lacks the barrier, and cannot win
            allow_revert(run, self._target)  # it lost what it acknowledged since, so the leader must ignore that
        else:
            disarm(run, self._target)

    # -- the wipe ----------------------------------------------------------------------------------

    def _wipe(self, run: Run) -> Facts:
        return wipe.wipe(run, self._target, self._driver(run), lambda: self._order(run))

    def _order(self, run: Run) -> WipeOrder:
        self._protect_until_now(run)
        return WipeOrder(
            recover_until=self._barrier(run),
            engine_run=run.fact("life", EngineRun),
            reason=str(run.facts["reason"]) or f"wiped by rejoin-node in run {run.run_id}",
        )

    def _barrier(self, run: Run) -> LogId:
        barrier = run.fact("barrier", BarrierReply)
        assert barrier is not None, "the barrier exists before the wipe"
        return barrier.log_id

    def _protect_until_now(self, run: Run) -> None:
        """Check that leader and term are unchanged; otherwise repeat barrier and permission."""
        again = run.poll(leader_wait_s(run), every_s=0.2)
        while not self._is_protected(run):
            run.note("the leader changed; barrier and permission are repeated")
            if not again():
                raise CtlError("refused", "the leader keeps changing; nothing was wiped", rule_ids=["one-leader"])
            facts = self._protect(run)
            facts.pop("summary")
            run.record(**facts)

    def _is_protected(self, run: Run) -> bool:
        observed = run.client.observe()
        leader = observed.leader
        if leader is None or (leader.node_id, leader.term) != (run.facts["leader"], run.facts["term"]):
            return False
        status = observed.status(self._target)
        if status is not None:
            self._check_identity(run, status)
            if not status.stopped:
                raise CtlError("refused", f"node {self._target} is running, although it was stopped; nothing was wiped")
        replication = observed.replication(self._target)
        return replication is not None and replication.revert_armed

    # -- after it ----------------------------------------------------------------------------------

    def _start(self, run: Run) -> Facts:
        run.record(ran_wiped=True)
        self._driver(run).start()
        return {"summary": f"it neither campaigns nor serves reads until its log holds {self._barrier(run)}"}

    def _is_up(self, run: Run) -> None:
        if run.client.status(self._target).stopped:
            raise CtlError("not_observed", f"the engine of node {self._target} is stopped, although it was started")

    def _stop_again(self, run: Run) -> None:
        self._driver(run).stop()

    def _catch_up(self, run: Run) -> Facts:
        caught_up = watch_catch_up(
            run, self._target, str(run.facts["incarnation"]), self._barrier(run), self.params.timeout_s
        )
        text = f"caught up to entry {caught_up.matching} in {human_seconds(caught_up.seconds)}"
        return {"catch_up": msgspec.to_builtins(caught_up), "summary": text}

    def _disarm_if_unused(self, run: Run) -> Facts:
        unused = disarm(run, self._target)
        return {
            "permission_unused": unused,
            "summary": "it was not used, and is revoked" if unused else "it was used or has expired",
        }

    def why_no_undo(self, run: Run) -> str | None:
        """After the wipe an undo is possible until the node holds entries beyond the barrier."""
        return wipe.why_not_taken_back(run, self._target) if run.has_begun("wipe") else None

    def secure(self, run: Run) -> None:
        if wipe.order_of(run) is not None:
            self._driver(run).start()

    # -- the receipt -------------------------------------------------------------------------------

    def receipt(self, run: Run) -> Facts:
        kept = ("incarnation", "driver", "barrier", "retired_to", "catch_up", "proof")
        return {name: run.facts.get(name) for name in kept}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        return [*proof_lines(data), *_barrier_lines(data)]


def with_own_driver(session: Session, params: RejoinParams, progress: RunProgress) -> RunProgress:
    """Return the progress of an earlier run for one with these parameters, which may skip the step
    that checks its driver.

    Raises: CtlError: config, the settings of the driver are missing or wrong.
    """
    check_driver(session, params.node, params.driver, wipes=not params.blank)
    return msgspec.structs.replace(progress, facts=progress.facts | {"driver": params.driver})


def proof_lines(data: Mapping[str, Any]) -> list[str]:
    """Return the proof as text, for both kinds of rejoin."""
    proof, catch_up = data["proof"], data["catch_up"]
    shipped = f", snapshot of {human_bytes(catch_up['snapshot_bytes'])}" if catch_up["snapshot_bytes"] else ""
    other = proof.get("compared_with", proof["leader"])
    whose, where = ("the leader's", f"leader {other}") if other == proof["leader"] else (f"node {other}'s", f"node {other}")
    return [
        f"Node {data['node']} of cluster {data['cluster']} has rejoined, and its data equals {whose}.",
        f"  proof:     the same {proof['algorithm']} at entry {proof['index']} on node {data['node']} and on {where}",
        f"             {proof['digest']}",
        f"  catch-up:  to entry {catch_up['matching']} in {human_seconds(catch_up['seconds'])}{shipped}",
    ]


def _barrier_lines(data: Mapping[str, Any]) -> list[str]:
    barrier = msgspec.convert(data["barrier"], BarrierReply)
    where = data["retired_to"] or "in its data directory (the name was lost with a reply)"
    return [
        f"  barrier:   {barrier.log_id}, held by {node_list(barrier.acked_by)}",
        f"  old data:  {where} (kept on the node; remove it when you no longer need it)",
    ]
