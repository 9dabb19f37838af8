"""Compares the machines of a cluster's directory with the members, for `cluster apply` and `doctor`.

The certificate directory knows a *machine* for each node's certificate. A machine is *in use* unless the local files show
that it is a former member's, or a node with a higher id has its host and port (`machines_in_use`).

A machine that is not a member is either *removed* or waits to join. `cluster apply` disables a removed machine, so
that takes evidence. The directory records former members, but misses a removal that was made in another copy of it, or
by an earlier release. So each of these facts also proves a removal:

- A member with a higher id has the node's URL.
- The members' history records the removal.
- The node itself has this cluster's log, and is not a learner in it.

The last two do not count for a node that is known to be *waiting*: a recovery or a restore has prepared it, or the
rollback of a run has taken it out again. That the context has reached a node proves nothing, as a waiting node answers too.

Without any evidence, a machine is *new* only if there is a sign of that (`_may_be_new`). Otherwise it is *unclear*.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Mapping
from contextlib import closing
from typing import NamedTuple

from raftctl.actions.reports.node_reports import Reports
from raftctl.cluster.history import departures
from raftctl.cluster.models import NodeStatus
from raftctl.cluster.observation import Observation
from raftctl.config.endpoint_url import host_and_port
from raftctl.credentials.certificate_folder import CertificateFolder
from raftctl.credentials.machine_notes import notes_of
from raftctl.credentials.machines import machines_in_use, machines_of
from raftctl.errors import CtlError, ExitCode
from raftctl.session import Session


class Inventory(NamedTuple):
    """The URLs of the nodes, by what they are.

    Attributes:
        new: The machines that wait to become members. If no node names any members, all machines in use.
        unclear: The machines that seem to be of former members, although nothing proves that.
        answering: The removed nodes that still run.
        waiting: The new nodes that are known to wait for this cluster, so that their data is not that of a former member.
    """

    members: dict[int, str]
    new: dict[int, str]
    removed: dict[int, str]
    unclear: dict[int, str]
    answering: set[int]
    waiting: frozenset[int] = frozenset()


class Evidence(NamedTuple):
    """The nodes that the cluster and their own answers show to be removed, and those that they show to be waiting."""

    removed: set[int]
    waiting: set[int]


def take_inventory(session: Session, folder: CertificateFolder, observed: Observation) -> Inventory:
    """Return the members, and what each other machine of the directory is."""
    urls_in_use = {machine.node_id: machine.url for machine in machines_in_use(folder)}
    notes = notes_of(folder)
    machine_urls = {node: machine.url for node, machine in machines_of(folder).items()}
    if not observed.membership.nodes:
        return _without_members(machine_urls, urls_in_use, notes.former)

    members = _member_urls(observed, folder, machine_urls, urls_in_use)
    non_members = _non_member_urls(machine_urls, notes.removed, members)
    answers = ask_nodes(session, observed, non_members)
    former = notes.former | _replaced_by_members(non_members, members)
    evidence = evidence_about(session, observed, non_members.keys() - former, answers)
    former |= evidence.removed

    inventory = Inventory(members=members, new={}, removed={}, unclear={}, answering=answers.keys() & former)
    for node, url in non_members.items():
        if node in former:
            inventory.removed[node] = url
        elif node in urls_in_use and (node in evidence.waiting or _may_be_new(session, observed, node, url)):
            inventory.new[node] = url
        elif node in evidence.waiting and node in answers and url not in urls_in_use.values():
            inventory.new[node] = url  # only the context has dropped it
        else:
            inventory.unclear[node] = url
    return inventory._replace(waiting=frozenset(evidence.waiting & inventory.new.keys()))


def _non_member_urls(machine_urls: dict[int, str], last_urls: Mapping[int, str], members: Container[int]) -> dict[int, str]:
    """Return the URL of each node that the directory knows and that is no member, in the order of the ids.

    Args:
        last_urls: The URL that the directory has recorded at a node's removal, or "". It wins over the machine's URL.
    """
    urls = machine_urls | {node: url for node, url in last_urls.items() if url}
    return {node: url for node, url in sorted(urls.items()) if node not in members}


def _without_members(machine_urls: Mapping[int, str], urls_in_use: dict[int, str], former: set[int]) -> Inventory:
    """Return the inventory if no node names any members. Every machine in use then counts as new."""
    # The URL decides, so a node whose URL a machine in use has taken over is not reported as unclear.
    unused = {node: url for node, url in machine_urls.items() if url not in urls_in_use.values()}
    unclear = {node: url for node, url in unused.items() if node not in former}
    return Inventory(members={}, new=urls_in_use, removed={}, unclear=unclear, answering=set())


def evidence_about(
    session: Session, observed: Observation, nodes: Collection[int], answers: Mapping[int, NodeStatus | CtlError]
) -> Evidence:
    """Return what the history and the `answers` of `ask_nodes` show about some nodes that are not members."""
    if not nodes:  # reading the history takes further requests
        return Evidence(set(), set())
    logs = Reports(observed, "history", session.engine.audit_lines).found
    history = departures(log.items for log in logs.values())
    statuses = [one for one in answers.values() if isinstance(one, NodeStatus) and one.cluster_id == observed.cluster_id]
    prepared = {status.node_id for status in statuses if status.last_log is None}
    waiting = prepared | history.withdrawn
    removed = history.removed | {status.node_id for status in statuses if _has_left(status, observed)}
    return Evidence(removed=(removed - waiting).intersection(nodes), waiting=waiting.intersection(nodes))


def is_in_context(session: Session, url: str) -> bool:
    """Return whether a URL is an endpoint of a context that is not merely assumed. `cluster new` adds each machine there."""
    return url in session.settings.endpoints and not session.settings.is_context_assumed


def cluster_ids(observed: Observation) -> list[str]:
    """Return the id of the cluster, and its ids before recoveries."""
    earlier_ids = {cluster_id for status in observed.of_members for cluster_id in status.continues}
    return sorted({observed.cluster_id, *earlier_ids})


def ask_nodes(session: Session, observed: Observation, urls: Mapping[int, str]) -> dict[int, NodeStatus | CtlError]:
    """Return the answer of each node that still runs at its URL. URLs that now belong to a member are not asked."""
    member_addresses = {host_and_port(address.management) for address in observed.membership.nodes.values()}
    asked = {node: url for node, url in urls.items() if host_and_port(url) not in member_addresses}
    if not asked:
        return {}
    with session.deadline.paused(), closing(session.engine_at([*asked.values()])) as client:
        answers = client.statuses_at([*asked.values()], is_poll=True)
    return {node: answers[url] for node, url in asked.items() if _is_answer_of(node, answers[url], observed)}


def _is_answer_of(node: int, answer: NodeStatus | CtlError, observed: Observation) -> bool:
    """Return whether an answer comes from this node of the observed cluster, and not from another program at its URL.

    A refusal of the credentials counts as the node's answer, because a removed node may have outdated tokens.
    """
    if isinstance(answer, CtlError):
        return answer.exit_code is ExitCode.AUTH
    is_of_this_cluster = answer.cluster == observed.cluster and answer.cluster_id in {"", *cluster_ids(observed)}
    return is_of_this_cluster and answer.node_id == node


def _has_left(status: NodeStatus, observed: Observation) -> bool:
    """Return whether the status of a node of this cluster shows that the node was removed.

    Only a member receives the cluster's log. But a learner may have been taken out by a rollback, and a node whose
    membership is newer than the observed one may have been added since. So these do not count.
    """
    if status.last_log is None or status.node_id in status.membership.learners:
        return False
    return status.membership.order <= observed.membership.order


def _member_urls(
    observed: Observation, folder: CertificateFolder, machine_urls: Mapping[int, str], in_use: Container[int]
) -> dict[int, str]:
    """Return the URL of each member. The directory comes first, because it is the first to know that a machine has moved."""
    urls = {}
    for node, address in observed.membership.nodes.items():
        # A machine without a folder of its own has only a URL that is derived from its certificate and the context.
        has_recorded_url = node in in_use and f"node-{node}" in folder.machines
        urls[node] = machine_urls[node] if has_recorded_url else address.management
    return urls


def _replaced_by_members(non_members: Mapping[int, str], members: Mapping[int, str]) -> set[int]:
    """Return the nodes whose URL now belongs to a member with a higher id."""
    replaced = set()
    for node, url in non_members.items():
        if any(member > node and member_url == url for member, member_url in members.items()):
            replaced.add(node)
    return replaced


def _may_be_new(session: Session, observed: Observation, node: int, url: str) -> bool:
    """Return whether a machine in use waits to join.

    Ids grow, so an id above every member's is new. A lower id usually belongs to a removed node, unless the
    context lists its URL, or the cluster is growing back after a recovery.
    """
    has_highest_id = node > max(observed.membership.nodes)
    return has_highest_id or is_in_context(session, url) or _is_regrowing_after_recovery(observed)


def _is_regrowing_after_recovery(observed: Observation) -> bool:
    """Return whether a recovery has left one member, to which the lost nodes return with their own ids."""
    return len(observed.membership.nodes) == 1 and any(status.continues for status in observed.statuses)
