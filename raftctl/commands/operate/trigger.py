"""The six triggers. Each is a command of its own, and also under `raftctl trigger`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from typing import Annotated

from msgspec.structs import replace

from raftctl.actions import election, purge, triggers
from raftctl.actions.action import Action, LeftOut, plan_for
from raftctl.actions.confirmation import outdated
from raftctl.actions.etcd import election as etcd_election
from raftctl.actions.perform import default_node_with_warning, perform, perform_on_fit
from raftctl.actions.settling import settled_plan
from raftctl.advice import Advice, Command, see
from raftctl.checks.findings import Finding, enforce
from raftctl.checks.leader_fitness import best_successor
from raftctl.checks.preferred_leader import TO_PREFERRED_LEADER, Preference, preference
from raftctl.checks.recovery_advice import no_leader
from raftctl.checks.trigger_rules import no_successor, why_unfit
from raftctl.client.links import with_links, with_links_for_handover
from raftctl.cluster.models import BEFORE_LOG, LogId, NodeStatus
from raftctl.cluster.observation import ALL_NODES, Observation
from raftctl.command_table import instead_on_etcd, unsupported_options
from raftctl.commands.options import AllOption, NodeOption, ToOption, argument, node_option, option
from raftctl.config.durations import parse_duration
from raftctl.config.node_number import parse_number
from raftctl.config.settings import Engine
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.output import second_try
from raftctl.session import Session
lazy from raftctl.runbook.lock import current_run


def elect(
    session: Session,
    node: Annotated[int | None, node_option("The voter to elect; default: a fit follower, by priority and lag.")] = None,
    pre_vote: Annotated[
        bool | None,
        option(
            "--pre-vote/--no-pre-vote",
            "Act only if there is no leader. --no-pre-vote campaigns at once, and often loses while clients write.",
        ),
    ] = None,
    force: Annotated[bool, option("--force", "Leave out the pre-vote even if there is no leader.")] = False,
) -> None:
    """Make a node start an election.

    A working leader is replaced: by a handover, or by a campaign if that fails. Confirm that with the
    cluster's name. Without a leader, the election begins with a pre-vote.
    """
    try:
        if session.settings.engine is Engine.ETCD:
            _elect_on_etcd(session, node, force=force, pre_vote=pre_vote)
        else:
            _elect_on_raft(session, node, force=force, pre_vote=pre_vote)
    except CtlError as error:
        if error.code == "confirmation_needed" and node is None and pre_vote is None and not force:
            error.add_hint(_to_transfer_instead(session))
        raise


def _to_transfer_instead(session: Session) -> Advice:
    """Return the other thing that a bare `trigger elect --yes`, as in a crontab, may be meant to do."""
    if session.settings.engine is Engine.ETCD:
        return Advice("or, without the cluster's name", Command("trigger transfer-leader", yes=True))
    return Advice("to move leadership only to a preferred voter", TO_PREFERRED_LEADER)


def _elect_on_raft(session: Session, node: int | None, *, force: bool, pre_vote: bool | None) -> None:
    """Carry out `elect` on raft_engine. `pre_vote` is None if neither --pre-vote nor --no-pre-vote was typed."""
    observed = session.observe(full_timeout_for=[node] if node else ())
    replaces = force or not pre_vote
    if replaces:
        observed = with_links_for_handover(session.client, observed, session.deadline)
    chosen = node or default_node_with_warning(session, observed, _candidate(observed, replaces=replaces))
    _warn_of_candidate(session, observed, chosen)

    def plan(latest: Observation) -> Action:
        latest = latest.with_broken_links(observed.broken_links)
        if pre_vote is False:  # --no-pre-vote campaigns at once, even with --force
            return election.elect(session, latest, node=chosen, pre_vote=False)
        has_leader = latest.leader is not None or latest.silent_leader is not None
        if force or (replaces and has_leader):
            return election.elect(session, latest, node=chosen, pre_vote=False, hands_over=True)
        return election.elect(session, latest, node=chosen, pre_vote=True)

    observe_again = partial(session.observe, full_timeout_for=[chosen])
    perform(session, [settled_plan(session, observe_again, plan, first=observed)])


def _warn_of_candidate(session: Session, observed: Observation, node: int) -> None:
    if observed.leads(node):
        _warn_of_leading(session, observed, node)
    elif node in observed.drained:
        session.output.warn(f"node {node} is drained, but that does not prevent its election")


def _elect_on_etcd(session: Session, node: int | None, *, force: bool, pre_vote: bool | None) -> None:
    """Carry out `elect` on etcd. etcd has no call that starts an election, so leadership can only be transferred."""
    if pre_vote is False:
        hint = unsupported_options("elect", on_etcd=True)["pre_vote"].hint
        raise CtlError("not_supported", "--no-pre-vote does not work on etcd", hint=hint)
    observe = partial(session.observe_with_leader, full_timeout_for=[node] if node else ())
    try:
        observed = observe()
    except CtlError as error:
        if error.code == "no_leader":  # the login needs a leader
            error.add_hint(etcd_election.NO_SUCH_CALL, first=True)
        raise
    etcd_election.check_leader(session, observed)
    observed = with_links_for_handover(session.client, observed, session.deadline)
    chosen = node or _candidate(observed, replaces=True)
    if observed.leads(chosen):
        _warn_of_leading(session, observed, chosen)
    plan = partial(etcd_election.elect, session, node=chosen, is_forced=force)
    perform(session, [settled_plan(session, observe, plan, first=observed)])


def _warn_of_leading(session: Session, observed: Observation, leader: int) -> None:
    hint = Advice()
    if others := observed.up_without(leader):
        elect_other = Command("trigger elect", node=best_successor(observed, others))
        hint = Advice("to elect another voter", _with_dry_run(session, elect_other))
    session.output.warn(f"node {leader} is already the leader, so no election is started", hint)


def heartbeat(session: Session) -> None:
    """Make the leader send a heartbeat to every member."""
    perform(session, [triggers.heartbeat(session, session.observe_with_leader())])


def snapshot(session: Session, node: NodeOption = None, everywhere: AllOption = False) -> None:
    """Take a snapshot of everything applied so far."""
    observed, chosen = _observe_and_choose(session, node, everywhere=everywhere)
    actions = [triggers.snapshot(session, observed, one) for one in chosen]
    if everywhere:
        _perform_on_all(session, observed, actions, _with_dry_run(session, Command("trigger snapshot")))
    else:
        perform(session, actions)


def _upto(text: str) -> str:
    """Return the limit of a purge: the word `snapshot`, or an index in plain digits. Raise `ValueError` otherwise."""
    if text == "snapshot":
        return text
    if text.isalpha():
        raise ValueError(f"{text!r} is neither a number nor the word snapshot")
    return str(parse_number(text, least=1, most=None))


def purge_log(
    session: Session,
    word: Annotated[str | None, argument("[INDEX]", hidden=True)] = None,
    upto: Annotated[
        str | None,
        option(
            "--upto INDEX|snapshot",
            "Index of the last entry to delete, or snapshot for all that the snapshot covers.",
            parser=_upto,
            autocompletion=lambda: ["snapshot"],
        ),
    ] = None,
    node: NodeOption = None,
    everywhere: AllOption = False,
    strict: Annotated[bool, option("--strict", "Fail instead of deleting fewer entries.")] = False,
    snapshots: Annotated[
        bool | None,
        option(
            "--snapshot/--no-snapshot",
            "Take a new snapshot even for --upto snapshot or on a nearly full disk, or take none.",
        ),
    ] = None,
) -> None:
    """Delete log entries that a snapshot covers.

    The node takes a snapshot first if --upto needs one. If it cannot, as on a full disk, it deletes fewer
    entries, and the exit code is 10. You can leave out the word --upto before the index.
    """
    # The bare argument `word` stands in for one of two options.
    if upto is None:  # `purge-log 1200` means `--upto 1200`
        upto = _word_as_upto(session, word)
    elif word is not None:  # `purge-log 3 --upto 1200` means `--node 3`
        node = _word_as_node(session, word, node_of_option=node)
    index = None if upto == "snapshot" else int(upto)
    observed, chosen = _observe_and_choose(session, node, everywhere=everywhere, on_full_disks=True)
    actions = [purge.purge_log(session, observed, one, index, strict=strict, snapshots=snapshots) for one in chosen]
    if everywhere:
        _check_any_disk_gains(session, observed, actions)
        typed = session.typed or Command("purge-log", upto=upto)  # a fix of doctor was not typed
        _perform_on_all(session, observed, actions, typed.with_options(all=False), strict=strict)
    else:
        perform(session, actions)
    if session.flags.dry_run:
        return
    if any(one.falls_short for one in actions):
        session.exit_code = ExitCode.DEGRADED
    if sys.stderr.isatty():
        _note_kept_space(session, observed, actions, is_default_node=node is None and not everywhere)


def _word_as_node(session: Session, word: str, *, node_of_option: int | None) -> int:
    """Return the node that the bare argument of `purge-log` names, which must agree with any `--node`."""
    node = session.node_id(word)
    if node_of_option not in {None, node}:
        raise usage("the node is named twice", "give it either as NODE or with --node")
    return node


def _word_as_upto(session: Session, word: str | None) -> str:
    """Return the bare argument of `purge-log` as a value of `--upto`.

    Raises:
        CtlError: `usage` if the word is missing or no limit; `not_supported` on etcd, where no limit would help.
    """
    if session.settings.engine is Engine.ETCD:
        raise CtlError("not_supported", "purge-log does not work on etcd", hint=instead_on_etcd("purge-log"))
    assert session.typed is not None, "a fix of doctor names its limit"
    _ = session.settings.endpoints_if_any  # raises if they are invalid, because the command would be printed without them
    up_to_snapshot = second_try.completed(session.typed.without_arguments(), "or", {"upto": "snapshot"})
    hint = Advice("give the index of the last entry to delete", up_to_snapshot)
    if word is None:
        raise usage("missing option --upto", hint)
    try:
        return _upto(word)
    except ValueError as error:
        raise usage(f"invalid index: {error}", hint) from error


def _note_kept_space(session: Session, observed: Observation, purges: Sequence[Action], *, is_default_node: bool) -> None:
    """Say why a purge may have freed less space than a person expects."""
    takes_snapshot = any(one.first is not None for one in purges)  # `first` is the action that precedes a purge
    if takes_snapshot and len(observed.membership.voters) < 3:
        session.output.note("with fewer than three voters, the new snapshot takes the space of a full copy of the data")
    if is_default_node and len(observed.membership.members) > 1:
        session.output.note("the other nodes keep their logs; add --all to purge them too")


def transfer_leader(
    session: Session,
    to: ToOption = None,
    preferred: Annotated[
        bool, option("--preferred", "Transfer only to a fit voter whose leader_priority is higher than the leader's.")
    ] = False,
) -> None:
    """Transfer leadership to another voter."""
    if preferred and to is not None:
        raise usage("--to and --preferred are mutually exclusive")
    observe = partial(session.observe_with_leader, full_timeout_for=() if to is None else [to])
    if preferred:
        action = _plan_by_priorities(session, observe())
    else:
        action = settled_plan(session, observe, lambda observed: triggers.transfer_leader(session, observed, to))
    perform(session, [action])


def _plan_by_priorities(session: Session, observed: Observation) -> Action:
    """Plan the transfer to a fit voter that outranks the leader. Otherwise keep the leader, and say why.

    Without a leader, plan an election with a pre-vote, which deposes no leader that raftctl has missed.
    """
    if observed.leader is None:
        candidate = _likeliest_winner(observed)
        return plan_for(observed, partial(election.elect, session, node=candidate, pre_vote=True))
    observed, preferred = _find_preferred(session, observed)
    if preferred is None:
        return election.keep_leader(session, observed)
    if preferred.obstacle:
        session.output.warn(f"{preferred.comparison}; leadership is not transferred, because {preferred.obstacle}")
        return election.keep_leader(session, observed)
    transfer = election.transfer_to_preferred(session, observed, preferred)

    def plan_again(now: Observation) -> Action:
        now, latest = _find_preferred(session, now)
        if latest is None or latest.obstacle:
            raise outdated(transfer.what, latest.obstacle if latest else "no voter outranks the leader")
        return election.transfer_to_preferred(session, now, preferred)

    return replace(transfer, again=plan_again)


def _find_preferred(session: Session, observed: Observation) -> tuple[Observation, Preference | None]:
    """Return the voter that outranks the leader, and the poll with the links, which are probed only if they decide."""
    if not observed.has_priorities:
        return observed, None
    run = current_run(session, observed)
    preferred = preference(observed, run)
    if preferred is None or preferred.obstacle:
        return observed, preferred
    observed = with_links(session.client, observed)
    return observed, preference(observed, run)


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


def _with_dry_run(session: Session, command: Command) -> Command:
    """Return a variant of the typed command for a hint. The variant of a dry run is a dry run too."""
    return command.with_options(dry_run=session.flags.dry_run)


def _perform_on_all(
    session: Session, observed: Observation, actions: Sequence[Action], suggestion: Command, *, strict: bool = False
) -> None:
    """Carry out the actions on the nodes that are fit for them, and report the other members as skipped.

    `suggestion` is the command to suggest for a skipped member.
    """
    nodes_with_action = {one.node for one in actions}
    unfit = [one for one in triggers.left_out(observed, suggestion) if one.node not in nodes_with_action]

    refusals = _skippable_refusals(observed, actions, strict=strict)
    refused_members = [node for node in observed.membership.members if node in refusals]
    refused = [_refused_node(node, refusals[node], suggestion) for node in refused_members]

    remaining_actions = [one for one in actions if one.node not in refusals]
    perform_on_fit(session, remaining_actions, unfit + refused, suggestion, strict=strict)


def _refused_node(node: int, found: Finding, suggestion: Command) -> LeftOut:
    return LeftOut(node, found.measured, suggestion.with_options(node=node), found.hint if _frees_nothing(found) else "")


def _frees_nothing(found: Finding) -> bool:
    return found.rule == "frees-space" and found.verdict.refuses


def _check_any_disk_gains(session: Session, observed: Observation, purges: Sequence[Action]) -> None:
    """Refuse with the space that each node needs, if no purge can free any. A dry run shows every node's rules anyway."""
    stuck = [found for one in purges for found in one.findings if _frees_nothing(found)]
    if len(stuck) == len(purges) and not session.flags.dry_run and not session.explains:
        enforce(stuck, f"purge the logs of cluster {observed.cluster}")


def _skippable_refusals(observed: Observation, actions: Sequence[Action], *, strict: bool) -> dict[int, Finding]:
    """Return the nodes to skip because they are down and a rule refuses their action, each with the reason.

    Any other refusal stops the whole command. On a node that is up, the operator can follow the rule's hint at once.
    """
    if strict:
        return {}
    refusals = {}
    for action in actions:
        if action.node is None or observed.is_up(action.node):
            continue
        for found in action.findings:
            if found.verdict.refuses:
                refusals[action.node] = found
    if len(refusals) == len(actions):
        return {}  # no node would be left to act on
    return refusals


def _observe_and_choose(
    session: Session, node: int | None, *, everywhere: bool, on_full_disks: bool = False
) -> tuple[Observation, Sequence[int]]:
    """Poll the cluster, and choose the nodes to act on: the named node, all fit nodes, or the leader.

    The named nodes get the full timeout. With `on_full_disks`, a node that a full disk has stopped is fit too.

    Raises:
        CtlError: Both `--node` and `--all` were given, there is no leader to use as the default, or no engine
            runs.
    """
    if everywhere:
        observed = session.observe(full_timeout_for=ALL_NODES)
        if node is not None:
            raise usage("--node and --all are mutually exclusive")
        return observed, _nodes_for_all(observed, on_full_disks=on_full_disks)
    if node is not None:
        return session.observe(full_timeout_for=[node]), [node]
    observed = session.observe_with_leader()
    return observed, [default_node_with_warning(session, observed, _leader(observed))]


def _nodes_for_all(observed: Observation, *, on_full_disks: bool) -> list[int]:
    """Return the nodes on which `--all` acts."""
    fit = [
        report.status.node_id
        for report in observed.nodes
        if report.status and (not why_unfit(observed, report) or (on_full_disks and report.status.full_disk is not None))
    ]
    if fit:
        return fit
    # Without a fit node, the refusal of a running node says what is wrong.
    if running := [status.node_id for status in observed.statuses if not status.stopped]:
        return running
    raise CtlError("raft_stopped", "the engine is stopped on every node that answers", hint=see("doctor"))


def _leader(observed: Observation) -> int:
    if observed.leader is None:
        why, hint = no_leader(observed)
        raise CtlError("no_leader", why, hint=Advice("this command needs no leader if you add --node N or --all", hint))
    return observed.leader.node_id


def _candidate(observed: Observation, *, replaces: bool) -> int:
    """Return the node to elect: the leader, or its best successor if the command `replaces` the leader.

    Without a leader, return the voter that is likeliest to win.

    Raises:
        CtlError: No such voter runs.
    """
    if observed.leader is None:
        return _likeliest_winner(observed)
    leader = observed.leader.node_id
    other_voters = [voter for voter in observed.membership.voters if voter != leader]
    if not replaces or not other_voters:
        return leader
    if up := observed.up_without(leader):
        return best_successor(observed, up)
    if running := [voter for voter in other_voters if observed.runs(voter)]:
        return best_successor(observed, running)
    raise no_successor(observed)


def _likeliest_winner(observed: Observation) -> int:
    """Return the voter that is likeliest to win an election while there is no leader.

    Voters that are up come first, then those with the newest log, then the fittest.

    Raises:
        CtlError: No voter runs.
    """
    voters = [status for status in observed.statuses if status.node_id in observed.membership.voters and not status.stopped]
    if not voters:
        why, hint = no_leader(observed)
        raise CtlError("no_leader", why, hint=hint)

    def chance(voter: NodeStatus) -> tuple[bool, LogId]:
        return observed.is_up(voter.node_id), voter.last_log or BEFORE_LOG

    best_chance = max(map(chance, voters))
    return best_successor(observed, [voter.node_id for voter in voters if chance(voter) == best_chance])
