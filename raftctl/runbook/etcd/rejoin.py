"""rejoin-node on etcd: remove a member that is dead, wiped or corrupt, and add it again with an
empty directory.

A member that lost its data must never return under its old id: it has forgotten its votes and what
it acknowledged, and etcd lets it in, so acknowledged writes can be lost. So the old id is removed
before the directory is emptied: whatever restarts the process in between cannot bring the old id
back.
Source: Raft paper 5.2 and 5.4 (a vote and an acknowledged entry are kept); dissertation 4.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.actions.digest_comparison import WAIT_S_MAX, check_allowed
from raftctl.actions.etcd.snapshot import save
from raftctl.checks.etcd.rebuild import rebuild_rules
from raftctl.checks.etcd.space import CAUGHT_UP_LAG
from raftctl.checks.findings import Finding, LockHolder
from raftctl.checks.trigger_rules import check_member
from raftctl.client.etcd.messages import Member
from raftctl.client.etcd.naming import initial_cluster_of
from raftctl.cluster.models import DigestReply, index_of
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.errors import CtlError
from raftctl.runbook.drivers.selection import with_driver
from raftctl.runbook.etcd.driver import MemberDriver, client_of, driver_facts, drivers_work, machine_of
from raftctl.runbook.etcd.machine_report import Needs
from raftctl.runbook.framework import Facts, Plan, Run, Runbook, Step
from raftctl.runbook.journal import runs_path
from raftctl.runbook.steps.goal import reach, retry_on_leader_change
from raftctl.runbook.steps.leadership import hand_over
from raftctl.session import Session
from raftctl.text import counted, human_bytes, printable

_SETTLED_S: Final = 30.0
"""etcd refuses a new member for 5 s after another one has returned."""
_NEW_ID_S: Final = 1.2
"""The id of a member is made of its URL and the time in seconds."""
_PASSING: Final = frozenset({"refused", "node_not_found"})
"""etcd is not ready for a change of members, or has just carried it out."""
_COPY_S: Final = 3600.0
_NEEDS: Final = Needs(wipes=True)


class EtcdRejoinParams(msgspec.Struct, frozen=True, kw_only=True):
    """`backup`: file for the snapshot; None: beside the journal."""

    node: int
    driver: str
    timeout_s: float
    backup: str | None = None


class EtcdRejoin(Runbook):
    """The runbook for one member."""

    name = "etcd-rejoin-node"

    def __init__(self, params: EtcdRejoinParams) -> None:
        self.params: EtcdRejoinParams = params
        self.node: int = params.node
        self.command = with_driver(f"raftctl rejoin-node {params.node}", [params.driver])
        self._known_driver: MemberDriver | None = None

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:  # noqa: ARG002 (the context has the names)
        """Raises: CtlError: refused, this context has given the member's number to another one."""
        facts = progress.facts
        if "remove" not in progress.begun:
            return None  # a stopped member is rebuilt like any other
        name = session.settings.node(self.node).member
        if name not in {None, facts["name"]}:
            place = f"contexts.{session.settings.context_name}.nodes"
            raise CtlError(
                "refused",
                printable(f"an unfinished run rebuilds {facts['name']} as node {self.node}, but here that is {name}"),
                hint=printable(f'number the members as that run did: member = "{facts["name"]}" in [{place}.{self.node}]'),
            )
        return msgspec.structs.replace(progress, facts=facts | driver_facts(session, self.node, self.params.driver, facts))

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:  # noqa: ARG002 (the progress is sufficient)
        return {"members-settled"} if "add" in progress.begun else ()

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        node = self.node
        findings = rules_before_removal(session, observed, node, lock_holder)
        client = session.etcd
        voters = len(observed.membership.voters)
        role = "voter" if voters % 2 else "learner"
        facts = {"cluster": observed.cluster, "as_learner": role == "learner"}
        how = "by its driver"
        if observed.leader is not None and observed.quorum.reached:  # a leader may not know yet that it lost its quorum
            member = client.place_of(node)
            facts |= member | driver_facts(session, node, self.params.driver, member)
            machine = machine_of(facts, node, self.params.driver, member)
            how = machine.how_driven
            findings.append(drivers_work(session, [machine], _NEEDS))
            facts["committed"] = index_of(observed.leader.committed)
            facts["members_before"] = initial_cluster_of(client.listed_members().values())
        steps = [
            f"save a snapshot{f' to {self.params.backup}' if self.params.backup else ''}; if node {node} leads, it hands over",
            f"stop node {node}",
            f"remove its id {facts.get('old_id', '')} from the cluster: from here on there is no way back",
            f"empty its data directory, {how}",
            f"add the same peer URL as a {role}",
            f"start node {node} with the new member list",
            "wait until it has caught up" + (", and promote it" if role == "learner" else ""),
            "compare the data of all members",
        ]
        return Plan(
            cluster=observed.cluster,
            what=f"rebuilding node {node} of cluster {observed.cluster} from the others",
            findings=findings,
            steps=steps,
            node=node,
            facts=facts,
        )

    def steps(self, run: Run) -> Sequence[Step]:  # noqa: ARG002 (the facts are sufficient)
        node, driver = self.node, self.params.driver
        return [
            Step(name="preflight", title="Check all rules again, and save a snapshot", do=self._prepare),
            Step(
                name="stop",
                title=f"Stop node {node}",
                precheck=self._is_not_rebuilt,
                do=self._stop,
                undo=self._start_again,
                driver=driver,
            ),
            Step(name="remove", title=f"Remove the old id of node {node}", do=remove_old),
            Step(
                name="wipe",
                title=f"Empty the data directory of node {node}",
                precheck=self._is_not_rebuilt,
                do=self._wipe,
                driver=driver,
            ),
            Step(name="add", title=f"Add node {node} again", do=add_again),
            Step(name="start", title=f"Start node {node}", do=self._start, driver=driver),
            Step(name="catch-up", title=f"Wait until node {node} has caught up", do=self._catch_up),
            Step(name="prove", title="Compare the data of all members", do=lambda run: prove_equal(run, node)),
        ]

    def _prepare(self, run: Run) -> Facts:
        client = client_of(run)
        self._driver(run).try_typed()
        observed = client.observe(full_timeout_for=ALL_NODES)
        up, needed = observed.up_without(self.node), len(observed.membership.voters) // 2 + 1
        if len(up) < needed:
            raise CtlError("refused", f"other voters that are up now: {len(up)}, needed: {needed}", hint="raftctl status")
        hand_over(run, self.node)
        path = Path(self.params.backup) if self.params.backup else runs_path() / f"{run.run_id}.db"
        size, sha256 = save(_renewing(run, client.snapshot_pieces(up[0])), path)
        return {"backup": str(path), "sha256": sha256, "summary": f"{human_bytes(size)} in {path}"}

    def _is_not_rebuilt(self, run: Run) -> None:
        """Another run may have finished this one. Raises: CtlError: refused, the member has a new id."""
        for member in client_of(run).members():
            if member.name and run.facts["peer_url"] in member.peer_urls and f"{member.id:x}" != run.facts["old_id"]:
                message = f"{printable(member.name)} has been started as {member.id:x} since, so its data is kept"
                raise CtlError("refused", message, hint=f"check it: raftctl verify digest; to rebuild it: {self.command}")

    def _stop(self, run: Run) -> Facts:
        driver = self._driver(run)
        if "ran" not in run.facts:
            run.record(ran=driver.machine.listens())
        self._stop_member(run)
        driver.check_report()
        return {"summary": f"node {self.node} is silent"}

    def _stop_member(self, run: Run) -> None:
        self._driver(run).stop(f"stop the process of node {self.node} ({run.facts['name']}), and keep it stopped")

    def _start_again(self, run: Run) -> None:
        """Start the member if it ran. One that did not may have lost its data, and must not return under its id."""
        if not run.facts.get("ran") or f"stranger_{self.node}" in run.facts:
            run.note(f"node {self.node} is not started: this run has not seen it running with its data")
            return
        members = run.facts.get("members_before") or initial_cluster_of(client_of(run).members())
        self._driver(run).restart_as_before(members, committed=run.facts.get("committed", 0))

    def why_no_undo(self, run: Run) -> str | None:
        return why_removed_for_good(run, f"the old id of node {self.node}")

    def _wipe(self, run: Run) -> Facts:
        request = (
            f"move the data directory of node {self.node} ({run.facts['name']}) away, and that of --wal-dir, if it has one; "
            "the next step continues at once"
        )
        driver = self._driver(run)
        if not driver.machine.is_typed:  # nobody sees a typed wipe, so it is printed with the start
            if not driver.has_stopped:
                self._stop_member(run)
            driver.act("wipe", request)
        again = run.poll(_NEW_ID_S)
        while again():
            pass
        return {"summary": "you do that when you start it"} if driver.machine.is_typed else {}

    def _start(self, run: Run) -> Facts:
        driver, facts = self._driver(run), run.facts
        new_id, committed = facts["new_id"], facts.get("committed", 0)
        try:
            if not driver.answers(new_id, committed=committed):  # a resumed run may have started it
                self._make_ready(run)
                driver.join(new_id, facts["initial_cluster"], committed=committed)
        except CtlError as error:
            if error.code == "needs_attention" or (error.code != "lock_lost" and not driver.machine.asks):
                run.record(start_failed=True, retired=None)
            raise
        return {"summary": f"node {self.node} answers as {new_id}"}

    def _make_ready(self, run: Run) -> None:
        """Stop and empty the member where that is in doubt. What it holds under its new id must stay."""
        driver, facts = self._driver(run), run.facts

        def is_new() -> bool:
            return (member := with_id(client_of(run).members(), facts["new_id"])) is not None and not member.name

        if driver.machine.is_typed:
            driver.try_typed()
            if not facts.get("retired"):  # a second wipe with the same name does nothing
                run.record(retired=time.strftime("retired-%Y%m%dT%H%M%SZ", time.gmtime()))
            wipes = is_new()
            request = f"go to node {self.node} ({facts['name']}): stop it, {'empty its directory, ' * wipes}and start it"
            driver.act("stop wipe" if wipes else "stop", request, retired=facts["retired"])
        elif facts.get("start_failed") and not driver.machine.asks:
            self._stop_member(run)
            if is_new():
                driver.act("wipe", "")
            run.record(start_failed=False)
        elif not driver.has_stopped and not driver.machine.asks and not driver.machine.listens():
            self._stop_member(run)  # it reports the manifest

    def _catch_up(self, run: Run) -> Facts:
        _node, lag = catch_up(run, f"node {self.node}", self.params.timeout_s)
        return {"summary": f"node {self.node} is a voter, {lag} entries behind"}

    def _driver(self, run: Run) -> MemberDriver:
        if self._known_driver is None:
            machine = machine_of(run.facts, self.node, self.params.driver, run.facts)
            self._known_driver = MemberDriver(run, machine, self.params.timeout_s, _NEEDS)
        return self._known_driver

    def receipt(self, run: Run) -> Facts:
        return {name: run.facts.get(name) for name in ("name", "old_id", "new_id", "backup", "sha256", "hash")}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        return [
            f"Node {data['node']} ({data['name']}) of cluster {data['cluster']} is rebuilt, and its data equals the others'.",
            f"  id:        {data['new_id']}, before {data['old_id']}",
            f"  snapshot:  {data['backup']}",
        ]


def rules_before_removal(
    session: Session, observed: Observation, node: int, lock_holder: LockHolder | None
) -> list[Finding]:
    """Return the rules, with the hashes of the others. Raises: CtlError: there is no such member, or
    this user may not ask for hashes.
    """
    check_member(observed, node)
    others = [status.node_id for status in observed.of_members if status.node_id != node]
    digests = session.client.digests(others, None, wait_s=session.deadline.server_wait_s(WAIT_S_MAX))
    check_allowed(digests)
    return rebuild_rules(observed, node, digests, lock_holder)


def with_id(members: Iterable[Member], member_id: str) -> Member | None:
    return next((member for member in members if f"{member.id:x}" == member_id), None)


def _renewing(run: Run, pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Keep the lock while a snapshot is copied."""
    again = run.poll(_COPY_S, every_s=0.0)
    for piece in pieces:
        again()
        yield piece


def why_removed_for_good(run: Run, what: str) -> str | None:
    """Return why a run can no longer be undone, None if the old id is still a member."""
    is_removed = "remove" in run.progress.done or (
        run.has_begun("remove") and with_id(client_of(run).members(), run.facts["old_id"]) is None
    )
    return f"{what} is removed, and etcd refuses its old directory for ever" if is_removed else None


def _listed(run: Run, is_meant: Callable[[Member], bool]) -> int:
    """Return the number of a member in the last poll, 0 if there is none."""
    return next((node for node, member in client_of(run).listed_members().items() if is_meant(member)), 0)


def remove(run: Run, is_meant: Callable[[Member], bool], what: str) -> None:
    """Return when there is a leader, and no such member."""

    def act(_observed: Observation) -> None:
        if node := _listed(run, is_meant):
            run.client.remove_member(node, expect=None, wait_s=0.0)  # the request names its id

    def is_gone(observed: Observation) -> bool:
        return observed.leader is not None and not _listed(run, is_meant)

    reach(run, is_gone, act, f"{what} is not seen to be removed", within_s=_SETTLED_S, passing=_PASSING)


def clear_alarms(run: Run, is_meant: Callable[[int, str], bool]) -> None:
    """`is_meant`: as for `EtcdClient.clear_alarms_if`."""
    retry_on_leader_change(run, lambda: client_of(run).clear_alarms_if(is_meant), within_s=_SETTLED_S, passing=_PASSING)


def remove_old(run: Run) -> Facts:
    """Remove the member `old_id` with its alarms: etcd keeps them, and refuses writes. Those of
    different data may name any member or none, and end when the one that differed is gone.
    """
    old_id = run.facts["old_id"]
    remove(run, lambda member: member.id == int(old_id, 16), old_id)
    clear_alarms(run, lambda member, name: member == int(old_id, 16) or name == "corrupt")
    return {"summary": f"{old_id} is no longer a member"}


def add_again(run: Run) -> Facts:
    """Add the peer URLs. They can be added only once, so a repetition adds nothing."""
    client, name = client_of(run), run.facts["name"]
    urls: Sequence[str] = run.facts.get("peer_urls") or [run.facts["peer_url"]]

    def added() -> int:
        return _listed(run, lambda member: bool({*urls} & {*member.peer_urls}))

    reach(
        run,
        lambda observed: observed.leader is not None and bool(added()),
        lambda _observed: client.add_urls(urls, as_learner=run.facts["as_learner"]),
        f"{name} is not seen to be added",
        within_s=_SETTLED_S,
        passing=_PASSING,
    )
    members = client.listed_members()
    member = members[added()]
    new_id = f"{member.id:x}"
    if member.name and "wipe" in run.progress.done:
        message = f"{member.name} was started as {new_id} outside this run, which has emptied its directory since"
        raise CtlError("needs_attention", message, hint=f"raftctl member remove {member.name} --yes")
    if new_id == run.facts["old_id"]:
        raise CtlError("needs_attention", f"the id {new_id} was given again", hint="remove it, then resume")
    initial = initial_cluster_of(members.values(), {member.id: name})
    return {"new_id": new_id, "initial_cluster": initial, "summary": f"its new id is {new_id}"}


def catch_up(run: Run, what: str, timeout_s: float) -> tuple[int, int | None]:
    """Return number and lag of the member `new_id`, once it has caught up and votes."""

    def new() -> int:
        return _listed(run, lambda member: f"{member.id:x}" == run.facts["new_id"])

    def is_close(observed: Observation, role: str) -> bool:
        return (lag := observed.lag(new())) is not None and lag <= CAUGHT_UP_LAG and observed.role(new()) == role

    def promote(observed: Observation) -> None:
        if is_close(observed, "learner"):
            run.client.set_voters([new()], retain=False, expect=None, wait_s=0.0)

    late = f"{what} has not caught up"
    observed = reach(run, lambda seen: is_close(seen, "voter"), promote, late, within_s=timeout_s, passing=_PASSING)
    return new(), observed.lag(new())


def prove_equal(run: Run, *needed: int) -> Facts:
    """Compare the data of all members. Raises: CtlError: digest_mismatch; needs_attention, there
    were too few hashes, or none of a member in `needed`.
    """
    client = client_of(run)
    observed = client.observe(full_timeout_for=ALL_NODES)
    nodes = [status.node_id for status in observed.of_members]
    found = client.digests(nodes, None, wait_s=WAIT_S_MAX)
    hashes = {node: reply.digest for node, reply in found.items() if isinstance(reply, DigestReply)}
    if not {*needed} <= {*hashes} or len(hashes) < min(2, len(observed.membership.voters)):
        raise CtlError("needs_attention", "too few members returned a hash, so nothing is proved", hint="raftctl status")
    if len(set(hashes.values())) > 1:
        raise CtlError("digest_mismatch", f"the members have different data: {hashes}", hint="raftctl verify digest")
    return {"hash": hashes[needed[0]], "summary": f"equal on {counted(len(hashes), 'member')}: {hashes[needed[0]]}"}
