"""Runbooks: operations of several steps that are journalled, resumed after a crash, and rolled back
if they fail.

The problem: a rejoin stops a node, wipes it and starts it again. Between any two of these actions
raftctl can be killed, a reply can get lost, and another voter can fail. The operator may come back
a minute or a week later, perhaps on another machine.

The simple answer is a script that checks the cluster once, and records each finished step so that a
second attempt can skip it. That fails in two ways. A step can take effect without being recorded, so
the record does not say what is true. And the checks describe a cluster that no longer exists: a
resumed script would stop one of the last two voters.

The design: the journal records that a step *begins* before the step acts, and holds everything that
the run must remember. A step observes the cluster to learn what is left to do, so it can be repeated.
Each dangerous step has rules of its own, which `Run.guard` checks immediately before the action.

How to write one (`runbook/builtin/rejoin.py` is an example):

    class Drain(Runbook):      # one class per runbook, in a module of its own
        name = "drain"         # the command; add it to `runbook/registry.py`
        params: DrainParams    # a msgspec.Struct with all parameters, kept in the journal
        state: DrainState      # what it must remember after a crash: see `runbook/state.py`
        node = 3               # the node that it acts on, if there is only one
        command = Command("drain", 3)  # what to type to finish it without its journal

        def plan(self, session, observed, lock_holder):  # only reads: rules, sentences, danger tier
            return Plan(what="drain node 3", findings=[…], steps=["…"], state=DrainState(cluster=observed.cluster))

        def steps(self):  # the same list in every process
            return [Step(name="hand-over", title="…", rules=self._may_go, do=self._hand_over), …]

A command creates the runbook and calls `runner.start(session, Drain(params))`, which shows the
plan, checks the rules, asks for confirmation, takes the lock of the cluster, runs the steps, rolls
them back after a failure, and writes the receipt. `runs resume` and `runs abort` create the runbook
again from its journal.

An *undo* is the rollback of one step. A *driver* stops, wipes and starts a node, for example over ssh. *Facts* are
the fields of the runbook's state, as the journal stores them. A *repair* is the rebuild of a faulty node.

Rules for steps:

1. Everything that must survive a crash is in the runbook's `state`, which is rebuilt from the
   journal. The end of a step saves the state. `run.save()` does so in the middle of a step, *before* a
   change that cannot be detected afterwards. The next step may run in another process.
2. `precheck`, `rules` and `verify` change no data. If `precheck` raises or a rule fails, the step has
   not started. `verify` raises unless the effect is observed.
3. `do` may be called again after a crash at any point in it, and any node may lead meanwhile. So `do`
   states its goal (`steps/goal.py`), or does only what is safe to repeat.
4. `undo` may be called after any part of `do`, and again after a crash during the undo. If an undo is no
   longer possible, it raises `point_of_no_return(...)`; then `secure` is called, and the run can only be
   finished.
5. `why_no_undo` reports in advance that an undo is impossible, if that can be detected. It is called before
   anything is undone.
6. Waits use `run.poll(seconds)`: it renews the lock, and raises if the run has lost the lock.
7. Any time may pass before a step: a prompt, a wait, a resume next week. So a step that stops,
   wipes, overwrites or removes declares `rules`, and an undo that does so declares `undo_rules`.
   The rules are checked immediately before the step, and again by `run.guard()` before each such
   action within the step. Drivers call `run.guard()`, which fails for a step without rules.
8. An undo puts back what the state has recorded, and never starts what did not run. `try_tools`
   finds a machine that cannot be reached before the first change.

A failure or Ctrl-C rolls back the started steps in reverse order. If an undo fails, the steps on
other nodes are still rolled back. A lost lock or an unwritable journal stops the run where it is. Unwritable
output is not a failure, as the journal has the record.
A process that dies rolls nothing back: its journal shows which steps started, and the lock expires.
Source: docs/internals/design.md; sagas (Garcia-Molina and Salem 1987).
"""

from __future__ import annotations

import abc
import functools
import hashlib
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from contextlib import suppress
from typing import Any, ClassVar, Final, NamedTuple, get_type_hints

import msgspec

from raft_engine.common.run_record import RunProgress, Stage
from raftctl import signals
from raftctl.actions import action
from raftctl.actions.settling import Settling
from raftctl.advice import Advice, Command, Hint, Labelled, see
from raftctl.checks.findings import Finding, LockHolder, Verdict, refusal, with_overrides
from raftctl.client.interface import ClusterClient
from raftctl.client.progress import await_last_entry
from raftctl.client.unconfirmed_changes import operator_and_host
from raftctl.cluster.node_hosts import host_of_member
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.cluster.sites import Site, site_among
from raftctl.deadline import Deadline, poll
from raftctl.errors import CtlError, ExitCode
from raftctl.output.prompt import Tier
from raftctl.output.render import Part
from raftctl.output.tables import Tone
from raftctl.runbook.journal import Journal, restated
from raftctl.runbook.lock import ClusterClock, ClusterLock, NoLock
from raftctl.runbook.past_runs import PastRun, remember
from raftctl.runbook.state import Facts, State, changes, facts_of, shared, state_of
from raftctl.session import Session
from raftctl.text import listed, node_list, printable

Rules = Callable[["Run", Observation], Sequence[Finding]]
"""A function that returns the rules that a step needs now. It only reads, and may be called at any time of the run."""
AWAITS_OPERATOR: Final = "needs_operator"
"""The error code of a step that is still waiting for a person to act."""
AS_REQUESTED: Final = "as requested"
"""The cause of a rollback that `runs abort` begins."""
_UNFINISHED: Final = "unfinished"
"""The outcome that the cluster records for a run that has not ended."""
_NO_ROLLBACK_CODES: Final = frozenset({"lock_lost", AWAITS_OPERATOR})
"""Failures after which nothing is undone, because another run or a person may be changing the cluster."""
_REFUSALS: Final = frozenset({ExitCode.USAGE, ExitCode.REFUSED, ExitCode.AUTH, ExitCode.NOT_FOUND})
"""These exit codes say that nothing was changed."""
_ANSWER_WAIT_S: Final = 15.0
"""How long a finished rollback waits for its nodes to answer. It is short, because a rollback cannot be interrupted."""
_GUARD_EVERY_S: Final = 1.0
"""How often the rules are checked while a step waits for a person."""
_HOW_PARAMETERS: Final = frozenset({"driver", "drivers", "timeout_s", "has_timeout", "backup", "where", "discards"})
"""Parameters that say how a run is done, not what it is for."""


class Plan(action.Plan, frozen=True, kw_only=True):
    """The steps of a run as text, and its rules.

    `notes` are remarks below the steps, such as what Ctrl-C does. `state` is the state with which the run
    begins. If `node` is None, the run works on the node of its runbook.
    """

    name: str = ""
    cluster: str = ""
    """By default, the cluster of `state`."""
    tier: Tier = Tier.SEVERE
    notes: Sequence[Hint] = ()
    state: State | None = None

    def __post_init__(self) -> None:
        if self.state is not None and not self.cluster:
            msgspec.structs.force_setattr(self, "cluster", self.state.cluster)

    @property
    def lines(self) -> list[Labelled]:
        steps = [Labelled(f"  {number}. ", step) for number, step in enumerate(self.steps, start=1)]
        return [*steps, *(Labelled("  Note: ", note) for note in self.notes)]

    @property
    def sentences(self) -> list[Advice]:
        return [Advice(one) for one in (*self.steps, *self.notes)]


class Detail(str):
    """A line of a receipt that a terminal shows only with `-o wide`."""

    __slots__ = ()


def _nothing(_run: Run) -> None:
    """Check nothing."""


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """One step of a runbook. The module's docstring has the rules for steps.

    `name` identifies the step in the journal, and `title` is shown to people.

    Attributes:
        precheck: Raises if the step cannot begin. It is called before the rules are checked.
        verify: Raises unless the effect of `do` is observed.
        do: Does the step, and returns a summary for people.
        rules: What must hold immediately before `do`.
        undo: Rolls the step back. It is None if there is nothing to undo.
        undo_rules: What must hold immediately before `undo`.
        try_tools: Raises if the tools of the step do not work. It is called before the first change.
        nodes: The nodes that the step works on, besides the `node` of the runbook.
        why_gone: Returns why the node that `undo` would work on no longer exists, or an empty string if it
            exists. The undo of a node that is gone is skipped; see `steps/node_outage.py`.
        driver: The driver that the step uses on its node, if any.
        stops: Whether the step begins by stopping that node.
    """

    name: str
    title: str
    do: Callable[[Run], str]
    precheck: Callable[[Run], object] = _nothing
    rules: Rules | None = None
    verify: Callable[[Run], None] = _nothing
    undo: Callable[[Run], object] | None = None
    undo_rules: Rules | None = None
    try_tools: Callable[[Run], None] = _nothing
    nodes: Sequence[int] = ()
    why_gone: Callable[[Observation], str] | None = None
    driver: str = ""
    stops: bool = False


class Runbook(abc.ABC):
    """One kind of operation with the parameters of one run."""

    name: str
    awaits: ClassVar[frozenset[str]] = frozenset()
    """The ids of rules that fail for a short time after nodes were started. Planning waits until they hold."""
    replaces_cluster: ClassVar[bool] = False
    """Whether the run makes a new cluster in place of the context's. No node has to answer then. The run
    takes no lock, because the lock would be stored in the data that the run replaces."""
    params: msgspec.Struct
    state: State
    """What the run knows so far. `Run` sets this attribute to a value of the class that the runbook annotates."""
    node: int | None = None
    """The node that the whole run works on."""
    command: Command | str = "the same command"
    """The command that finishes the run without its journal, or a sentence if no single command does that."""
    role: str = "admin"
    """The lowest role that the runbook's requests need."""
    rebuilds: ClassVar[bool] = False
    """Whether the run rebuilds the data of its node. If the node was faulty, the cluster records the rebuild."""
    rolled_back: str = ""
    """A sentence that describes the state after a complete rollback. If it is empty, the message lists the steps."""
    after_rollback: Hint = ""
    """What to do after a complete rollback."""
    happens_once: ClassVar[bool] = False
    """Whether repeating the command after a finished run does nothing, as long as `still_holds` is true."""

    @property
    def title(self) -> str:
        """The run as `status` names it."""
        return self.name.removeprefix("etcd-") + ("" if self.node is None else f" of node {self.node}")

    @property
    def needs_nodes(self) -> bool:
        """Whether a node must answer. If not, the cluster's id may be unknown, so its name identifies the cluster."""
        return not self.replaces_cluster

    def load_state(self, facts: Facts) -> None:
        """Set `state` from the facts of a journal or a lock. The steps may depend on it."""
        self.state = state_of(facts, get_type_hints(type(self))["state"])

    def takes_lock(self, facts: Facts, observed: Observation) -> bool:  # noqa: ARG002 (overrides need them)
        """Return whether a run with this state takes the cluster's lock."""
        return not self.replaces_cluster

    @property
    def goal(self) -> str:
        """A digest of what the run is for. The digest is equal if the same command is typed again."""
        return self._goal_of(self.params)

    @property
    def goals(self) -> Collection[str]:
        """The goals that this run supersedes: it replaces any unfinished run that has one of them.

        The progress of a replaced run can be kept only if that run's goal equals `self.goal`.
        """
        return [self.goal]

    def _goal_of(self, params: msgspec.Struct) -> str:
        wanted = {name: value for name, value in msgspec.structs.asdict(params).items() if name not in _HOW_PARAMETERS}
        encoded = msgspec.json.encode([self.name, msgspec.to_builtins(wanted, str_keys=True)], order="sorted")
        return hashlib.sha256(encoded).hexdigest()

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:  # noqa: ARG002 (overrides need them)
        """Return the progress with which to continue a run whose journal is gone, or None to start anew."""
        return progress

    def still_holds(self, observed: Observation) -> bool:
        """Return whether the result of a finished run still holds, so that nothing needs to be done."""
        if not self.rebuilds or self.node is None:
            return False
        status = observed.status(self.node)
        if status is None or status.is_damaged:
            return False
        if observed.is_etcd and status.alarms:
            return False
        return status.leader is not None and observed.is_up(status.node_id)

    def why_needless(self, run: Run, observed: Observation) -> str:  # noqa: ARG002 (overrides need them)
        """Return the evidence that an unfinished run's work was done in another way, or an empty string if there is none."""
        return ""

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:  # noqa: ARG002 (as above)
        """Return the rules of the plan that need not hold any more, because of the steps so far."""
        return ()

    @abc.abstractmethod
    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        """Check every rule and return the plan, without changing anything.

        `lock_holder` is the run that holds the lock, for the rule `no-lock`.
        """

    @abc.abstractmethod
    def steps(self) -> Sequence[Step]:
        """Return the steps in order. The names must be the same whenever the run is resumed."""

    def commands(self, cluster: str) -> list[str]:  # noqa: ARG002 (overrides need the name)
        """Return the commands that the parameters would run, so that an operator can review them."""
        return []

    @property
    def remarks(self) -> Sequence[str]:
        """Notes for every plan of the run, even a resumed one. Unlike the titles of steps, they stay out of the lock."""
        return ()

    def has_stopped_writes(self, run: Run) -> bool:  # noqa: ARG002 (overrides need the run)
        """Return whether the steps so far have taken the quorum away, as planned."""
        return False

    def has_mixed_data(self, progress: RunProgress) -> bool:  # noqa: ARG002 (overrides need the progress)
        """Return whether the nodes may hold the data of two clusters, so that none may be started by hand."""
        return False

    def why_final(self, run: Run) -> str:  # noqa: ARG002 (overrides need the run)
        """Return why no rollback is possible, if that is known without a request; else an empty string. Plans show it."""
        return ""

    def why_no_undo(self, run: Run) -> str | None:  # noqa: ARG002 (overrides need the run)
        """Return why the started steps can no longer be undone, None if no reason is known."""
        return None

    def secure(self, run: Run) -> None:  # noqa: B027 (most runbooks leave nothing that must be secured)
        """Leave the cluster in a safe state if the run can no longer be undone, for example start a
        stopped node.
        """

    def attention_hint(self, run: Run, *, way_back: bool) -> Advice:
        """Return what the operator should do when the run needs attention. `way_back` says whether the run
        can still be undone.
        """
        when = "" if run.is_abort_refused else "once the cause is fixed"
        return Advice(see("status"), run.how_to_continue(way_back=way_back, when=when))

    def lacks_proof(self) -> bool:
        """Return whether a finished run could not prove that the data it has rebuilt is right. The exit code is then 10."""
        return False

    @abc.abstractmethod
    def receipt(self, run: Run) -> Facts:
        """Return the results of a finished run."""

    @abc.abstractmethod
    def receipt_lines(self, data: Mapping[str, Any]) -> Sequence[Part]:
        """Return the receipt for people."""


class _Guarded(NamedTuple):
    """A step or an undo in progress: how messages name it, and the rules that `Run.guard` checks."""

    what: str
    rules: Rules | None


class _RollbackPlan(NamedTuple):
    """What a rollback would do.

    Attributes:
        to_undo: The steps to undo, the latest first.
        reasons_gone: Why the nodes of further steps no longer exist. The undo of those steps is skipped.
        why_too_late: Why the run can only be finished, or None if the rollback may begin.
    """

    to_undo: Sequence[Step]
    reasons_gone: Sequence[str] = ()
    why_too_late: str | None = None


class _FailedUndo(NamedTuple):
    step: Step
    error: CtlError


class Run:
    """One run of a runbook, as this process executes it. Steps get it as their argument.

    The runner calls `forward` to do the steps, or `back` to undo them. A step calls `save` to record its state,
    `note` to make a remark, `poll` or `wait` to wait, and `guard` before a dangerous action.

    A run without a journal is only planned, and can only list its steps and rules. If it stands for a run that has
    begun, it needs that run's `run_id`, because rules may read what was recorded under the id.
    """

    def __init__(
        self,
        session: Session,
        runbook: Runbook,
        progress: RunProgress,
        overrides: Sequence[str] = (),
        journal: Journal | None = None,
        lock: ClusterLock | None = None,
        *,
        run_id: str = "",
    ) -> None:
        self.runbook = runbook
        self.cluster_id = session.seen.cluster_id if session.seen is not None else ""
        self.session = session
        self.client: ClusterClient = session.client
        self.output = session.output
        self.run_id = run_id if journal is None else journal.run_id
        self.overrides = tuple(overrides)
        self.progress = progress
        self._journal = journal
        self._lock = lock or NoLock(session.client, "", runbook.name)
        self.is_resumed = bool(progress.begun)
        """Whether an earlier process has begun the run, and this process has not finished a step yet."""
        self.inherited_steps = frozenset(progress.begun)
        """The steps that an earlier process has begun. Any time may have passed since."""
        self.is_abort_refused = False
        """Whether the run ends only because it was too late for `runs abort`, so that nothing has failed."""
        self._step_name = ""
        """The step under which the journal files notes and facts."""
        self._status_title = "Check the driver"
        """What the run is doing. Before its first step, a run only tries its tools."""
        self._guarded = _Guarded(what="", rules=None)
        self.sources: Collection[int] = ()
        """The nodes whose data this process has accepted as the source of a rebuild."""
        self.copied_upto: int | None = None
        """The last entry of the early copy that this process has seen completed."""
        self.copied_from = 0
        """The leader that has sent that copy."""
        runbook.load_state(progress.facts)
        self.state = runbook.state
        self._saved_facts = facts_of(runbook.state)
        """The state as the journal has it, from which `_unsaved_facts` tells the changes."""

    def has_begun(self, step: str) -> bool:
        return step in self.progress.begun

    def host_of(self, node: int) -> str:
        """Return the host of a member's machine."""
        return host_of_member(self.session.seen or self.client.observe(), node)

    def nodes_of(self, step: Step) -> list[int]:
        """Return the nodes that a step works on, including the node of the whole run."""
        if self.runbook.node is None:
            return [*step.nodes]
        return [*step.nodes, self.runbook.node]

    def site_of(self, node: int) -> Site:
        """Return how a member was run when the command began, because the member may be stopped by now."""
        return site_among((self.session.seen or self.client.observe()).statuses, node)

    # -- journal -----------------------------------------------------------------------------------

    def write(self, event: str, **more: object) -> None:
        """Write an event to the journal, and apply it."""
        assert self._journal is not None, "a run that is only planned does nothing"
        plain = msgspec.to_builtins(more, str_keys=True)
        with signals.deferred():  # journal and memory must not differ
            self._journal.write(event, **plain)
            self.progress.take({"event": event, **plain})
            if "facts" in plain:  # a record with the field `facts` contains all unsaved state
                self._saved_facts = facts_of(self.runbook.state)
        # Passing on a finished step would cost a write to the cluster, and the next record passes it on anyway.
        if event != "step_done":
            self.show_progress()

    def show_progress(self) -> None:
        """Pass the progress to the lock, whose next `keep` writes the progress to the cluster.

        The write is postponed while the run has stopped writes. Without a quorum, the write would block until
        the leader steps down, and the next step needs that leader.
        """
        runbook = self.runbook
        progress = self.progress
        steps = runbook.steps()
        current = next((step for step in reversed(steps) if step.name in progress.begun), steps[0])
        stage = Stage(
            cluster_id=self.cluster_id,
            what=runbook.title,
            command=str(runbook.command),
            goal=runbook.goal,
            titles={step.name: step.title for step in steps},
            drivers={step.name: step.driver for step in steps if step.driver},
            nodes=self.nodes_of(current),
            progress=shared(progress),
        )
        self._lock.set_stage(stage, can_wait=runbook.has_stopped_writes(self))

    def save(self) -> None:
        """Record the state in the middle of a step.

        When the method returns, the state is on disk. The state is in the cluster too, if the cluster accepts
        writes.
        """
        if facts := self._unsaved_facts():
            self.write("facts", step=self._step_name, facts=facts)
            self._lock.keep()

    def _unsaved_facts(self) -> Facts:
        return changes(self._saved_facts, facts_of(self.runbook.state))

    def note(self, message: str) -> None:
        """Write a remark to the journal, and show it."""
        self._record_note(message)
        self.output.note(f"      {printable(message)}")

    def note_retry(self, obstacle: str) -> None:
        """Record and show that a request is repeated. In brief output, the next status replaces the remark."""
        message = f"{obstacle}; trying again"
        self._record_note(message)
        self._show_in_passing(message, margin="      ")

    def quote(self, line: str) -> None:
        """Show a command that a step runs, or a line of its output."""
        self._show_in_passing(line, margin="      | ")

    def _record_note(self, message: str) -> None:
        if self._journal is not None:  # the rules of a run that is only planned may make a remark
            self.write("note", step=self._step_name, message=message)

    def _show_in_passing(self, text: str, *, margin: str) -> None:
        """Show text in the status line if the output is brief. Otherwise print a line that begins with `margin`."""
        if self._is_brief and not self.progress.undoing:
            self.output.status(f"{self._status_title}: {text}")
        else:
            self.output.note(margin + printable(text))

    @property
    def _is_brief(self) -> bool:
        """Whether all steps are shown in one status line, so that the long plan of a rebuild stays in view."""
        return self.runbook.rebuilds and self._journal is not None and self.output.is_brief

    def _announce(self, title: str) -> None:
        """Show the title of the step that begins."""
        self._status_title = title
        if self._is_brief:
            self.output.status(title)
        else:
            self.output.note(self.output.tone(title, Tone.STRONG))

    def remember(self, outcome: str = _UNFINISHED) -> None:
        """Add the run to the cluster's list of past runs (`past_runs.py`), if other machines need to know of it.

        They need to know of a takeover, so that they do not resume the older run. They also need to know of a repair,
        because `doctor --fix` limits the attempts.

        Args:
            outcome: How the run has ended. A run that is still in progress leaves it out, and its final record
                replaces that first one.
        """
        runbook = self.runbook
        state = self.state
        counts_as_repair = self._counts_as_repair(outcome)
        is_takeover = bool(state.took_over)  # the run continues the work of an older, unfinished run
        if not is_takeover and not counts_as_repair:
            return
        if isinstance(self._lock, NoLock):
            return  # a run that takes no lock leaves no record
        can_write_now = self._lock.is_held and not runbook.has_stopped_writes(self)
        if outcome == _UNFINISHED and not can_write_now:
            return  # the record can wait for the end of the run, when the write is tried in any case
        entry = PastRun(
            run=self.run_id,
            cluster_id=self.cluster_id,
            goal=runbook.goal,
            operator=operator_and_host(),
            outcome=outcome,
            at=ClusterClock(self.client).now(),
            took_over=state.took_over,
            repaired=runbook.node if counts_as_repair else None,
            lacks_proof=outcome == "done" and runbook.lacks_proof(),
        )
        remember(self.session, entry)

    def _counts_as_repair(self, outcome: str) -> bool:
        """Return whether the record names the run as a repair, which is the rebuild of a faulty node."""
        if self.state.is_attempt:  # the repair has changed something, so it counts however it ends
            return True
        # Otherwise a repair counts only if it has got as far as a result, be the data right or wrong.
        return self.state.repairs and outcome in {"done", "digest_mismatch"}

    # -- waiting -----------------------------------------------------------------------------------

    def poll(self, seconds: float, every_s: float = 0.1, *, guarded: bool = False) -> Callable[[], bool]:
        """Return a function that waits a moment, renews the lock, and returns whether there is time for another try.

        Args:
            guarded: Check the rules of the step regularly during the wait. Use this after asking a person to
                stop, wipe or overwrite something, which the person may do at any moment of the wait. If a
                rule fails, the person is told not to do it.

        Raises:
            CtlError: The returned function raises `lock_lost` if the run has lost the lock, and the errors of
                `guard`.
        """
        again = poll(seconds, every_s)
        next_guard = Deadline(_GUARD_EVERY_S)

        def again_with_lock() -> bool:
            self._keep_lock_while_waiting()
            if guarded and next_guard.is_over:
                self._guard_or_withdraw_request()
                next_guard.restart()
            return again()

        return again_with_lock

    def _keep_lock_while_waiting(self) -> None:
        """Renew the lock if that is due. A run also waits before it takes the lock, when `keep` would take it too early."""
        if self._lock.has_tried_to_take:
            self._lock.keep()

    def _guard_or_withdraw_request(self) -> None:
        """Check the rules while a person is asked to act, and withdraw the request if that fails."""
        try:
            self.guard()
        except CtlError:
            self.output.say("do not carry out the request above: it is no longer safe")
            raise

    def wait[T](self, holds: Callable[[], T | None], seconds: float, otherwise: str, *, guarded: bool = False) -> T:
        """Poll until `holds()` returns a true value, and return that value.

        Raises:
            CtlError: `not_observed`, with the message `otherwise`, if the time runs out. The errors of `poll`
                are raised too.
        """
        again = self.poll(seconds, guarded=guarded)
        while not (result := holds()):
            if not again():
                raise CtlError("not_observed", otherwise)
        return result

    # -- rules -------------------------------------------------------------------------------------

    def judge(self, rules: Rules) -> list[Finding]:
        """Poll the cluster, and return the results of `rules` after `--override` is applied.

        A failing rule is checked again while the cluster settles, with the full timeout for each node.
        """
        observed = self._write_and_observe(full_timeout_for=())
        settling = Settling(self.session, observed)
        findings = self.overridden(rules(self, observed))
        if not _is_refused(findings):
            return findings
        # The first retry follows at once, as a node may only have been slow.
        observed = self._write_and_observe(full_timeout_for=ALL_NODES)
        findings = self.overridden(rules(self, observed))
        while _is_refused(findings) and settling.again(observed):
            self._keep_lock_while_waiting()
            observed = self._write_and_observe(full_timeout_for=ALL_NODES)
            findings = self.overridden(rules(self, observed))
        return findings

    def _write_and_observe(self, full_timeout_for: Container[int]) -> Observation:
        """Return a poll in which a member is up only if it has stored a fresh entry.

        On an idle cluster, only a write reveals a disk that hangs. The write is a renewal of the lock, so a
        run that is only planned writes nothing. Neither does a run on a cluster without a spare voter: no
        rule then relies on a spare voter, and a repair must not wait for a write.
        """
        observe = functools.partial(self.client.observe, full_timeout_for=full_timeout_for)
        observed = observe()
        quorum = observed.quorum
        live_voters = quorum.reachable + quorum.heard  # `heard` counts those that answer only the leader
        has_spare_voter = live_voters > quorum.needed
        if not self._lock.has_tried_to_take or not has_spare_voter:
            return observed
        self._lock.renew()
        # Poll once to see the fresh entry. `await_last_entry` then repeats `observe` until the members have stored it.
        return await_last_entry(observe(), observe)

    def overridden(self, findings: Sequence[Finding]) -> list[Finding]:
        """Return the findings with the run's `--override` applied. The option may name rules of other steps."""
        applicable = [one.rule for one in findings if one.overridable and one.rule in self.overrides]
        return with_overrides(findings, applicable)

    def guard(self) -> None:
        """Check the rules of the present step or undo. Call it before each dangerous action.

        Raises:
            CtlError: `refused` if a rule does not hold.
        """
        what, rules = self._guarded
        assert rules is not None, f"{what} stops, wipes, overwrites or removes, so it must declare its rules"
        findings = self.judge(rules)
        if (error := refusal(findings, what)) is not None:
            # The error must not claim that the cluster is unchanged, as earlier steps may have changed it.
            reasons = "; ".join(str(one) for one in findings if one.verdict.refuses)
            raise restated(error, error.code, f"a rule failed before {what}: {reasons}")
        for one in findings:
            is_quorum_at_risk = one.rule == "quorum-stays" and one.verdict is not Verdict.OK
            if is_quorum_at_risk and str(one) not in self.output.warnings:
                self.output.warn(str(one))

    def _enter(self, step: Step, *, undo: bool = False) -> None:
        """Make `guard` check the rules of this step, or of its undo, and check them a first time."""
        self._step_name = step.name
        if undo:
            self._guarded = _Guarded(f"the rollback of '{step.title}'", step.undo_rules)
        else:
            self._guarded = _Guarded(f"the step '{step.title}'", step.rules)
        if self._guarded.rules is not None:
            self.guard()

    # -- forward -----------------------------------------------------------------------------------

    def forward(self) -> None:
        """Run the remaining steps.

        Raises:
            CtlError: `undone` or `interrupted` after a rollback; `needs_attention` if the operator must act;
                or the first failure itself if no step had started.
        """
        steps = self.runbook.steps()
        current = steps[0]
        try:
            for number, step in enumerate(steps, start=1):
                current = step
                if step.name not in self.progress.done:
                    self._do(step, f"[{number}/{len(steps)}] {step.title}")
        except (CtlError, KeyboardInterrupt) as error:
            raise self._end_after_failure(current, error) from error
        self.output.status_line.erase()

    def _do(self, step: Step, title: str) -> None:
        self._lock.keep()
        self._step_name = step.name
        step.precheck(self)
        self._enter(step)
        self._record_begun(step)
        # Printed after the lock is written, so that `status` is never behind the output.
        self._announce(title)
        self.output.event("step", {"run": self.run_id, "step": step.name, "title": title, "undo": False})
        self._note_change(step)
        summary = step.do(self)
        step.verify(self)
        self.write("step_done", step=step.name, facts=self._unsaved_facts(), summary=summary)
        self.is_resumed = False
        if summary and not self._is_brief:
            self.output.note(f"      {summary}")

    def _note_change(self, step: Step) -> None:
        """Tell the session of a step or an undo that is about to change a node."""
        # The driver `http` sends requests, which the client tracks. Other drivers change the node unnoticed.
        if step.driver not in {"", "http"}:
            self.session.changes.begin_on_machine()
        elif step.stops:  # the command's record must not come between the guard and the stop
            self.session.changes.begin(records_first=True)

    def _record_begun(self, step: Step) -> None:
        """Record a step in the journal and then in the lock before it acts, so that a crash leaves no unrecorded change."""
        self.write("step_begun", step=step.name)
        self._lock.keep()
        # A repair counts as an attempt from its first step with an undo, which is its first change.
        if self.state.repairs and step.undo is not None and not self.state.is_attempt:
            self.state.is_attempt = True
            self.remember()

    def _end_after_failure(self, step: Step, cause: CtlError | KeyboardInterrupt) -> CtlError:
        """Record the failure of a step, roll back unless the failure forbids that, and return how the run ended."""
        error = cause if isinstance(cause, CtlError) else CtlError("interrupted", "interrupted")
        signals.ignore_all()  # an undo must not be interrupted
        self.write("step_failed", step=step.name, code=error.code, message=error.message)
        if error.code in _NO_ROLLBACK_CODES:
            return self.needs_attention(error)
        return self.back(f"the step '{step.title}' failed", error)

    # -- rollback ----------------------------------------------------------------------------------

    def back(self, lead_in: str, error: CtlError) -> CtlError:
        """Undo the started steps in reverse order, and return how the run ended. The method must not be interrupted.

        `error` is the cause of the rollback, and `lead_in` introduces it in the message: "the step '…' failed".

        The run ends in one of three ways:

        - Rolled back: every undo has succeeded, or was skipped because its node no longer exists.
        - Not rolled back: a check or an undo has failed. The operator can try again later.
        - Past the point of no return: the runbook or an undo says that it is too late. The run can only be finished.
        """
        begun = [step for step in reversed(self.runbook.steps()) if step.name in self.progress.begun]
        undoable = [step for step in begun if step.undo is not None]
        if not undoable and error.exit_code is ExitCode.ATTENTION:
            return self.needs_attention(error)  # the finished steps stay, so the run can be continued or given up

        try:
            plan = self._plan_rollback(undoable)
        except CtlError as check_error:
            obstacle = f"it is unknown whether a rollback is possible: {check_error.message}"
            return self._end_not_rolled_back(lead_in, error, obstacle)
        if plan.why_too_late is not None:
            return self._end_past_point_of_no_return(error, plan.why_too_late)

        if plan.to_undo and not self.progress.undoing:
            # After the record `undoing`, even a resume goes backwards. So check the rules of the first undo before
            # that record: if they refuse, the operator can still choose either direction.
            try:
                self._enter(plan.to_undo[0], undo=True)
            except CtlError as guard_error:
                return self._end_not_rolled_back(lead_in, error, guard_error.message)

        if begun:
            self.write("undoing", why=error.message)
        failures = self._undo_all(plan.to_undo)
        if failures:
            return self._end_after_failed_undos(lead_in, error, failures)
        self._await_answers(plan.to_undo)
        return self._end_rolled_back(lead_in, error, undone=[step.title for step in plan.to_undo], gone=plan.reasons_gone)

    def _plan_rollback(self, undoable: Sequence[Step]) -> _RollbackPlan:
        """Ask the cluster and the runbook which of these steps can still be undone."""
        if not undoable:
            return _RollbackPlan(to_undo=[])
        why_gone = self._why_gone_by_step(undoable)
        if why_gone:
            # A run whose node is gone cannot be finished either, so the runbook is not asked whether it is too late.
            remaining = [step for step in undoable if step.name not in why_gone]
            return _RollbackPlan(to_undo=remaining, reasons_gone=sorted(set(why_gone.values())))
        return _RollbackPlan(to_undo=undoable, why_too_late=self.runbook.why_no_undo(self))

    def _why_gone_by_step(self, steps: Sequence[Step]) -> dict[str, str]:
        """Return, for each step whose node no longer exists, the reason. The undo of such a step could never succeed."""
        checks = {step.name: step.why_gone for step in steps if step.why_gone is not None}
        if not checks:
            return {}
        observed = self.client.observe()
        return {name: why for name, why_gone in checks.items() if (why := why_gone(observed))}

    def _undo_all(self, steps: Sequence[Step]) -> list[_FailedUndo]:
        """Undo steps, and return those whose undo failed.

        If an undo fails, the earlier steps on the same nodes depend on that undo, and are skipped.
        """
        failures: list[_FailedUndo] = []
        for step in steps:
            depends_on_failed_undo = any(self._may_share_a_node(step, failure.step) for failure in failures)
            if depends_on_failed_undo:
                continue
            error = self._try_undo(step)
            if error is None:
                self._record_undone(step, after_failure=bool(failures))
                continue
            failures.append(_FailedUndo(step, error))
            if error.code in _NO_ROLLBACK_CODES or error.code == "point_of_no_return":
                break
        return failures

    def _await_answers(self, undone: Sequence[Step]) -> None:
        """Give the nodes that a rollback has started time to answer, so that its result does not call them down.

        An undo may end as soon as its node listens, because the node may be unable to answer without a quorum.
        """
        started = {node for step in undone if step.driver not in {"", "manual"} for node in self.nodes_of(step)}
        again = self.poll(_ANSWER_WAIT_S, every_s=0.2)
        with suppress(CtlError):
            while started and started.intersection(self._silent_or_stopped()) and again():
                pass

    def _try_undo(self, step: Step) -> CtlError | None:
        """Undo one step. If that fails, record the failure, and return its error."""
        assert step.undo is not None
        self.output.note(f"rolling back: {step.title}")
        self.write("undo_begun", step=step.name)
        self.output.event("step", {"run": self.run_id, "step": step.name, "title": step.title, "undo": True})
        try:
            self._lock.keep()
            self._enter(step, undo=True)
            self._note_change(step)
            step.undo(self)
        except CtlError as error:
            self.write("undo_failed", step=step.name, code=error.code, message=error.message)
            return error
        return None

    def _record_undone(self, step: Step, *, after_failure: bool) -> None:
        """Record that an undo has succeeded.

        `undo_done` tells the journal that this step and all later steps are rolled back. That is false if the undo
        of a later step has failed, so only a note is written then, and a resumed run repeats this undo.
        """
        if after_failure:
            self.write("note", step=step.name, message="rolled back")
        else:
            self.write("undo_done", step=step.name)

    def _may_share_a_node(self, one: Step, other: Step) -> bool:
        """Return whether two steps may work on the same node. A step that names no nodes may work on any."""
        if self.runbook.node is not None or not one.nodes or not other.nodes:
            return True
        return any(node in other.nodes for node in one.nodes)

    # -- how a rollback ends -------------------------------------------------------------------------

    def _end_after_failed_undos(self, lead_in: str, error: CtlError, failures: Sequence[_FailedUndo]) -> CtlError:
        """End a run in which an undo has failed, or has found that the run can only be finished."""
        for failure in failures:
            if failure.error.code == "point_of_no_return":
                return self._end_past_point_of_no_return(error, failure.error.message)
        obstacles = "; ".join(f"the rollback of '{one.step.title}' also failed: {one.error.message}" for one in failures)
        return self._end_not_rolled_back(lead_in, error, obstacles + self._nodes_down())

    def _end_not_rolled_back(self, lead_in: str, error: CtlError, obstacle: str) -> CtlError:
        """Leave the run to the operator, because `obstacle` has kept the rollback from beginning or from finishing."""
        return self.needs_attention(CtlError("needs_attention", f"{lead_in} ({error.message}), and {obstacle}"))

    def _end_rolled_back(self, lead_in: str, error: CtlError, undone: Sequence[str], gone: Sequence[str]) -> CtlError:
        """End a run whose rollback is complete. `undone` has the titles of its steps, and `gone` says why it skipped others."""
        text = self._rollback_text(undone, gone)
        if error.code == "interrupted":
            return self.ended(CtlError(error.code, f"{error.message}; {text}", hint=self.runbook.after_rollback))
        # The exit code of a refusal promises that nothing was changed, so it cannot be used after a change.
        is_late_refusal = self.session.changes.has_changed and error.exit_code in _REFUSALS
        has_rollback_to_report = bool(undone or gone) or error.code == "aborted"
        if has_rollback_to_report or is_late_refusal:
            error.add_hint(self.runbook.after_rollback)
            return self.ended(restated(error, "undone", f"{lead_in}: {error.message}; {text}"))
        return self.ended(error)  # the failure keeps its own code

    def _rollback_text(self, undone: Sequence[str], gone: Sequence[str]) -> str:
        untouched = "".join(f"; {why}, so it was not touched" for why in gone)
        if not undone:
            return f"there was nothing to roll back{untouched}"
        if self.runbook.rolled_back and not gone:
            return f"rolled back, and {self.runbook.rolled_back}{self._nodes_down()}"
        return f"rolled back {listed(map(repr, undone))}{untouched}{self._nodes_down()}"

    def _nodes_down(self) -> str:
        """Return the end of a message that names the members which are down. A wrong command may have stopped any node."""
        with suppress(CtlError):
            if down := self._silent_or_stopped():
                return f"; but {node_list(down, 'is', 'are')} down or unreachable"
        return ""

    def _silent_or_stopped(self) -> list[int]:
        observed = self.client.observe(full_timeout_for=ALL_NODES)
        return [node for node in observed.down if (status := observed.status(node)) is None or status.stopped]

    def _end_past_point_of_no_return(self, error: CtlError, reason: str) -> CtlError:
        """Leave the cluster in a safe state and ask the operator to continue, because the run can no longer be undone."""
        self.write("no_way_back", why=reason)
        too_late = f"the run cannot be rolled back, because {reason}"
        is_abort = _is_requested_abort(error)
        message = too_late if is_abort else f"{error.message}; {too_late}"
        self.is_abort_refused = is_abort  # so that `Runbook.attention_hint` does not ask to fix a cause

        securing_error = self._try_secure()
        if securing_error is not None:
            message += f"; {securing_error.message}"

        if error.code == "digest_mismatch":  # differing data has an exit code of its own, which the run keeps
            return self.ended(restated(error, error.code, message))
        for_operator = CtlError("needs_attention", message, hint=error.hint, measured=error.measured)
        return self.needs_attention(for_operator, way_back=False)

    def _try_secure(self) -> CtlError | None:
        """Let the runbook leave the cluster in a safe state. Return the error if that fails."""
        try:
            self._lock.keep()
            self.runbook.secure(self)
        except CtlError as error:
            return error
        return None

    # -- the end -----------------------------------------------------------------------------------

    def how_to_continue(self, *, way_back: bool, when: str = "") -> Advice:
        """Return the commands that continue the run, and what each command would do.

        `way_back` says whether the run can still be undone. `when` is a condition that precedes the commands.
        """
        opening = f"{when}, to" if when else "to"
        resume = Command("runs resume", self.run_id)
        abort = Command("runs abort", self.run_id)
        if self.progress.undoing:
            return Advice(f"{opening} finish the rollback", resume)
        remaining = [step.title for step in self.runbook.steps() if step.name not in self.progress.done]
        next_work = f"continue with '{remaining[0]}'" if remaining else "write the receipt"
        forward = Advice(f"{opening} {next_work}", resume)
        return Advice(forward, "to roll the run back", abort) if way_back else forward

    def needs_attention(self, error: CtlError, *, way_back: bool = True) -> CtlError:
        """Record that the run has stopped for the operator, and return the error with the commands that continue it."""
        hint = error.hint or self.runbook.attention_hint(self, way_back=way_back)
        if Command("runs resume", self.run_id) not in hint.commands:
            hint = Advice(hint, self.how_to_continue(way_back=way_back))
        return self.ended(restated(error, "needs_attention", error.message, hint))

    def ended(self, error: CtlError) -> CtlError:
        """Record in the journal that the run ends with `error`, and return that error."""
        self.write("run_ended", outcome=error.code, exit_code=int(error.exit_code), message=error.message)
        return error


def _is_refused(findings: Sequence[Finding]) -> bool:
    return refusal(findings, "") is not None


def _is_requested_abort(cause: CtlError) -> bool:
    """Return whether the cause of a rollback is `runs abort`. A resumed rollback has the same code, but another message."""
    return cause.code == "aborted" and cause.message == AS_REQUESTED


def point_of_no_return(reason: str) -> CtlError:
    """Return the error that an `undo` raises if the run can only be finished."""
    return CtlError("point_of_no_return", reason)
