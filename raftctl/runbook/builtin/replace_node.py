"""replace-node: replaces a voter with a new node, in one joint change.

The new node catches up as a learner first, so the failure tolerance does not drop. The old node may be dead.
One joint change adds the new voter and removes the old voter, so the number of voters stays the same.
Rollback: until the change of voters is committed, the new node is removed again. After that, only another run
can reverse the replacement.
Source: dissertation 4.2 to 4.4; etcd operations guide (replace a failed member: remove, then add;
here the other way round).
"""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.actions.membership import check_space_to_join
from raftctl.advice import Advice, Command
from raftctl.checks.deployment_advice import after_removal
from raftctl.checks.findings import Finding, LockHolder, finding
from raftctl.checks.member_rules import (
    check_intact_copy,
    config_settled,
    no_lock,
    no_other_recovering,
    one_leader,
    others_healthy,
    quorum_without_target,
)
from raftctl.checks.rejoin_rules import voters_have_quorum
from raftctl.checks.trigger_rules import check_member
from raftctl.cluster.models import Address
from raftctl.cluster.observation import NO_NODE, Observation
from raftctl.cluster.states import Role
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.output.render import Part
from raftctl.runbook.builtin.rejoin import rollback_note
from raftctl.runbook.framework import Detail, Plan, Run, Runbook, Step, point_of_no_return
from raftctl.runbook.state import Facts, State
from raftctl.runbook.steps.catch_up import wait_for_learner
from raftctl.runbook.steps.digest_proof import Proof, no_proof, prove_equal
from raftctl.runbook.steps.goal import expect_same_members, is_settled, reach
from raftctl.runbook.steps.leadership import BARRIER_WAIT_S, add_learner, hand_over
from raftctl.runbook.steps.node_outage import preflight
from raftctl.runbook.steps.source_check import SOURCE_AGREES, check_source
from raftctl.session import Session
from raftctl.text import are, human_bytes, human_seconds, listed, node_list


class ReplaceParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a replacement. `timeout_s` and `has_timeout` limit the wait for the new node to catch up."""

    old: int
    new: int
    address: Address
    timeout_s: float
    has_timeout: bool = True


class ReplaceState(State, kw_only=True):
    """What a replacement remembers. `was_learner` says whether the new node was a learner before the run."""

    was_learner: bool = False
    catch_up_s: float | None = None
    proof: Proof | None = None


class ReplaceNode(Runbook):
    """The runbook for one replacement."""

    name = "replace-node"
    state: ReplaceState

    def __init__(self, params: ReplaceParams) -> None:
        self.params: ReplaceParams = params
        self.node = params.old
        new = f"{params.new}={params.address.raft},{params.address.management}"
        self.command = Command("replace-node", params.old, with_=new)
        self.after_rollback = Advice(f"to start again while node {params.new} runs", self.command)

    def still_holds(self, observed: Observation) -> bool:
        return self._is_replaced(observed)

    def _is_replaced(self, observed: Observation) -> bool:
        has_new_roles = observed.role(self.params.new) == Role.VOTER and observed.role(self.params.old) == Role.NONE
        return is_settled(observed) and has_new_roles

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:
        """Return the rules that no longer apply once the new node has become a voter."""
        is_changed = "replace" in progress.begun and self.params.new in observed.membership.voters
        return {"target-voter", "new-node", "config-settled"} if is_changed else ()

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        old = self.params.old
        new = self.params.new
        address = self.params.address
        check_member(observed, old)
        voters = observed.membership.voters
        after = sorted({*voters, new} - {old})
        size = (observed.leader.data_bytes or 0) if observed.leader is not None else 0
        return Plan(
            what=f"replace node {old} of cluster {observed.cluster} with node {new}",
            findings=[*self._rules(session, observed, lock_holder), SOURCE_AGREES],
            tier=Tier.SEVERE,
            steps=[
                f"add node {new} ({address.raft}, {address.management}) as a learner, which does not change the quorum",
                f"wait until it has caught up ({human_bytes(size)} of data)",
                *([f"transfer leadership from node {old} to another voter"] if observed.leads(old) else []),
                f"change the voters from {listed(voters)} to {listed(after)} in one step, which removes node {old}",
                f"compare the data of node {new} with the leader",
                *after_removal(observed, [old]),
            ],
            notes=[rollback_note("the voters have changed")],
            state=ReplaceState(cluster=observed.cluster, was_learner=new in observed.membership.learners),
        )

    def steps(self) -> Sequence[Step]:
        old = self.params.old
        new = self.params.new
        return [
            preflight(lambda run, observed: self._rules(run.session, observed, None), lambda run: check_source(run, new)),
            Step(name="add", title=f"Add node {new} as a learner", do=self._add, undo=self._remove_new_node, nodes=[new]),
            Step(name="catch-up", title=f"Wait until node {new} has caught up", do=self._catch_up, nodes=[new]),
            Step(name="hand-over", title=f"Move leadership off node {old}", do=lambda run: hand_over(run, old).summary),
            Step(
                name="replace",
                title=f"Replace node {old} with node {new} in one joint change",
                rules=self._rules_to_replace,
                do=self._replace,
                undo=self._raise_if_replaced,
            ),
            Step(name="prove", title="Compare the data with the leader", do=self._prove),
        ]

    def _rules(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> list[Finding]:
        """Return the rules of the plan. None of them waits for the old node, whose fault may be the reason for the run."""
        old = self.params.old
        voters = observed.membership.voters
        return [
            finding("target-voter", old in voters, are("voter", voters), f"node {old} is a voter"),
            self._new_node(observed),
            self._new_address(observed),
            one_leader(observed if observed.leads(old) else observed.without(old)),
            config_settled(observed, None),
            others_healthy(observed, old),
            no_other_recovering(observed, old),
            quorum_without_target(observed, old),
            *check_intact_copy(observed, [old]),
            check_space_to_join(session, observed, self.params.new, self.params.address),
            no_lock(observed, NO_NODE, lock_holder),
        ]

    def _new_node(self, observed: Observation) -> Finding:
        new = self.params.new
        membership = observed.membership
        present_address = membership.nodes.get(new)
        is_learner_elsewhere = new in membership.learners and present_address != self.params.address
        is_fit = new != self.params.old and new not in membership.voters and not is_learner_elsewhere
        if new in membership.voters:
            measured = "it is a voter"
        elif present_address is None:
            measured = "not a member"
        else:
            measured = f"a learner at {present_address.raft}"
        return finding("new-node", is_fit, f"node {new}: {measured}", "not a member yet, or a learner at this address")

    def _new_address(self, observed: Observation) -> Finding:
        places = {self.params.address.raft, self.params.address.management}
        others = {node: address for node, address in observed.membership.nodes.items() if node != self.params.new}
        users = [node for node, address in others.items() if address.raft in places or address.management in places]
        measured = node_list(users, "uses it", "use it") if users else "unused"
        return finding("new-address", not users, measured, "an unused address")

    # -- before the change -------------------------------------------------------------------------

    def _add(self, run: Run) -> str:
        new = self.params.new
        check_source(run, new)
        add_learner(run, new, self.params.address)
        return f"node {new} is a learner"

    def _remove_new_node(self, run: Run) -> None:
        """Remove the new node, unless it was a learner before the run."""
        new = self.params.new

        def remove(observed: Observation) -> None:
            if new in observed.membership.voters:
                raise point_of_no_return(f"node {new} is already a voter")
            if new in observed.membership.learners:
                run.client.remove_member(new, expect=expect_same_members(observed), wait_s=BARRIER_WAIT_S)

        def is_removed(observed: Observation) -> bool:
            return is_settled(observed) and observed.role(new) == Role.NONE

        if not self.state.was_learner:
            reach(run, is_removed, remove, f"node {new} is still a learner")

    def _catch_up(self, run: Run) -> str:
        new = self.params.new
        begun = time.monotonic()
        why_not = wait_for_learner(run, new, self.params)
        if why_not:
            hint = f"check that node {new} has an empty data directory and free space, and is reachable at {self.params.address.raft}"
            raise CtlError("not_observed", why_not, hint=hint)
        seconds = self.state.catch_up_s = round(time.monotonic() - begun, 3)
        return f"node {new} has caught up in {human_seconds(seconds)}"

    # -- the change --------------------------------------------------------------------------------

    def _rules_to_replace(self, _run: Run, observed: Observation) -> list[Finding]:
        old = self.params.old
        new = self.params.new
        voters = observed.membership.voters
        if new in voters:
            return []
        return [voters_have_quorum(observed, {*voters, new} - {old}), *check_intact_copy(observed, [old])]

    def _replace(self, run: Run) -> str:
        old = self.params.old
        new = self.params.new

        def replace(observed: Observation) -> None:
            expect = expect_same_members(observed)
            if not is_settled(observed):
                return  # a change of members is under way, so `reach` polls again
            if expect.leader == old:  # the old node was elected again
                hand_over(run, old)
            elif observed.role(old) == Role.LEARNER and observed.role(new) == Role.VOTER:
                # The voters are as wanted, but the old node was kept as a learner, so only its removal remains.
                run.client.remove_member(old, expect=expect, wait_s=BARRIER_WAIT_S)
            else:
                run.guard()
                wanted = sorted({*observed.membership.voters, new} - {old})
                run.client.set_voters(wanted, retain=False, expect=expect, wait_s=BARRIER_WAIT_S)

        reach(run, self._is_replaced, replace, f"node {old} has not been replaced")
        return f"node {new} votes instead of node {old}"

    def _prove(self, run: Run) -> str:
        self.state.proof = prove_equal(run, self.params.new)
        return str(self.state.proof)

    def lacks_proof(self) -> bool:
        return self.state.proof is None or not self.state.proof.equal

    def _raise_if_replaced(self, run: Run) -> None:
        """Undo the step `replace`: if the voters have not changed, there is nothing to do, and otherwise it is too late."""
        if reason := self.why_no_undo(run):
            raise point_of_no_return(reason)

    def why_no_undo(self, run: Run) -> str | None:
        if self.params.new in run.client.observe().membership.voters:
            return f"node {self.params.new} is already a voter"
        return None

    # -- the receipt -------------------------------------------------------------------------------

    def receipt(self, run: Run) -> Facts:  # noqa: ARG002 (the state is sufficient)
        return {
            "new": self.params.new,
            "address": msgspec.to_builtins(self.params.address),
            "catch_up_s": self.state.catch_up_s,
            "proof": self.state.proof,
            "source_check": self.state.source_check,
        }

    def receipt_lines(self, data: Mapping[str, Any]) -> list[Part]:
        proof = data["proof"]
        votes = f"Node {data['new']} of cluster {data['cluster']} votes instead of node {data['node']}"
        left = f"  left over: process and data directory of node {data['node']}; the cluster no longer uses them"
        if not proof.get("equal", True):  # the default of `Proof.equal`
            return [f"{votes}.", no_proof(proof), left]
        return [
            f"{votes}, and its data equals the leader's.",
            Detail(f"  proof:     {proof['algorithm']} {proof['digest']}"),
            Detail(f"             at entry {proof['index']} on node {data['new']} and on leader {proof['leader']}"),
            left,
        ]
