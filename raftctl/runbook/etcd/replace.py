"""replace-node on etcd: a new member on another machine replaces a member that is dead or is to be retired.

A running member is removed last, so that the failure tolerance does not drop. A dead member is removed first,
because etcd adds no member while a voter is down. A member with an alarm is removed first too, because etcd
refuses writes until that member is gone.

Source: etcd's operations guide (replace a failed member).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.actions.etcd.certificates import can_return
from raftctl.actions.etcd.members import has_peer_url, parse_member
from raftctl.advice import Command
from raftctl.checks.findings import Finding, LockHolder, finding
from raftctl.client.etcd.messages import Member
from raftctl.client.etcd.naming import initial_cluster_of, options_to_join
from raftctl.cluster.observation import NO_NODE, Observation
from raftctl.runbook.etcd import membership
from raftctl.runbook.etcd.membership import ExchangeState, number_of, rules_to_remove
from raftctl.runbook.etcd.patience import while_progressing
from raftctl.runbook.framework import Plan, Run, Runbook, Step
from raftctl.runbook.state import Facts
from raftctl.runbook.steps.goal import reach
from raftctl.session import Session
from raftctl.text import human_seconds, printable


class EtcdReplaceParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a replacement. `new` has the form `NAME=PEER-URL`."""

    old: int
    new: str
    timeout_s: float
    has_timeout: bool = True


class EtcdReplaceState(ExchangeState, kw_only=True):
    """What a replacement remembers. With `old_first`, the old member is removed before the new member is added."""

    old_first: bool = False
    new_node: int | None = None


class EtcdReplace(Runbook):
    """The runbook for one replacement."""

    name = "etcd-replace-node"
    state: EtcdReplaceState

    def __init__(self, params: EtcdReplaceParams) -> None:
        self.params: EtcdReplaceParams = params
        self.node = params.old
        self.command = Command("replace-node", params.old, with_=params.new)

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:  # noqa: ARG002 (the progress is sufficient)
        only_before_add = {"new-member", "members-settled", "can-add", "others-healthy", "data-agrees"}
        return only_before_add if "add" in progress.begun else ()

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        old = self.params.old
        name, url = parse_member(self.params.new)
        findings = membership.rules_before_removal(session, observed, old, lock_holder)
        old_first = _must_leave_first(observed, old)
        old_member = session.etcd.listed_members().get(old)
        joins_as_voter = _may_join_as_voter(observed, old_first=old_first)
        state = EtcdReplaceState(
            cluster=observed.cluster,
            old_id=f"{old_member.id:x}" if old_member is not None else "",
            old_first=old_first,
            name=name,
            peer_url=url,
            as_learner=not joins_as_voter,
        )
        findings.append(_new_member(observed, name, url, removed_first=old_member if old_first else None))
        findings.append(_certificates_rule(session, state))

        leave = f"remove node {old}"
        join = [f"add {name} ({url})", f"start {name}", "wait until it has caught up and votes"]
        steps = [leave, *join] if old_first else [*join, leave]
        steps.append("compare the data of all members")
        what = f"replace node {old} of cluster {observed.cluster} with {name}"
        return Plan(what=what, findings=findings, steps=steps, state=state)

    def steps(self) -> Sequence[Step]:
        state = self.state
        leave = Step(
            name="remove",
            title=f"Remove node {self.params.old}",
            rules=self._to_remove,
            do=lambda run: membership.remove_old(run, state),
        )
        join = [
            Step(
                name="add",
                title=f"Add {state.name}",
                do=lambda run: membership.add_new(run, state),
                undo=lambda run: membership.remove(run, state.has_url, state.name),
                undo_rules=lambda run, observed: rules_to_remove(run, observed, is_meant=state.has_url),
            ),
            Step(name="start", title=f"Start {state.name}", do=self._start),
            Step(name="catch-up", title=f"Wait until {state.name} has caught up", do=self._catch_up),
        ]
        prove = Step(name="prove", title="Compare the data of all members", do=self._prove)
        return [leave, *join, prove] if state.old_first else [*join, leave, prove]

    def _to_remove(self, run: Run, observed: Observation) -> list[Finding]:
        """Return the rules for the removal. A running member is removed only while its replacement is up."""
        state = self.state
        rules = rules_to_remove(run, observed, is_meant=state.is_old)
        if not rules:
            return []  # the old member is removed already
        if not run.has_begun("add"):  # the new member has yet to connect
            rules.append(_certificates_rule(run.session, state))
        if "catch-up" in run.progress.done:
            is_up = number_of(run, state.is_new) in observed.up_without(self.params.old)
            measured = f"{state.name} {'is up' if is_up else 'is unreachable, or is not a voter'}"
            rules.append(finding("new-member-up", is_up, measured, "the new member votes", hint=f"start {state.name}"))
        return rules

    def why_no_undo(self, run: Run) -> str | None:
        return membership.why_removed_for_good(run, self.state, f"node {self.params.old}")

    def _start(self, run: Run) -> str:
        """Ask a person to start the new member. The member counts as started once it has published its name."""
        client = run.session.etcd
        state = self.state
        limit_s = self.params.timeout_s
        membership.await_listed(run, state, limit_s)
        options = options_to_join(state.name, initial_cluster_of(client.members(), {int(state.new_id, 16): state.name}))
        run.output.say(f"please start {printable(state.name)} with an empty data directory and these options: {options}")
        run.output.say(f"waiting up to {human_seconds(limit_s)}")
        late = f"{state.name} was not started in time"

        def is_started(_observed: Observation) -> bool:
            return bool(number_of(run, state.has_started))

        def leave_to_person(_observed: Observation) -> None:
            """Do nothing, because a person starts the member."""

        def wait() -> Observation:
            return reach(run, is_started, leave_to_person, late, within_s=limit_s)

        while_progressing(run, state.new_id, self.params, wait)
        return f"{state.name} has started"

    def _catch_up(self, run: Run) -> str:
        self.state.new_node, lag = membership.catch_up(run, self.state, self.params)
        return f"{self.state.name} is node {self.state.new_node}, a voter, {lag} entries behind"

    def _prove(self, run: Run) -> str:
        self.state.hash, summary = membership.prove_equal(run, [self.state.new_node or 0])
        return summary

    def lacks_proof(self) -> bool:
        return self.state.hash is None

    def receipt(self, run: Run) -> Facts:  # noqa: ARG002 (the state is sufficient)
        return {name: getattr(self.state, name) for name in ("name", "new_node", "old_id", "new_id", "hash")}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        new = f"Node {data['new_node']} ({data['name']})"
        old = f"node {data['node']} of cluster {data['cluster']}"
        return [f"{new} has replaced {old}, {membership.said_of_data(data)}."]


def _certificates_rule(session: Session, state: EtcdReplaceState) -> Finding:
    """Return the rule that the new member can connect to those that stay. The old member's certificates do not matter."""
    staying = {node: member for node, member in session.etcd.listed_members().items() if not state.is_old(member)}
    return can_return(session, {}, staying | {NO_NODE: Member(id=0)})  # the new member does not listen yet


def _must_leave_first(observed: Observation, old: int) -> bool:
    """Return whether the old member is dead, or an alarm concerns it. The alarm `corrupt` may name any member."""
    alarms = [alarm for status in observed.of_members for alarm in status.alarms]
    return observed.status(old) is None or any(alarm.node == old or alarm.code == "corrupt" for alarm in alarms)


def _may_join_as_voter(observed: Observation, *, old_first: bool) -> bool:
    """Return whether the new member joins as a voter instead of a learner.

    A voter counts toward the quorum before it has started, so its addition must not raise the quorum. After a removal
    from 3 voters the quorum is 2, and it stays 2 when a voter is added. After a removal from 4 it is 2 too, but would
    rise to 3. So the member joins as a voter only if it fills a place that was freed among an odd number of voters.
    """
    return old_first and len(observed.membership.voters) % 2 == 1


def _new_member(observed: Observation, name: str, url: str, *, removed_first: Member | None) -> Finding:
    """Check that the name and the peer URL of the new member are unused.

    To rebuild a member at the same URL, the operator normally uses `rejoin-node`. That command needs the member's
    name, and a member that has never started has none. So here the new member may take the URL of such a member.
    """
    inherits_url = removed_first is not None and not removed_first.name and url in removed_first.peer_urls
    is_url_free = inherits_url or not has_peer_url(observed, url)
    names = {status.etcd.name for status in observed.statuses if status.etcd is not None}
    is_free = is_url_free and name not in names
    return finding("new-member", is_free, "free" if is_free else "already in use", "an unused name and peer URL")
