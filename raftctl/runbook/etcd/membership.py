"""The steps that `rejoin-node` and `replace-node` on etcd share: remove a member, add one, and compare the data.

The new member has neither an id nor a node number until it is added. So the steps select a member with a predicate
`is_meant`, such as `state.is_old` or `state.has_url`, and `number_of` looks that member up in the latest poll, whose list
of members the client keeps (`listed_members`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

import msgspec

from raftctl.actions.reports.digest_comparison import WAIT_S_MAX, check_allowed
from raftctl.advice import Advice, Command, see
from raftctl.checks.etcd.rebuild import addition_rules, rebuild_rules, removal_rules
from raftctl.checks.etcd.space import CAUGHT_UP_LAG
from raftctl.checks.findings import Finding, LockHolder
from raftctl.checks.trigger_rules import check_member
from raftctl.client.etcd.messages import Member
from raftctl.client.etcd.naming import initial_cluster_of
from raftctl.client.parallel import ask_each
from raftctl.cluster.models import DigestReply
from raftctl.cluster.observation import ALL_NODES, NO_NODE, Observation
from raftctl.cluster.states import Role
from raftctl.errors import CtlError
from raftctl.runbook.etcd.machine import EtcdState
from raftctl.runbook.etcd.patience import while_progressing
from raftctl.runbook.framework import Run
from raftctl.runbook.steps.catch_up import Limit
from raftctl.runbook.steps.goal import reach, retry_on_leader_change
from raftctl.runbook.steps.leadership import hand_over
from raftctl.runbook.steps.source_check import SOURCE_AGREES, check_source
from raftctl.session import Session
from raftctl.text import counted, node_list

_SETTLED_S: Final = 30.0
"""etcd refuses a new member for 5 s after another member has returned."""
_TRANSIENT: Final = frozenset({"refused", "node_not_found"})
"""The errors with which etcd says that it is not ready for a change of members, or has just carried out the change."""


class ExchangeState(EtcdState, kw_only=True):
    """The state of a run that removes the member `old_id`, and adds `name` as the member `new_id`.

    Attributes:
        peer_urls: All peer URLs of the new member, if there are more than `peer_url`.
        hash: The hash of the data of all members at the end of the run; None if it could not be compared.
    """

    old_id: str = ""
    new_id: str = ""
    name: str = ""
    peer_url: str = ""
    peer_urls: list[str] = msgspec.field(default=[])
    as_learner: bool = False
    hash: str | None = None

    def is_old(self, member: Member) -> bool:
        return f"{member.id:x}" == self.old_id

    def is_new(self, member: Member) -> bool:
        return f"{member.id:x}" == self.new_id

    def has_started(self, member: Member) -> bool:
        """Return whether `member` is the new member, and has published its name."""
        return self.is_new(member) and bool(member.name)

    def has_url(self, member: Member) -> bool:
        """Return whether `member` has one of the new member's peer URLs."""
        return not {self.peer_url, *self.peer_urls}.isdisjoint(member.peer_urls)


def rules_before_removal(
    session: Session, observed: Observation, node: int, lock_holder: LockHolder | None
) -> list[Finding]:
    """Return the rules of the plan, including the comparison of the other members' hashes.

    Raises:
        CtlError: There is no such member, or this user may not ask for hashes.
    """
    check_member(observed, node)
    others = [status.node_id for status in observed.of_members if status.node_id != node]
    digests = session.client.digests(others, None, wait_s=session.deadline.server_wait_s(WAIT_S_MAX))
    check_allowed(digests)
    return [*rebuild_rules(observed, node, digests, lock_holder), SOURCE_AGREES]


def number_of(run: Run, is_meant: Callable[[Member], bool]) -> int:
    """Return the node number of the member that `is_meant` selects in the last poll, or `NO_NODE` if there is none."""
    return next((node for node, member in run.session.etcd.listed_members().items() if is_meant(member)), NO_NODE)


def _is_listed(run: Run, is_meant: Callable[[Member], bool]) -> bool:
    return number_of(run, is_meant) != NO_NODE


def rules_to_remove(run: Run, observed: Observation, is_meant: Callable[[Member], bool]) -> list[Finding]:
    """Return the rules of a step that calls `remove`.

    If the new member has yet to be added, the rules for adding it are checked too, because a removal is final.
    """
    node = number_of(run, is_meant)
    if node == NO_NODE:
        return []  # there is nothing to remove
    rules = [*removal_rules(observed, node)]
    if not run.has_begun("add"):
        rules += addition_rules(observed, node)
    return rules


def why_removed_for_good(run: Run, state: ExchangeState, what: str) -> str | None:
    """Return why a run can no longer be undone, None if the old id is still a member."""
    reason = f"{what} has been removed, and etcd never accepts its old data again"
    if "remove" in run.progress.done:
        return reason
    if not run.has_begun("remove"):
        return None
    is_still_member = any(state.is_old(member) for member in run.session.etcd.members())
    return None if is_still_member else reason


def remove(run: Run, is_meant: Callable[[Member], bool], what: str) -> None:
    """Remove the member that `is_meant` selects. Return when there is a leader and the member is gone."""

    def act(_observed: Observation) -> None:
        run.guard()
        node = number_of(run, is_meant)
        if node != NO_NODE:
            # The request names the member's id, so it needs no condition.
            run.client.remove_member(node, expect=None, wait_s=0.0)

    def is_gone(observed: Observation) -> bool:
        return observed.leader is not None and not _is_listed(run, is_meant)

    reach(run, is_gone, act, f"the removal of {what} is not confirmed", within_s=_SETTLED_S, passing=_TRANSIENT)


def clear_alarms(run: Run, is_to_clear: Callable[[int, str], bool]) -> None:
    """Clear some alarms. `is_to_clear` selects them, as for `EtcdClient.clear_alarms_if`."""
    retry_on_leader_change(
        run, lambda: run.session.etcd.clear_alarms_if(is_to_clear), within_s=_SETTLED_S, passing=_TRANSIENT
    )


def remove_old(run: Run, state: ExchangeState) -> str:
    """Remove the old member and clear all alarms. etcd would otherwise keep the alarms, and refuse writes.

    It is safe to clear all of them: the member with the different data is gone, whichever member the alarm
    `corrupt` names, and etcd raises `nospace` again by itself.
    """
    node = number_of(run, state.is_old)
    if node != NO_NODE:
        hand_over(run, node)
        check_source(run, node)
    remove(run, state.is_old, state.old_id)
    clear_alarms(run, lambda _member, _name: True)
    return f"{state.old_id} is no longer a member"


def add_new(run: Run, state: ExchangeState) -> str:
    """Add the new member's peer URLs. A URL can be added only once, so repeating the step adds nothing."""
    check_source(run, run.runbook.node or NO_NODE)
    client = run.session.etcd

    def is_added(observed: Observation) -> bool:
        return observed.leader is not None and _is_listed(run, state.has_url)

    def add(_observed: Observation) -> None:
        client.add_urls(state.peer_urls or [state.peer_url], as_learner=state.as_learner)

    reach(run, is_added, add, f"the addition of {state.name} is not confirmed", within_s=_SETTLED_S, passing=_TRANSIENT)
    members = client.listed_members()
    member = members[number_of(run, state.has_url)]
    _check_is_unused(run, state, member)
    state.new_id = f"{member.id:x}"
    state.initial_cluster = initial_cluster_of(members.values(), {member.id: state.name})
    return f"its new id is {state.new_id}"


def _check_is_unused(run: Run, state: ExchangeState, member: Member) -> None:
    """Raise `needs_attention` if the id of the added member belongs to data that is gone."""
    has_started = bool(member.name)  # a member publishes its name when it starts
    if has_started and "wipe" in run.progress.done:
        # Only a rejoin has the step `wipe`. It starts the member after the step `add`, so the start was not its own.
        message = f"{member.name} was started as {member.id:x} outside this run, and then this run emptied its directory"
        raise CtlError("needs_attention", message, hint=Command("member remove", member.name, yes=True))
    if state.is_old(member):
        message = f"etcd gave the new member the old id {state.old_id}"
        raise CtlError("needs_attention", message, hint="remove that member, then resume the run")


def await_listed(run: Run, state: ExchangeState, timeout_s: float) -> None:
    """Return when every voter that answers lists the new id, or when the new member has started.

    An empty member takes its id from the list of the first peer that answers, even if that id has been removed.

    Raises:
        CtlError: `not_observed` if a voter still has an old list after the time limit.
    """
    again = run.poll(timeout_s, every_s=0.5)
    while True:
        observed = run.client.observe(full_timeout_for=ALL_NODES)
        behind = _voters_without_new_id(run, state, observed)
        if not behind or _is_listed(run, state.has_started):
            return
        if not again():
            message = f"{state.name} must not start yet, because {node_list(behind, 'does', 'do')} not list its new id"
            raise CtlError("not_observed", message, hint=f"reconnect {node_list(behind)} with the other members")


def _voters_without_new_id(run: Run, state: ExchangeState, observed: Observation) -> list[int]:
    """Return the running voters whose list of members lacks the new id, or cannot be read."""
    running = [node for node in observed.membership.voters if observed.runs(node)]
    behind = []
    for node, members in ask_each(run.session.etcd.members_known_to, running).items():
        if isinstance(members, CtlError) or not any(state.is_new(member) for member in members):
            behind.append(node)
    return behind


def catch_up(run: Run, state: ExchangeState, limit: Limit) -> tuple[int, int | None]:
    """Return the number and the lag of the new member, once it has caught up and votes."""

    def has_caught_up_as(observed: Observation, role: Role) -> bool:
        node = number_of(run, state.is_new)
        lag = observed.lag(node)
        return lag is not None and lag <= CAUGHT_UP_LAG and observed.role(node) == role

    def promote_if_caught_up(observed: Observation) -> None:
        if has_caught_up_as(observed, Role.LEARNER):
            # On etcd, this promotes the named learner, and leaves the other voters as they are.
            run.client.set_voters([number_of(run, state.is_new)], retain=False, expect=None, wait_s=0.0)

    def is_caught_up_voter(observed: Observation) -> bool:
        return has_caught_up_as(observed, Role.VOTER)

    def wait_and_promote() -> Observation:
        late = f"{state.name} has not caught up"
        return reach(run, is_caught_up_voter, promote_if_caught_up, late, within_s=limit.timeout_s, passing=_TRANSIENT)

    observed = while_progressing(run, state.new_id, limit, wait_and_promote)
    node = number_of(run, state.is_new)
    return node, observed.lag(node)


def prove_equal(run: Run, needed: Collection[int]) -> tuple[str | None, str]:
    """Compare the data of all members, and return the hash of the data and a summary.

    The hash is None if a member in `needed` could not be compared with another member. A sole voter needs no comparison.

    Raises:
        CtlError: `digest_mismatch` if the data differs; `needs_attention` if a member in `needed` does not work.
    """
    observed = run.client.observe(full_timeout_for=ALL_NODES)
    replies = run.client.digests([status.node_id for status in observed.of_members], None, wait_s=WAIT_S_MAX)
    check_allowed(replies)
    hashes = {node: reply.digest for node, reply in replies.items() if isinstance(reply, DigestReply)}
    if len(set(hashes.values())) > 1:
        raise CtlError("digest_mismatch", f"the members have different data: {hashes}", hint=Command("verify digest"))
    not_comparable = {
        node for node, reply in replies.items() if isinstance(reply, CtlError) and reply.code == "digest_not_available"
    }
    if failed := sorted({*needed} - hashes.keys() - not_comparable):
        raise CtlError("needs_attention", f"{node_list(failed)} returned no hash to compare the data", hint=see("status"))
    if hashes.keys() >= {*needed} and len(hashes) >= min(2, len(observed.membership.voters)):
        (digest,) = set(hashes.values())
        return digest, f"the data is equal on {counted(len(hashes), 'member')} (hash {digest})"
    why = "the members' hashes are of different revisions or compactions" if not_comparable else "no other member has a hash"
    run.output.warn(f"the data is not verified, because {why}", Advice("to compare it later", Command("verify digest")))
    return None, f"not proved: {why}"


def said_of_data(receipt: Mapping[str, Any]) -> str:
    """Return the end of a receipt's sentence about a new member."""
    return "and has the same data as the other members" if receipt["hash"] else "but its data is not verified"
