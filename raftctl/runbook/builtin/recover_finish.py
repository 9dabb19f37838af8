"""recover-finish: grows a recovered cluster from one voter to all members, and proves that their data is equal.

Every other node is empty, joins as a learner, catches up, and becomes a voter together with the other new
nodes in one joint change. No voter is ever removed. Nothing is rolled back after a failure: a learner does
not change the quorum, and the run continues where it ended.
Source: docs/disaster.md.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import msgspec

from raftctl.actions.membership import ask_joining, check_space_to_join
from raftctl.advice import Advice, Command, EngineCommand, Labelled, Placeholder
from raftctl.checks.findings import Finding, LockHolder, Verdict, finding, warning
from raftctl.checks.member_rules import no_lock, one_leader
from raftctl.checks.rejoin_rules import voters_have_quorum
from raftctl.cluster.models import Address, NodeStatus
from raftctl.cluster.observation import Observation
from raftctl.cluster.sites import site_among
from raftctl.errors import CtlError
from raftctl.output.prompt import Tier
from raftctl.output.render import Part
from raftctl.runbook.framework import Detail, Plan, Run, Runbook, Step
from raftctl.runbook.state import Facts, State
from raftctl.runbook.steps.catch_up import wait_for_learner
from raftctl.runbook.steps.digest_proof import Proof, no_proof, prove_equal
from raftctl.runbook.steps.goal import expect_same_members, is_settled, reach
from raftctl.runbook.steps.leadership import BARRIER_WAIT_S, add_learner
from raftctl.runbook.steps.node_outage import preflight
from raftctl.session import Session
from raftctl.text import are, human_seconds, node_list, printable


class GrowParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of `recover-finish`.

    Attributes:
        first: The node that holds the state.
        members: The nodes that become voters, in addition to the present voters.
        timeout_s: The time limit for each catch-up.
        has_timeout: Whether the operator chose `timeout_s`.
    """

    cluster_id: str
    first: int
    members: dict[int, Address]
    timeout_s: float
    has_timeout: bool = True


class GrowState(State, kw_only=True):
    """The results, for the receipt. `grows` says whether the plan adds a voter."""

    voters: list[int] = msgspec.field(default=[])
    grows: bool = True
    catch_up_s: float | None = None
    proofs: dict[int, Proof] = msgspec.field(default={})


class FinishRecovery(Runbook):
    """The runbook for one new cluster."""

    name = "recover-finish"
    state: GrowState
    awaits = frozenset({"all-running", "one-leader"})
    """Planning waits for these rules, because they fail for a short time after the nodes were started."""
    command = "repeat the command that began it, recover finish or backup restore"
    """How to finish the run without its journal. This is a sentence, because two commands begin such a run."""

    def __init__(self, params: GrowParams) -> None:
        self.params: GrowParams = params

    @property
    def others(self) -> list[int]:
        """The named nodes, without the first node, which holds the state."""
        return sorted(self.params.members.keys() - {self.params.first})

    def _voters_after_run(self, observed: Observation) -> list[int]:
        """Return the voters after the run: the present voters and the named nodes."""
        return sorted({self.params.first, *self.params.members, *observed.membership.voters})

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        voters = self._voters_after_run(observed)
        new_voters = [node for node in self.others if node not in observed.membership.voters]
        return Plan(
            what=f"bring cluster {observed.cluster} to {len(voters)} voters: {node_list(voters)}",
            findings=[
                *self._rules(session, observed),
                one_leader(observed),
                no_lock(observed, self.params.first, lock_holder),
                *self._warnings(session, observed),
            ],
            tier=Tier.MODERATE,
            node=self.params.first,
            steps=self._sentences(observed, new_voters),
            state=GrowState(cluster=observed.cluster, grows=bool(new_voters)),
            has_work=bool(new_voters),
        )

    def _sentences(self, observed: Observation, new_voters: Sequence[int]) -> list[str]:
        """Return the steps as the plan lists them."""
        others = self.others
        if not others:
            return ["the cluster keeps its one voter, unless you name more with --add ID=RAFT,URL"]
        sentences = []
        new_members = [node for node in others if node not in observed.membership.members]
        if new_members:
            sentences.append(
                f"add {node_list(new_members, 'as a learner', 'as learners')}, which does not change the quorum"
            )
        if new_voters:
            sentences.append("wait until the new nodes have received all data")
            sentences.append(f"make {node_list(new_voters, 'a voter', 'voters')} in one step, and keep every present voter")
        sentences.append(f"compare the data of {node_list(others)} with the leader")
        return sentences

    def steps(self) -> Sequence[Step]:
        others = self.others
        return [
            preflight(lambda run, observed: self._rules(run.session, observed), self._pin_context),
            Step(name="add", title=f"Add {node_list(others, 'as a learner', 'as learners')}", do=self._add, nodes=others),
            Step(name="catch-up", title="Wait until the new nodes have received all data", do=self._catch_up, nodes=others),
            Step(
                name="promote",
                title="Make the new nodes voters",
                rules=lambda _run, observed: [voters_have_quorum(observed, self._voters_after_run(observed))],
                do=self._promote,
            ),
            Step(name="prove", title="Compare the data with the leader", do=self._prove),
        ]

    def _rules(self, session: Session, observed: Observation) -> list[Finding]:
        """Check that no named node is in another cluster, that each one answers, and that no member lost its data."""
        nodes = sorted({self.params.first, *self.params.members})
        not_polled = {node: address for node, address in self.params.members.items() if observed.report(node) is None}
        statuses = {node: observed.status(node) for node in nodes} | ask_joining(session, not_polled)
        answers = {node: status for node, status in statuses.items() if status is not None}
        strangers = self._strangers(observed, nodes, answers)
        silent = [node for node in nodes if node not in answers and node not in strangers]
        emptied = [node for node, status in answers.items() if observed.is_new_incarnation(status)]
        return [
            self._all_prepared(strangers, [*answers.values()]),
            _all_running(silent),
            _members_kept_data(emptied),
        ]

    def _strangers(self, observed: Observation, nodes: Sequence[int], answers: Mapping[int, NodeStatus]) -> dict[int, str]:
        """Return a sentence for each node that belongs to another cluster, or at whose address another node answers."""
        strangers = {}
        for node in nodes:
            status = answers.get(node)
            report = observed.report(node)
            if status is not None and status.cluster_id not in {"", self.params.cluster_id}:
                strangers[node] = f"node {node} belongs to cluster {status.cluster_id[:8]}"
            elif report is not None and report.is_misplaced:
                strangers[node] = f"{report.management} {report.silence}"
        return strangers

    def _all_prepared(self, strangers: Mapping[int, str], statuses: Sequence[NodeStatus]) -> Finding:
        """Return the finding that fails if there are `strangers`, with the advice on how to let them join."""
        first = self.params.first
        if first in strangers:  # the first node holds the data from which the cluster continues
            remedy = Advice(f"keep the data of node {first}, and check that this plan was the one carried out there")
        else:
            join = EngineCommand("new-cluster", config="node.toml", join=self.params.cluster_id)
            remedy = Advice(*(site_among(statuses, node).while_stopped(f"node {node}", join) for node in strangers))
        short_id = self.params.cluster_id[:8]
        measured = "; ".join(strangers.values()) or f"all belong to cluster {short_id}, or to none"
        wanted = f"every node is part of cluster {short_id}, or empty"
        return finding("all-prepared", not strangers, measured, wanted, hint=remedy)

    def _warnings(self, session: Session, observed: Observation) -> Iterator[Finding]:
        count = len(self._voters_after_run(observed))
        if count % 2 == 0:
            measured = f"{count} voters tolerate no more failures than {count - 1}"
            yield warning("odd-voters", measured, "an odd number of voters")
        for node, named in sorted(self.params.members.items()):
            member = observed.membership.nodes.get(node)
            if member is not None and member.raft != named.raft:
                measured = printable(f"node {node} is already a member at {member.raft}, so {named.raft} is ignored")
                yield warning("addresses", measured, "an unused id for each new node")
            if (space := check_space_to_join(session, observed, node, named)).verdict is not Verdict.OK:
                yield space.as_warning()  # a recovery continues with the machines that there are

    def _pin_context(self, run: Run) -> str:
        """Pin the context to the new cluster, and return the step's summary. The step has checked its rules already."""
        run.session.pin_context(run.session.observe())
        return "all rules passed"

    # -- steps -------------------------------------------------------------------------------------

    def _add(self, run: Run) -> str:
        for node in self.others:
            add_learner(run, node, self.params.members[node])
        return node_list(self.others, "is a member", "are members")

    def _catch_up(self, run: Run) -> str:
        begun = time.monotonic()
        for node in self.others:
            why_not = wait_for_learner(run, node, self.params)
            if why_not:
                raise CtlError("needs_attention", why_not)
        seconds = round(time.monotonic() - begun, 3)
        self.state.catch_up_s = seconds
        return f"all have caught up in {human_seconds(seconds)}"

    def _promote(self, run: Run) -> str:
        def are_voters(observed: Observation) -> bool:
            return is_settled(observed) and self._voters_after_run(observed) == sorted(observed.membership.voters)

        def promote(observed: Observation) -> None:
            expect = expect_same_members(observed)
            if is_settled(observed):
                run.guard()
                run.client.set_voters(self._voters_after_run(observed), retain=True, expect=expect, wait_s=BARRIER_WAIT_S)

        observed = reach(run, are_voters, promote, f"not all of {node_list(self.others)} are voters")
        self.state.voters = self._voters_after_run(observed)
        return are("voter", self.state.voters)

    def _prove(self, run: Run) -> str:
        """Compare the data. `prove_equal` raises for a proven difference, so a proof without `equal` is only inconclusive."""
        proofs = {node: prove_equal(run, node) for node in self._nodes_to_compare(run)}
        self.state.proofs = proofs
        for proof in proofs.values():
            if not proof.equal:
                return str(proof)
        return f"the data is equal on {len(proofs) + 1} nodes"

    def lacks_proof(self) -> bool:
        return not all(proof.equal for proof in self.state.proofs.values())

    def _nodes_to_compare(self, run: Run) -> list[int]:
        """Return the nodes to compare with the leader: every named node, and every voter that is up."""
        observed = run.client.observe()
        nodes = {*self.params.members, *filter(observed.is_up, observed.membership.voters)}
        return [node for node in sorted(nodes) if not observed.leads(node)]

    # -- the receipt -------------------------------------------------------------------------------

    def receipt(self, run: Run) -> Facts:  # noqa: ARG002 (the state is sufficient)
        return {
            "cluster_id": self.params.cluster_id,
            "voters": self.state.voters or sorted({self.params.first, *self.params.members}),
            "catch_up_s": self.state.catch_up_s,
            "changed": self.state.grows,
            "proofs": self.state.proofs,
        }

    def receipt_lines(self, data: Mapping[str, Any]) -> list[Part]:
        return [
            f"Cluster {data['cluster']} ({data['cluster_id'][:8]}) has {len(data['voters'])} voters: {node_list(data['voters'])}.",
            *_proof_lines([*data["proofs"].values()]),
            Labelled("  next:      ", Advice("take a backup", Command("backup save", Placeholder("DIR/")))),
        ]


def _all_running(silent: Sequence[int]) -> Finding:
    wanted = "every node runs"
    if not silent:
        return finding("all-running", True, "every node answers", wanted)
    measured = node_list(silent, "does not answer", "do not answer")
    return finding("all-running", False, measured, wanted, hint=f"start {node_list(silent)}")


def _members_kept_data(emptied: Sequence[int]) -> Finding:
    wanted = "no member came back with another data directory"
    if not emptied:
        return finding("members-kept-data", True, "every member has its data", wanted)
    measured = f"{node_list(emptied)} returned without data"
    return finding("members-kept-data", False, measured, wanted, hint=Command("rejoin-node", emptied[0]))


def _proof_lines(proofs: Sequence[Mapping[str, Any]]) -> list[Part]:
    """Return the first proof that failed, or else one line for all. A single voter has no proof."""
    for proof in proofs:
        if not proof.get("equal", True):
            return [no_proof(proof)]
    if not proofs:
        return []
    return [Detail(f"  proof:     {proofs[0]['algorithm']} {proofs[0]['digest']} on {len(proofs) + 1} nodes")]
