"""Plans a new cluster that starts from a backup, and uploads the backup to its first node.

The first node reports how many bytes it has received, so an interrupted upload can resume. Once the cluster
exists, the node only reports its cluster id.

A new cluster must not replace one that still runs. So this module also looks for *earlier clusters*, which are
those that share an address with the new members. It does so for a restore, and for `init`, which creates an empty
cluster (`init_rule` and `replaced_clusters`).
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from raft_engine.common.start_position import cluster_id_of
from raftctl.actions.action import Plan
from raftctl.actions.backups.backup_file import BackupFile, Summary, opened
from raftctl.actions.recovery.survey import survey
from raftctl.actions.settling import Starting
from raftctl.advice import Advice, see
from raftctl.checks.findings import Finding, warning
from raftctl.checks.restore_rules import member_rules, no_living_cluster, room_for_backup, shares_address
from raftctl.client.cluster_client import HttpClusterClient
from raftctl.client.http import NoTimeLeftError
from raftctl.cluster.models import Address, NewClusterReply, NodeStatus
from raftctl.cluster.observation import Observation
from raftctl.cluster.signs_of_life import SignsOfLife
from raftctl.config.endpoint_url import ENDPOINT_HINT, endpoint_url, host_and_port
from raftctl.config.file import find_context
from raftctl.config.known_clusters import known_members, last_reached
from raftctl.errors import CREDENTIALS_HINT, IS_IT_THERE, CtlError, ExitCode, usage
from raftctl.output.prompt import Tier
from raftctl.session import Session
from raftctl.text import for_shell, listed, node_list, printable

_PART_BYTES: Final = 700 * 1024
"""The largest part that a node accepts."""
_CHECKSUM_BYTES: Final = 32
"""The size of the checksum with which a backup file ends."""
_CHECK_WAIT_S: Final = 600.0
"""The time limit for the last part, after which the node reads the whole backup and writes its state."""
_RETRY_S: Final = 0.5
_HINTS_WHILE_STARTING: Final = frozenset({"", IS_IT_THERE, ENDPOINT_HINT})
"""A node that is still starting causes errors with one of these hints. Any other hint names a lasting problem."""


class RestorePlan(Plan, frozen=True, kw_only=True):
    """A new cluster from a backup.

    Attributes:
        checksum: The checksum of the backup that was read. No other backup is uploaded.
        first: The node that gets the backup.
        cluster_id: The id of the new cluster. The id is derived from the backup and the first node's
            incarnation, so a node that was emptied again meanwhile would get a different id.
        has_begun: Whether an earlier command has created the cluster already, so that nothing is uploaded.
    """

    file: Path
    checksum: bytes
    first: int
    cluster_id: str
    has_begun: bool


class _Progress(NamedTuple):
    """How far earlier commands have come with a restore. `RestorePlan` explains the other fields.

    Attributes:
        to_add: The other members that are no voters in the new cluster's latest membership.
    """

    first: int
    cluster_id: str
    has_begun: bool
    to_add: list[int]


def plan_restore(session: Session, file: Path, members: Mapping[int, Address]) -> RestorePlan:
    """Read the backup, poll the nodes, and return the plan. The first member gets the backup.

    Raises:
        CtlError: The backup is damaged, or a node does not answer.
    """
    with opened(file) as (stream, name):
        summary = BackupFile(stream, name).read_to_the_end()
        stream.seek(-_CHECKSUM_BYTES, os.SEEK_END)
        checksum = stream.read()
    return _plan_for_nodes(session, file, summary, checksum, members)


def _plan_for_nodes(
    session: Session, file: Path, summary: Summary, checksum: bytes, members: Mapping[int, Address]
) -> RestorePlan:
    statuses = _await_statuses(session, members)
    first, cluster_id, has_begun, to_add = _progress_so_far(checksum, statuses, members)
    cluster = statuses[first].cluster

    findings = member_rules(members, statuses, cluster_id, file)
    signs = SignsOfLife() if has_begun else _survivors_for_restore(session, summary, members)
    findings.append(no_living_cluster(members, signs, cluster_id, session.settings.context_name))
    findings.append(room_for_backup(statuses, first, summary.size_bytes))

    voters_known_to_first = statuses[first].membership.voters
    is_finished = has_begun and all(node in voters_known_to_first for node in to_add)
    doing = "finish restoring" if has_begun else "create"
    source = f"a backup of {printable(summary.about.cluster)}"
    return RestorePlan(
        name="restore",
        what=f"{doing} cluster {printable(cluster)} on {node_list(sorted(members))} from {source}",
        cluster=cluster,
        tier=Tier.MODERATE,
        findings=findings,
        steps=_restore_steps(summary, first, to_add, has_begun=has_begun),
        details={"cluster": cluster, "members": sorted(members), "backup": summary.data},
        file=file,
        checksum=checksum,
        first=first,
        cluster_id=cluster_id,
        has_begun=has_begun,
        has_work=not is_finished,
        again=lambda _now: _plan_for_nodes(session, file, summary, checksum, members),
        scope=[] if has_begun else [f"creating the cluster {cluster_id[:8]} on node {first}"],
    )


def _progress_so_far(checksum: bytes, statuses: Mapping[int, NodeStatus], members: Mapping[int, Address]) -> _Progress:
    holder = _node_with_backup(checksum, statuses)
    first = holder if holder is not None else next(iter(members))
    cluster_id = cluster_id_of(checksum, statuses[first].incarnation)
    to_add = sorted(members.keys() - {first, *_voters_of(cluster_id, statuses)})
    return _Progress(first, cluster_id, has_begun=holder is not None, to_add=to_add)


def _node_with_backup(checksum: bytes, statuses: Mapping[int, NodeStatus]) -> int | None:
    """Return the node to which an earlier command has uploaded this backup, if there is one.

    The id of a restored cluster is derived from the backup and from the incarnation of the node that received it.
    So only that node reports the cluster id that is derived from its own incarnation.
    """
    for node, status in statuses.items():
        if status.cluster_id == cluster_id_of(checksum, status.incarnation):
            return node
    return None


def _restore_steps(summary: Summary, first: int, to_add: list[int], *, has_begun: bool) -> list[str]:
    """Return the steps as the plan lists them."""
    upload = f"skip the upload: node {first} already has this backup" if has_begun else f"send the backup to node {first}"
    steps = [f"backup: {summary.text}", upload]
    if to_add:
        steps.append(f"add {node_list(to_add, 'as a voter', 'as voters')}")
    return steps


def _voters_of(cluster_id: str, statuses: Mapping[int, NodeStatus]) -> Sequence[int]:
    """Return the voters of a cluster's latest membership. There are none if no node belongs to that cluster yet."""
    memberships = [status.membership for status in statuses.values() if status.cluster_id == cluster_id]
    return max(memberships, key=lambda membership: membership.order).voters if memberships else ()


def choose_context(session: Session, urls: Sequence[str]) -> None:
    """Use the current context only if `-c` names it, or if one of the given nodes is an endpoint of that context.

    Otherwise the URLs take its place, as if they were given with `--endpoint`. This keeps the context's token away
    from the machines of a *rehearsal*, which is a trial restore while the real cluster runs elsewhere.
    """
    settings = session.settings
    if session.flags.context is not None:
        return
    if settings.context_if_readable is not None:
        given = {host_and_port(endpoint_url(url)) for url in urls}
        if any(host_and_port(endpoint) in given for endpoint in settings.endpoints_if_any):
            return
        name = for_shell(settings.context_name or "")
        session.output.note(
            f"context {name} is not used, because it has none of these nodes; to use its credentials, add -c {name}"
        )
    session.override_flags(endpoint=session.flags.endpoint or tuple(urls))


def _overlap(addresses: Sequence[Address], members: Mapping[int, Address]) -> bool:
    """Return whether any of the addresses is also a member's."""
    return any(shares_address(address, member) for address in addresses for member in members.values())


def _await_statuses(session: Session, members: Mapping[int, Address]) -> dict[int, NodeStatus]:
    """Return the status at the address of each member.

    An unreachable node may still be starting, so it is polled again for a while. A node that rejects the
    credentials is not polled again.
    """
    urls = [address.management for address in members.values()]
    client = session.engine_at(urls)
    starting = Starting(session)
    answers = client.statuses_at(urls)
    while True:
        by_node = {node: answers[address.management] for node, address in members.items()}
        statuses = {node: answer for node, answer in by_node.items() if isinstance(answer, NodeStatus)}
        errors = [error for error in answers.values() if isinstance(error, CtlError)]
        if not errors:
            return statuses
        _raise_lasting_error(errors)
        silent = sorted(members.keys() - statuses.keys())
        where = listed(members[node].management for node in silent)
        if not starting.again(f" for {where}"):
            message = f"{node_list(silent, 'does', 'do')} not answer at {where}"
            raise CtlError("unreachable", message, unchanged=True, hint="start each node with an empty data directory")
        answers = ask_again(client, answers)


def _raise_lasting_error(errors: Sequence[CtlError]) -> None:
    """Raise the first error that waiting for a node to start cannot end."""
    for error in errors:
        if error.exit_code is ExitCode.AUTH:
            raise CtlError(error.code, error.message, unchanged=True, hint=CREDENTIALS_HINT)
        if not may_be_starting(error):
            raise error


def ask_again(client: HttpClusterClient, last: Mapping[str, NodeStatus | CtlError]) -> dict[str, NodeStatus | CtlError]:
    """Return the status or the error at each URL. If the deadline cut the poll short, return the previous answers."""
    answers = client.statuses_at([*last])
    is_cut_short = any(isinstance(answer, NoTimeLeftError) for answer in answers.values())
    return dict(last if is_cut_short else answers)


def may_be_starting(error: CtlError) -> bool:
    """Return whether a node that is starting causes this error."""
    if error.code != "unreachable":
        return False
    return isinstance(error, NoTimeLeftError) or any(error.hint == Advice(hint) for hint in _HINTS_WHILE_STARTING)


def _survivors_for_restore(session: Session, summary: Summary, members: Mapping[int, Address]) -> SignsOfLife:
    """Return which other nodes still run in the backup's cluster and in the context's cluster.

    A cluster that shares no address with the members is not polled, because the restore is then a
    rehearsal.
    """
    of_backup = [Address(one.raft, one.management) for one in summary.about.membership.membership.nodes.values()]
    of_context = [Address(management=url) for url in session.settings.endpoints_if_any]
    return _poll_earlier_clusters(session, members, named_clusters=[of_backup, of_context])


def init_rule(session: Session, members: Mapping[int, Address]) -> Finding:
    """Return the rule that the empty nodes may form a cluster.

    An empty node may be a member of a running cluster that has lost its disk, and the node cannot know that. So
    the other nodes that the contexts remember are polled.
    """
    signs = _poll_earlier_clusters(session, members, named_clusters=[])
    return no_living_cluster(members, signs, cluster_id="", context=session.settings.context_name)


def replaced_clusters(session: Session, members: Mapping[int, Address]) -> list[Finding]:
    """Return a warning if a context knows a cluster that an empty cluster of these members would replace."""
    context = find_context(
        lambda name, entry: _knows_earlier_cluster(session, name, members, has_cluster_id=bool(entry.cluster_id))
    )
    if context is None:
        return []
    measured = f"context {printable(context)} knows an earlier cluster here, and the new cluster will be empty"
    required = "start the nodes on their earlier data directories, or restore a backup"
    return [warning("first-cluster", measured, required)]


def _knows_earlier_cluster(session: Session, context: str, members: Mapping[int, Address], *, has_cluster_id: bool) -> bool:
    """Return whether a context knows a cluster at the addresses of these members.

    Args:
        has_cluster_id: Whether the context's entry in the configuration file names a cluster id.
    """
    reached = last_reached(context)
    is_current = context == session.settings.context_name and session.settings.endpoints_are_of_context
    if is_current:  # it leads to these members, so any cluster that it knows was here
        return reached is not None or has_cluster_id
    if reached is None:
        return False
    return _overlap([Address(management=url) for url in reached.nodes], members)


def _poll_earlier_clusters(
    session: Session, members: Mapping[int, Address], named_clusters: Sequence[Sequence[Address]]
) -> SignsOfLife:
    """Look for nodes that still run in an earlier cluster of these members.

    The candidates are `named_clusters`, and every cluster that a context remembers. A remembered address may have
    another use by now, so it counts only if it returns a status.
    """
    remembered_clusters = [[Address(management=url) for url in urls] for urls in known_members()]
    remembered_urls = [address.management for address in _other_addresses(members, remembered_clusters)]
    named_addresses = _other_addresses(members, named_clusters)
    return survey(session, named_addresses, others=remembered_urls)


def _other_addresses(members: Mapping[int, Address], clusters: Sequence[Sequence[Address]]) -> list[Address]:
    """Return the other addresses of each cluster that shares an address with the members."""
    others = []
    for addresses in clusters:
        if _overlap(addresses, members):
            others += [address for address in addresses if not _overlap([address], members)]
    return others


def upload_backup(session: Session, plan: RestorePlan) -> Observation:
    """Upload the backup if necessary, and return an observation of the new cluster once it has a leader.

    Raises:
        CtlError: The upload fails, the node creates a different cluster than planned, or no leader
            appears in time.
    """
    if not plan.has_begun:
        with plan.file.open("rb") as file:
            cluster_id = _send_missing_parts(session, plan, file)
        if cluster_id != plan.cluster_id:
            message = f"node {plan.first} was emptied again during the restore, and then created cluster {cluster_id[:8]} from the backup"
            raise CtlError("precondition_failed", message, hint="repeat this command to continue with that cluster")
    observed = session.observe()
    while observed.leader is None:
        if not session.deadline.again():
            raise CtlError(
                "not_observed", f"node {plan.first} has the backup, but is not the leader yet", hint=see("status")
            )
        observed = session.observe(last=observed)
    session.changes.seen()
    return observed


def _send_missing_parts(session: Session, plan: RestorePlan, file: BinaryIO) -> str:
    """Send the parts of the backup that the first node lacks, and return the id of the cluster that it creates."""
    size = file.seek(0, os.SEEK_END)
    file.seek(max(size - _CHECKSUM_BYTES, 0))
    if file.read() != plan.checksum:
        raise usage(f"{plan.file} has changed since it was read; nothing was sent", "repeat this command")
    with session.output.progress("sending the backup") as bar:
        reply = _send_part(session, plan, size, offset=0, data=b"")  # only asks how much the node has already
        while reply.cluster_id is None:
            offset = reply.received_bytes
            if offset:
                bar.update(offset, size, "bytes sent")
            file.seek(offset)
            reply = _send_part(session, plan, size, offset, file.read(_PART_BYTES))
        bar.finish()
        return reply.cluster_id


def _send_part(session: Session, plan: RestorePlan, size: int, offset: int, data: bytes) -> NewClusterReply:
    """Send a part, and retry while the node is unreachable. That is safe, as the node knows what it
    has received.
    """
    is_last_part = offset + len(data) == size
    wait_s = _CHECK_WAIT_S if is_last_part else 0.0
    while True:
        try:
            return session.engine.begin_with_backup(
                plan.first, checksum=plan.checksum, size_bytes=size, offset=offset, data=data, wait_s=wait_s
            )
        except CtlError as error:
            if error.code == "fatal":  # such as a full disk
                hint = Advice(error.hint.under("on its machine"), "then repeat this command")
                raise CtlError("fatal", f"the restore failed on node {plan.first}: {error.message}", hint=hint) from error
            if not error.is_transient or not session.deadline.again(_RETRY_S):
                raise
