"""Stops, wipes, loads and starts a member of etcd: with commands from the context, as a process or
static pod of this machine, or by asking a person.

Every command may be repeated. A start gets the options that the member needs now.
"""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import cast

import msgspec

from raftctl.client.etcd.etcd_client import EtcdClient
from raftctl.client.listening import accepts_connections
from raftctl.config.durations import parse_duration
from raftctl.errors import CtlError, usage
from raftctl.runbook.drivers.command import TIME_LIMIT_S, check_templates, run_words, warn_of_templates, words_of
from raftctl.runbook.drivers.selection import check_commands_are_ours
from raftctl.runbook.etcd.local_driver import LocalMember, MemberProcess, process_of
from raftctl.runbook.etcd.static_pod import DATA_SCRIPT, StaticPod, manifest_of, static_pod
from raftctl.runbook.framework import Facts, Run
from raftctl.session import Session
from raftctl.text import for_shell, human_seconds, printable

DRIVERS = ("command", "kubeadm", "local", "manual")
_EXAMPLES = {
    "stop": "ssh root@HOST /usr/local/sbin/etcd-member stop",
    "wipe": "ssh root@HOST /usr/local/sbin/etcd-member wipe",
    "start": "ssh root@HOST /usr/local/sbin/etcd-member start {initial_cluster}",
    "load": "ssh root@HOST /usr/local/sbin/etcd-member load {retired}",
    "restore": "ssh root@HOST /usr/local/sbin/etcd-member restore {retired}",
}
"""The scripts in `examples/etcd/` take these words."""
_ARGUMENTS = {"start": "initial_cluster", "load": "retired", "restore": "retired"}
POLLS_UNTIL_DOWN = 3
"""A single reply may get lost."""
CONNECT_S = 2.0


def client_of(run: Run) -> EtcdClient:
    return cast("EtcdClient", run.client)


def member_driver(session: Session, node: int, asked: str | None, *, wipes: bool, loads: bool = False) -> str:
    """Return the name of a member's driver: by option, else from the context, else `manual`, or
    `kubeadm` if the context has a manifest.

    Args:
        wipes: whether the member is going to lose its data.
        loads: whether it is going to get that of a snapshot.
    Raises: CtlError: usage, etcd has no such driver; config, commands are missing or wrong.
    """
    name = asked or session.settings.node(node).driver
    if asked is None and name == "http":
        name = "kubeadm" if session.settings.context and session.settings.context.manifest else "manual"
    check_member_driver(session, node, name, wipes=wipes, loads=loads)
    return name


def check_member_driver(session: Session, node: int, name: str, *, wipes: bool = True, loads: bool = False) -> None:
    """Raises: CtlError: as `member_driver`."""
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
        member: its `name`, `client_url` and `peer_url`.
    Raises: CtlError: refused, it is not known.
    """
    if driver == "kubeadm":
        return {f"process_pod_{node}": static_pod(manifest_of(session), member["name"], member["peer_url"])}
    if driver != "local":
        return {}
    entry = session.settings.node(node)
    start = None if entry.driver == "command" else entry.start  # that one is a command of the other driver
    return {f"process_{node}": process_of(member["name"], member["client_url"], start)}


def how_driven(facts: Facts, node: int, driver: str) -> str:
    """Return for a plan who acts on a member, and where. `facts`: with those of `driver_facts`."""
    known = facts.get(f"process_{node}") or facts.get(f"process_pod_{node}")
    if known is not None and known.data_dir is not None:
        return f"in {known.data_dir}"
    return {"command": "by the context's commands", "kubeadm": "by commands that you type"}.get(driver, "by hand")


class MemberDriver:
    """The driver of one member. `asks`: whether a person has to act.

    Args:
        member: as `EtcdClient.place_of` returns it, with `new_id` once it has one.
        limit_s: how long to wait until a stop or a start is observed.
        wipes: as for `member_driver`.
        as_before: start it with the command line with which it ran.
    """

    def __init__(
        self,
        run: Run,
        node: int,
        name: str,
        member: Mapping[str, str],
        limit_s: float,
        *,
        wipes: bool = True,
        as_before: bool = False,
    ) -> None:
        check_member_driver(run.session, node, name, wipes=wipes)
        process = run.fact(f"process_{node}", MemberProcess)
        if as_before and process is not None and process.before is not None:
            process = msgspec.structs.replace(process, words=process.before)
        self._local = LocalMember(process, member["client_url"]) if name == "local" and process is not None else None
        self._pod = run.fact(f"process_pod_{node}", StaticPod)
        self._run = run
        self._node = node
        self._limit_s = limit_s
        self._member = member
        self._id = member.get("new_id", member["old_id"])
        self.asks = name == "manual" or (self._pod is not None and self._pod.data_dir is None)

    def stop(self, request: str) -> None:
        """Return when it is stopped. One that hangs does not answer either, but accepts connections."""

        def is_stopped() -> bool:
            is_silent = client_of(self._run).is_silent(self._member["client_url"])
            return is_silent and not accepts_connections(self._member["peer_url"], CONNECT_S)

        self.act("stop", request, is_stopped, polls=POLLS_UNTIL_DOWN)

    def answers(self) -> bool:
        """Whether the member answers under its id."""
        return client_of(self._run).answers_as(self._member["client_url"], int(self._id, 16))

    def act(self, verbs: str, request: str, seen: Callable[[], bool] | None = None, *, polls: int = 1, **more: str) -> None:
        """Do `verbs`, separated by spaces, and wait until `seen` is true `polls` times in a row.

        Args:
            request: what a person is asked to do.
            more: further placeholders of commands; for `load` also `archive`, the file that it reads.
        Raises: CtlError: command_failed, not_observed.
        """
        values = {name: self._run.facts.get(name, "") for name in ("cluster", "initial_cluster")}
        values |= {"name": self._member["name"], "member_id": self._id, **more}
        if self.asks:
            self._run.output.say(printable(f"please {request}"))
        for verb in verbs.split():
            self._do(verb, values)
        again, count = self._run.poll(self._limit_s), 0
        while seen is not None:
            count = count + 1 if seen() else 0
            if count >= polls:
                return
            self.check_runs()
            if not again():
                raise CtlError("not_observed", f"not observed within {human_seconds(self._limit_s)}: {request}")

    def check_runs(self) -> None:
        """Raises: CtlError: command_failed, a process that this driver has started has ended."""
        if self._local is not None:
            self._local.check_runs()

    def _do(self, verb: str, values: Mapping[str, str]) -> None:
        run, local, where = self._run, self._local, f"{verb} of node {self._node}"
        entry = run.session.settings.node(self._node)
        argument = values[_ARGUMENTS[verb]] if verb in _ARGUMENTS else ""
        archive = Path(values["archive"]) if verb == "load" else None
        exchange = ["sh", str(DATA_SCRIPT), verb, argument] if verb in {"load", "restore"} else None
        if self.asks:
            own = (
                [f"{shlex.join(exchange)} DATA-DIR" + (f" < {for_shell(str(archive))}" if archive else "")]
                if exchange
                else []
            )
            for command in self._pod.commands(verb, argument, archive) if self._pod else own:
                run.output.say(printable(f"  $ {command}"))
            return
        if self._pod is not None:
            words = self._pod.words(verb, argument)
        elif local is None:
            words = words_of(getattr(entry, verb) or "", {"node": self._node, **values}, where)
        elif exchange is not None:
            words = [*exchange, *local.directories]
        else:
            self._act_here(local, verb, argument)
            return
        limit_s = parse_duration(entry.time_limit, "time-limit") if entry.time_limit else TIME_LIMIT_S
        run_words(words, where, limit_s, run.poll, lambda line: run.output.note(f"      | {line}"), archive)

    def _act_here(self, member: LocalMember, verb: str, initial_cluster: str) -> None:
        match verb:
            case "stop":
                member.stop()
            case "wipe":
                self._run.output.note(f"      | {member.wipe()}")
            case _:
                self._run.output.note(f"      | $ {member.start(initial_cluster)}")
