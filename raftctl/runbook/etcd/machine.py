"""A member of etcd as its driver sees it: where the member runs, the command of each verb, and whether the commands work.

A *verb* is one thing that a driver does to a member: `check`, `stop`, `wipe`, `load`, `restore`, `delete` or `start`.
The drivers are:

- `ssh`: raftctl runs its shipped scripts on the member's machine.
- `command`: raftctl runs the commands that the context names.
- `local`: The member is a process of this machine, which raftctl stops and starts.
- `kubeadm`: The member is a static pod. On this machine, raftctl runs `kubeadm.sh`. For another machine, it prints
  the commands, and a person types them.
- `manual`: raftctl asks a person to act.

`wipe` and `load` rename the member's old data, and `restore` puts it back. A *placeholder* is a value that
the run supplies to a command. For example, `retired` is the name under which the old data is kept.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Container, Mapping, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from raftctl.checks.findings import Finding, enforce, finding, warning
from raftctl.client.etcd.messages import Location
from raftctl.client.listening import accepts_connections
from raftctl.client.parallel import ask_each
from raftctl.deadline import poll
from raftctl.errors import CtlError, or_error
from raftctl.runbook.builtin.rolling_restart import RestartState
from raftctl.runbook.drivers.command import run_users_command, run_words, verb_words
from raftctl.runbook.drivers.interface import Poll
from raftctl.runbook.drivers.remote import run_on
from raftctl.runbook.etcd.local_driver import MemberProcess, process_of
from raftctl.runbook.etcd.machine_report import MachineReport, Needs
from raftctl.runbook.etcd.script_files import run_answering
from raftctl.runbook.etcd.static_pod import DATA_SCRIPT, StaticPod, manifest_of, manifest_variables, static_pod
from raftctl.runbook.framework import Run
from raftctl.runbook.state import State
from raftctl.session import Session
from raftctl.text import node_list, printable

CONNECT_S: Final = 2.0
DRIVERS_WORK: Final = "drivers-work"
_CHECK_S: Final = 20.0
_COMMENT: Final = re.compile(r"^ *#.*\n", re.MULTILINE)
"""Matches a line of a script that has only a comment."""
_ARGUMENTS: Final = {
    "start": "initial_cluster",
    "wipe": "retired",
    "load": "retired",
    "restore": "retired",
    "delete": "retired",
}
"""For each verb that takes an argument, the placeholder whose value it takes."""


class EtcdState(State, kw_only=True):
    """What a run must remember for the drivers of its members.

    Attributes:
        initial_cluster: The members, as the value of --initial-cluster.
        committed: An index that the cluster had committed before the run; 0 if none is known.
        processes: The command line of each member of the driver `local`.
        pods: The pod of each member of the driver `kubeadm`.
        strangers: The members that were stopped because they answered with the wrong identity.
    """

    initial_cluster: str = ""
    committed: int = 0
    # A journal appends the node's number to each `name`, as in `process_2` (`runbook/state.py`).
    processes: dict[int, MemberProcess] = msgspec.field(default={}, name="process_")
    pods: dict[int, StaticPod] = msgspec.field(default={}, name="process_pod_")
    strangers: dict[int, bool] = msgspec.field(default={}, name="stranger_")


class EtcdRestartState(RestartState, kw_only=True):
    """What a restart of etcd remembers, including the fields of `EtcdState`.

    Attributes:
        stopping: The members whose stop has begun.
        stopped: The members whose stop was observed.
    """

    members: dict[int, Location] = msgspec.field(default={})
    stopping: dict[int, bool] = msgspec.field(default={}, name="stopping_")
    stopped: dict[int, bool] = msgspec.field(default={}, name="stopped_")
    # The fields of `EtcdState` are repeated, because a Struct cannot inherit fields from two classes.
    initial_cluster: str = ""
    committed: int = 0
    processes: dict[int, MemberProcess] = msgspec.field(default={}, name="process_")
    pods: dict[int, StaticPod] = msgspec.field(default={}, name="process_pod_")
    strangers: dict[int, bool] = msgspec.field(default={}, name="stranger_")


DrivenState = EtcdState | EtcdRestartState
"""The state of any run that uses the drivers."""


class Machine(msgspec.Struct, frozen=True):
    """A member, and how its driver reaches it. `process` is for the driver `local`, `pod` for `kubeadm`."""

    node: int
    driver: str
    location: Location
    process: MemberProcess | None
    pod: StaticPod | None

    @classmethod
    def of(cls, state: DrivenState, node: int, driver: str, location: Location) -> Machine:
        """Return a member that `locate` has recorded."""
        return cls(node, driver, location, state.processes.get(node), state.pods.get(node))

    def __str__(self) -> str:
        return f"node {self.node} ({self.location.name})"

    @property
    def has_typed_commands(self) -> bool:
        """Whether a person types the commands that raftctl prints, because the member is a pod on another machine.

        A `StaticPod` has a `data_dir` only if it is on this machine.
        """
        return self.pod is not None and self.pod.data_dir is None

    @property
    def needs_person(self) -> bool:
        """Whether raftctl asks a person to act, either in words (the driver `manual`) or with printed commands."""
        return self.driver == "manual" or self.has_typed_commands

    @property
    def how_driven(self) -> str:
        """A phrase for the plan that says who acts on the member, and where."""
        process_or_pod = self.process or self.pod
        if process_or_pod is not None and process_or_pod.data_dir is not None:
            return f"in {process_or_pod.data_dir}"
        match self.driver:
            case "command":
                return "with the commands of the context"
            case "kubeadm":  # a pod without a `data_dir` is on another machine
                return "with commands that you run"
            case "ssh":
                return "over ssh"
            case _:
                return "by hand"

    @property
    def host(self) -> str:
        return urlsplit(self.location.peer_url).hostname or ""

    def listens(self) -> bool:
        """Return whether anything listens at the member's addresses. Without a quorum, a running member may
        answer no request.
        """
        return any(accepts_connections(url, CONNECT_S) for url in (self.location.peer_url, self.location.client_url))

    def words(self, session: Session, verb: str, values: Mapping[str, str]) -> list[str]:
        """Return the command of a verb. The drivers `local` and `manual` have commands only for `check`,
        `load`, `restore` and `delete`.

        Args:
            values: The placeholders that the run knows. They include `member_id` only for a member that joins
                under a new id, and therefore has no data yet.
        """
        argument = _argument_of(verb, values)
        if self.pod is not None:
            return self._words_for_pod(self.pod, verb, argument)
        if self.driver == "ssh":
            return self._words_for_ssh(session, verb, argument, has_data="member_id" not in values)
        if self.driver == "command":
            return self._words_from_context(session, verb, values)
        return self._words_for_data_script(verb, argument)

    def _words_for_data_script(self, verb: str, argument: str) -> list[str]:
        """Return the call of `etcd-data.sh` for the drivers `local` and `manual`.

        With `manual`, the directory is unknown, so a person fills in `DATA-DIR`. The script takes `-` for no argument.
        """
        directories = self.process.directories if self.process else ["DATA-DIR"]
        return ["sh", str(DATA_SCRIPT), verb, argument or "-", *directories]

    def _words_from_context(self, session: Session, verb: str, values: Mapping[str, str]) -> list[str]:
        defaults = {"node": self.node, "host": self.host, "name": self.location.name, "member_id": self.location.old_id}
        placeholders = {**defaults, **values}
        return verb_words(session.settings.node(self.node), self.node, verb, placeholders)

    def _words_for_pod(self, pod: StaticPod, verb: str, argument: str) -> list[str]:
        if verb == "stop":
            argument = "--quiet"
        return pod.words(verb, argument, self._member_variables() if self.has_typed_commands else ())

    def _words_for_ssh(self, session: Session, verb: str, argument: str, *, has_data: bool) -> list[str]:
        """Return a command that needs no installed scripts: `ssh.sh` gets the other scripts as arguments.

        The command is `env VARIABLE=VALUE… sh -c TEXT-OF-SSH.SH sh NAME TEXT NAME TEXT… -- VERB ARGUMENT`.
        """
        scripts = {path.name: _COMMENT.sub("", path.read_text("utf-8")) for path in DATA_SCRIPT.parent.glob("*.sh")}
        main_script = scripts.pop("ssh.sh")
        names_and_texts = itertools.chain.from_iterable(scripts.items())
        variables = self._member_variables()
        if has_data:
            variables.append("RAFTCTL_HAS_DATA=yes")
        variables += manifest_variables(manifest_of(session))
        return ["env", *variables, "sh", "-c", main_script, "sh", *names_and_texts, "--", verb, argument]

    def _member_variables(self) -> list[str]:
        """Return the environment variables that name the member to a script on a remote machine."""
        return [f"RAFTCTL_MEMBER_NAME={self.location.name}", f"RAFTCTL_MEMBER_URL={self.location.peer_url}"]

    def run(
        self,
        session: Session,
        words: list[str],
        verb: str,
        limit_s: float,
        poll: Poll,
        show: Callable[[str], None],
        stdin: Path | None = None,
    ) -> str:
        """Run the `words` of a verb, and return their output. The errors are those of `run_words` and `run_on`."""
        what = f"{verb} of node {self.node}"

        def run_with(source: Path | None) -> str:
            if self.driver == "command":
                return run_users_command(session, words, what, limit_s, poll, show, source)
            if self.driver != "ssh":
                return run_words(words, what, limit_s, poll, show, source)
            output = run_on(self.host, words, what, stdin=source or b"", limit_s=limit_s, poll=poll).stdout
            for line in output.splitlines():
                show(printable(line))
            return output

        if self.driver == "ssh":
            show(printable(f"{self.host}# {verb} {self.location.name}"))
        return run_answering(run_with, stdin, f"node {self.node}")

    def changed_files(self, report: MachineReport | CtlError | None) -> list[str]:
        """Return the files that a rebuild edits on the machine, as far as its driver tells."""
        if self.pod is not None:
            return [self.pod.manifest]
        return report.changed_files if isinstance(report, MachineReport) else []

    def judge(self, report: MachineReport, needs: Needs) -> None:
        """Check a report of this machine; see `MachineReport.check`."""
        report.check(self.location.name, needs, peer_url=self.location.peer_url)


def _argument_of(verb: str, values: Mapping[str, str]) -> str:
    """Return the argument that follows a verb, or "" if the verb takes none or its value is not known."""
    placeholder = _ARGUMENTS.get(verb)
    if placeholder is None:
        return ""
    return values.get(placeholder, "")


def locate(
    session: Session, state: DrivenState, node: int, driver: str, location: Location, *, wipes: bool = False
) -> Machine:
    """Record what a driver must know about a member before the member is stopped, and return the member.

    Raises:
        CtlError: `refused` if the member's command line or directories are not known.
    """
    if driver == "kubeadm":
        state.pods[node] = static_pod(manifest_of(session), location.name, location.peer_url, location.client_url)
    elif driver == "local":
        entry = session.settings.node(node)
        # With the driver `command`, `start` is not etcd's own command line.
        start = None if entry.driver == "command" else entry.start
        state.processes[node] = process_of(location.name, location.client_url, start, wipes=wipes)
    return Machine.of(state, node, driver, location)


def check_machines(session: Session, machines: Sequence[Machine]) -> dict[int, MachineReport | CtlError]:
    """Run the command `check` on each machine that has this command, and return its report or its failure.

    The `check` of each shipped script requires the following:

    - all scripts: The machine has this member.
    - all scripts, for a rebuild or a restore: The directories are known and can be changed, and a `--wal-dir` is not a
      mount point. The data disk has room for the database and 128 MB of log. A restore also needs `etcd-data.sh` and `tar`.
    - `kubeadm.sh`: No other file among the manifests defines the member, and the manifest has no
      `--force-new-cluster`. The data is on a hostPath, because a stop deletes the pod. For a rebuild, the manifest is
      this member's, and `--initial-cluster` can be set in it.
    - `systemd.sh`: The unit exists, and starts the member with its data. For a rebuild or a restore, the user of the
      unit can write to the directories. For a rebuild, `initial-cluster` and its state can be set where they are written.
    - `docker.sh`: The daemon answers, and the container outlasts a stop or can be made again. For a rebuild or a
      restore, `OPTIONS_FILE` is complete.
    """

    def check(machine: Machine) -> MachineReport:
        words = machine.words(session, "check", {"cluster": session.settings.context_name or "", "initial_cluster": ""})
        return MachineReport(machine.run(session, words, "check", _CHECK_S, poll, lambda _line: None), machine.node)

    def has_check(machine: Machine) -> bool:
        if machine.needs_person:
            return False
        if machine.driver == "command":
            return session.settings.node(machine.node).check is not None
        return True

    checkable = {one.node: one for one in machines if has_check(one)}
    return ask_each(lambda node: check(checkable[node]), [*checkable])


def drivers_work(
    machines: Sequence[Machine], reports: Mapping[int, MachineReport | CtlError], needs: Needs
) -> list[Finding]:
    """Return the rule that the drivers can do their work: one finding for each machine that fails, or else one for all.

    Args:
        reports: The result of `check_machines`.
    """
    wanted = "a working driver"
    failures = []
    for machine in machines:
        error = _failure_of(machine, reports.get(machine.node), needs)
        if error is not None:
            hint = error.hint or needs.if_unreachable
            failures.append(finding(DRIVERS_WORK, False, error.message, wanted, hint=hint, overridable=True))
    if failures:
        return failures
    if reasons := _why_unchecked(machines, reports):
        return [warning(DRIVERS_WORK, f"not checked, because {' and '.join(reasons)}", wanted, overridable=True)]
    return [finding(DRIVERS_WORK, True, f"checked for {node_list([*reports])}", wanted, overridable=True)]


def _failure_of(machine: Machine, report: MachineReport | CtlError | None, needs: Needs) -> CtlError | None:
    """Return the error of a machine's `check`, or of judging its report. A machine that was not checked has none."""
    if isinstance(report, MachineReport):
        return or_error(machine.judge, report, needs)
    return report


def _why_unchecked(machines: Sequence[Machine], checked: Container[int]) -> list[str]:
    """Return a phrase for each reason why the `check` of some machines was not run."""
    by_hand = [one.node for one in machines if one.needs_person]
    without_command = [one.node for one in machines if not one.needs_person and one.node not in checked]
    reasons = []
    if without_command:
        reasons.append(f"{node_list(without_command, 'has', 'have')} no `check` command in the context")
    if by_hand:
        reasons.append(f"you operate {node_list(by_hand)} by hand, without --driver ssh")
    return reasons


def try_drivers(run: Run, machines: Sequence[Machine], needs: Needs) -> None:
    """Check `drivers_work` again, as any time may have passed since the plan.

    Raises:
        CtlError: `refused` if a driver cannot do its work.
    """
    if DRIVERS_WORK not in run.overrides:
        enforce(drivers_work(machines, check_machines(run.session, machines), needs), "stop the member")
