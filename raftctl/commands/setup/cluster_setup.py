"""init, and the runtime configuration of a node.

An init takes each node from `blank` over `prepared` to `started`. If it never completes, it leaves prepared nodes, which
`--abort` makes blank again.

Each change is an `Action` for `perform`. Its `send` makes the request, and its `seen` looks for the effect in a later poll.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

import msgspec

from raftctl.actions import requests
from raftctl.actions.action import Action, plan_for, wait_s
from raftctl.actions.perform import default_node_with_warning, perform
from raftctl.actions.recovery.new_cluster import init_rule, replaced_clusters
from raftctl.actions.triggers import leader_of, reachable_status
from raftctl.advice import HOST, URL, Advice, Command
from raftctl.client.cluster_identity import ClusterIdentity
from raftctl.cluster.models import ActionReply, Address, NodeStatus
from raftctl.cluster.observation import ALL_NODES, NodeReport, Observation
from raftctl.commands.member_addresses import ask_members
from raftctl.commands.options import NodeOption, OnlyNodeOption, argument, option
from raftctl.config.known_clusters import recall
from raftctl.errors import CtlError, usage
from raftctl.output.prompt import Tier
from raftctl.output.tables import Cell, Column, Table, Tone
from raftctl.session import Session
from raftctl.text import by_count, listed, node_list

_FLAGS = ("enable_tick", "enable_heartbeat", "enable_elect", "enable_pre_vote")


def init(
    session: Session,
    member: Annotated[
        list[str] | None,
        option(
            "--member URL", "Management URL of a member, or ID=RAFT,URL; repeatable. Default: the nodes at the endpoints."
        ),
    ] = None,
    abort: Annotated[bool, option("--abort", "Cancel an init that never completed.")] = False,
) -> None:
    """Form a new cluster from its initial members."""
    observed = session.observe()
    if abort:
        perform(session, [_abort_action(session, observed)])
        return
    members = _members(session, member or [])
    perform(session, [plan_for(observed, lambda now: _init_action(session, now, members))])
    if not session.flags.dry_run:
        _bind_context(session)


def _init_action(session: Session, observed: Observation, members: dict[int, Address]) -> Action:
    """Return the action that forms a cluster. It sends nothing if the cluster already has exactly these members."""
    cluster = observed.cluster
    steps = [
        f"node {node_id}: raft {address.raft}, management {address.management}"
        for node_id, address in sorted(members.items())
    ]
    reply_without_change = _reply_if_already_formed(observed, members)
    creates_cluster = bool(members) and not observed.membership.configs
    rule_findings = [init_rule(session, members)] if creates_cluster else []
    replacement_findings = replaced_clusters(session, members) if creates_cluster else []

    def send() -> ActionReply:
        if reply_without_change is not None:
            return reply_without_change
        reply = session.engine.init(members, wait_s=wait_s(session))
        if reply.observed and reply.changed:
            return msgspec.structs.replace(reply, detail=_formation_text(cluster, members, reply.leader))
        return reply

    what = f"initialise cluster {cluster} with {node_list(sorted(members))}"
    if replacement_findings:
        what += " again, without its data"
    return Action(
        name="init",
        what=what,
        node=observed.statuses[0].node_id,
        requested=requests.Init(sorted(members)),
        tier=Tier.MODERATE if replacement_findings else Tier.MILD,
        has_work=reply_without_change is None,
        cluster=cluster,
        send=send,
        seen=lambda after: _seen_formed(cluster, members, after),
        steps=steps,
        findings=[*rule_findings, *replacement_findings],
    )


def _abort_action(session: Session, observed: Observation) -> Action:
    """Return the action that cancels an init that never completed.

    It goes to a prepared node if there is one, because only such a node knows the members of that init.
    """
    cluster = observed.cluster
    candidates = _prepared(observed) or observed.statuses
    node = candidates[0].node_id
    return Action(
        name="init",
        what=f"abort the init of cluster {cluster}",
        node=node,
        requested=requests.Init(abort=True),
        tier=Tier.MILD,
        has_work=True,
        cluster=cluster,
        send=lambda: session.engine.abort_init(node),
        seen=lambda after: _seen_aborted(node, after),
    )


def _prepared(observed: Observation) -> list[NodeStatus]:
    return [status for status in observed.statuses if status.bootstrap_state == "prepared"]


def _seen_aborted(node: int, observed: Observation) -> str | None:
    """Return the sentence that the init is cancelled, or None unless `node` is blank and no node is prepared."""
    status = observed.status(node)
    if status is None or status.bootstrap_state != "blank" or _prepared(observed):
        return None
    return "the preparation was discarded on every node that answers"


def _seen_formed(cluster: str, members: Mapping[int, Address], observed: Observation) -> str | None:
    """Return the sentence that the cluster is formed, or None while it has no leader."""
    if observed.leader is None:
        return None
    return _formation_text(cluster, members, observed.leader.node_id)


def _formation_text(cluster: str, members: Mapping[int, Address], leader: int | None) -> str:
    voters = f"{by_count(len(members), 'voter', 'voters')} {listed(sorted(members))}"
    formation = f"Cluster {cluster} formed: {voters}"
    return formation if leader is None else f"{formation}; node {leader} is the leader"


def _bind_context(session: Session) -> None:
    """Bind a context that has no cluster yet to the new cluster, so that `cluster new` knows the
    cluster even while its nodes are down.
    """
    name = session.settings.context_name
    entry = session.settings.context
    if not name or entry is None or not session.settings.endpoints_are_of_context:
        return
    is_bound = bool(entry.cluster_id) or recall(name) is not None
    if is_bound:
        return
    answers = session.engine.statuses_at(session.settings.endpoints)
    formed = {url: one for url, one in answers.items() if isinstance(one, NodeStatus) and one.cluster_id}
    cluster_ids = {one.cluster_id for one in formed.values()}
    if len(cluster_ids) == 1:
        ClusterIdentity(name).adopt(formed)


def _reply_if_already_formed(observed: Observation, members: dict[int, Address]) -> ActionReply | None:
    """Return the result of `init` if the cluster already has exactly these members, otherwise None."""
    membership = observed.membership
    started = all(status.is_started for status in observed.statuses)
    if not started or len(membership.configs) != 1 or dict(membership.nodes) != members:
        return None
    text = f"cluster {observed.cluster} is already formed by {node_list(sorted(members))}"
    node = observed.statuses[0].node_id
    return ActionReply(action="init", node=node, requested={"members": sorted(members)}, observed=True, detail=text)


def _members(session: Session, given: list[str]) -> dict[int, Address]:
    """Return the given members. If no member is given, return the nodes at the endpoints, which must all answer.

    Raises:
        CtlError: Two nodes have the same id, or are set up for different clusters.
    """
    if given:
        return ask_members(session, given)
    observed = session.client.observe(full_timeout_for=ALL_NODES)
    _check_can_form_cluster(observed)
    advertised = {node.node_id: _advertised_address(node) for node in observed.nodes if node.node_id is not None}
    if not all(address.raft and address.management for address in advertised.values()):
        raise usage("the nodes do not report their addresses", "give the addresses with --member ID=RAFT,URL")
    return advertised


def _advertised_address(node: NodeReport) -> Address:
    raw_status = node.raw or {}
    return msgspec.convert(raw_status.get("advertised", {}), Address)


def _check_can_form_cluster(observed: Observation) -> None:
    """Check that each endpoint leads to one node that answers, and that all nodes are set up for one cluster."""
    if observed.balancers and not observed.membership.configs:  # empty nodes do not know each other
        message = f"{observed.balancers[0]} is a load balancer for several nodes, so raftctl may have missed some; no cluster was formed"
        raise CtlError(
            "refused", message, hint=Advice("give the direct address of each node", Command("init", member=[URL, URL]))
        )

    misplaced = next((node for node in observed.nodes if node.is_misplaced), None)
    if misplaced is not None and misplaced.error is not None:
        message = f"{misplaced.management} {misplaced.silence}; no cluster was formed"
        raise CtlError("refused", message, hint=misplaced.error.hint, rule_ids=[misplaced.error.code])

    urls_by_cluster = {node.status.cluster: node.management for node in observed.nodes if node.status is not None}
    if len(urls_by_cluster) > 1:
        detail = ", ".join(f"{url} belongs to {name!r}" for name, url in sorted(urls_by_cluster.items()))
        hint = "set the same cluster name in every node.toml, and restart the nodes that you changed"
        raise CtlError(
            "refused", f"the nodes are set up for different clusters: {detail}", hint=hint, rule_ids=["other_cluster"]
        )

    silent = [node.management for node in observed.nodes if node.status is None]
    if silent:
        correct = Command("cluster new", observed.cluster, f"ID={HOST}")
        start = Advice("start those nodes, or list the members with --member")
        advice = Advice(start, "to correct a host that you gave to cluster new", correct)
        raise CtlError("unreachable", f"these endpoints do not answer: {', '.join(silent)}", hint=advice)


def runtime_config_get(session: Session, node: OnlyNodeOption = None) -> None:
    """Show which automatic actions are switched on."""
    observed = session.observe(full_timeout_for=() if node is None else [node])
    chosen = observed.nodes
    if node is not None:
        reachable_status(observed, node)  # raises if the node does not answer
        chosen = tuple(report for report in observed.nodes if report.node_id == node)
    items = [_flags_of(report) for report in chosen]
    for item in items:
        if item["error"]:
            session.output.warn(f"node {_node_of(item)} did not answer: {item['error']}")
    rows = [_row(item) for item in items]
    columns = [Column("NODE", right=True), *(Column(name.upper()) for name in _FLAGS), Column("NOTE")]
    names = [item["node"] for item in items if item["node"] is not None]
    session.output.show_items("runtime-config", items, [Table(columns, rows)], names=names)


def _flags_of(report: NodeReport) -> dict[str, object]:
    status = report.status
    if status is None:
        return {"node": report.node_id, **dict.fromkeys(_FLAGS), "error": report.why_no_status}
    flags = {name: getattr(status.runtime_config, name) for name in _FLAGS}
    return {"node": status.node_id, **flags, "error": None}


def _node_of(item: Mapping[str, object]) -> str:
    return "?" if item["node"] is None else str(item["node"])


def _row(item: Mapping[str, object]) -> list[Cell | str]:
    flags = ["-" if item[name] is None else _word(on=bool(item[name])) for name in _FLAGS]
    return [_node_of(item), *flags, Cell(str(item["error"] or ""), Tone.BAD)]


def runtime_config_set(
    session: Session,
    setting: Annotated[
        list[str], argument("NAME=on|off...", "enable_tick, enable_heartbeat, enable_elect, enable_pre_vote.")
    ],
    node: NodeOption = None,
) -> None:
    """Switch elections, heartbeats or pre-vote on and off.

    The setting lasts until the node restarts. It does not affect triggers such as `raftctl trigger elect`.
    """
    flags = dict(map(_parse_flag, setting))
    if node is None:
        observed = session.observe_with_leader()
        leader = leader_of(session, observed)
        chosen = default_node_with_warning(session, observed, (leader or observed.statuses[0]).node_id)
    else:
        observed = session.observe(full_timeout_for=[node])
        chosen = node
    perform(session, [plan_for(observed, lambda now: _runtime_config_action(session, now, chosen, flags))])


def _runtime_config_action(session: Session, observed: Observation, chosen: int, flags: Mapping[str, bool]) -> Action:
    before = reachable_status(observed, chosen).runtime_config
    steps = [
        f"node {chosen}: {name} {_word(on=getattr(before, name))} -> {_word(on=value)}" for name, value in flags.items()
    ]
    return Action(
        name="runtime_config",
        what=f"change {', '.join(flags)} on node {chosen} of cluster {observed.cluster}",
        node=chosen,
        requested=requests.SetRuntimeConfig(**flags),
        tier=Tier.MILD if all(flags.values()) else Tier.MODERATE,
        has_work=_seen_flags(chosen, flags, observed) is None,
        cluster=observed.cluster,
        send=lambda: session.engine.set_runtime_config(chosen, flags, wait_s=wait_s(session)),
        seen=lambda after: _seen_flags(chosen, flags, after),
        steps=steps,
    )


def _seen_flags(node: int, flags: Mapping[str, bool], observed: Observation) -> str | None:
    """Return the sentence that the flags have the wanted values, or None unless `node` reports all of those values."""
    status = observed.status(node)
    if status is None:
        return None
    if any(getattr(status.runtime_config, name) is not value for name, value in flags.items()):
        return None
    return ", ".join(f"{name} is {_word(on=value)}" for name, value in flags.items())


def _word(*, on: bool) -> str:
    return "on" if on else "off"


def _parse_flag(text: str) -> tuple[str, bool]:
    name, equals, value = text.partition("=")
    name = name.replace("-", "_")
    words = {"on": True, "true": True, "yes": True, "1": True, "off": False, "false": False, "no": False, "0": False}
    if name not in _FLAGS or not equals or value.lower() not in words:
        raise usage(f"{text!r} is not a setting", f"write NAME=on or NAME=off, where NAME is one of {', '.join(_FLAGS)}")
    return name, words[value.lower()]
