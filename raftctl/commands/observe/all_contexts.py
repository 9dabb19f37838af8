"""`--all-contexts`: every cluster of the configuration file in one line, worst first.

All clusters are polled at the same time, so an unreachable cluster does not delay the others. Each cluster is
polled with the credentials of its own context.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

import msgspec

from raftctl.advice import NAME, URL, Advice, Command
from raftctl.checks.health import EXIT_OF, Condition, Health
from raftctl.cluster.observation import Observation
from raftctl.config.environment import SECRETS, variable
from raftctl.config.file import ConfigFile, read_config
from raftctl.config.paths import config_path
from raftctl.errors import CtlError, usage
from raftctl.output.tables import Cell, Column, Table
from raftctl.session import Session
from raftctl.text import counted
from raftctl.views.cluster import condition_tone

AT_ONCE_MAX: Final = 128
_WORST_FIRST: Final = [*reversed(Condition)]


class Overview(msgspec.Struct, frozen=True, kw_only=True):
    """The condition of one cluster. `problems` has the checks that fail, or the findings of `doctor`."""

    context: str
    condition: Condition
    cluster: str | None = None
    leader: int | None = None
    voters: int = 0
    reachable: int = 0
    failure_tolerance: int = 0
    problems: tuple[str, ...] = ()


Judge = Callable[[Session], tuple["Observation", Health]]


def show_all(session: Session, judge: Judge, timeout: str = "2s") -> None:
    """Show the condition of every context's cluster. The worst condition decides the exit code.

    Args:
        judge: Observes a cluster, and returns what is wrong.
        timeout: The limit for each cluster, unless `--timeout` was given.
    """
    config = _checked_config(session)
    names = sorted(config.contexts)
    with ThreadPoolExecutor(max_workers=max(1, min(AT_ONCE_MAX, len(names)))) as threads:
        overviews = list(threads.map(lambda name: _overview(session, config, name, judge, timeout), names))
    overviews.sort(key=lambda one: (_WORST_FIRST.index(one.condition), one.context))
    items = [msgspec.to_builtins(one) for one in overviews]
    with_problems = sum(one.condition is not Condition.OK for one in overviews)
    summary = f"{with_problems} with problems" if with_problems else "all ok"
    text = f"{counted(len(overviews), 'cluster')}: {summary}."
    session.output.show("clusters", {"clusters": items}, [text, "", _table(overviews)], items=items, names=names)
    session.exit_code = EXIT_OF[overviews[0].condition]


def _checked_config(session: Session) -> ConfigFile:
    """Check that the options suit all contexts, and return the configuration.

    Raises:
        CtlError: The configuration has no context, or a credential would be sent to every cluster.
    """
    _refuse_options_of_one_cluster(session)
    _refuse_shared_secrets(session)
    if variable("CERT") is not None or session.flags.cert is not None:
        session.output.warn("the client certificate of --cert or RAFTCTL_CERT replaces the certificate of every context")
    config = read_config()
    if not config.contexts:
        add = Advice("to add one", Command("context add", NAME, endpoint=URL))
        raise CtlError("config", f"{config_path()} has no context", hint=add)
    return config


def _refuse_options_of_one_cluster(session: Session) -> None:
    for name in ("context", "endpoint", "token_file", "password_file"):
        if getattr(session.flags, name):
            option = "--" + name.replace("_", "-")
            hint = "each context uses its own endpoints and credentials"
            raise usage(f"--all-contexts cannot be combined with {option}", hint)


def _refuse_shared_secrets(session: Session) -> None:
    """Refuse a secret that is given outside the contexts, because every cluster would receive it."""
    user = session.flags.user or variable("USER") or ""
    if ":" in user:  # USER:PASSWORD
        message = "--all-contexts would send the password in --user or RAFTCTL_USER to every cluster"
        raise usage(message, "give each context its user and its password-file")
    for secret in SECRETS:
        for name in (secret, f"{secret}_FILE"):
            if variable(name) is not None:
                hint = f"unset the variable, and give each context its {secret.lower()}-file"
                raise usage(f"--all-contexts would send the secret of RAFTCTL_{name} to every cluster", hint)


def _overview(session: Session, config: ConfigFile, name: str, judge: Judge, timeout: str) -> Overview:
    flags = session.flags
    context_session = Session(flags.but(context=name, quiet=True, timeout=flags.timeout or timeout), config)
    context_session.timeout_meaning = session.timeout_meaning
    context_session.warns_of_credentials = False
    context_session.shows_old_nodes = session.shows_old_nodes
    try:
        observed, health = judge(context_session)
    except CtlError as error:
        return Overview(context=name, condition=Condition.UNREACHABLE, problems=(error.message,))
    finally:
        context_session.close()
    return Overview(
        context=name,
        condition=health.condition,
        cluster=observed.cluster or None,
        leader=observed.leader_id,
        voters=observed.quorum.voters,
        reachable=observed.quorum.reachable,
        failure_tolerance=observed.quorum.tolerance,
        problems=tuple(f"{check.name}: {check.measured}" for check in health.checks if check.condition is not Condition.OK),
    )


def _table(overviews: list[Overview]) -> Table:
    """Return the table. On a narrow terminal, the problems move below it, and the highest `spare` is left out first."""
    columns = [
        Column("CONTEXT"),
        Column("CLUSTER", spare=2),
        Column("CONDITION"),
        Column("LEADER", right=True, spare=1),
        Column("UP", right=True),
        Column("TOLERATES", right=True, spare=0),
        Column("PROBLEM", below=True),
    ]
    return Table(columns, [_row(one) for one in overviews])


def _row(one: Overview) -> list[Cell | str]:
    problem = one.problems[0] if one.problems else ""
    if len(one.problems) > 1:
        problem += f" (and {len(one.problems) - 1} more)"
    return [
        one.context,
        one.cluster or "-",
        Cell(one.condition.value, condition_tone(one.condition)),
        "-" if one.leader is None else str(one.leader),
        f"{one.reachable}/{one.voters}" if one.voters else "-",
        "-" if one.leader is None else str(one.failure_tolerance),
        problem,
    ]
