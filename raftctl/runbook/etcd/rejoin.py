"""rejoin-node on etcd: remove a member that is dead, wiped or corrupt, and add it again with an
empty directory.

A member that lost its data must never return under its old id: it has forgotten its votes and what it
acknowledged, but etcd would admit it, so acknowledged writes could be lost. Therefore the old id is removed
before the directory is emptied. A restart of the process in between then cannot bring the old id back.
Source: Raft paper 5.2 and 5.4 (a vote and an acknowledged entry are kept); dissertation 4.
"""

from __future__ import annotations

import enum
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.actions.etcd.certificates import can_return
from raftctl.actions.etcd.snapshot import save
from raftctl.advice import Advice, Command, see
from raftctl.checks.findings import Finding, LockHolder, finding, unknown
from raftctl.checks.rejoin_rules import quorum_stays
from raftctl.client.etcd.messages import Location
from raftctl.client.etcd.naming import initial_cluster_of
from raftctl.cluster.models import index_of
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.errors import CtlError
from raftctl.runbook.drivers.selection import with_driver
from raftctl.runbook.etcd import membership
from raftctl.runbook.etcd.driver import KEPT_SNAPSHOT, MemberDriver
from raftctl.runbook.etcd.machine import Machine, check_machines, drivers_work, locate, try_drivers
from raftctl.runbook.etcd.machine_report import LOG_BYTES, Needs
from raftctl.runbook.etcd.membership import ExchangeState, rules_to_remove
from raftctl.runbook.framework import Detail, Plan, Run, Runbook, Step
from raftctl.runbook.journal import runs_path
from raftctl.runbook.state import Facts, facts_of, state_of
from raftctl.runbook.steps.leadership import hand_over
from raftctl.runbook.steps.source_check import check_source
from raftctl.session import Session
from raftctl.text import human_bytes, printable

_NEW_ID_S: Final = 1.2
"""etcd derives the id of a member from the member's URL and the time in seconds, so a new id needs a later second."""
_COPY_S: Final = 3600.0


class _AtStake(enum.Enum):
    """What the member's directory may hold under its new id, and a wipe would therefore lose."""

    NOTHING = enum.auto()
    A_VOTE = enum.auto()
    ENTRIES = enum.auto()


class EtcdRejoinParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a rebuild. `backup` is the file for the snapshot. With None, the file is put next to the journal."""

    node: int
    driver: str
    timeout_s: float
    has_timeout: bool = True
    backup: str | None = None


class EtcdRejoinState(ExchangeState, kw_only=True):
    """What a rebuild remembers.

    Attributes:
        members_before: The value of --initial-cluster with the old member.
        ran: Whether the member ran before the stop; None if that is not known.
        retired: The name that the old data gets when a person types the wipe. A second wipe with that name
            keeps whatever the member may have stored under its new id.
        start_failed: Whether a start has failed in such a way that the old data may still be there.
        needs: What the machine must be able to do.
    """

    client_url: str = ""
    members_before: str = ""
    backup: str | None = None
    sha256: str | None = None
    ran: bool | None = None
    retired: str = ""
    start_failed: bool = False
    needs: Needs = Needs(wipes=True)

    @property
    def location(self) -> Location:
        return Location(self.name, self.old_id, self.peer_url, self.client_url)


class EtcdRejoin(Runbook):
    """The runbook for one member.

    Who operates the member decides which step empties its directory:

    - With a driver that raftctl runs, the step `wipe` does. After a failed start, the step `start` wipes again.
    - With the driver `manual`, the step `wipe` asks a person to do it.
    - If a person types commands that raftctl prints, the step `start` prints the wipe together with the start.
      These are *typed* commands, which a static pod on another machine needs.

    etcd lists an added member without a name until that member has started and reached a quorum. So the name tells
    whether the directory may hold data of the new id, which must not be wiped.
    """

    name = "etcd-rejoin-node"
    rebuilds = True
    state: EtcdRejoinState

    def __init__(self, params: EtcdRejoinParams) -> None:
        self.params: EtcdRejoinParams = params
        self.node: int = params.node
        self.command = with_driver(Command("rejoin-node", params.node), [params.driver])
        self._known_driver: MemberDriver | None = None

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:  # noqa: ARG002 (the context has the names)
        """Continue an earlier run only if that run has begun to remove the old id.

        Before that step, the run starts anew, and rebuilds the stopped member like any other member.

        Raises:
            CtlError: `refused` if this context has given the member's number to a different member.
        """
        if "remove" not in progress.begun:
            return None
        state = state_of(progress.facts, EtcdRejoinState)
        name_in_context = session.settings.node(self.node).member
        if name_in_context is not None and name_in_context != state.name:
            table = f"contexts.{session.settings.context_name}.nodes.{self.node}"
            message = (
                f"an unfinished run rebuilds {state.name} as node {self.node}, which is {name_in_context} in this context"
            )
            hint = f'use the same node numbers as that run: member = "{state.name}" in [{table}]'
            raise CtlError("refused", printable(message), hint=printable(hint))
        locate(
            session, state, self.node, self.params.driver, state.location, wipes=True
        )  # adds its pod or process to `state`
        return msgspec.structs.replace(progress, facts=facts_of(state))

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:  # noqa: ARG002 (the progress is sufficient)
        return {"members-settled", "can-add"} if "add" in progress.begun else ()

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        node = self.node
        what = f"rebuild node {node} of cluster {observed.cluster} from the other members"
        findings = membership.rules_before_removal(session, observed, node, lock_holder)
        # With an even number of voters, a new voter that has not started would raise the quorum, so it joins as a learner.
        state = EtcdRejoinState(cluster=observed.cluster, as_learner=len(observed.membership.voters) % 2 == 0)
        if observed.leader is None or not observed.quorum.reached:  # a leader may not know yet that it lost its quorum
            # The rules refuse this run, so the plan need not examine the member's machine.
            findings.append(self._certificates_rule(session, state))
            return Plan(what=what, findings=findings, steps=self._sentences(state, "with its driver"), notes=[], state=state)

        location = session.etcd.location_of(node)
        self._record_old_member(session, state, location)
        state.committed = index_of(observed.leader.committed)
        machine = locate(session, state, node, self.params.driver, location, wipes=True)
        state.needs = _needs(observed, node)

        reports = check_machines(session, [machine])
        findings += drivers_work([machine], reports, state.needs)
        findings.append(self._certificates_rule(session, state))
        files = machine.changed_files(reports.get(node))
        notes = [printable(f"the options for joining are written to {file} on {machine.host}") for file in files]
        return Plan(what=what, findings=findings, steps=self._sentences(state, machine.how_driven), notes=notes, state=state)

    def _record_old_member(self, session: Session, state: EtcdRejoinState, location: Location) -> None:
        """Enter into `state` the member's name, id and URLs, and the member list that still has the member."""
        members = session.etcd.listed_members()
        state.name = location.name
        state.old_id = location.old_id
        state.peer_url = location.peer_url
        state.client_url = location.client_url
        state.peer_urls = [*members[self.node].peer_urls]
        state.members_before = initial_cluster_of(members.values())

    def _sentences(self, state: EtcdRejoinState, how: str) -> list[str]:
        """Return the steps as the plan lists them. `how` says who empties the directory."""
        node = self.node
        to_file = f" to {self.params.backup}" if self.params.backup else ""
        return [
            f"transfer leadership if node {node} leads, and save a snapshot{to_file}",
            f"stop node {node}",
            f"remove its id {state.old_id} from the cluster (no rollback is possible after this step)",
            f"empty its data directory {how}",
            f"add node {node} again, at the same peer URL, as a {'learner' if state.as_learner else 'voter'}",
            f"start node {node} with the new member list",
            "wait until it has caught up" + (", and promote it" if state.as_learner else ""),
            "compare the data of all members",
        ]

    def steps(self) -> Sequence[Step]:
        node = self.node
        driver = self.params.driver
        state = self.state
        return [
            Step(
                name="preflight",
                title="Check the rules again, and save a snapshot",
                rules=self._rules_to_remove,
                do=self._prepare,
            ),
            Step(
                name="stop",
                title=f"Stop node {node}",
                precheck=self._try_machine,
                rules=self._rules_to_stop,
                do=self._stop,
                undo=self._start_again,
                driver=driver,
            ),
            Step(
                name="remove",
                title=f"Remove the old id of node {node}",
                try_tools=self._try_machine,
                rules=self._rules_to_remove,
                do=lambda run: membership.remove_old(run, state),
            ),
            Step(
                name="wipe",
                title=f"Empty the data directory of node {node}",
                rules=self._rules_to_wipe,
                precheck=lambda run: check_source(run, node),
                do=self._wipe,
                driver=driver,
            ),
            Step(name="add", title=f"Add node {node} again", do=lambda run: membership.add_new(run, state)),
            Step(name="start", title=f"Start node {node}", rules=self._rules_to_wipe, do=self._start, driver=driver),
            Step(name="catch-up", title=f"Wait until node {node} has caught up", do=self._catch_up),
            Step(name="prove", title="Compare the data of all members", do=self._prove),
        ]

    def _try_machine(self, run: Run) -> None:
        """Check the machine again before the removal. The database may have grown, and the snapshot may be on its disk."""
        if not run.has_begun("remove"):
            try_drivers(run, [self._driver(run).machine], _needs(run.client.observe(), self.node))

    def _rules_to_remove(self, run: Run, observed: Observation) -> list[Finding]:
        rules = rules_to_remove(run, observed, self.state.is_old)
        if not rules:
            return []  # the old id is removed already
        return [*rules, self._certificates_rule(run.session, self.state)]

    def _rules_to_stop(self, run: Run, observed: Observation) -> list[Finding]:
        return [self._not_rebuilt(run), quorum_stays(observed, self.node), self._certificates_rule(run.session, self.state)]

    def _certificates_rule(self, session: Session, state: EtcdRejoinState) -> Finding:
        return can_return(session, {self.node: state.client_url}, session.etcd.listed_members())

    def _rules_to_wipe(self, run: Run, _observed: Observation) -> list[Finding]:
        return [self._not_rebuilt(run)]

    def _not_rebuilt(self, run: Run) -> Finding:
        """Return the rule that no other run has rebuilt the member. Data from such a rebuild must be kept."""
        state = self.state
        members = run.session.etcd.listed_members().values()
        rule = "not-rebuilt"
        wanted = "no other run has started the member under a new id"
        if not members:
            return unknown(rule, "no member answers", wanted, hint=see("doctor"))
        # A member has no name until it has started.
        started_at_url = [one for one in members if one.name and state.has_url(one)]
        rebuilt = [one for one in started_at_url if not state.is_old(one) and not state.is_new(one)]
        if not rebuilt:
            return finding(rule, True, "the member was not rebuilt meanwhile", wanted)
        measured = f"{printable(state.name)} was rebuilt meanwhile and has the id {rebuilt[0].id:x}, so its data is kept"
        return finding(rule, False, measured, wanted, hint=Advice("to check it", Command("verify digest")))

    def _prepare(self, run: Run) -> str:
        self._driver(run).try_typed()
        hand_over(run, self.node)
        check_source(run, self.node)  # sets `run.sources` to the members whose data is accepted
        observed = run.client.observe(full_timeout_for=ALL_NODES)
        sources = [one for one in observed.up_without(self.node) if one in run.sources]
        if not sources:
            raise CtlError("refused", "no other voter is up to provide a snapshot", hint=see("status"))
        path = Path(self.params.backup) if self.params.backup else runs_path() / f"{run.run_id}.db"
        pieces = _renewing(run, run.session.etcd.snapshot_pieces(sources[0]))
        size, self.state.sha256 = save(pieces, path, earlier="" if self.params.backup else "*.db")
        self.state.backup = str(path)
        return f"saved {human_bytes(size)} in {path}"

    def _stop(self, run: Run) -> str:
        driver = self._driver(run)
        if self.state.ran is None:
            self.state.ran = driver.machine.listens()
            run.save()
        driver.stop(is_first=True)
        driver.check_report()
        return f"node {self.node} is stopped"

    def _start_again(self, run: Run) -> None:
        """Start the member if it ran before the run.

        A member that was not running may have lost its data, and must not return under its old id.
        """
        if not self.state.ran or self.node in self.state.strangers:
            run.note(f"node {self.node} stays stopped, because this run has not seen it running with its data")
            return
        self._driver(run).start_as_before(self.state.members_before or initial_cluster_of(run.session.etcd.members()))

    def why_no_undo(self, run: Run) -> str | None:
        return membership.why_removed_for_good(run, self.state, f"the old id of node {self.node}")

    def _wipe(self, run: Run) -> str:
        driver = self._driver(run)
        if driver.machine.has_typed_commands:
            # raftctl cannot observe a wipe that a person types, so the wipe is printed together with the start.
            _wait_for_new_id(run)
            return "you empty the directory when you start the member"
        if not driver.has_stopped:  # the run was resumed, so the member may have been started since the step `stop`
            driver.stop()
        what = f"move the data directory of {driver.machine} away, and also its --wal-dir if it has one"
        driver.act("wipe", f"{what} (raftctl does not wait for this)")
        _wait_for_new_id(run)
        return ""

    def _start(self, run: Run) -> str:
        driver = self._driver(run)
        state = self.state
        try:
            if not driver.answers(state.new_id):  # a resumed run may have started the member already
                membership.await_listed(run, state, self.params.timeout_s)
                self._stop_and_wipe_if_due(run)
                driver.join(state.new_id, self.params)
        except CtlError as error:
            if _puts_wipe_in_doubt(error, driver.machine):
                state.start_failed = True
                state.retired = ""  # the next wipe needs a new name, or it would do nothing
                run.save()
            raise
        return f"node {self.node} answers under its new id {state.new_id}"

    def _stop_and_wipe_if_due(self, run: Run) -> None:
        """Do the stop and the wipe that are still due before the start. Data received under the new id is kept."""
        driver = self._driver(run)
        if driver.machine.has_typed_commands:
            self._ask_to_stop_and_wipe(run, driver)  # the step `wipe` has left this to the start
        elif driver.machine.driver == "manual":
            return  # the step `wipe` has made the request
        elif self.state.start_failed:
            self._stop_and_wipe_again(run, driver)
        elif not driver.has_stopped and not driver.machine.listens():
            # A resumed run finds the member down, but has no report of its machine. The start of a static pod needs
            # the manifest from that report, so the stop is repeated to get one.
            driver.stop()

    def _stop_and_wipe_again(self, run: Run, driver: MemberDriver) -> None:
        """Stop the member after a failed start, and wipe it if that is safe."""
        driver.stop()
        if self._at_stake(run) is _AtStake.NOTHING:
            driver.act("wipe", request="")  # raftctl runs this driver itself, so nobody is asked
        self.state.start_failed = False
        run.save()

    def _ask_to_stop_and_wipe(self, run: Run, driver: MemberDriver) -> None:
        """Print the commands that a person types before the start: the stop, and the wipe if it is safe."""
        state = self.state
        driver.try_typed()
        state.retired = state.retired or time.strftime("retired-%Y%m%dT%H%M%SZ", time.gmtime())
        run.save()
        if self._is_typed_wipe_safe(run):
            request = f"go to {driver.machine}: stop it, empty its directory, and start it"
            driver.act("stop wipe", request, retired=state.retired)
        else:
            driver.act("stop", f"go to {driver.machine}: stop it, and start it", retired=state.retired)

    def _is_typed_wipe_safe(self, run: Run) -> bool:
        at_stake = self._at_stake(run)
        if at_stake is _AtStake.A_VOTE:
            # If the person has not typed the wipe and the start yet, the member has no vote to lose. If the person has,
            # a second wipe with the same `retired` name keeps the vote. But a failed start changes that name.
            return not self.state.start_failed
        return at_stake is _AtStake.NOTHING

    def _at_stake(self, run: Run) -> _AtStake:
        """Poll the cluster, and return what a wipe could lose now."""
        observed = run.client.observe(full_timeout_for=ALL_NODES)
        members = run.session.etcd.listed_members().values()
        is_waiting_to_join = any(self.state.is_new(member) and not member.name for member in members)
        if not is_waiting_to_join:
            return _AtStake.ENTRIES  # the member has joined, or the list does not show it
        if observed.leader is None:
            return _AtStake.A_VOTE  # the member may have started and voted, but needs a leader to publish its name
        return _AtStake.NOTHING

    def _catch_up(self, run: Run) -> str:
        _node, lag = membership.catch_up(run, self.state, self.params)
        return f"node {self.node} is a voter, {lag} entries behind"

    def _prove(self, run: Run) -> str:
        self.state.hash, summary = membership.prove_equal(run, [self.node])
        return summary

    def lacks_proof(self) -> bool:
        return self.state.hash is None

    def _driver(self, run: Run) -> MemberDriver:
        if self._known_driver is None:
            machine = Machine.of(self.state, self.node, self.params.driver, self.state.location)
            self._known_driver = MemberDriver(run, self.state, machine, self.params.timeout_s, self.state.needs)
        return self._known_driver

    def receipt(self, run: Run) -> Facts:  # noqa: ARG002 (the state is sufficient)
        return {name: getattr(self.state, name) for name in ("name", "old_id", "new_id", "backup", "sha256", "hash")}

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        return [
            f"Node {data['node']} ({data['name']}) of cluster {data['cluster']} is rebuilt, {membership.said_of_data(data)}.",
            Detail(f"  id:        {data['new_id']} (was {data['old_id']})"),
            f"  snapshot:  {data['backup']}",
            f"  note:      {KEPT_SNAPSHOT}",
        ]


def _needs(observed: Observation, node: int) -> Needs:
    """Return what a rebuild needs. Any other member may lead by then, and sends its whole database file."""
    sizes = [status.etcd.size_bytes for status in observed.of_members if status.etcd and status.node_id != node]
    return Needs(wipes=True, join_bytes=max(sizes, default=0) + 2 * LOG_BYTES)


def _wait_for_new_id(run: Run) -> None:
    """Pause, so that the step `add` cannot give the member its old id again."""
    again = run.poll(_NEW_ID_S)
    while again():
        pass


def _puts_wipe_in_doubt(error: CtlError, machine: Machine) -> bool:
    """Return whether, after this failure of the step `start`, a resumed run must stop and wipe the member again."""
    if error.code == "needs_attention":
        return True  # for example, the member has answered under its old id
    if error.code == "lock_lost":
        return False  # that says nothing about the member
    return not machine.needs_person  # a person may simply not have started the member yet


def _renewing(run: Run, pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the pieces of a snapshot, and renew the lock while they are copied."""
    keep_lock = run.poll(_COPY_S, every_s=0.0)
    for piece in pieces:
        keep_lock()
        yield piece
