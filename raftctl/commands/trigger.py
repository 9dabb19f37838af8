"""The six triggers. Each is a command of its own, and also under `raftctl trigger`."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Annotated

from raftctl.actions import purge, triggers
from raftctl.actions.perform import by_default, perform
from raftctl.actions.settling import settled_plan
from raftctl.advice import Advice, Command, see
from raftctl.checks.trigger_rules import best_successor
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.commands.options import AllOption, NodeOption, ToOption, node_option, option
from raftctl.config.durations import parse_duration
from raftctl.config.node_number import parse_number
from raftctl.errors import CtlError, usage
from raftctl.output.prompt import is_interactive
from raftctl.session import Session


def elect(
    session: Session,
    node: Annotated[int | None, node_option("The voter to elect; default: the follower that lags least.")] = None,
    pre_vote: Annotated[
        bool | None,
        option(
            "--pre-vote/--no-pre-vote",
            "Campaign only if the node can win. --no-pre-vote campaigns at once, and often loses while clients write.",
        ),
    ] = None,
    force: Annotated[
        bool, option("--force", "Replace a working leader: by a handover, or by a campaign if that fails.")
    ] = False,
) -> None:
    """Make a node start an election.

    If the cluster has a working leader, raftctl asks whether to replace it. In scripts or with --yes, pass
    --force to replace the leader.
    """
    observed = session.observe(full_timeout_for=[node] if node else ())
    replaces = force or (not pre_vote and observed.leader is not None and is_interactive(session.settings))
    chosen = node or by_default(session, observed, _candidate(observed, replaces=replaces))
    if observed.leads(chosen):
        others = observed.up_without(chosen)
        hint = Advice("to elect another voter", Command("trigger elect", node=others[0], force=True)) if others else ""
        session.output.warn(f"node {chosen} is already the leader, so no election is started", hint)
    is_raw = pre_vote is False
    perform(session, [triggers.elect(session, observed, chosen, pre_vote=not (replaces or is_raw), hands_over=not is_raw)])


def heartbeat(session: Session) -> None:
    """Make the leader send a heartbeat to every member."""
    perform(session, [triggers.heartbeat(session, session.observe_with_leader())])


def snapshot(session: Session, node: NodeOption = None, everywhere: AllOption = False) -> None:
    """Take a snapshot of everything applied so far."""
    observed, chosen = _chosen(session, node, everywhere=everywhere)
    actions = [triggers.snapshot(session, observed, one) for one in chosen]
    perform(session, actions, triggers.left_out(observed, Command("trigger snapshot")) if everywhere else ())


def _upto(text: str) -> str:
    return text if text == "snapshot" else str(parse_number(text, least=1, most=None))


def purge_log(
    session: Session,
    upto: Annotated[
        str,
        option(
            "--upto INDEX|snapshot",
            "Index of the last entry to delete, or the word snapshot for all entries that the snapshot covers.",
            parser=_upto,
        ),
    ],
    node: NodeOption = None,
    everywhere: AllOption = False,
    strict: Annotated[bool, option("--strict", "Fail instead of deleting fewer entries.")] = False,
    snapshots: Annotated[bool, option("--snapshot", "Take a snapshot first if the last one does not cover --upto.")] = False,
) -> None:
    """Delete log entries that a snapshot covers.

    This frees disk space. On a terminal, raftctl offers to take a snapshot first if necessary.
    """
    index = None if upto == "snapshot" else int(upto)
    offers = is_interactive(session.settings)
    observed, chosen = _chosen(session, node, everywhere=everywhere)
    later = Command("purge-log", upto=upto, strict=strict, snapshot=snapshots, yes=True)
    plan = partial(purge.purge_log, strict=strict, everywhere=everywhere, snapshots=snapshots, offers=offers)
    actions = [plan(session, observed, one, index) for one in chosen]
    perform(session, actions, triggers.left_out(observed, later) if everywhere else ())


def transfer_leader(session: Session, to: ToOption = None) -> None:
    """Transfer leadership to another voter."""
    observe = partial(session.observe_with_leader, full_timeout_for=() if to is None else [to])
    perform(session, [settled_plan(session, observe, lambda observed: triggers.transfer_leader(session, observed, to))])


def allow_next_revert(
    session: Session,
    to: Annotated[int, node_option("Id of the node that lost data.", "--to")],
    allow: Annotated[bool, option("--allow/--no-allow", "Grant or revoke the permission.")] = True,
    ttl: Annotated[str, option("--ttl TIME", "How long the permission lasts; 0: until it is used.")] = "10m",
) -> None:
    """Let a node that lost data rejoin, once.

    Normally, use rejoin-node, which grants this permission for you. Stop the node first. An unused
    permission expires after --ttl, or when the leader changes.
    """
    observed = session.observe_with_leader()
    ttl_s = parse_duration(ttl, "--ttl", may_be_zero=True)
    perform(session, [triggers.allow_next_revert(session, observed, to, allow=allow, ttl_s=ttl_s)])


def _chosen(session: Session, node: int | None, *, everywhere: bool) -> tuple[Observation, Sequence[int]]:
    """Poll the cluster, and choose the nodes to act on: the named node, all running nodes, or the leader.

    The named nodes get the full timeout.

    Raises:
        CtlError: Both `--node` and `--all` were given, there is no leader to use as the default, or no engine
            runs.
    """
    if not everywhere:
        observed = session.observe_with_leader() if node is None else session.observe(full_timeout_for=[node])
        return observed, [node or by_default(session, observed, _leader(observed))]
    observed = session.observe(full_timeout_for=ALL_NODES)
    if node is not None:
        raise usage("--node and --all are mutually exclusive")
    if running := [status.node_id for status in observed.statuses if not status.stopped]:
        return observed, running
    raise CtlError("raft_stopped", "the engine is stopped on every node that answers", hint=see("status"))


def _leader(observed: Observation) -> int:
    if observed.leader is None:
        message = "this command acts on the leader by default, but there is no leader"
        raise CtlError("no_leader", message, hint="choose a node with --node N")
    return observed.leader.node_id


def _candidate(observed: Observation, *, replaces: bool) -> int:
    """Return the node to elect: the leader, or its best successor if the command `replaces` the leader.

    Without a leader, return the voter with the longest log, which is the likeliest to win.

    Raises:
        CtlError: No such voter runs.
    """
    if observed.leader is not None:
        leader = observed.leader.node_id
        others = [voter for voter in observed.membership.voters if voter != leader]
        if not (replaces and others):
            return leader
        if able := observed.up_without(leader) or [*filter(observed.runs, others)]:
            return best_successor(observed, able)
        raise CtlError("refused", "no other voter is up to take over leadership", hint=see("status"))
    voters = [status for status in observed.statuses if status.node_id in observed.membership.voters and not status.stopped]
    if not voters:
        return _leader(observed)
    return max(voters, key=lambda one: (one.last_log.term, one.last_log.index) if one.last_log else (0, 0)).node_id
