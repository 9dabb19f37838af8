"""Runbooks: operations of several steps that are journalled, resumed after a crash, and undone if
they fail.

How to write one (`runbook/builtin/rejoin.py` is an example):

    class Drain(Runbook):      # one class per runbook, in a module of its own
        name = "drain"         # the command; add it to `runbook/registry.py`
        params: DrainParams    # a msgspec.Struct with all parameters, kept in the journal
        command = "raftctl drain 3"  # what to type to finish it without its journal

        def plan(self, session, observed, lock_holder):  # only reads: rules, sentences, danger tier
            return Plan(cluster=observed.cluster, what="draining node 3", findings=[…], steps=["…"],
                        node=3)

        def steps(self, run):  # the same list in every process
            return [Step(name="hand-over", title="…", do=self._hand_over, undo=self._take_back), …]

A command creates the runbook and calls `runner.start(session, Drain(params))`, which shows the
plan, checks the rules, asks for confirmation, takes the lock of the cluster, runs the steps, undoes
them after a failure, and writes the receipt. `runs resume` and `runs abort` create it again from
its journal. Rules for steps:

1. Everything that must survive a crash is in `run.facts`, a JSON object that is rebuilt from the
   journal. `do` returns facts (`summary` is for people); `run.record(...)` adds some in the middle
   of a step, *before* a change that cannot be detected afterwards. Nothing else is passed between
   steps: the next step may run in another process.
2. `precheck` and `verify` only read. If `precheck` raises, the step has not started. `verify`
   raises unless the effect is observed.
3. `do` may be called again after a crash at any point in it, and any node may lead meanwhile. So it
   states its goal (`steps/goal.py`), or does only what is safe to repeat.
4. `undo` may be called after any part of `do`, and again after a crash in it. If an undo is no
   longer possible, it raises `point_of_no_return(...)`; then `secure` is called, and the run can
   only be finished.
5. `why_no_undo` reports the same in advance, if that can be detected. It is called before anything
is undone.
6. Waits use `run.poll(seconds)`: it renews the lock, and raises if the run has lost it.

A failure or Ctrl-C undoes the started steps in reverse order. A lost lock or an unwritable journal
stops the run where it is. Unwritable output is not a failure, as the journal has the record.
A process that dies undoes nothing: its journal shows which steps started, and the lock expires.
The lock has the progress, too, so facts hold no secrets unless their name begins with `process_`.
Source: docs/decisions/0013-a-run-is-its-journal.md; sagas (Garcia-Molina and Salem 1987).
"""

from __future__ import annotations

import abc
import hashlib
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, ClassVar, Final, TypeVar

import msgspec

from raft_engine.common.run_record import RunProgress, Stage
from raftctl import signals
from raftctl.checks.findings import Finding, LockHolder
from raftctl.client.interface import ClusterClient
from raftctl.cluster.observation import Observation
from raftctl.deadline import poll
from raftctl.errors import CtlError, ExitCode
from raftctl.output.prompt import Tier
from raftctl.output.tables import Tone
from raftctl.runbook.journal import Journal
from raftctl.runbook.lock import ClusterLock
from raftctl.session import Session

T = TypeVar("T")
Facts = dict[str, Any]
AWAITS_OPERATOR: Final = "needs_operator"
"""The error of a step whose person has not acted yet."""
_STOPS: Final = frozenset({"lock_lost", AWAITS_OPERATOR})
"""Failures after which nothing is undone, because another run or a person may be changing the cluster."""
_REFUSALS: Final = frozenset({ExitCode.USAGE, ExitCode.REFUSED, ExitCode.AUTH, ExitCode.NOT_FOUND})
"""These exit codes say that nothing was changed."""
_LOCAL_FACT: Final = "process_"
"""Begins the names of facts that stay on this machine: they hold commands, and perhaps secrets."""
_MEANS: Final = frozenset({"driver", "drivers", "timeout_s", "backup", "where"})
"""Parameters that say how a run is done, not what it is for."""


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """The steps of a run as text, and its rules.

    `notes`: remarks below the steps, such as what Ctrl-C does. `facts`: the initial facts.
    """

    cluster: str
    what: str
    findings: Sequence[Finding]
    steps: Sequence[str]
    notes: Sequence[str] = ()
    tier: Tier = Tier.SEVERE
    node: int | None = None
    facts: Facts = {}


def _nothing(_run: Run) -> None:
    """Check nothing."""


class Step(msgspec.Struct, frozen=True, kw_only=True):
    """One step; see the rules above. `undo` None: there is nothing to undo. `nodes`: those that it
    works on, besides the `node` of its runbook. `why_gone`: says if the node that `undo` would work
    on is not there any more; see `steps/node_outage.py`. `driver`: the one that it uses on its node, if
    any. `stops`: it begins by stopping that node.
    """

    name: str
    title: str
    do: Callable[[Run], Facts]
    precheck: Callable[[Run], None] = _nothing
    verify: Callable[[Run], None] = _nothing
    undo: Callable[[Run], None] | None = None
    nodes: Sequence[int] = ()
    why_gone: Callable[[Observation], str] | None = None
    driver: str = ""
    stops: bool = False


class Runbook(abc.ABC):
    """One kind of operation with the parameters of one run."""

    name: ClassVar[str]
    awaits: ClassVar[frozenset[str]] = frozenset()
    """Rules that begin to hold soon after nodes were started: planning waits for them."""
    replaces_cluster: ClassVar[bool] = False
    """Whether it makes a new cluster in place of the context's. No node need answer then, and it takes
    no lock, which the data that it replaces would have to hold."""
    params: msgspec.Struct
    node: int | None = None
    """The node that the whole run works on."""
    command: str = "the same command"
    """What to type to finish the run without its journal."""

    @property
    def title(self) -> str:
        """The run as `status` names it."""
        return self.name.removeprefix("etcd-") + ("" if self.node is None else f" of node {self.node}")

    @property
    def goal(self) -> str:
        """A digest of what the run is for: equal if the same command is typed again."""
        wanted = {name: value for name, value in msgspec.structs.asdict(self.params).items() if name not in _MEANS}
        return hashlib.sha256(
            msgspec.json.encode([self.name, msgspec.to_builtins(wanted, str_keys=True)], order="sorted")
        ).hexdigest()

    def inherit(self, session: Session, observed: Observation, progress: RunProgress) -> RunProgress | None:  # noqa: ARG002 (overrides need them)
        """Return the progress with which to go on from a run whose journal is gone; None: start anew."""
        return progress

    def broken_rules(self, observed: Observation, progress: RunProgress) -> Collection[str]:  # noqa: ARG002 (as above)
        """Return the rules of the plan that need not hold any more, because of the steps so far."""
        return ()

    @abc.abstractmethod
    def plan(self, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
        """Check every rule; only reads. `lock_holder`: the run that holds the lock, for the rule
        `no-lock`.
        """

    @abc.abstractmethod
    def steps(self, run: Run) -> Sequence[Step]:
        """Return the steps, in order; the same names whenever the run is resumed."""

    def commands(self, cluster: str) -> list[str]:  # noqa: ARG002 (overrides need the name)
        """Return the commands of this machine that are in the parameters, for an operator to
        judge.
        """
        return []

    def has_stopped_writes(self, run: Run) -> bool:  # noqa: ARG002 (overrides need the run)
        """Return whether the steps so far have taken the quorum away, as planned."""
        return False

    def why_no_undo(self, run: Run) -> str | None:  # noqa: ARG002 (overrides need the run)
        """Return why the started steps can no longer be undone, None if no reason is known."""
        return None

    def secure(self, run: Run) -> None:  # noqa: B027 (most runbooks leave nothing that must be secured)
        """Leave the cluster in a safe state if the run can no longer be undone, for example start a
        stopped node.
        """

    def attention_hint(self, run: Run, *, way_back: bool) -> str:
        """Return what the operator should do when the run needs attention. `way_back`: the run can
        still be undone.
        """
        return f"check with raftctl status; once the cause is fixed, {run.how_to_continue(self, way_back=way_back)}"

    def receipt(self, run: Run) -> Facts:
        """Return the results of a finished run; by default its facts."""
        return dict(run.facts)

    def receipt_lines(self, data: Mapping[str, Any]) -> list[str]:
        """Return the receipt for people."""
        return [f"{data['command']} is done."]


class Run:
    """One run in this process. Without a journal it is only planned: it can list its steps."""

    def __init__(
        self,
        session: Session,
        runbook: Runbook,
        journal: Journal | None,
        lock: ClusterLock,
        progress: RunProgress,
        overrides: Sequence[str] = (),
    ) -> None:
        self._runbook = runbook
        self._cluster_id = session.seen.cluster_id if session.seen is not None else ""
        self.session = session
        self.client: ClusterClient = session.client
        self.output = session.output
        self.run_id = "" if journal is None else journal.run_id
        self.overrides = tuple(overrides)
        self.progress = progress
        self._journal = journal
        self._lock = lock
        self._step = ""

    @property
    def facts(self) -> Facts:
        return self.progress.facts

    def fact(self, name: str, kind: type[T]) -> T | None:
        """Return a fact, converted to its type; None if it is not known yet."""
        value = self.facts.get(name)
        with signals.deferred():
            return None if value is None else msgspec.convert(value, kind, strict=False)

    def has_begun(self, step: str) -> bool:
        return step in self.progress.begun

    # -- journal -----------------------------------------------------------------------------------

    def write(self, event: str, **more: object) -> None:
        """Write an event to the journal, and apply it."""
        assert self._journal is not None, "a run that is only planned does nothing"
        plain = msgspec.to_builtins(more, str_keys=True)
        with signals.deferred():  # journal and memory must not differ
            self._journal.write(event, **plain)
            self.progress.take({"event": event, **plain})
        if event != "step_done":  # the next record follows at once
            self.show_progress()

    def show_progress(self) -> None:
        """Give the lock the progress, which it writes to the cluster when it is next kept. Without
        a quorum that write would wait until the leader, which the next step needs, has stepped down.
        """
        runbook, progress = self._runbook, self.progress
        steps = runbook.steps(self)
        current = next((step for step in reversed(steps) if step.name in progress.begun), steps[0])
        stage = Stage(
            cluster_id=self._cluster_id,
            what=runbook.title,
            command=runbook.command,
            goal=runbook.goal,
            titles={step.name: step.title for step in steps},
            drivers={step.name: step.driver for step in steps if step.driver},
            nodes=[*current.nodes, *([] if runbook.node is None else [runbook.node])],
            progress=shared(progress),
        )
        self._lock.show(stage, can_wait=runbook.has_stopped_writes(self))

    def record(self, **facts: object) -> None:
        """Add facts in the middle of a step. They are on disk when this returns, and in the cluster
        if it accepts writes.
        """
        self.write("facts", step=self._step, facts=facts)
        self._lock.keep()

    def note(self, message: str) -> None:
        """Write a remark to the journal, and show it."""
        self.write("note", step=self._step, message=message)
        self.output.note(f"      {message}")

    # -- waiting -----------------------------------------------------------------------------------

    def poll(self, seconds: float, every_s: float = 0.1) -> Callable[[], bool]:
        """Return a function that waits a moment, renews the lock, and returns whether there is time
        for another try.

        It raises CtlError: lock_lost.
        """
        again = poll(seconds, every_s)

        def again_with_lock() -> bool:
            self._lock.keep()
            return again()

        return again_with_lock

    # -- forward -----------------------------------------------------------------------------------

    def forward(self, runbook: Runbook) -> None:
        """Run the remaining steps.

        Raises: CtlError: `undone`, `interrupted` (and undone), `needs_attention`, or the first
        failure itself if no step had started.
        """
        steps = runbook.steps(self)
        current = steps[0]
        try:
            for number, step in enumerate(steps, start=1):
                current = step
                if step.name not in self.progress.done:
                    self._do(step, f"[{number}/{len(steps)}] {step.title}")
        except (CtlError, KeyboardInterrupt) as error:
            raise self._failed(runbook, current, error) from error

    def _do(self, step: Step, title: str) -> None:
        self._lock.keep()
        self._step = step.name
        step.precheck(self)
        self.write("step_begun", step=step.name)
        self._lock.keep()
        self.output.note(self.output.tone(title, Tone.STRONG))  # only now, so that `status` is never behind
        facts = step.do(self)
        step.verify(self)
        summary = str(facts.pop("summary", ""))
        self.write("step_done", step=step.name, facts=facts, summary=summary)
        if summary:
            self.output.note(f"      {summary}")

    def _failed(self, runbook: Runbook, step: Step, cause: CtlError | KeyboardInterrupt) -> CtlError:
        error = cause if isinstance(cause, CtlError) else CtlError("interrupted", "interrupted")
        signals.ignore_all()  # an undo must not be interrupted
        self.write("step_failed", step=step.name, code=error.code, message=error.message)
        if error.code in _STOPS:
            return self.needs_attention(runbook, error)
        return self.back(runbook, f"{step.title} failed", error)

    # -- rollback ----------------------------------------------------------------------------------

    def back(self, runbook: Runbook, what: str, error: CtlError) -> CtlError:
        """Undo the started steps in reverse order; return how the run ended. Must not be
        interrupted.
        """
        steps = [step for step in reversed(runbook.steps(self)) if step.name in self.progress.begun]
        to_undo = [step for step in steps if step.undo is not None]
        try:
            gone = self._gone(to_undo)
            to_undo = [step for step in to_undo if step.name not in gone]
            reason = runbook.why_no_undo(self) if to_undo and not gone else None
        except CtlError as trouble:
            message = f"{what} ({error.message}), and it is unknown whether it can be undone: {trouble.message}"
            return self.needs_attention(runbook, CtlError("needs_attention", message))
        if reason is not None:
            return self._past_point_of_no_return(runbook, error, reason)
        if not to_undo and not gone and error.exit_code is ExitCode.ATTENTION:
            return self.needs_attention(runbook, error)  # its steps stay: the run can be continued or given up
        if steps:
            self.write("undoing", why=error.message)
        for step in to_undo:
            assert step.undo is not None
            self._step = step.name
            self.output.note(f"undoing: {step.title}")
            self.write("undo_begun", step=step.name)
            try:
                self._lock.keep()
                step.undo(self)
            except CtlError as trouble:
                self.write("undo_failed", step=step.name, code=trouble.code, message=trouble.message)
                if trouble.code == "point_of_no_return":
                    return self._past_point_of_no_return(runbook, error, trouble.message)
                message = f"{what} ({error.message}), and undoing '{step.title}' also failed: {trouble.message}"
                return self.needs_attention(runbook, CtlError("needs_attention", message))
            self.write("undo_done", step=step.name)
        return self._undone(what, error, [step.title for step in to_undo], sorted({*gone.values()}))

    def _gone(self, steps: Sequence[Step]) -> dict[str, str]:
        """Return, by step, why its node is not there any more. Such an undo would fail for ever."""
        asks = {step.name: step.why_gone for step in steps if step.why_gone is not None}
        if not asks:
            return {}
        observed = self.client.observe()
        return {name: why for name, ask in asks.items() if (why := ask(observed))}

    def _undone(self, what: str, error: CtlError, undone: Sequence[str], gone: Sequence[str]) -> CtlError:
        text = f"undone: {'; '.join(undone)}" if undone else "nothing had to be undone"
        text += "".join(f"; {why}, and is left as it is" for why in gone)
        if error.code == "interrupted":
            return self.ended(CtlError(error.code, f"{error.message}; {text}"))
        is_late_refusal = self.session.changes.has_changed and error.exit_code in _REFUSALS
        if not undone and not gone and error.code != "aborted" and not is_late_refusal:
            return self.ended(error)
        message = f"{what}: {error.message}; {text}"
        return self.ended(CtlError("undone", message, hint=error.hint, rule_ids=error.rule_ids, measured=error.measured))

    def _past_point_of_no_return(self, runbook: Runbook, error: CtlError, reason: str) -> CtlError:
        """The run can no longer be undone: leave the cluster in a safe state, and ask the operator
        to continue.
        """
        self.write("no_way_back", why=reason)
        message = f"{error.message}; nothing was undone: {reason}"
        try:
            self._lock.keep()
            runbook.secure(self)
        except CtlError as trouble:
            message += f"; {trouble.message}"
        if error.code == "digest_mismatch":
            return self.ended(CtlError(error.code, message, hint=error.hint, measured=error.measured))
        failed = CtlError("needs_attention", message, hint=error.hint, measured=error.measured)
        return self.needs_attention(runbook, failed, way_back=False)

    # -- the end -----------------------------------------------------------------------------------

    def how_to_continue(self, runbook: Runbook, *, way_back: bool) -> str:
        """Return the commands that continue the run, and what each would do."""
        resume, abort = f"raftctl runs resume {self.run_id}", f"raftctl runs abort {self.run_id}"
        if self.progress.undoing:
            return f"{resume} finishes the undo, as does {abort}"
        left = [step.title for step in runbook.steps(self) if step.name not in self.progress.done]
        text = f"{resume} continues with '{left[0]}'" if left else f"{resume} writes the receipt"
        return f"{text}, {abort} undoes the run" if way_back else text

    def needs_attention(self, runbook: Runbook, error: CtlError, *, way_back: bool = True) -> CtlError:
        hint = error.hint or runbook.attention_hint(self, way_back=way_back)
        if self.run_id not in hint:
            hint = f"{hint}; then {self.how_to_continue(runbook, way_back=way_back)}"
        self.ended(CtlError("needs_attention", error.message))
        return CtlError("needs_attention", error.message, hint=hint, rule_ids=error.rule_ids, measured=error.measured)

    def ended(self, error: CtlError) -> CtlError:
        self.write("run_ended", outcome=error.code, exit_code=int(error.exit_code), message=error.message)
        return error


def shared(progress: RunProgress) -> RunProgress:
    """Return a copy without the facts that stay on this machine."""
    facts = {name: value for name, value in progress.facts.items() if not name.startswith(_LOCAL_FACT)}
    return msgspec.json.decode(msgspec.json.encode(msgspec.structs.replace(progress, facts=facts)), type=RunProgress)


def point_of_no_return(reason: str) -> CtlError:
    """Return the error that an `undo` raises if the run can only be finished."""
    return CtlError("point_of_no_return", reason)
