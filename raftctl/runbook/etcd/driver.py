"""Stops, wipes and starts a member of etcd: with commands from the context, as a process of this
machine, or by asking a person.

Every command may be repeated. A start gets the options that the member needs now.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import msgspec

from raftctl.config.durations import parse_duration
from raftctl.errors import CtlError, usage
from raftctl.runbook.drivers.command import TIME_LIMIT_S, check_templates, run_words, warn_of_templates, words_of
from raftctl.runbook.drivers.selection import check_commands_are_ours
from raftctl.runbook.etcd.local_driver import LocalMember, MemberProcess, process_of
from raftctl.runbook.framework import Run
from raftctl.session import Session
from raftctl.text import human_seconds

DRIVERS = ("command", "local", "manual")
_EXAMPLES = {
    "stop": "ssh root@HOST /usr/local/sbin/etcd-member stop",
    "wipe": "ssh root@HOST /usr/local/sbin/etcd-member wipe",
    "start": "ssh root@HOST /usr/local/sbin/etcd-member start {initial_cluster}",
}
"""The scripts in `examples/etcd/` take these words."""
POLLS_UNTIL_DOWN = 3
"""A single reply may get lost."""


def member_driver(session: Session, node: int, asked: str | None, *, wipes: bool) -> str:
    """Return the name of a member's driver: by option, else from the context, else `manual`.

    Args:
        wipes: whether the member is going to lose its data.
    Raises: CtlError: usage, etcd has no such driver; config, commands are missing or wrong.
    """
    name = asked or session.settings.node(node).driver
    name = "manual" if asked is None and name == "http" else name
    check_member_driver(session, node, name, wipes=wipes)
    return name


def check_member_driver(session: Session, node: int, name: str, *, wipes: bool = True) -> None:
    """Raises: CtlError: as `member_driver`."""
    if name not in DRIVERS:
        raise usage(f"the driver {name!r} does not work on etcd", f"use one of: {', '.join(DRIVERS)}")
    if name != "manual":
        check_commands_are_ours()
    if name == "command":
        entry = session.settings.node(node)
        for verb in ("stop", "wipe", "start") if wipes else ("stop", "start"):
            if getattr(entry, verb) is None:
                message = f"the driver command needs contexts.{session.settings.context_name}.nodes.{node}.{verb}"
                raise CtlError("config", message, hint=f"for example: {verb} = {_EXAMPLES[verb]!r}; or use --driver manual")
        check_templates(entry, node, wipes=wipes)
        warn_of_templates(session.output, entry, node)


def driver_facts(session: Session, node: int, driver: str, member: Mapping[str, str]) -> dict[str, MemberProcess]:
    """Return what a driver must know of a member before it is stopped: its command line, for
    `local`.

    Args:
        member: its `name` and `client_url`.
    Raises: CtlError: refused, it is not known.
    """
    if driver != "local":
        return {}
    entry = session.settings.node(node)
    start = None if entry.driver == "command" else entry.start  # that one is a command of the other driver
    return {f"process_{node}": process_of(member["name"], member["client_url"], start)}


class MemberDriver:
    """Args:
    client_url: of the member.
    limit_s: how long to wait until a stop or a start is observed.
    wipes: as for `member_driver`.
    as_before: start it with the command line with which it ran.
    """

    def __init__(
        self,
        run: Run,
        node: int,
        name: str,
        client_url: str,
        limit_s: float,
        *,
        wipes: bool = True,
        as_before: bool = False,
    ) -> None:
        check_member_driver(run.session, node, name, wipes=wipes)
        process = run.fact(f"process_{node}", MemberProcess)
        if as_before and process is not None and process.before is not None:
            process = msgspec.structs.replace(process, words=process.before)
        self._local = LocalMember(process, client_url) if name == "local" and process is not None else None
        self._run = run
        self._node = node
        self._asks = name == "manual"
        self._limit_s = limit_s

    def act(
        self, verb: str, values: Mapping[str, str], request: str, seen: Callable[[], bool] | None = None, *, polls: int = 1
    ) -> None:
        """Do `verb`, and wait until `seen` is true `polls` times in a row.

        Args:
            request: what a person is asked to do.
        Raises: CtlError: command_failed, not_observed.
        """
        run, entry = self._run, self._run.session.settings.node(self._node)
        if self._asks:
            run.output.say(f"please {request}")
        elif self._local is not None:
            self._act_here(self._local, verb, values["initial_cluster"])
        else:
            where = f"{verb} of node {self._node}"
            words = words_of(getattr(entry, verb) or "", {"node": self._node, **values}, where)
            limit_s = parse_duration(entry.time_limit, "time-limit") if entry.time_limit else TIME_LIMIT_S
            run_words(words, where, limit_s, run.poll, lambda line: run.output.note(f"      | {line}"))
        again, count = run.poll(self._limit_s), 0
        while seen is not None:
            count = count + 1 if seen() else 0
            if count >= polls:
                return
            if self._local is not None:
                self._local.check_runs()
            if not again():
                raise CtlError("not_observed", f"not observed within {human_seconds(self._limit_s)}: {request}")

    def _act_here(self, member: LocalMember, verb: str, initial_cluster: str) -> None:
        match verb:
            case "stop":
                member.stop()
            case "wipe":
                self._run.output.note(f"      | {member.wipe()}")
            case _:
                self._run.output.note(f"      | $ {member.start(initial_cluster)}")
