"""The six triggers. Each is a command of its own, and also under `raftctl trigger`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Annotated

import typer

from raftctl.actions import triggers
from raftctl.actions.perform import by_default, perform
from raftctl.actions.settling import settled_plan
from raftctl.advice import Command, N, see
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.commands.options import AllOption, NodeOption, ToOption, node_option, parse_number
from raftctl.config.durations import parse_duration
from raftctl.errors import CtlError, usage
from raftctl.session import Session


def elect(
    session: Session,
    node: Annotated[
        int | None, node_option("The voter to elect. If there is no leader, the default is the voter with the longest log.")
    ] = None,
    pre_vote: Annotated[
        bool,
        typer.Option(
            "--pre-vote/--no-pre-vote",
            help="Campaign only if the node can win. --no-pre-vote deposes a working leader.",
        ),
    ] = True,
    force: Annotated[bool, typer.Option("--force", help="The same as --no-pre-vote.")] = False,
) -> None:
    """Make a node start an election."""
    pre_vote = pre_vote and not force
    observed = session.observe(full_timeout_for=[node] if node else ())
    chosen = node or by_default(session, observed, _leader_or_best(observed))
    if observed.leads(chosen):
        other = next(iter(observed.up_without(chosen)), N)
        why = f"node {chosen} is already the leader, so no election is started; to elect another voter"
        session.output.warn(why, Command("elect", node=other, force=True))
    perform(session, [triggers.elect(session, observed, chosen, pre_vote=pre_vote)])


def heartbeat(session: Session) -> None:
    """Make the leader send a heartbeat to every member."""
    perform(session, [triggers.heartbeat(session, session.observe_with_leader())])


def snapshot(session: Session, node: NodeOption = None, everywhere: AllOption = False) -> None:
    """Take a snapshot of everything applied so far."""
    observed = _observe_chosen(session, node, everywhere=everywhere)
    chosen = _chosen(session, observed, node, everywhere=everywhere)
    perform(
        session,
        [triggers.snapshot(session, observed, one) for one in chosen],
        triggers.left_out(observed, Command("snapshot")) if everywhere else (),
    )


def _upto(text: str) -> int:
    return triggers.UPTO_SNAPSHOT if text == "snapshot" else parse_number(text, least=1, most=None)


def purge_log(
    session: Session,
    upto: Annotated[
        int,
        typer.Option(
            "--upto",
            parser=_upto,
            metavar="INDEX|snapshot",
            help="Index of the last entry to delete, or the word snapshot for all entries that the snapshot covers.",
        ),
    ],
    node: NodeOption = None,
    everywhere: AllOption = False,
    strict: Annotated[bool, typer.Option("--strict", help="Fail instead of deleting fewer entries.")] = False,
    snapshots: Annotated[
        bool, typer.Option("--snapshot", help="Take a snapshot first if the last one does not cover --upto.")
    ] = False,
) -> None:
    """Delete log entries that a snapshot covers."""
    observed = _observe_chosen(session, node, everywhere=everywhere)
    chosen = _chosen(session, observed, node, everywhere=everywhere)
    later = Command("purge-log", upto=upto or "snapshot", strict=strict, snapshot=snapshots, yes=True)
    perform(
        session,
        [
            triggers.purge_log(session, observed, one, upto, strict=strict, everywhere=everywhere, snapshots=snapshots)
            for one in chosen
        ],
        triggers.left_out(observed, later) if everywhere else (),
    )


def transfer_leader(session: Session, to: ToOption = None) -> None:
    """Transfer leadership to another voter."""
    observe = partial(session.observe_with_leader, full_timeout_for=() if to is None else [to])
    perform(session, [settled_plan(session, observe, lambda observed: triggers.transfer_leader(session, observed, to))])


def allow_next_revert(
    session: Session,
    to: Annotated[int, node_option("Id of the node that lost data.", "--to")],
    allow: Annotated[bool, typer.Option("--allow/--no-allow", help="Grant or revoke the permission.")] = True,
    ttl: Annotated[
        str, typer.Option("--ttl", metavar="TIME", help="How long the permission lasts; 0: until it is used.")
    ] = "10m",
) -> None:
    """Let a node that lost data rejoin, once.

    Normally, use rejoin-node, which does this for you. Stop the node first. The permission ends when it
    is used, when the node acknowledges a new entry, after --ttl, or when the leader changes.
    """
    action = triggers.allow_next_revert(
        session, session.observe_with_leader(), to, allow=allow, ttl_s=parse_duration(ttl, "--ttl", may_be_zero=True)
    )
    perform(session, [action])


def _observe_chosen(session: Session, node: int | None, *, everywhere: bool) -> Observation:
    """Poll with a full timeout for the chosen nodes."""
    if everywhere:
        return session.observe(full_timeout_for=ALL_NODES)
    return session.observe_with_leader() if node is None else session.observe(full_timeout_for=[node])


def _chosen(session: Session, observed: Observation, node: int | None, *, everywhere: bool) -> Sequence[int]:
    """Return the chosen nodes that can be asked.

    Raises:
        CtlError: Both `--node` and `--all` were given, there is no leader to use as the default, or no engine
            runs.
    """
    if everywhere and node is not None:
        raise usage("--node and --all are mutually exclusive")
    if everywhere:
        running = [status.node_id for status in observed.statuses if not status.stopped]
        if not running:
            raise CtlError("raft_stopped", "the engine is stopped on every node that answers", hint=see("status"))
        return running
    return [node or by_default(session, observed, _leader(observed))]


def _leader(observed: Observation) -> int:
    if observed.leader is None:
        raise CtlError(
            "no_leader",
            "this command acts on the leader by default, but there is no leader",
            hint="choose a node with --node N",
        )
    return observed.leader.node_id


def _leader_or_best(observed: Observation) -> int:
    """Return the leader. Without a leader, return the voter with the longest log, which is the likeliest to win."""
    if observed.leader is not None:
        return observed.leader.node_id
    voters = [status for status in observed.statuses if status.node_id in observed.membership.voters and not status.stopped]
    if not voters:
        return _leader(observed)
    return max(voters, key=lambda one: (one.last_log.term, one.last_log.index) if one.last_log else (0, 0)).node_id
