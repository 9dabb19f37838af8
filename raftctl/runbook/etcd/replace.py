"""replace-node on etcd: a new member on another machine takes the place of one that is dead or to
be retired.

A running member is removed last, so that the failure tolerance does not drop. A dead one is removed
first, as etcd adds no member while a voter is down, and so is one with an alarm, as etcd refuses
writes until it is gone. Source: etcd's operations guide (replace a failed
member).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.actions.etcd.members import has_peer_url, parse_member
from raftctl.checks.findings import LockHolder, finding
from raftctl.client.etcd.naming import initial_cluster_of, options_to_join
from raftctl.cluster.observation import Observation
from raftctl.runbook.etcd.driver import client_of
from raftctl.runbook.etcd.rejoin import (
    add_again,
    catch_up,
    prove_equal,
    remove,
    remove_old,
    rules_before_removal,
    why_removed_for_good,
    with_id,
)
from raftctl.runbook.framework import Facts, Plan, Run, Runbook, Step
from raftctl.runbook.steps.goal import reach
from raftctl.session import Session
from raftctl.text import for_shell, human_seconds


class EtcdReplaceParams(msgspec.Struct, frozen=True, kw_only=True):
    """`new`: `NAME=PEER-URL`."""

    old: int
    new: str
    timeout_s: float


class EtcdReplace(Runbook):
    """The runbook for one replacement."""

    name = "etcd-replace-node"

    def __init__(self, params: EtcdReplaceParams) -> None:
        self.params: EtcdReplaceParams = params
        self.node = params.old
        self.command = f"raftctl replace-node {params.old} --with {for_shell(params.new)}"

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:  # noqa: ARG002 (the progress is sufficient)
        return {"new-member", "members-settled", "others-healthy", "data-agrees"} if "add" in progress.begun else ()

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        old, (name, url) = self.params.old, parse_member(self.params.new)
        findings = rules_before_removal(session, observed, old, lock_holder)
        has_alarm = any(
            alarm.node == old or alarm.code == "corrupt" for status in observed.of_members for alarm in status.alarms
        )
        old_first = has_alarm or observed.status(old) is None
        names = {status.etcd.name for status in observed.statuses if status.etcd is not None}
        facts: Facts = {"cluster": observed.cluster, "old_first": old_first, "name": name, "peer_url": url}
        facts["as_learner"] = not old_first or len(observed.membership.voters) % 2 == 0
        if observed.leader is not None and observed.quorum.reached:  # a leader may not know yet that it lost its quorum
            facts["old_id"] = session.etcd.place_of(old)["old_id"]
        leave, join = f"remove node {old}", [f"add {name} ({url})", f"start {name}", "wait until it has caught up and votes"]
        is_free = not has_peer_url(observed, url) and name not in names
        return Plan(
            cluster=observed.cluster,
            what=f"replacing node {old} of cluster {observed.cluster} with {name}",
            findings=[
                *findings,
                finding("new-member", is_free, "free" if is_free else "in use", "no member has this name or peer URL"),
            ],
            steps=[*([leave, *join] if old_first else [*join, leave]), "compare the data of all members"],
            node=old,
            facts=facts,
        )

    def steps(self, run: Run) -> Sequence[Step]:
        name = run.facts["name"]
        leave = Step(name="remove", title=f"Remove node {self.params.old}", do=remove_old)
        join = [
            Step(name="add", title=f"Add {name}", do=add_again, undo=self._take_back),
            Step(name="start", title=f"Start {name}", do=self._start),
            Step(name="catch-up", title=f"Wait until {name} has caught up", do=self._catch_up),
        ]
        prove = Step(name="prove", title="Compare the data of all members", do=self._prove)
        return [leave, *join, prove] if run.facts["old_first"] else [*join, leave, prove]

    def why_no_undo(self, run: Run) -> str | None:
        return why_removed_for_good(run, f"node {self.params.old}")

    def _take_back(self, run: Run) -> None:
        remove(run, lambda member: run.facts["peer_url"] in member.peer_urls, run.facts["name"])

    def _start(self, run: Run) -> Facts:
        """It is known to run once it has published its name."""
        client, facts = client_of(run), run.facts
        initial = initial_cluster_of(client.members(), {int(facts["new_id"], 16): facts["name"]})
        run.output.say(
            f"please start {facts['name']} with an empty directory and: {options_to_join(facts['name'], initial)}; "
            f"waiting for {human_seconds(self.params.timeout_s)}"
        )

        def has_started(_observed: Observation) -> bool:
            return (member := with_id(client.listed_members().values(), facts["new_id"])) is not None and bool(member.name)

        reach(
            run,
            has_started,
            lambda _observed: None,
            f"{facts['name']} was not started in time",
            within_s=self.params.timeout_s,
        )
        return {"summary": f"{facts['name']} has started"}

    def _catch_up(self, run: Run) -> Facts:
        node, lag = catch_up(run, run.facts["name"], self.params.timeout_s)
        return {"new_node": node, "summary": f"it is node {node}, a voter, {lag} entries behind"}

    def _prove(self, run: Run) -> Facts:
        return prove_equal(run, run.facts["new_node"])

    def receipt(self, run: Run) -> Facts:
        return {name: run.facts.get(name) for name in ("name", "new_node", "old_id", "new_id", "hash")}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        new, old = f"Node {data['new_node']} ({data['name']})", f"node {data['node']} of cluster {data['cluster']}"
        return [f"{new} has replaced {old}, and its data equals the others'."]
