"""backup restore on etcd: give all members the data of one snapshot, as a new cluster.

    snapshot   Save the current data. The step is skipped if no member answers, and none answered the plan.
    build      Make every data directory on this machine, so the other machines need no etcdutl. The revision goes
               up and is marked as compacted, so a client that watches must list again.
    stop       Stop all members.
    load       Rename each member's old data, and put the new data in its place.
    start      Start all members.
    prove      Compare their data.

An undo puts the old data back. It is possible until a majority of the restored members has run, which their answers
or their disks show.

A member is *driven* if raftctl stops and starts it. For any other member, raftctl prints commands that a person runs
*by hand*. A member is *given up* if the restore leaves it out or moves it to other addresses.

The rules guard against three dangers:

- The old cluster regains its quorum after the plan. So if the plan saw no quorum, the run checks before each stop
  that the quorum is still lost, and that the cluster has accepted no writes since.
- A machine that was off comes back after the step `stop`, and its old cluster acknowledges writes. A member that then
  answers for any cluster but the new one has *returned*, and no further member is loaded. Answers to other commands
  on this machine count too. They are recorded as *sightings* (`client/etcd/sightings.py`).
- The run is resumed after another restore, its *successor*, has replaced the data. The run then leaves the members
  alone, even in an undo.

`EtcdRestoreState` in `restore_plan.py` describes the fields of the state.

Source: etcd's guide to disaster recovery.
"""

from __future__ import annotations

import hashlib
import shutil
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec

from raft_engine.common.run_record import RunProgress
from raftctl.actions.etcd.snapshot import save
from raftctl.advice import FILE, Advice, Command, Labelled, see
from raftctl.checks.etcd.restore import (
    best_copy,
    left_out_stopped,
    no_new_writes,
    old_cluster_stopped,
    old_data_saved,
    quorum_lost,
)
from raftctl.checks.etcd.revision import highest_revision
from raftctl.checks.findings import Finding, LockHolder, enforce, finding
from raftctl.checks.recovery_advice import FROM_A_DATABASE
from raftctl.client.etcd import sightings
from raftctl.client.etcd.messages import Location, Member
from raftctl.client.etcd.naming import initial_cluster_of
from raftctl.client.parallel import call_all
from raftctl.cluster.majority import majority
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.config.editing import add_context
from raftctl.errors import CtlError, ExitCode
from raftctl.output.render import Part
from raftctl.runbook.drivers.command import ExitStatusError
from raftctl.runbook.drivers.manual import POLLS_UNTIL_DOWN
from raftctl.runbook.etcd.driver import KEPT_SNAPSHOT, READ_THE_LOG, TYPE_THEM, MemberDriver
from raftctl.runbook.etcd.machine import Machine, check_machines, try_drivers
from raftctl.runbook.etcd.machine_report import MachineReport, Needs
from raftctl.runbook.etcd.membership import clear_alarms, prove_equal
from raftctl.runbook.etcd.restore_plan import (
    NAME,
    EtcdRestoreParams,
    EtcdRestoreState,
    certificates_rule,
    listening,
    never_start,
    new_cluster_id,
    plan_restore,
    restores,
)
from raftctl.runbook.framework import AWAITS_OPERATOR, Plan, Run, Runbook, Step, point_of_no_return
from raftctl.runbook.journal import runs_path
from raftctl.runbook.state import Facts
from raftctl.session import Session
from raftctl.text import human_bytes, human_seconds, node_list

_ELECTS_S: Final = 10.0
"""The time within which a running majority of the members elects a leader."""
_SERVES: Final = "the restored cluster may have accepted writes"

_Answers = Mapping[int, str]
"""For each member that answers a poll, the id of the cluster for which it answers."""


class EtcdRestore(Runbook):
    """The runbook for all members."""

    name = NAME
    replaces_cluster = True
    state: EtcdRestoreState

    def __init__(self, params: EtcdRestoreParams) -> None:
        self.params: EtcdRestoreParams = params
        self._nodes = sorted(params.members)
        self._drivers: dict[int, MemberDriver] = {}
        self._has_begun_to_put_back = False
        """Whether this process has begun the undo of the step `stop`, which gives the members their old data back."""
        self._loaded: set[int] = set()
        """The members that this process has loaded."""

    def commands(self, cluster: str) -> list[str]:  # noqa: ARG002 (the same for every cluster)
        return [f"{self.params.etcdutl.program} snapshot restore"]

    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        return plan_restore(self.params, session, observed, lock_holder)

    def steps(self) -> Sequence[Step]:
        return [
            Step(name="snapshot", title="Save a snapshot of the current data", do=self._save),
            Step(name="build", title="Prepare the new data of each member", do=self._build, undo=_clean_up),
            Step(
                name="stop",
                title="Stop all members",
                precheck=self._try_machines,
                rules=self._rules_to_stop,
                do=self._stop,
                undo=self._put_back,
                undo_rules=self._rules_to_put_back,
            ),
            Step(
                name="load",
                title="Move the old data aside, and load the new data",
                precheck=self._check_old_cluster_stopped,
                rules=self._rules_to_load,
                do=self._load,
            ),
            Step(
                name="start",
                title="Start all members",
                precheck=self._check_old_cluster_stopped,
                rules=self._rules_to_load,
                do=self._start,
            ),
            Step(name="prove", title="Compare the data of all members", rules=self._rules_to_prove, do=self._prove),
        ]

    # -- rules -------------------------------------------------------------------------------------

    def _try_machines(self, run: Run) -> None:
        """Check the machines just before the stop, because the data directories that were built may have used
        up a member's disk.
        """
        if not run.has_begun("stop"):
            try_drivers(run, [self._driver(run, node).machine for node in self._nodes], self._needs)

    def _check_old_cluster_stopped(self, run: Run) -> None:
        """End the run without an undo if the old cluster is back. The operator must choose which cluster to keep.

        This precheck comes before `_rules_to_load`, whose refusal would start an undo.
        """
        if self._successor(run) is None:  # otherwise the rule `latest-restore` refuses the step
            self._checked_answers(run)

    def _rules_to_stop(self, run: Run, observed: Observation) -> list[Finding]:
        """Return the rules of the stop. Members may have returned since the plan was made."""
        state = self.state
        rules = [self._latest_restore_rule(run), left_out_stopped(listening(self.params.given_up))]
        rules.append(certificates_rule(run.session, self.params))
        if self._must_recheck_lost_quorum(observed):
            rules.append(quorum_lost(observed))
        # If the plan saw a quorum, it has already accepted the loss of new writes.
        if not state.had_quorum and state.known_revision is not None:
            accounted_for = max(state.known_revision, state.saved_revision)  # by the plan, or by the saved snapshot
            rules.append(no_new_writes(_latest_revision(run, observed), accounted_for, run.run_id))
        return rules

    def _must_recheck_lost_quorum(self, observed: Observation) -> bool:
        if not observed.statuses:
            return False  # no member answers, as when the run has stopped them all
        if self.params.is_from_survivor:
            return True  # only a lost quorum justifies such a restore
        # A file may replace a working cluster, but only if the plan saw that cluster working.
        return observed.quorum.reached and not self.state.had_quorum

    def _rules_to_load(self, run: Run, _observed: Observation) -> list[Finding]:
        returned = self._returned(run, self._ask_cluster_ids(run))
        return [self._latest_restore_rule(run), old_cluster_stopped(returned, run.run_id, can_undo=not self.state.serves)]

    def _rules_to_prove(self, run: Run, _observed: Observation) -> list[Finding]:
        return [self._latest_restore_rule(run)]

    def _latest_restore_rule(self, run: Run) -> Finding:
        successor = self._successor(run)
        measured = f"{successor} has replaced this restore" if successor else "no later restore is known"
        hint = Advice("to close this run and leave the members as they are", Command("runs abort", run.run_id))
        return finding("latest-restore", successor is None, measured, "no later restore has changed the members", hint=hint)

    def _successor(self, run: Run) -> str | None:
        """Describe a later restore that has changed the members. This run must then leave the members alone."""
        if (run_id := self._later_run(run)) is not None:
            return f"run {run_id}"
        if (cluster := self._third_cluster(run)) is not None:
            return f"the restore that made cluster {cluster}"
        return None

    def _later_run(self, run: Run) -> str | None:
        """Return the id of a later restore from this machine that has reached its step `stop`, and was not undone."""
        for one in restores(self.state.cluster):  # the latest first
            if one.run_id == run.run_id:
                break
            if one.outcome != "undone" and any(record.get("step") == "stop" for record in one.records):
                return one.run_id
        return None

    def _third_cluster(self, run: Run) -> str | None:
        """Return the id of a cluster, neither the old nor the new one, for which a majority of the members has answered.

        A restore from another machine has no journal here, so it shows only in this way.
        """
        sighted = self._sighted(run)
        if not self.state.old_id:
            return None  # any sighted cluster may be the old one
        old_and_new = {self.state.old_id, self._new_cluster_id}
        strangers = self.state.strangers  # this run has itself started these members in a wrong cluster
        members_by_cluster = Counter(
            cluster for node, cluster in sighted if cluster not in old_and_new and node not in strangers
        )
        for cluster, count in members_by_cluster.items():
            if count >= majority(len(self._nodes)):
                return cluster
        return None

    # -- steps -------------------------------------------------------------------------------------

    def _save(self, run: Run) -> str:
        best = best_copy(run.client.observe(full_timeout_for=ALL_NODES))
        if best is None or best.etcd is None:
            if self.params.is_from_survivor:
                raise CtlError("unreachable", "the survivor no longer answers", hint=see("doctor"))
            if self.state.promises_snapshot:
                return _without_snapshot(run, "no member answers any more")
            return "no snapshot was saved, because no member answers"
        path = runs_path() / f"{run.run_id}.db"
        try:
            size, _sha256 = save(run.session.etcd.snapshot_pieces(best.node_id), path, earlier="*.db")
        except CtlError as error:
            if self.params.is_from_survivor:
                error.add_hint(FROM_A_DATABASE)
                raise
            return _without_snapshot(run, error.message)
        self.state.backup = str(path)
        self.state.saved_revision = best.etcd.revision
        return f"saved {human_bytes(size)} from node {best.node_id} in {path}"

    def _build(self, run: Run) -> str:
        params = self.params
        state = self.state
        saved_from_survivor = state.backup or ""
        snapshot = Path(params.file.path if params.file else saved_from_survivor)
        snapshot_revision = params.etcdutl.revision_of(snapshot, run.poll)
        shared_options = self._etcdutl_options(snapshot_revision)
        try:
            _archives(run).mkdir(mode=0o700, exist_ok=True)
            for node, member in params.members.items():
                member_options = ["--name", member.name, "--initial-advertise-peer-urls", ",".join(member.peer_urls)]
                params.etcdutl.build(snapshot, [*shared_options, *member_options], _archives(run) / f"{node}.tar", run.poll)
            self._check_file_unchanged(snapshot)
        except OSError as error:
            raise CtlError("command_failed", f"the new data cannot be written to {_archives(run)}: {error}") from error
        state.snapshot = str(snapshot)
        state.snapshot_revision = snapshot_revision
        return f"the snapshot has revision {snapshot_revision}"

    def _etcdutl_options(self, snapshot_revision: int) -> list[str]:
        """Return the options of `etcdutl snapshot restore` that are the same for all members."""
        state = self.state
        options = ["--initial-cluster", self._initial_cluster(), "--initial-cluster-token", state.token]
        if state.revision:
            bump = max(1, state.revision - snapshot_revision)
            options += ["--bump-revision", str(bump), "--mark-compacted"]
        if self.params.file and not self.params.file.has_hash:
            options.append("--skip-hash-check")
        return options

    def _check_file_unchanged(self, snapshot: Path) -> None:
        """Refuse the operator's snapshot file if it differs from the one that the plan has read."""
        planned = self.params.file
        with snapshot.open("rb") as file:
            if planned and hashlib.file_digest(file, "sha256").hexdigest() != planned.sha256:
                raise CtlError("refused", f"{snapshot} has changed since the plan", hint="run the command again")

    def _stop(self, run: Run) -> str:
        """Stop all members, the running members last. If a machine is off, the run then fails before any service is lost.

        Of the running members, those that a person stops come first, so that the others serve until the person has time.
        """
        members = self.params.members
        driven = self._driven(run)
        running = listening(members)
        driven_and_down = [node for node in driven if node not in running]
        driven_and_running = [node for node in driven if node in running]
        by_hand = [node for node in running if node not in driven]

        for node in by_hand:
            self._driver(run, node).try_typed()
        self._stop_driven(run, driven_and_down)
        self._stop_by_hand(run, by_hand)
        self._stop_driven(run, driven_and_running)
        self._await_all_down(run, driven)

        run.session.etcd.log_out()
        _record_sightings_anew(run)  # until now, the old cluster was expected to answer
        return "all members are stopped"

    def _await_all_down(self, run: Run, driven: list[int]) -> None:
        """Wait until no member listens. One such poll is not enough, so the wait is repeated."""
        for _ in range(POLLS_UNTIL_DOWN):
            self._await(run, "stopped", driven, lambda: [*listening(self.params.members)])

    def _stop_driven(self, run: Run, nodes: Iterable[int]) -> None:
        for node in nodes:
            self.state.stopping[node] = True
            run.save()
            try:
                driver = self._driver(run, node)
                driver.stop(is_first=True)
                driver.check_report()
            except CtlError as error:
                if error.code == "command_failed":
                    error.add_hint(self._needs.if_unreachable)
                raise

    def _stop_by_hand(self, run: Run, nodes: list[int]) -> None:
        """Ask a person to stop these members, and wait until none of them listens."""
        for node in nodes:
            self._act(run, node, "stop", "stop it, and keep it stopped")
        members = {node: self.params.members[node] for node in nodes}
        self._await(run, "stopped", nodes, lambda: [*listening(members)], guarded=True)

    def _load(self, run: Run) -> str:
        """Load the new data, except on members that a person has started and that already serve the new cluster."""
        answers = self._checked_answers(run) if self.state.serves else {}
        not_serving = self._not_serving(answers)
        driven = self._driven(run)
        for node in driven:
            if node in not_serving:
                self._load_member(run, node)
        by_hand = [node for node in self._nodes if node not in driven]
        return f"you load the data of {node_list(by_hand)} in the next step" if by_hand else ""

    def _load_member(self, run: Run, node: int) -> None:
        """Load the data of one member. A second load changes nothing.

        The member is stopped again unless this process has seen it stopped, because it may have been started
        meanwhile.
        """
        self._note_load(run, node)
        driver = self._driver(run, node)
        if not driver.has_stopped or driver.machine.listens():
            driver.stop()
        self._act(run, node, "load")
        self._loaded.add(node)

    def _note_load(self, run: Run, node: int) -> None:
        """Record that an undo has to put this member back, even if it answers."""
        self.state.never_loaded = [other for other in self.state.never_loaded if other != node]
        run.save()

    def _start(self, run: Run) -> str:
        """Start the members that do not serve the new cluster yet, and wait until all of them do.

        A resumed run loads its driven members again first, because anything may have happened to them meanwhile.
        """
        not_serving = self._not_serving(self._checked_answers(run))
        driven = self._driven(run)
        self.state.initial_cluster = self._initial_cluster()  # a journal of version 0.3 lacks this field
        to_start = [node for node in not_serving if node in driven]
        by_hand = [node for node in not_serving if node not in driven]
        for node in to_start:
            if node not in self._loaded:
                self._load_member(run, node)
        for node in to_start:
            self._act(run, node, "start")
        for node in by_hand:
            self._note_load(run, node)
            self._act(run, node, "stop load start", "stop it, load its data, and start it")

        def still_not_serving() -> list[int]:
            return self._not_serving(self._checked_answers(run, started=to_start))

        self._await(run, "running with the new data", not_serving, still_not_serving)
        return f"all members belong to the new cluster {self._new_cluster_id}"

    def _prove(self, run: Run) -> str:
        client = run.session.etcd
        state = self.state

        def is_of_old_member(member_id: int, _alarm: str) -> bool:
            return all(member_id != one.id for one in client.listed_members().values())

        with _explaining_old_passwords(run):  # a status needs no login, so the first login may happen only here
            self._switch_to_new_cluster(run, all_serve=True)
            clear_alarms(run, is_of_old_member)  # the snapshot contains their alarms
            state.hash, summary = prove_equal(run, [*client.listed_members()])
        revisions = [status.etcd.revision for status in client.observe().statuses if status.etcd]
        state.revision_now = min(revisions, default=0)
        if state.revision_now < state.revision:
            message = f"the revision is {state.revision_now} instead of {state.revision}"
            raise CtlError("needs_attention", message, hint="restart every client")
        _clean_up(run)
        return summary

    def lacks_proof(self) -> bool:
        return self.state.hash is None

    def _switch_to_new_cluster(self, run: Run, *, all_serve: bool) -> None:
        """Make the context, and this command's client, expect the new cluster."""
        member_urls = [member.client_urls[0] for member in self.params.members.values()]
        _update_context(run.session, self._new_cluster_id, member_urls, all_serve=all_serve)
        run.session.etcd.follow(self._new_cluster_id, member_urls)

    # -- undo --------------------------------------------------------------------------------------

    def has_mixed_data(self, progress: RunProgress) -> bool:
        return "load" in progress.begun

    def why_final(self, run: Run) -> str:
        """Return why no undo is possible, from the records alone and without asking a member, or an empty string."""
        has_served = self.state.serves or any(cluster == self._new_cluster_id for _node, cluster in self._sighted(run))
        if has_served and self._successor(run) is None:
            return _SERVES
        return ""

    def why_no_undo(self, run: Run) -> str | None:
        """Return a reason if any member has answered for the restored cluster, or its disk shows that it may have.

        Raises:
            CtlError: A login did not finish, so it is unknown which cluster a member serves.
        """
        if self._successor(run) is not None or not run.has_begun("load"):  # a person may start the loaded members
            return None
        if self._serves_after_election(run) or self._has_served_unseen(run):
            return _SERVES
        # A member whose login does not finish seems silent, although it may serve. `check_login` raises in that case.
        call_all(run.session.etcd.check_login, [member.client_urls[0] for member in self.params.members.values()])
        return None

    def _serves_after_election(self, run: Run) -> bool:
        """Return whether the new cluster serves, waiting for as long as its first election may be in progress.

        A running member does not answer until it first reaches a quorum.
        """
        again = run.poll(_ELECTS_S, every_s=0.5)
        while True:
            answers = self._ask_cluster_ids(run)
            self._note_serving(run, answers)
            if self.state.serves:
                return True
            running_silently = [node for node in listening(self.params.members) if node not in answers]
            may_elect = len(running_silently) >= majority(len(self._nodes))
            if not may_elect or not again():
                return False

    def _has_served_unseen(self, run: Run) -> bool:
        """Return whether a disk shows that the new cluster has run. Where `check` cannot tell, `restore` refuses later."""
        reports = check_machines(run.session, [self._driver(run, node).machine for node in self._nodes])
        return any(isinstance(one, MachineReport) and one.has_served_since(self.state.retired) for one in reports.values())

    def _put_back(self, run: Run) -> None:
        """Give each member its old data back, and start the members that ran before. Continue past a member that fails."""
        state = self.state
        driven = self._driven(run)
        answers = self._ask_cluster_ids(run)
        if (successor := self._successor(run)) is not None:
            run.note(f"the members are left as they are, because {successor} has replaced this restore")
            return
        self._has_begun_to_put_back = True

        should_run = {*state.running, *self._returned(run, answers)}
        already_put_back = state.back  # by an earlier attempt
        in_old_cluster = [node for node, cluster in answers.items() if cluster != self._new_cluster_id]
        # These members were started again with their old data, and may be the quorum of the old cluster.
        serving_as_before = [node for node in state.never_loaded if node in in_old_cluster and "stop" in run.progress.done]
        need_no_undo = {*already_put_back, *serving_as_before}
        stopped_by_run = [node for node in driven if node in state.stopping and node not in need_no_undo]
        stopped_by_hand = self._possibly_stopped_by_hand(run, answering=answers)

        failed = self._carry_out_undo(run, stopped_by_run, stopped_by_hand, should_run)
        newly_put_back = [node for node in stopped_by_run if node not in failed]
        state.back = [*already_put_back, *newly_put_back]
        run.save()

        left_to_person = [node for node in stopped_by_hand if _person_may_have_loaded(run) or node in should_run]
        self._report_put_back(run, failed, left_to_person=left_to_person)

    def _possibly_stopped_by_hand(self, run: Run, answering: Collection[int]) -> list[int]:
        """Return the members that a person may have stopped, which no journal records.

        An undo begins only if no member has answered for the new cluster. So a member that answers needs no undo.
        """
        driven = self._driven(run)
        silent = [node for node in self._nodes if node not in driven and node not in answering]
        if _person_may_have_loaded(run):
            return silent  # a member that listens may have been restarted with the new data
        return [node for node in silent if not self._driver(run, node).machine.listens()]

    def _carry_out_undo(
        self, run: Run, stopped_by_run: Sequence[int], stopped_by_hand: Sequence[int], should_run: Collection[int]
    ) -> dict[int, CtlError]:
        """Stop, restore and start the members, and return those that failed. A member is left alone once it fails.

        Raises:
            CtlError: `point_of_no_return` if the restored cluster has formed meanwhile.
        """
        old_initial_cluster = self._initial_cluster(*self.params.left_out.values())
        failed: dict[int, CtlError] = {}

        def try_on_each(nodes: Sequence[int], action: Callable[[int], None]) -> None:
            for node in nodes:
                if node in failed:
                    continue
                try:
                    action(node)
                except CtlError as error:
                    self._end_undo_if_serving(run, node, error)
                    failed[node] = error

        if run.has_begun("load"):
            # Stop all of them before any gets its old data, because the others could still form the new cluster.
            try_on_each(stopped_by_run, lambda node: self._driver(run, node).stop())
            try_on_each(stopped_by_run, lambda node: self._act(run, node, "restore"))
        if _person_may_have_loaded(run):
            request = "stop it, and put its old data back"
            try_on_each(stopped_by_hand, lambda node: self._act(run, node, "stop restore", request))
        to_start = [node for node in (*stopped_by_run, *stopped_by_hand) if node in should_run]
        try_on_each(to_start, lambda node: self._driver(run, node).start_as_before(old_initial_cluster))
        return failed

    def _end_undo_if_serving(self, run: Run, node: int, error: CtlError) -> None:
        """Raise `point_of_no_return` if a driver has refused to act because the restored cluster has formed."""
        output = error.output if isinstance(error, ExitStatusError) else ""
        if "not-serving" in error.rule_ids or MachineReport(output, node).has_served_since(self.state.retired):
            self._note_serving(run, self._ask_cluster_ids(run))
            raise point_of_no_return(_SERVES) from error

    def _rules_to_put_back(self, run: Run, _observed: Observation) -> list[Finding]:
        """Return the rule `not-serving`, which a driver checks before each stop and each restore of the undo.

        The rule passes until `_put_back` has begun, because `why_no_undo` decides whether an undo may begin.
        """
        has_formed = self._has_begun_to_put_back and self._new_cluster_id in self._ask_cluster_ids(run).values()
        wanted = "the restored cluster has not formed"
        measured = "the restored cluster answers" if has_formed else wanted
        return [finding("not-serving", not has_formed, measured, wanted)]

    def _report_put_back(self, run: Run, failed: Mapping[int, CtlError], *, left_to_person: Collection[int]) -> None:
        if self.state.backup:  # without a quorum, a restarted member cannot send another snapshot
            restore = Command("backup restore", self.state.backup)
            run.output.note(Advice("      the snapshot from step 1 is kept; to restore it", restore))
        if failed:
            reasons = "; ".join(error.message for error in failed.values())
            raise CtlError("command_failed", f"{node_list(sorted(failed), 'was', 'were')} not rolled back: {reasons}")
        if left_to_person:
            run.output.warn(f"to finish the rollback of {node_list(sorted(left_to_person))}, follow the instructions above")
            run.session.exit_code = ExitCode.DEGRADED

    # -- members -----------------------------------------------------------------------------------

    @property
    def _new_cluster_id(self) -> str:
        return new_cluster_id(self.params.members.values(), self.state.token)

    @property
    def _needs(self) -> Needs:
        return Needs(load_bytes=self.state.load_bytes)

    def _initial_cluster(self, *more: Member) -> str:
        """Return the value of --initial-cluster for the restored members and `more`."""
        return initial_cluster_of([*(self.params.members[node] for node in self._nodes), *more])

    def _act(self, run: Run, node: int, verbs: str, request: str = "") -> None:
        """Let a member's driver carry out `verbs`, such as "stop load start". `request` words them for a person."""
        driver = self._driver(run, node)
        archive = _archives(run) / f"{node}.tar"
        driver.act(verbs, f"go to {driver.machine}: {request}", retired=self.state.retired, archive=archive)

    def _driver(self, run: Run, node: int) -> MemberDriver:
        if node not in self._drivers:
            machine = Machine.of(self.state, node, self.params.drivers[node], Location.of(self.params.members[node]))
            self._drivers[node] = MemberDriver(run, self.state, machine, self.params.timeout_s, self._needs)
        return self._drivers[node]

    def _driven(self, run: Run) -> list[int]:
        """Return the members that need no person."""
        return [node for node in self._nodes if not self._driver(run, node).machine.needs_person]

    def _await(
        self, run: Run, goal: str, acted_on: list[int], poll_pending: Callable[[], list[int]], *, guarded: bool = False
    ) -> None:
        """Wait until `poll_pending()` returns no member.

        If the time runs out or Ctrl-C is pressed, the outcome depends on the members that are still pending:
        - If all of them are driven, the step fails as usual, and the run is undone if possible.
        - Otherwise the run stops with `needs_operator`, and is not undone, because a person may be acting on one.

        Args:
            goal: The goal as it appears in the error message, such as "stopped".
            acted_on: The members just stopped or started. If a person operates one of them, the wait is announced.
            poll_pending: Returns the members that have not reached the goal yet.
            guarded: As for `Run.poll`.
        """
        again = run.poll(self.params.timeout_s, every_s=0.2, guarded=guarded)
        by_hand = set(self._nodes) - set(self._driven(run))
        limit = human_seconds(self.params.timeout_s)
        resume = Command("runs resume", run.run_id)

        pending = acted_on  # all of them count as pending if Ctrl-C comes before the first poll ends
        try:
            if by_hand.intersection(acted_on):
                run.output.say(Advice(f"waiting up to {limit}", "to continue after Ctrl-C", resume))
            pending = poll_pending()
            while pending and again():
                pending = poll_pending()
        except KeyboardInterrupt:
            if by_hand.intersection(pending):
                raise _left_to_operator(pending, goal) from None
            raise
        if by_hand.intersection(pending):
            raise _left_to_operator(pending, goal)
        if pending:
            message = f"{node_list(pending, 'is', 'are')} not {goal} after {limit}"
            raise CtlError("not_observed", message, hint=READ_THE_LOG)

    # -- which cluster answers ---------------------------------------------------------------------

    def _not_serving(self, answers: _Answers) -> list[int]:
        """Return the members that do not answer for the new cluster."""
        return [node for node in self._nodes if answers.get(node) != self._new_cluster_id]

    def _checked_answers(self, run: Run, started: Sequence[int] = ()) -> _Answers:
        """Poll the members, and return their answers after checking that none is for a wrong cluster.

        The first answer for the new cluster switches the context to that cluster.

        Args:
            started: The members that this process has started with the new data.

        Raises:
            CtlError: `needs_operator` if the old cluster is back; `needs_attention` if a member in `started`
                belongs to the old cluster.
        """
        answers = self._ask_cluster_ids(run)
        self._note_serving(run, answers)
        self._check_started_members(run, answers, started)
        self._refuse_if_old_cluster_is_back(run, answers)
        return answers

    def _ask_cluster_ids(self, run: Run, members: Mapping[int, Member] | None = None) -> _Answers:
        """Return the id of the cluster for which each member answers. By default, the restored members are asked.

        Raises:
            CtlError: `needs_operator` if a member refuses this user after the start.
        """
        members = self.params.members if members is None else {node: one for node, one in members.items() if one.client_urls}
        with _explaining_old_passwords(run):
            cluster_ids = call_all(run.session.etcd.cluster_at, [member.client_urls[0] for member in members.values()])
        return {node: cluster for node, cluster in zip(members, cluster_ids, strict=True) if cluster is not None}

    def _note_serving(self, run: Run, answers: _Answers) -> None:
        """Set `state.serves`, and switch the context to the new cluster, once any member has answered for it."""
        answered = {*answers.values(), *(cluster for _node, cluster in self._sighted(run))}
        if self._new_cluster_id in answered and not self.state.serves:
            self.state.serves = True
            run.save()
            self._switch_to_new_cluster(run, all_serve=False)

    def _check_started_members(self, run: Run, answers: _Answers, started: Sequence[int]) -> None:
        """Fail if a started member has exited. Stop a member that answers for another cluster, and fail too."""
        for node in started:
            driver = self._driver(run, node)
            driver.check_still_running()
            if node in answers and answers[node] != self._new_cluster_id:
                driver.stop_stranger(f"for the cluster {answers[node]}, so its data was not replaced")

    def _refuse_if_old_cluster_is_back(self, run: Run, answers: _Answers) -> None:
        """Record the members that have returned. If there are any, stop for the operator, unless the rule is overridden."""
        self.state.returned = self._returned(run, answers)
        run.save()
        rule = old_cluster_stopped(self.state.returned, run.run_id, can_undo=not self.state.serves)
        if rule.verdict.refuses and rule.rule not in run.overrides:
            message = f"{rule.measured}. Do not run any command that was printed earlier"
            raise CtlError(AWAITS_OPERATOR, message, hint=rule.hint, rule_ids=[rule.rule])

    def _returned(self, run: Run, answers: _Answers) -> list[int]:
        """Return the members that answer for a cluster other than the new cluster, or have done so since the stop."""
        if "stop" not in run.progress.done:
            return []
        answers_of_given_up = self._ask_cluster_ids(run, self.params.given_up)
        evidence = [*answers.items(), *answers_of_given_up.items(), *self._sighted(run)]
        in_other_cluster = {node for node, cluster in evidence if cluster != self._new_cluster_id}
        return sorted(in_other_cluster.union(self.state.returned))

    def _sighted(self, run: Run) -> set[tuple[int, str]]:
        """Return the members that any command of this machine has seen answering, each with the id of the cluster."""
        if not run.run_id or not run.has_begun("build"):
            return set()  # `sightings.seen` creates a file, and an undo before `build` would not delete that file
        members = [*self.params.members.items(), *self.params.given_up.items()]
        seen = sightings.seen(run.run_id)
        return {(node, cluster) for cluster, url in seen for node, member in members if url in member.client_urls}

    # -- receipt -----------------------------------------------------------------------------------

    def receipt(self, run: Run) -> Facts:  # noqa: ARG002 (the state is sufficient)
        state = self.state
        return {
            "cluster_id": self._new_cluster_id,
            "snapshot": state.snapshot,
            "snapshot_revision": state.snapshot_revision,
            "backup": state.backup,
            "retired": state.retired,
            "hash": state.hash,
            "nodes": self._nodes,
            "revision": state.revision_now,
            "bumped": self.params.etcdutl.bumps,
            "left_out": sorted(self.params.given_up),  # includes the members that have moved to other addresses
        }

    def receipt_lines(self, data: Mapping[str, Any]) -> list[Part]:
        if data["bumped"]:
            clients = "need no restart, because their watches end and they reload their keys"
        else:
            clients = "RESTART ALL OF THEM: the revision went back"
        compared = "All members have the same data" if data["hash"] else "Their data is not verified"
        lines: list[Part] = [
            f"Cluster {data['cluster']} is restored on {node_list(data['nodes'])}. {compared}.",
            f"  id:        {data['cluster_id']}",
            f"  revision:  {data['revision']}, with the keys of revision {data['snapshot_revision']}",
            f"  clients:   {clients}",
            f"  old data:  {data['retired']} in each data directory",
        ]
        if data["backup"]:
            lines += [f"  snapshot:  {data['backup']}", f"  note:      {KEPT_SNAPSHOT}"]
        if data.get("left_out"):
            lines.append(f"  warning:   {never_start(data['left_out'])}")
        lines.append(Labelled("  next:      ", Advice("take a new backup", Command("backup save", FILE))))
        return lines


def _without_snapshot(run: Run, why: str) -> str:
    """Return the summary of a step `snapshot` that has saved nothing.

    Raises:
        CtlError: `refused`, unless the operator has overridden the rule `old-data-saved`.
    """
    enforce(run.overridden([old_data_saved(f"no snapshot could be saved: {why}", holds=False)]), "replace the data")
    return f"no snapshot could be saved, so the old data is only in the data directories: {why}"


def _latest_revision(run: Run, observed: Observation) -> int:
    """Return the highest revision that this poll shows, or that any command has recorded for the context."""
    return max(run.session.etcd.identity.known.revision, highest_revision(observed))


def _person_may_have_loaded(run: Run) -> bool:
    """Return whether the run has reached the step in which a person is asked to load the new data."""
    return run.has_begun("start")


def _left_to_operator(pending: list[int], goal: str) -> CtlError:
    return CtlError(AWAITS_OPERATOR, f"{node_list(pending, 'is', 'are')} not {goal} yet", hint=TYPE_THEM)


def _archives(run: Run) -> Path:
    return runs_path() / f"{run.run_id}.members"


def _update_context(session: Session, cluster_id: str, member_urls: Sequence[str], *, all_serve: bool) -> None:
    """Give the context the id of the new cluster, and drop the endpoints that do not lead to that cluster.

    If no endpoint is left, the context gets the members' URLs. None is dropped until all members serve, because a
    balancer may lead to one that does not serve yet.
    """
    settings = session.settings
    name = settings.context_name
    entry = settings.context
    if name is None or entry is None or not settings.endpoints_are_of_context:
        return
    kept = [
        url
        for url in settings.endpoints
        if not all_serve or url in member_urls or session.etcd.cluster_at(url) == cluster_id
    ]
    pinned_id = cluster_id if entry.cluster_id else None  # a context without a cluster id does not get one
    updated = msgspec.structs.replace(entry, cluster_id=pinned_id)
    if len(kept) < len(settings.endpoints):
        updated = msgspec.structs.replace(updated, endpoints=tuple(kept or member_urls))
    if updated != entry:
        add_context(name, updated, replace=True)


@contextmanager
def _explaining_old_passwords(run: Run) -> Iterator[None]:
    """Let the run wait for the operator if a restored member refuses this user."""
    try:
        yield
    except CtlError as error:
        if error.code not in {"unauthorized", "forbidden"} or not run.has_begun("start"):
            raise
        hint = Advice(
            "the users and passwords of the snapshot apply now",
            "to continue, pass the password that was valid in the snapshot to",
            Command("runs resume", run.run_id),
        )
        raise CtlError(AWAITS_OPERATOR, error.message, hint=Advice(hint, error.hint)) from error


def _record_sightings_anew(run: Run) -> None:
    sightings.forget(run.run_id)
    sightings.seen(run.run_id)  # the first call starts the recording


def _clean_up(run: Run) -> None:
    shutil.rmtree(_archives(run), ignore_errors=True)
    sightings.forget(run.run_id)
