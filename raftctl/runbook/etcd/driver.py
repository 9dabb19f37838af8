"""Checks, stops, wipes, loads and starts a member of etcd: with commands from the context, as a process or
static pod of this machine, or by asking a person.

Every command may be repeated. Nothing is believed because a command has succeeded or was printed: a stop
and a start are observed at the member's addresses, and a member that answers as another one is stopped.
"""

from __future__ import annotations

import contextlib
import hashlib
import shlex
import tempfile
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from raftctl.advice import Advice
from raftctl.checks.findings import Finding, Verdict, finding
from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.etcd.naming import options_to_join
from raftctl.client.listening import accepts_connections
from raftctl.client.parallel import ask_each
from raftctl.config.durations import parse_duration
from raftctl.deadline import poll
from raftctl.errors import CtlError, usage
from raftctl.runbook.drivers.command import TIME_LIMIT_S, check_templates, run_words, warn_of_templates, words_of
from raftctl.runbook.drivers.selection import check_commands_are_ours
from raftctl.runbook.etcd.local_driver import LocalMember, MemberProcess, process_of
from raftctl.runbook.etcd.machine_report import LINE, MachineReport, Needs
from raftctl.runbook.etcd.static_pod import DATA_SCRIPT, StaticPod, directories_of, manifest_of, static_pod
from raftctl.runbook.framework import AWAITS_OPERATOR, Facts, Run
from raftctl.runbook.journal import runs_path
from raftctl.session import Session
from raftctl.text import for_shell, human_seconds, node_list, printable

DRIVERS: Final = ("command", "kubeadm", "local", "manual")
_EXAMPLES: Final = {
    "check": "ssh root@HOST /usr/local/sbin/etcd-member check",
    "stop": "ssh root@HOST /usr/local/sbin/etcd-member stop",
    "wipe": "ssh root@HOST /usr/local/sbin/etcd-member wipe",
    "start": "ssh root@HOST /usr/local/sbin/etcd-member start {initial_cluster}",
    "load": "ssh root@HOST /usr/local/sbin/etcd-member load {retired}",
    "restore": "ssh root@HOST /usr/local/sbin/etcd-member restore {retired}",
}
"""The scripts in `examples/etcd/` take these words."""
_ARGUMENTS: Final = {"start": "initial_cluster", "wipe": "retired", "load": "retired", "restore": "retired"}
POLLS_UNTIL_DOWN: Final = 3
"""A single reply may get lost."""
CONNECT_S: Final = 2.0
_CHECK_S: Final = 20.0


def client_of(run: Run) -> EtcdClient:
    return run.session.etcd


def member_driver(session: Session, node: int, asked: str | None, *, wipes: bool, loads: bool = False) -> str:
    """Return the name of a member's driver: by option, else from the context, else `manual`, or
    `kubeadm` if the context has a manifest.

    Args:
        wipes: Whether the member is going to lose its data.
        loads: Whether it is going to get that of a snapshot.

    Raises:
        CtlError: usage, etcd has no such driver; config, commands are missing or wrong.
    """
    name = asked or session.settings.node(node).driver
    if asked is None and name == "http":
        name = "kubeadm" if session.settings.context and session.settings.context.manifest else "manual"
    check_member_driver(session, node, name, wipes=wipes, loads=loads)
    return name


def check_member_driver(session: Session, node: int, name: str, *, wipes: bool = True, loads: bool = False) -> None:
    """Check the settings of a member's driver, as `member_driver` does."""
    if name not in DRIVERS:
        raise usage(f"the driver {name!r} does not work on etcd", f"use one of: {', '.join(DRIVERS)}")
    if name != "manual":
        check_commands_are_ours()
    if name == "command":
        entry = session.settings.node(node)
        for verb in ("stop", "start", *["wipe"] * wipes, *["load", "restore"] * loads):
            if getattr(entry, verb) is None:
                message = f"the driver command needs contexts.{session.settings.context_name}.nodes.{node}.{verb}"
                raise CtlError("config", message, hint=f"for example: {verb} = {_EXAMPLES[verb]!r}; or use --driver manual")
            words_of(getattr(entry, verb), defaultdict(lambda: "x"), f"{verb} of node {node}")
        check_templates(entry, node, wipes=wipes)
        warn_of_templates(session.output, entry, node)


def driver_facts(session: Session, node: int, driver: str, member: Mapping[str, str]) -> Facts:
    """Return what a driver must know of a member before it is stopped: its command line for
    `local`, its pod for `kubeadm`.

    Args:
        member: Its `name`, `client_url` and `peer_url`.

    Raises:
        CtlError: refused, that is not known.
    """
    if driver == "kubeadm":
        pod = static_pod(manifest_of(session), member["name"], member["peer_url"], member["client_url"])
        return {f"process_pod_{node}": pod}
    if driver != "local":
        return {}
    entry = session.settings.node(node)
    start = None if entry.driver == "command" else entry.start  # that one is a command of the other driver
    return {f"process_{node}": process_of(member["name"], member["client_url"], start)}


class Machine(msgspec.Struct, frozen=True, kw_only=True):
    """A member, and how its driver reaches it. `process` is for the driver `local`, `pod` for `kubeadm`."""

    node: int
    driver: str
    name: str
    member_id: str
    client_url: str
    peer_url: str
    process: MemberProcess | None = None
    pod: StaticPod | None = None

    @property
    def is_typed(self) -> bool:
        """Whether a person types the commands that raftctl prints for it."""
        return self.pod is not None and self.pod.data_dir is None

    @property
    def asks(self) -> bool:
        """Whether a person has to act."""
        return self.driver == "manual" or self.is_typed

    @property
    def how_driven(self) -> str:
        """For a plan: who acts on the member, and where."""
        if (known := self.process or self.pod) is not None and known.data_dir is not None:
            return f"in {known.data_dir}"
        return {"command": "by the context's commands", "kubeadm": "by commands that you type"}.get(self.driver, "by hand")

    def listens(self) -> bool:
        """Return whether anything runs at its addresses. Without a quorum, a member may answer no request."""
        return any(accepts_connections(url, CONNECT_S) for url in (self.peer_url, self.client_url))


def machine_of(facts: Facts, node: int, driver: str, member: Mapping[str, str]) -> Machine:
    """Return a member as `EtcdClient.place_of` describes it. `facts` has those of `driver_facts`."""
    known = {name: member[name] for name in ("name", "client_url", "peer_url")}
    known |= {"process": facts.get(f"process_{node}"), "pod": facts.get(f"process_pod_{node}")}  # type: ignore[dict-item]
    return msgspec.convert(known | {"node": node, "driver": driver, "member_id": member["old_id"]}, Machine)


def drivers_work(session: Session, machines: Sequence[Machine], needs: Needs) -> Finding:
    """Return the rule that the drivers can do their work. It runs `check` on each machine that has one."""

    def check(machine: Machine) -> None:
        words = _words(session, machine, "check", {"cluster": session.settings.context_name or "", "initial_cluster": ""})
        output = run_words(words, f"check of node {machine.node}", _CHECK_S, poll, lambda _line: None)
        MachineReport(output, machine.node).check(machine.name, needs, finds_directories=machine.driver == "command")

    rule, wanted = "drivers-work", "each machine is reached, and has the tools and the space"
    lacking = [one for one in machines if one.driver == "command" and session.settings.node(one.node).check is None]
    checked = {one.node: one for one in machines if not one.asks and one not in lacking}
    found = ask_each(lambda node: check(checked[node]), [*checked])
    if errors := [error for error in found.values() if error is not None]:
        hints = dict.fromkeys(error.hint or Advice("mend that machine, or its commands in the context") for error in errors)
        measured = "; ".join(error.message for error in errors)
        return finding(rule, False, measured, wanted, hint=Advice(*hints), overridable=True)
    asked = [one.node for one in machines if one.asks]
    parts = [f"the context has no command `check` for {node_list([one.node for one in lacking])}"] if lacking else []
    parts += [f"a person acts on {node_list(asked)}"] if asked else []
    if parts:
        measured = f"not checked, as {' and '.join(parts)}"
        return Finding(rule=rule, verdict=Verdict.WARN, measured=measured, threshold=wanted, overridable=True)
    return finding(rule, True, f"checked for {node_list([*checked])}", wanted, overridable=True)


def _words(session: Session, machine: Machine, verb: str, values: Mapping[str, str]) -> list[str]:
    """Return the command of a verb. The driver `local` has one only for `check`, `load` and `restore`."""
    argument = "--quiet" if verb == "stop" else values.get(_ARGUMENTS.get(verb, ""), "")
    if machine.pod is not None:
        return machine.pod.words(verb, argument)
    if machine.process is not None:
        return ["sh", str(DATA_SCRIPT), verb, argument or "-", *machine.process.directories]
    known = {"node": machine.node, "name": machine.name, "member_id": machine.member_id, **values}
    return words_of(getattr(session.settings.node(machine.node), verb) or "", known, f"{verb} of node {machine.node}")


class MemberDriver:
    """The driver of one member, for as long as this process works on a run.

    Args:
        limit_s: How long to wait until a stop or a start is observed.
    """

    def __init__(self, run: Run, machine: Machine, limit_s: float, needs: Needs) -> None:
        check_member_driver(run.session, machine.node, machine.driver, wipes=needs.wipes)
        self.machine = machine
        self._run = run
        self._limit_s = limit_s
        self._needs = needs
        self._local = None if machine.process is None else LocalMember(machine.process, machine.client_url)
        self._report: MachineReport | None = None
        """The latest one. None is kept for another process, as the manifest may change meanwhile."""
        self._has_copied = False
        self.has_stopped = False
        """Whether this process has seen the member stopped."""

    def try_typed(self) -> None:
        """Let a person run `check` on a machine that raftctl does not reach, and judge its report.

        Raises:
            CtlError: needs_operator, there is no report in time; refused, as for `MachineReport.check`.
        """
        machine, run = self.machine, self._run
        if machine.pod is None or not machine.is_typed or self._report is not None:
            return
        path = runs_path() / f"{run.run_id}.{machine.node}.check"
        path.unlink(missing_ok=True)
        run.output.say(printable(f"please check node {machine.node} ({machine.name}); this changes nothing"))
        self._has_copied = False
        self._print(f"{machine.pod.over_ssh(machine.pod.words('check'))} > {for_shell(str(path))}")
        again, text = run.poll(self._limit_s), ""
        while "raftctl: manifest=" not in text or not text.endswith("\n"):
            if not again():
                hint = "type the commands above; a resumed run prints them again"
                raise CtlError(AWAITS_OPERATOR, f"node {machine.node} is not checked yet", hint=hint)
            with contextlib.suppress(FileNotFoundError):
                text = path.read_text("utf-8", "replace")
        path.unlink()
        self._take(MachineReport(text, machine.node))

    def _take(self, report: MachineReport) -> None:
        if "drivers-work" not in self._run.overrides:
            report.check(self.machine.name, self._needs, finds_directories=self.machine.driver == "command")
        self._report = report

    def stop(self, request: str) -> None:
        """Return when the member is stopped. One that hangs does not answer either, but accepts connections."""

        def is_stopped() -> bool:
            is_silent = client_of(self._run).is_silent(self.machine.client_url)
            return is_silent and not accepts_connections(self.machine.peer_url, CONNECT_S)

        self.act("stop", request)
        self._until(is_stopped, request, polls=POLLS_UNTIL_DOWN)
        self.has_stopped = True

    def answers(self, member_id: str, *, committed: int = 0) -> bool:
        """Return whether the member answers under this id. Stop it if it answers as another member.

        The first member of a cluster gets the same ids again when it starts empty, so ids are no proof.

        Args:
            committed: An index that the cluster had committed before the member was stopped.

        Raises:
            CtlError: needs_attention, it answered under a wrong id or empty.
        """
        client = client_of(self._run)
        if (status := client.answer_at(self.machine.client_url)) is None:
            return False
        member, cluster = f"{status.header.member:x}", f"{status.header.cluster:x}"
        if client.identity.id not in {"", cluster}:
            self.stop_stranger(f"as a member of the cluster {cluster}, not of {client.identity.id}")
        if member == self.machine.member_id != member_id:
            self.stop_stranger(f"under its old id {member}, not as {member_id}")
        if member == member_id and status.leader == status.header.member and status.committed < committed:
            self.stop_stranger("with an empty store, as a cluster of its own")
        return member == member_id  # behind a balancer, another member may answer

    def stop_stranger(self, how: str) -> NoReturn:
        """Stop a member that must not serve. `how` says how it has answered.

        Raises:
            CtlError: needs_attention, always.
        """
        machine = self.machine
        what = f"node {machine.node} ({machine.name}) answered at {machine.client_url} {how}"
        self._run.record(**{f"stranger_{machine.node}": True})
        try:
            self.stop(f"stop node {machine.node} AT ONCE: it answers {how}")
            result = "it is stopped, and what clients wrote to it is not in the cluster"
        except CtlError as error:
            result = f"it could not be stopped, so STOP IT NOW ({error.message})"
        hint = f"check its data directory and its options --initial-cluster and --initial-cluster-state on {machine.name}"
        raise CtlError("needs_attention", printable(f"{what}; {result}"), hint=hint)

    def start(self, initial_cluster: str, *, committed: int) -> None:
        """Start the member with its data, unless it runs, and wait until it answers; see `answers`."""
        if not self.answers(self.machine.member_id, committed=committed):
            self.act("start", self._to_start, initial_cluster=initial_cluster)
            self._until(lambda: self.answers(self.machine.member_id, committed=committed), self._to_start)

    def restart_as_before(self, initial_cluster: str, *, committed: int) -> None:
        """Undo a stop. The member may still run, and may have no quorum with which to answer.

        Args:
            committed: As for `answers`; 0 if it is not known.
        """
        machine = self.machine
        if machine.process is None or not machine.listens():  # a manifest may be away while its pod still runs
            self.act("start", self._to_start, as_before=True, initial_cluster=initial_cluster)
        if not machine.asks:
            self._until(machine.listens, self._to_start)
        if committed:
            self.answers(machine.member_id, committed=committed)

    @property
    def _to_start(self) -> str:
        return f"start the process of node {self.machine.node} ({self.machine.name}) again, with its data"

    def join(self, new_id: str, initial_cluster: str, *, committed: int) -> None:
        """Start the empty member with the new member list, and wait until it answers; see `answers`."""
        machine, values = self.machine, {"member_id": new_id, "initial_cluster": initial_cluster}
        request = f"start node {machine.node} with an empty directory and: {options_to_join(machine.name, initial_cluster)}"
        if machine.driver == "manual":
            self._run.output.say(printable(f"please {request}"))
        if machine.pod is not None and not machine.is_typed:
            self._do("check", values)
        manifest = self._report.manifest if self._report is not None else None
        if manifest is None:
            self._do("start", values)
            self._until(lambda: self.answers(new_id, committed=committed), request)
            return
        with tempfile.NamedTemporaryFile(dir=runs_path(), prefix=f"{self._run.run_id}.", suffix=".yaml") as file:
            joining = manifest.joining(initial_cluster)
            file.write(b"%s\n%s" % (hashlib.sha256(joining).hexdigest().encode(), joining))
            file.flush()
            self._do("start", values, Path(file.name))
            self._until(lambda: self.answers(new_id, committed=committed), request)

    def act(self, verbs: str, request: str, *, archive: Path | None = None, as_before: bool = False, **values: str) -> None:
        """Do `verbs`, which are separated by spaces, or ask a person to do them.

        Args:
            request: What a person is asked to do.
            archive: The file that `load` reads.
            as_before: Whether a process is started with the command line with which it ran.
            values: Further placeholders of commands.

        Raises:
            CtlError: command_failed; refused, the machine has reported that it cannot do what the run needs.
        """
        if self.machine.asks:
            self._run.output.say(printable(f"please {request}"))
        for verb in verbs.split():
            self._do(verb, values, archive if verb == "load" else None, as_before=as_before)

    def check_runs(self) -> None:
        """Check that a process which this driver has started has not ended.

        Raises:
            CtlError: command_failed, it has.
        """
        if self._local is not None:
            self._local.check_runs()

    def _until(self, seen: Callable[[], bool], request: str, *, polls: int = 1) -> None:
        again, count = self._run.poll(self._limit_s), 0
        while (count := count + 1 if seen() else 0) < polls:
            self.check_runs()
            if not again():
                raise CtlError("not_observed", f"not observed within {human_seconds(self._limit_s)}: {request}")

    def _do(self, verb: str, values: Mapping[str, str], stdin: Path | None = None, *, as_before: bool = False) -> None:
        run, machine = self._run, self.machine
        values = {"cluster": run.facts.get("cluster", ""), "initial_cluster": run.facts.get("initial_cluster", ""), **values}
        if machine.asks:
            self._ask(verb, values.get(_ARGUMENTS.get(verb, ""), ""), stdin)
        elif self._local is None or verb in {"load", "restore"}:
            self._run_verb(verb, values, stdin)
        elif verb == "stop":
            self._local.stop()
        elif verb == "wipe":
            self._show(self._local.wipe())
        else:
            self._show(f"$ {self._local.start(values['initial_cluster'], as_before=as_before)}")

    def _run_verb(self, verb: str, values: Mapping[str, str], stdin: Path | None) -> None:
        run, machine = self._run, self.machine
        entry = run.session.settings.node(machine.node)
        limit_s = parse_duration(entry.time_limit, "time-limit") if entry.time_limit else TIME_LIMIT_S
        limit_s = min(limit_s, self._limit_s or limit_s) if verb == "stop" else limit_s
        words = _words(run.session, machine, verb, values)
        output = run_words(words, f"{verb} of node {machine.node}", limit_s, run.poll, self._show, stdin)
        if verb in {"check", "stop"} and (report := MachineReport(output, machine.node)).manifest is not None:
            self._report = report

    def check_report(self) -> None:
        """Judge what `stop` has reported: a context without `check` shows the manifest only then."""
        if self._report is not None:
            self._take(self._report)

    def _show(self, line: str) -> None:
        if LINE.match(line) is None:
            self._run.output.note(f"      | {line}")

    def _ask(self, verb: str, argument: str, stdin: Path | None) -> None:
        """Print the command of a verb, if raftctl knows one."""
        pod, source = self.machine.pod, "" if stdin is None else f" < {for_shell(str(stdin))}"
        if pod is not None:
            self._has_copied &= verb != "stop"  # what was printed before may not have been typed
            manifest = self._report.manifest if self._report is not None else None
            words = pod.words(
                verb, "--quiet" if verb == "stop" else argument, directories_of(manifest) if manifest else None
            )
            self._print(pod.over_ssh(words) + source)
        elif verb in {"load", "restore"}:
            self._print(f"{shlex.join(['sh', str(DATA_SCRIPT), verb, argument])} DATA-DIR [WAL-DIR]{source}")

    def _print(self, command: str) -> None:
        if self.machine.pod is not None and not self._has_copied:
            self._run.output.say(printable(f"  $ {self.machine.pod.copy_command}"))
            self._has_copied = True
        self._run.output.say(printable(f"  $ {command}"))
