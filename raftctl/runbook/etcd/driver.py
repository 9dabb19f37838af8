"""Stops, wipes, loads and starts a member of etcd: over ssh, with commands from the context, as a process or
static pod of this machine, or by asking a person.

The driver's *verbs* are `check`, `stop`, `wipe`, `load`, `restore` and `start`. A *report* is what the commands of
`check` and `stop` print about the member's machine (`machine_report.py`).

A verb is carried out in one of three ways:

- By a person (`Machine.needs_person`). raftctl asks in words, and prints the command if it knows one. This applies to
  the driver `manual`, and to a static pod on another machine. For such a pod, the person types a printed command for
  every verb, even `check` (`Machine.has_typed_commands`).
- On a process of this machine, for the driver `local`.
- By a command that raftctl runs, for every other member.

Stopping and starting take the same steps in all three ways: `_ask_person`, which is silent if no person is needed;
`_do_verb`, which chooses the way; and `_until`, which waits for the effect.

Every command may be repeated. A command that has succeeded or was printed proves nothing: a stop and a start
are observed at the member's addresses, and a stranger is stopped. `Location.old_id` is the id that the member had when
the run was planned. It is the right id until a rebuild.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
import tempfile
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

from raftctl.advice import Advice
from raftctl.client.etcd.messages import Location, Member, Status
from raftctl.client.etcd.naming import initial_cluster_of, options_to_join
from raftctl.client.listening import accepts_connections
from raftctl.errors import CtlError, usage
from raftctl.runbook.drivers.bystanders import sparing_others
from raftctl.runbook.drivers.command import REPORT_LINE, check_templates, missing_command, time_limit_s, warn_of_templates
from raftctl.runbook.drivers.manual import POLLS_UNTIL_DOWN
from raftctl.runbook.drivers.selection import check_commands_are_ours
from raftctl.runbook.etcd.local_driver import LocalMember
from raftctl.runbook.etcd.machine import CONNECT_S, DRIVERS_WORK, DrivenState, Machine
from raftctl.runbook.etcd.machine_report import MachineReport, Needs
from raftctl.runbook.etcd.patience import while_progressing
from raftctl.runbook.framework import AWAITS_OPERATOR, Run
from raftctl.runbook.journal import runs_path
from raftctl.runbook.steps.catch_up import Limit
from raftctl.session import Session
from raftctl.text import command_line, for_shell, human_seconds, printable

DRIVERS: Final = ("command", "kubeadm", "local", "manual", "ssh")
_EXAMPLE_SCRIPT: Final = "ssh root@HOST /usr/local/sbin/etcd-member"
_EXAMPLES: Final = {
    "check": _EXAMPLE_SCRIPT + " check",
    "stop": _EXAMPLE_SCRIPT + " stop",
    "wipe": _EXAMPLE_SCRIPT + " wipe",
    "start": _EXAMPLE_SCRIPT + " start {initial_cluster}",
    "load": _EXAMPLE_SCRIPT + " load {retired}",
    "restore": _EXAMPLE_SCRIPT + " restore {retired}",
    "delete": _EXAMPLE_SCRIPT + " delete {retired}",
}
"""Example commands, with the arguments that the scripts in `examples/etcd/` take."""
_DATA_SCRIPT_VERBS: Final = frozenset({"load", "restore"})
"""The verbs for which even the drivers `local` and `manual` use a command, the script `etcd-data.sh`."""
READ_THE_LOG: Final = "read etcd's log on that machine: in `journalctl -u etcd`, /var/log/pods or `docker logs etcd`"
_BY_HAND: Final = "the driver manual waits for you to do that; with --driver ssh, a new run does it by itself"
KEPT_SNAPSHOT: Final = "the snapshot holds all of etcd's secrets, so delete it when you no longer need it"
TYPE_THEM: Final = "run the commands above (a resumed run prints them again)"


def member_driver(session: Session, node: int, asked: str | None, *, wipes: bool, loads: bool = False) -> str:
    """Return the name of a member's driver: by option, else from the context, else `manual`, or
    `kubeadm` if the context has a manifest.

    Args:
        wipes: Whether the member is going to lose its data.
        loads: Whether the member is going to get the data of a snapshot.

    Raises:
        CtlError: `usage` if etcd has no such driver; `config` if commands are missing or wrong.
    """
    name = asked or session.settings.node(node).driver
    if asked is None and name == "http":  # etcd has no such driver, so the context has chosen none
        name = "kubeadm" if session.settings.context and session.settings.context.manifest else "manual"
    if name not in DRIVERS:
        raise usage(f"the driver {name!r} does not work on etcd", f"use one of: {', '.join(DRIVERS)}")
    if name != "manual":
        check_commands_are_ours()
    if name == "command":
        entry = session.settings.node(node)
        context = session.settings.context_name or "NAME"
        check_templates(entry, node, wipes=wipes, loads=loads, examples=_EXAMPLES, context=context)
        warn_of_templates(session.output, entry, node)
    return name


def require_command(session: Session, node: int, verb: str) -> None:
    """Raise `config` if a member of the driver `command` has no command for a verb."""
    if getattr(session.settings.node(node), verb) is None:
        raise missing_command(session.settings.context_name or "NAME", node, verb, _EXAMPLES[verb])


class MemberDriver:
    """The driver of one member, for as long as this process works on a run.

    Args:
        limit_s: How long to wait until a stop or a start is observed.
        needs: What the run does with the member. The machine's report must show that this is possible.

    Attributes:
        has_stopped: Whether this process has seen the member stopped.

    Raises:
        CtlError: As for `member_driver`, because the context may have changed since the run was planned.
    """

    def __init__(self, run: Run, state: DrivenState, machine: Machine, limit_s: float, needs: Needs) -> None:
        # This raises if the context no longer has what the driver needs.
        member_driver(run.session, machine.node, machine.driver, wipes=needs.wipes, loads=needs.load_bytes is not None)
        self.machine = machine
        self.has_stopped = False
        self._run = run
        self._state = state
        self._limit_s = limit_s
        self._needs = needs
        self._local = None if machine.process is None else LocalMember(machine.process, machine.location.client_url)
        self._report: MachineReport | None = None
        """The latest report of the machine. Reports are not saved for a later process, as the manifest may
        change meanwhile.
        """

    # -- reports -------------------------------------------------------------------------------------

    def try_typed(self) -> None:
        """If a person types this member's commands, ask that person to run `check`, and judge the report.

        Raises:
            CtlError: `needs_operator` if no report arrives in time; `refused` as for `check_report`.
        """
        run, machine = self._run, self.machine
        if not machine.has_typed_commands or self._report is not None:
            return
        path = runs_path() / f"{run.run_id}.{machine.node}.check"
        path.unlink(missing_ok=True)
        run.output.say(printable(f"please check {machine} with these commands, which change nothing"))
        self._print_command("check", {}, f" > {for_shell(str(path))}")
        self._report = MachineReport(self._wait_for_check_output(path), machine.node)
        path.unlink()
        self.check_report()

    def _wait_for_check_output(self, path: Path) -> str:
        """Return the output of a typed `check`, once the file has the manifest's line and ends with a whole line."""
        again = self._run.poll(self._limit_s)
        while again():
            with contextlib.suppress(FileNotFoundError):
                output = path.read_text("utf-8", "replace")
                if re.search("^raftctl: manifest=", output, re.MULTILINE) and output.endswith("\n"):
                    return output
        raise CtlError(AWAITS_OPERATOR, f"node {self.machine.node} is not checked yet", hint=TYPE_THEM)

    def _keep_report(self, output: str) -> None:
        """Remember the report in the output of `check` or `stop`, if the output has one."""
        if REPORT_LINE.search(output):
            self._report = MachineReport(output, self.machine.node)

    def check_report(self) -> None:
        """Judge the latest report. If the context has no `check` command, the first report comes from `stop`.

        Raises:
            CtlError: `refused` if the machine cannot do what the run needs.
        """
        if self._report is not None and DRIVERS_WORK not in self._run.overrides:
            self.machine.judge(self._report, self._needs)

    # -- stopping ------------------------------------------------------------------------------------

    def stop(self, *, is_first: bool = False) -> None:
        """Check the rules of the step, stop the member, and return when it is stopped.

        Args:
            is_first: This is the run's first stop of the member. With the driver `command`, a mistake in the
                context may stop another member instead. So the first stop watches the other members, and starts
                any that went down. A later stop does not, because by then the run may have wiped or replaced
                data, so that a start is not safe. The other drivers need no watch, because they identify the
                member before they act.
        """
        run = self._run
        machine = self.machine
        run.guard()
        members = run.session.etcd.listed_members()
        request = f"stop the process of {machine}, and keep it stopped"
        if is_first and machine.driver == "command":
            with sparing_others(run, machine.node, partial(self._undo_wrong_stop, members)) as check_others:
                self._stop(request, check_others, guarded=machine.needs_person)
        else:
            self._stop(request, guarded=machine.needs_person)

    def _stop(self, request: str, check_others: Callable[[], None] = lambda: None, *, guarded: bool) -> None:
        """Stop the member, and wait until it neither answers nor accepts connections.

        Both are checked because a hanging member does not answer, but still accepts connections. If the
        wait is `guarded`, the rules of the step are checked during it, as a person may act at any moment.
        `check_others` is called right after the command, and raises if another member has gone down.
        """
        location = self.machine.location

        def is_stopped() -> bool:
            return self._run.session.etcd.is_silent(location.client_url) and not accepts_connections(
                location.peer_url, CONNECT_S
            )

        self._ask_person(request)
        output = self._do_verb("stop", {})
        self._keep_report(output)
        check_others()
        self._until(is_stopped, request, polls=POLLS_UNTIL_DOWN, guarded=guarded)
        self.has_stopped = True

    def _undo_wrong_stop(self, members: Mapping[int, Member], node: int) -> None:
        """Run the command `start` of `node`, to bring back a member that was stopped by mistake.

        Say the `stop` of node 1 names the machine of node 2. `sparing_others` then tries the `start` of node 2. If
        that does not help, it tries the `start` of node 1, which probably names the same wrong machine.
        """
        values = {"cluster": self._state.cluster, "initial_cluster": initial_cluster_of(members.values())}
        if node != self.machine.node:
            other = Machine(node=node, driver="command", location=Location.of(members[node]), process=None, pod=None)
            self._run_command(other, "start", values)
            return
        stop_reached_right_machine = self._report is not None and self._report.name == self.machine.location.name
        if stop_reached_right_machine:
            return  # its `start` would start this member, not the one that went down
        self._run_command(self.machine, "start", values)

    # -- strangers -----------------------------------------------------------------------------------

    def answers(self, member_id: str) -> bool:
        """Return whether the member answers under this id. Stop the member if it answers with the wrong identity.

        Raises:
            CtlError: `needs_attention` if the member has answered under a wrong id, or with an empty store.
        """
        status = self._ask_status()
        if status is None:
            return False
        self._stop_if_stranger(status, member_id)
        return f"{status.header.member:x}" == member_id

    def _ask_status(self) -> Status | None:
        return self._run.session.etcd.answer_at(self.machine.location.client_url)

    def _stop_if_stranger(self, status: Status, expected_id: str) -> None:
        """Stop the member, and raise `needs_attention`, if its status shows the wrong identity."""
        cluster_id = self._run.session.etcd.identity.id
        answered_cluster = f"{status.header.cluster:x}"
        if cluster_id and answered_cluster != cluster_id:
            self.stop_stranger(f"as a member of the cluster {answered_cluster}, not of {cluster_id}")

        answered_id = f"{status.header.member:x}"
        if answered_id == expected_id:
            # The initial member of a cluster gets the same ids again when it starts empty. It then leads with fewer
            # committed entries than the cluster had before the run.
            leads = status.leader == status.header.member
            if leads and status.committed < self._state.committed:
                self.stop_stranger("with an empty store, as a cluster of its own")
        elif answered_id == self.machine.location.old_id:
            self.stop_stranger(f"under its old id {answered_id}, not as {expected_id}")
        # Any other id is no fault of this member: behind a balancer, another member may answer.

    def stop_stranger(self, how: str) -> NoReturn:
        """Stop a member that must not serve, whatever the rules say. `how` says how the member has answered.

        Raises:
            CtlError: Always, with the code `needs_attention`.
        """
        machine = self.machine
        self._state.strangers[machine.node] = True
        self._run.save()
        try:
            self._stop(f"stop {machine} AT ONCE: it answers {how}", guarded=False)
            result = "It is stopped now, and anything that clients wrote to it is not in the cluster"
        except CtlError as error:
            result = f"It could not be stopped, so STOP IT NOW ({error.message})"
        message = f"{machine} answered at {machine.location.client_url} {how}. {result}"
        hint = "check its data directory, and its options --initial-cluster and --initial-cluster-state"
        raise CtlError("needs_attention", printable(message), hint=hint)

    # -- starting ------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the member with its data, unless it runs, and wait until it answers; see `answers`."""
        if not self.answers(self.machine.location.old_id):
            self.act("start", self._start_request)
            self._until(lambda: self.answers(self.machine.location.old_id), self._start_request)

    def start_as_before(self, initial_cluster: str) -> None:
        """Undo a stop, which may or may not have taken effect.

        Unlike `start`, this waits only until the member listens, because it may be unable to answer without a quorum.
        It does not wait for a person at all.
        """
        self._ask_person(self._start_request)
        if self._local is not None:
            self._start_process_unless_running(self._local, initial_cluster, as_before=True)
        else:
            # A static pod needs the command even if it still runs, because its manifest may have been moved away.
            self._do_verb("start", {"initial_cluster": initial_cluster})
        if not self.machine.needs_person:
            self._until(self.machine.listens, self._start_request)
        # A member that has started empty is recognised by the earlier commit index, which a restore does not record.
        knows_earlier_commit_index = self._state.committed != 0
        if knows_earlier_commit_index and (status := self._ask_status()) is not None:
            self._stop_if_stranger(status, self.machine.location.old_id)

    @property
    def _start_request(self) -> str:
        return f"start the process of {self.machine} again, with its data"

    def join(self, new_id: str, limit: Limit) -> None:
        """Start the empty member with the new member list, and wait until it answers; see `answers`.

        How the member gets that list depends on its driver:

        - `manual`: A person is asked to start it with the printed options.
        - `kubeadm`: `start` reads an edited copy of the reported manifest.
        - Otherwise the list is an argument of `start`.
        """
        machine = self.machine
        initial_cluster = self._state.initial_cluster
        values = {"member_id": new_id}
        request = f"start node {machine.node} with an empty data directory"

        if machine.driver == "manual":  # for this driver, the verb `start` below does nothing
            self._ask_person(f"{request} and these options: {options_to_join(machine.location.name, initial_cluster)}")
        elif machine.pod is not None:
            self._refresh_manifest(values)

        with self._joining_manifest(initial_cluster) as stdin:
            self._do_verb("start", values, stdin)
            while_progressing(self._run, new_id, limit, partial(self._wait_until_joined, new_id, request))

    def _refresh_manifest(self, values: Mapping[str, str]) -> None:
        """Get a new report of a static pod, which includes the pod's manifest."""
        if self.machine.has_typed_commands:
            return  # raftctl cannot reach that machine, and `try_typed` has asked a person for the report
        output = self._do_verb("check", values)
        self._keep_report(output)

    @contextlib.contextmanager
    def _joining_manifest(self, initial_cluster: str) -> Iterator[Path | None]:
        """Yield a temporary file with what the `start` of a static pod reads, or None if no manifest was reported.

        The file has a line with the SHA-256 of the edited manifest, and then that manifest.
        """
        if self._report is None or self._report.manifest is None:
            yield None
            return
        manifest = self._report.manifest.joining(initial_cluster)
        with tempfile.NamedTemporaryFile(dir=runs_path(), suffix=".yaml", buffering=0) as file:
            file.write(b"%s\n%s" % (hashlib.sha256(manifest).hexdigest().encode(), manifest))
            yield Path(file.name)

    def _wait_until_joined(self, new_id: str, request: str) -> None:
        """Wait until the member answers under its new id."""
        person_may_still_wipe = self.machine.has_typed_commands
        self._until(lambda: self.answers(new_id), request, guarded=person_may_still_wipe)

    # -- waiting for an effect -----------------------------------------------------------------------

    def check_still_running(self) -> None:
        """Check that a process which this driver has started is still running.

        Raises:
            CtlError: `command_failed` if the process has exited.
        """
        if self._local is not None:
            self._local.check_still_running()

    def _until(self, holds: Callable[[], bool], request: str, *, polls: int = 1, guarded: bool = False) -> None:
        """Wait until `holds` is true in `polls` polls in a row. `request` says in the error what did not happen."""
        again = self._run.poll(self._limit_s, guarded=guarded)
        in_a_row = 0
        while True:
            in_a_row = in_a_row + 1 if holds() else 0
            if in_a_row >= polls:
                return
            self.check_still_running()
            if not again():
                raise self._not_observed(request)

    def _not_observed(self, request: str) -> CtlError:
        message = f"this did not happen within {human_seconds(self._limit_s)}: {request}"
        log = f"log: {self._local.log}" if self._local else READ_THE_LOG
        hint = Advice(_BY_HAND, log) if self.machine.driver == "manual" else log
        return CtlError("not_observed", message, hint=hint)

    # -- carrying out verbs --------------------------------------------------------------------------

    def act(self, verbs: str, request: str, *, retired: str = "", archive: Path | None = None) -> None:
        """Carry out `verbs`, which are separated by spaces, or ask a person to carry them out.

        The rules of the step are checked first, unless `start` is the only verb.

        Args:
            request: What a person is asked to do.
            retired: The name that the old data gets.
            archive: The file that `load` reads.

        Raises:
            CtlError: `command_failed` if a command fails; `refused` if a rule of the step does not hold.
        """
        only_starts = verbs == "start"
        if not only_starts:
            self._run.guard()
        self._ask_person(request)
        for verb in verbs.split():
            self._do_verb(verb, {"retired": retired}, archive if verb == "load" else None)

    def _do_verb(self, verb: str, values: Mapping[str, str], stdin: Path | None = None) -> str:
        """Carry out one verb: print its command for a person, act on a local process, or run its command.

        `values` fills the placeholders of the command, such as `{retired}`.

        Returns:
            The command's output, which is empty if raftctl has run no command.
        """
        values = {"cluster": self._state.cluster, "initial_cluster": self._state.initial_cluster, **values}
        if verb != "check":
            self._run.session.changes.record_at_end()
        if self.machine.needs_person:
            redirection = "" if stdin is None else f" < {for_shell(str(stdin))}"
            self._print_command(verb, values, redirection)
            return ""
        if self._local is not None and verb not in _DATA_SCRIPT_VERBS:
            self._act_on_process(self._local, verb, values["initial_cluster"])
            return ""
        return self._run_command(self.machine, verb, values, stdin)

    def _act_on_process(self, local: LocalMember, verb: str, initial_cluster: str) -> None:
        """Carry out `stop`, `wipe` or `start` for a process of this machine."""
        if verb == "stop":
            local.stop()
        elif verb == "wipe":
            self._show(local.wipe())
        else:
            self._start_process_unless_running(local, initial_cluster)

    def _start_process_unless_running(self, local: LocalMember, initial_cluster: str, *, as_before: bool = False) -> None:
        """Start a process of this machine. Like the command `start` of any other driver, this is safe to repeat."""
        if not self.machine.listens():
            self._show(f"$ {local.start(initial_cluster, as_before=as_before)}")

    def _run_command(self, machine: Machine, verb: str, values: Mapping[str, str], stdin: Path | None = None) -> str:
        run = self._run
        limit_s = time_limit_s(run.session.settings.node(machine.node))
        if verb == "stop" and self._limit_s:
            limit_s = min(limit_s, self._limit_s)
        words = machine.words(run.session, verb, values)
        return machine.run(run.session, words, verb, limit_s, run.poll, self._show, stdin)

    def _print_command(self, verb: str, values: Mapping[str, str], redirection: str) -> None:
        """Print the command that a person can type for a verb.

        raftctl knows every command of a pod. Of any other member, it knows only how to load and restore the data.
        """
        pod = self.machine.pod
        if pod is None and verb not in _DATA_SCRIPT_VERBS:
            return
        say = self._run.output.say
        may_lack_scripts = verb in {"check", "stop"} and self._report is None  # a report shows that they have run
        if pod is not None and may_lack_scripts:
            say(f"  $ {pod.copy_command}")
        words = self.machine.words(self._run.session, verb, values)
        command = pod.over_ssh(words) if pod else command_line(words)
        say(f"  $ {command}{redirection}")

    def _ask_person(self, request: str) -> None:
        """Print the request if a person operates this member."""
        if self.machine.needs_person:
            self._run.output.say(printable(f"please {request}"))

    def _show(self, line: str) -> None:
        """Show a command or a line of its output, unless the line is part of a report."""
        if REPORT_LINE.match(line) is None:
            self._run.quote(line)
