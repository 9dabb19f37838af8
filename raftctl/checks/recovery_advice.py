"""Advice for a node whose data directory is lost, was removed or is an older copy, and for a lost
quorum.

A node that was only stopped still has its vote, and is simply started. A node without its data
directory rejoins with a new incarnation, which only a quorum of the other voters can admit. Without
that quorum the old directories are needed.

A node can lack its data in these ways:

- Its directory is not the one that the membership names (`is_new_incarnation`). That directory is either empty, or
  left from an earlier incarnation.
- Its directory is an older copy, such as a restored disk image, so its vote cannot be trusted. Either the node
  reports that, or the leader sees a revert.
- It was wiped, which keeps its vote, and is `recovering`. To the leader, this looks like a revert too.
- Its directory was removed while it ran (`directory_gone`).

The advice depends on two questions. `lacks_acknowledged_entries` asks whether the node has forgotten entries, and so
perhaps its vote. `must_retire` asks whether its data must be retired before it can rejoin. An operator
can *permit* a revert with `allow-next-revert`.

    The node has                      lacks_acknowledged_entries   must_retire
    an empty directory                no                           no
    an earlier incarnation's data     no                           yes
    an older copy, by its own report  yes                          yes
    a revert, and is not recovering   yes                          unless permitted
    a revert, and is recovering       no, it may have been wiped   unless permitted

A voter `has_lost_vote` if its directory is empty or must be retired.

A *recovery* (`recover plan`) is the last resort: it makes a new cluster from the surviving directories.

A function named `to_…` returns the steps to a goal, and one named `for_…` returns the advice for a condition.
Source: docs/rejoin.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raft_engine.common.settings.deployment import SHIPPED
from raftctl.advice import FILE, REPORT, URL, Advice, Command, EngineCommand, Hint, Step, see
from raftctl.checks.deployment_advice import to_replace
from raftctl.checks.diagnosis import DoctorInput
from raftctl.checks.space_advice import to_purge_full_disk
from raftctl.cluster import pods
from raftctl.cluster.majority import majority
from raftctl.cluster.models import Membership, NodeStatus
from raftctl.cluster.observation import Absence, NodeReport, Observation
from raftctl.cluster.sites import Site, site_among
from raftctl.cluster.states import Flow
from raftctl.text import by_count, node_list

_RECOVER: Final = Advice("if a majority is destroyed", Command("recover plan", REPORT))
_NO_QUORUM: Final = Advice("the node can rejoin empty only while a quorum of the other voters is up", _RECOVER)
_CHECK_ENDPOINTS: Final = "check that this machine can reach the nodes' endpoints"
_LOOK_AGAIN: Final = "if they have just failed, check again in a few seconds, when the other members have noticed"

FOR_SILENT_LEADER: Final = Advice(
    "if the leader has just failed, the other voters elect a new one by themselves",
    "if this persists, the node is still the leader, and only its endpoint is unreachable from here",
)
IF_LOST: Final = Advice("if that directory is lost", Command("recover plan", REPORT))
TO_AWAIT_CATCH_UP: Final = Advice("to wait until the node has caught up", Command("health", wait=True, timeout="15m"))
TO_RESTORE_ETCD: Final = Command("backup restore", from_survivor=True)
IF_ALL_CORRUPT: Final = Advice("if no majority has intact data", Command("backup restore", FILE))
FROM_A_DATABASE: Final = Advice(
    "start the members with their old data",
    "if a majority is destroyed, take a snapshot or a copy of a survivor's member/snap/db",
    Command("backup restore", FILE),
)
"""Advice for when no etcd member answers. A member that starts without a quorum serves no requests."""


def to_restore_all(observed: Observation) -> str:
    """Return where to read about the restore of a cluster that has lost all data."""
    where = pods.RESTORE if observed.is_in_pods else 'docs/backups.md, "Restore a cluster"'
    return f"restore a backup ({where})"


def lacks_acknowledged_entries(observed: Observation, status: NodeStatus) -> bool:
    """Whether a node has lost entries that it acknowledged, and so may have lost its vote too.

    The evidence is the node's own alarm (`NodeStatus.is_older_copy`), or what the leader has seen.
    A node that raftctl has wiped lacks such entries as well, but does not count, because the wipe keeps the vote.
    """
    if observed.is_new_incarnation(status):
        return False
    if status.is_older_copy:
        return True
    return _leader_saw_revert(observed, status.node_id) and not status.may_be_wiped


def _leader_saw_revert(observed: Observation, node: int) -> bool:
    """Return whether the leader has seen a node's log lose entries that the node had acknowledged."""
    return observed.flow(node) == Flow.FENCED


def must_retire(observed: Observation, status: NodeStatus) -> bool:
    """Whether a node has data that must be set aside before it is admitted with a new incarnation: an
    older copy of its directory, or the directory of an earlier incarnation.
    """
    if observed.leads(status.node_id) or status.directory_gone:
        return False
    if status.is_older_copy:
        return True
    if observed.is_new_incarnation(status):
        # An incarnation that the membership does not name is either blank or an earlier one. Only the latter has a log.
        return status.is_started and status.last_log is not None
    # The data may stay if the loss is permitted. Otherwise it must go, even if the node is recovering from a wipe.
    return _leader_saw_revert(observed, status.node_id) and not observed.is_revert_permitted(status.node_id)


def has_lost_vote(observed: Observation, node: int) -> bool:
    """Whether a voter runs on an empty or outdated directory, and so can return only with a new incarnation."""
    status = observed.status(node)
    if status is None or node not in observed.membership.voters:
        return False
    return observed.is_new_incarnation(status) or must_retire(observed, status)


def is_former_endpoint(observed: Observation, node: NodeReport) -> bool:
    """Whether an endpoint is unreachable and is not a member's address.

    That is certain only if every member answers. Otherwise the endpoint may be another name of a silent member.
    """
    is_unreachable = node.error is not None and node.error.code == "unreachable"
    if node.node_id is not None or not is_unreachable:
        return False
    return observed.knows_members and all(observed.status(member) for member in observed.membership.nodes)


def find_waiting_nodes(observed: Observation) -> list[NodeStatus]:
    """Return the empty nodes that are no members of an existing cluster."""
    members = observed.membership.members
    return [status for status in observed.statuses if members and not status.is_started and status.node_id not in members]


def to_add(observed: Observation, nodes: Sequence[NodeStatus]) -> Command:
    """Return the command that adds nodes. They become voters if the cluster has too few, or then tolerates more failures."""
    voter_count = len(observed.membership.voters)
    becomes_odd = (voter_count + len(nodes)) % 2 == 1
    return Command("member add", *map(_member_argument, nodes), voter=voter_count < 3 or len(nodes) > 1 or becomes_odd)


def to_join(observed: Observation, status: NodeStatus) -> Advice:
    """Return how to add an empty node: together with the others that wait, or in the place of an unreachable voter."""
    add = to_add(observed, find_waiting_nodes(observed) or [status])
    silent = [node for node in observed.membership.voters if observed.status(node) is None]
    if not silent or observed.is_in_pods:  # a StatefulSet cannot give up a pod in its middle
        return Advice(add)
    replace = Command("replace-node", silent[0], with_=_member_argument(status))
    return Advice(add, f"or, if the machine of node {silent[0]} is gone", replace)


def to_move(observed: Observation, status: NodeStatus) -> Advice:
    """Return how to tell the other nodes the new address of a member that has moved permanently.

    Without a leader no member can be changed. If the voters that did not move are too few for a quorum,
    no leader will be elected, and every node must be given the addresses while it is stopped.
    """
    if observed.leader is not None or _has_quorum_in_place(observed):
        return Advice(Command("member set-address", _member_argument(status)))
    moved = [other for other in observed.statuses if observed.moved_from(other.node_id) is not None]
    command: Command = EngineCommand("set-address", *map(_member_argument, moved), config="node.toml")
    if status.deployment == SHIPPED:  # only services have the same path on every machine
        command = Site(SHIPPED).fit(command)
    return Advice("stop every node, then run on each machine", command, "then start the nodes")


def to_tell(observed: Observation, node: int, moved: NodeStatus) -> Advice:
    """Return how to tell a node about a change of addresses that the node has missed."""
    command = EngineCommand("set-address", _member_argument(moved), config="node.toml")
    return site_among(observed.statuses, node).while_stopped(f"node {node}", command)


def _has_quorum_in_place(observed: Observation) -> bool:
    """Return whether enough voters are up at the addresses that their peers use."""
    voters = observed.membership.voters
    in_place = [node for node in voters if observed.is_up(node) and observed.moved_from(node) is None]
    return len(in_place) >= majority(len(voters))


def _member_argument(status: NodeStatus) -> str:
    """Return a node as a command line names it: `ID=RAFT,URL`."""
    return f"{status.node_id}={status.advertised.raft or 'RAFT'},{status.advertised.management or 'URL'}"


def has_quorum_without(observed: Observation, node: int) -> bool:
    return len(observed.up_without(node)) >= majority(len(observed.membership.voters))


def to_readmit(membership: Membership, node: int) -> Command:
    """Return the command that lets a node rejoin with an empty data directory. A learner has no
    vote to lose.
    """
    if node in membership.learners and node not in membership.voters:
        return Command("trigger allow-next-revert", to=node)
    return Command("rejoin-node", node)


def _to_return_with_data_or_empty(observed: Observation, node: int, to_keep_data: Hint, to_empty: Hint) -> Advice:
    """Return both ways back for a node: with its data, and empty. Without a quorum of the others, say why it cannot be empty.

    Args:
        to_keep_data: How the node returns with its data directory.
        to_empty: How the node gets an empty directory, after which it is readmitted.
    """
    if not has_quorum_without(observed, node):
        return Advice(to_keep_data, _NO_QUORUM)
    return Advice(to_keep_data, to_empty, "then", to_readmit(observed.membership, node))


def for_missing_directory(observed: Observation, node: int) -> Advice:
    """Return advice for a running node whose data directory was moved or removed."""
    if pod := observed.pod(node):
        restart = Advice("check its volume, and restart its pod", pod.to_restart)
        new_volume = f"if its volume is lost, give it an empty one ({pods.REBUILD})"
        return _to_return_with_data_or_empty(observed, node, restart, new_volume)
    back = f"restore the data directory of node {node} and restart its process"
    emptied = Advice("if it is lost, restart the process with an empty directory")
    if observed.cluster == "dev":  # the name of every local cluster
        emptied = Advice(emptied, "in a local cluster", Command("dev stop", node), "then", Command("dev start", node))
    return _to_return_with_data_or_empty(observed, node, back, emptied)


def for_older_copy(observed: Observation, node: int) -> Advice:
    """Return advice for a node that lost acknowledged entries."""
    if not has_quorum_without(observed, node):
        return Advice(f"stop node {node} and restore the data directory that it used last", _NO_QUORUM)
    readmit = to_readmit(observed.membership, node)
    status = observed.status(node)
    if node not in observed.membership.voters or status is None:
        return Advice(_to_empty_directory(observed, node), "then", readmit)
    # For a voter that answers, `rejoin-node` sets the old data aside itself.
    # A person must decide about a node that was wiped by hand, and so still has its vote. The command is then not
    # marked as `automatic`, which `doctor --fix` would run.
    has_certainly_lost_vote = status.is_older_copy or not status.may_be_wiped
    return Advice(readmit.automatic() if has_certainly_lost_vote else readmit)


def _to_empty_directory(observed: Observation, node: int) -> str:
    if observed.pod(node):
        return f"give node {node} an empty volume ({pods.REBUILD})"
    return f"stop node {node}, move its data directory away, and start the node with an empty directory"


def for_new_incarnation(observed: Observation, node: int) -> Advice:
    """Return advice for a node that runs with an empty data directory."""
    if (status := observed.status(node)) is not None and status.data_elsewhere is not None:
        back = f"correct data_dir, the link or the mount, and restart node {node}"
        emptied = (
            "only if that data is of no use, add .lost to the name of its directory "
            "(or take its volume out of fstab), and restart the node"
        )
        return _to_return_with_data_or_empty(observed, node, back, emptied)
    if has_quorum_without(observed, node):
        return Advice(to_readmit(observed.membership, node).automatic())
    return Advice(_to_restore_directory(observed, [node]), _NO_QUORUM)


def _to_restore_directory(observed: Observation, nodes: list[int]) -> str:
    """Return how one of these nodes gets its old data directory again."""
    which = " or ".join(map(str, nodes))
    if observed.is_in_pods:
        return f"if the old volume of node {which} still exists, bind the pod's claim to it again"
    return f"restore the data directory of node {which} as it was when the node stopped, and restart its process"


def for_silent_node(observed: Observation, node: int) -> Advice:
    """Return advice for a node that does not answer. The node may merely be stopped, or only its endpoint may be blocked."""
    pod = observed.pod(node)
    if observed.answers_only_leader(node):
        return Advice(f"node {node} is running and the leader reaches it, so {_CHECK_ENDPOINTS}", pods.IF_NEW if pod else "")
    if pod:
        emptied = f"only if its volume is lost, give it an empty one ({pods.REBUILD})"
        return _to_return_with_data_or_empty(observed, node, Advice(pods.IF_NEW, pod.to_start), emptied)
    start = "start or restart its process with its old data directory"
    start_empty = "only if that directory is lost, start the node with an empty one"
    return Advice(_to_return_with_data_or_empty(observed, node, start, start_empty), advise_on_lost_machine(observed, node))


def advise_on_lost_machine(observed: Observation, node: int | None) -> Advice:
    """Return how to replace a voter that does not answer. There is no advice for any other node, or without a quorum."""
    if node is None or node not in observed.membership.voters or not observed.quorum.reached:
        return Advice()
    if observed.status(node) is not None or observed.answers_only_leader(node):
        return Advice()
    return to_replace(observed, node).under("if its machine is permanently lost")


def for_needed_voter(observed: Observation, node: int, *, is_local: bool) -> Advice:
    """Return advice for a voter that is down, and without which there is no quorum."""
    if pod := observed.pod(node):
        return Advice(f"there is no quorum without node {node}", pod.to_start, IF_LOST)
    start = Command("dev start", node) if is_local else site_among(observed.statuses, node).service("start")
    return Advice(f"there is no quorum without node {node}", "first start it with its old data directory", start, IF_LOST)


def voters_up(observed: Observation) -> str:
    """Return how many voters are up and how many are needed, with the voters that are missing."""
    quorum = observed.quorum
    text = f"{quorum.reachable} of {quorum.voters} voters up, {quorum.needed} needed"
    missing = [node for node in observed.membership.voters if not observed.is_up(node)]
    return f"{text}; {node_list(missing, 'is', 'are')} missing" if missing else text


def no_leader(observed: Observation) -> tuple[str, Hint]:
    """Return what is known about the missing leader, and what to do. An election is suggested only if a quorum is up."""
    quorum = observed.quorum
    if not quorum.voters:
        return _no_leader_without_members(observed), see("doctor")
    if quorum.unknown and observed.unusable:
        return f"none of the polled nodes is the leader; {observed.unusable[0].detail}", observed.unusable[0].hint
    if quorum.unknown:
        return "none of the polled nodes is the leader, and not all nodes were polled in time", "use a longer --timeout"
    if not quorum.reached:
        return _no_leader_without_quorum(observed)
    return _no_leader_despite_quorum(observed)


def _no_leader_without_members(observed: Observation) -> str:
    if observed.has_other_cluster:
        return "the expected cluster has no leader, and a node of a different cluster answers"
    if observed.is_uninitialised:
        return "there is no leader, and the cluster is not initialised"
    return "there is no leader, and no node that answers knows the members"


def _no_leader_without_quorum(observed: Observation) -> tuple[str, Hint]:
    tally = voters_up(observed)
    if doubt := observed.doubt_of_lost_quorum:
        return f"{tally}; {doubt}", Advice(to_restore_quorum(observed), see("doctor"))
    restore = to_restore_quorum(observed).under("no election can succeed without a quorum")
    return f"there is no leader: {tally}", Advice(restore, see("doctor"))


def _no_leader_despite_quorum(observed: Observation) -> tuple[str, Hint]:
    if doubt := observed.doubt_of_lost_leader:
        return f"none of the reachable nodes is the leader; {doubt}", Advice(FOR_SILENT_LEADER, see("doctor"))
    if observed.is_etcd:
        hint = Advice("etcd members elect a leader by themselves", "if they do not, check their logs and network links")
        return "there is no leader", hint
    moved = [status for status in observed.statuses if observed.moved_from(status.node_id) is not None]
    if moved and not _has_quorum_in_place(observed):
        numbers = node_list([status.node_id for status in moved])
        message = f"there is no leader, because the other nodes still use the old address of {numbers}"
        return message, to_move(observed, moved[0])
    return "there is no leader", Advice(see("status"), "to start an election", Command("trigger elect"))


def to_restore_quorum(observed: Observation, *, without: int | None = None) -> Advice:
    """Return how to bring back the missing voters. A recovery is suggested only if nothing indicates
    that writes still work.

    Args:
        without: A voter that is not expected to come back.
    """
    others = [node for node in observed.membership.voters if node != without]
    down = [node for node in others if _is_known_down(observed, node)]
    silent = [node for node in down if observed.status(node) is None]  # the rest answer, but do not count as up
    leader_hears_all = bool(silent) and all(map(observed.answers_only_leader, silent))
    may_be_hidden_from_raftctl = observed.doubt_of_lost_quorum or leader_hears_all
    if may_be_hidden_from_raftctl:
        start = f"if the nodes are down, {_start_with_old_data(silent)}" if silent else ""
        look_again = _LOOK_AGAIN if observed.is_etcd else ""
        return Advice(_CHECK_ENDPOINTS, start, look_again)
    if observed.is_etcd:
        start = f"start {node_list(silent)} with the old data directory"
        return Advice(start, "if a majority is destroyed", TO_RESTORE_ETCD)
    return _to_restore_engine_quorum(observed, down, silent)


def _is_known_down(observed: Observation, node: int) -> bool:
    absence = observed.absence(node)
    return absence is not None and absence not in {Absence.UNKNOWN, Absence.UNUSABLE}


def _to_restore_engine_quorum(observed: Observation, down: list[int], silent: list[int]) -> Advice:
    """Return how to bring back the voters of a raft_engine cluster, beginning with those that may have their data.

    Args:
        down: The voters that do not count as up. Each is silent, or answers with its data, or answers without it.
        silent: Those of `down` that do not answer.
    """
    without_data = [node for node in down if _answers_without_data(observed, node)]
    answering = [status for status in observed.statuses if status.node_id in down]
    answering_with_data = [status for status in answering if status.node_id not in without_data]
    reactivate = _to_reactivate_voters(observed, silent, answering_with_data)
    if observed.quorum.reached:
        # The caller needs more voters than are up, for example to take one away. The quorum can admit empty nodes.
        rejoins = [Advice(f"to bring back node {node}", Command("rejoin-node", node)) for node in without_data]
        return Advice(reactivate, *rejoins)
    if not silent and not without_data:  # nothing suggests that data is lost
        return reactivate
    restore = _to_restore_lost_data(observed, without_data, is_fallback=bool(reactivate))
    leader_hears_silent_voter = observed.quorum.heard > 0
    if leader_hears_silent_voter:  # a recovery would be premature
        return Advice(reactivate, restore)
    recover = pods.with_recovery_in_pods(_RECOVER) if observed.is_in_pods else _RECOVER
    return Advice(reactivate, restore, recover)


def _to_restore_lost_data(observed: Observation, without_data: list[int], *, is_fallback: bool) -> Advice:
    """Return the way to a quorum that needs a lost data directory. It `is_fallback` if easier ways precede it."""
    if not without_data:
        return Advice()
    restore = _to_restore_directory(observed, without_data)
    if is_fallback:
        restore = f"only if that gives no quorum, {restore}"
    return Advice(restore, "once there is a quorum, the other nodes can rejoin with empty directories")


def _to_reactivate_voters(observed: Observation, silent: list[int], answering: list[NodeStatus]) -> Advice:
    """Return how to bring back the voters that may still have their data, the quickest way first."""
    stopped = [_to_count_again(observed, status) for status in answering if status.stopped]
    running = [_to_count_again(observed, status) for status in answering if not status.stopped]
    return Advice(*dict.fromkeys(stopped), _to_start(observed, silent), *running)


def _to_start(observed: Observation, silent: list[int]) -> Advice:
    if not silent:
        return Advice()
    if observed.is_in_pods:
        describe_commands = [pod.to_describe for node in silent if (pod := observed.pod(node))]
        return Advice(Step(f"bring back {node_list(silent)}, and delete no volume"), *describe_commands)
    starts = [site_among(observed.statuses, node).service("start") for node in silent]
    return Advice(Step(_start_with_old_data(silent)), *starts)


def _start_with_old_data(nodes: list[int]) -> str:
    return f"start {node_list(nodes)} with {by_count(len(nodes), 'its old data directory', 'their old data directories')}"


def _to_count_again(observed: Observation, status: NodeStatus) -> Hint:
    """Return how a voter that answers and has its data directory can count towards the quorum again.

    The advice does not refer to `doctor`'s finding about the voter, because a finding about a run may replace that one.
    """
    node = status.node_id
    absence = observed.absence(node)
    if status.full_disk is not None:
        remedy = "raise the disk quota" if status.over_quota else "free disk space"
        to_free = f"{remedy} on node {node}, then restart its process unless it returns by itself"
        return to_purge_full_disk(observed, status) or to_free
    if status.fatal is not None:
        return f"fix the cause of the failure of node {node}, and restart its process unless it returns by itself"
    if status.stopped:
        restart = f"restart the process of node {node} to start its stopped engine"
        runs = [one.run for one in observed.statuses if one.run is not None]
        is_in_run = any(run.running and node in run.nodes for run in runs)
        return f"{restart}, unless a run is still in progress" if is_in_run else restart
    if absence is Absence.UNREACHED:
        return f"check the link from the leader to node {node}"
    return Advice(f"node {node} {absence}, see", Command("status"))


def _answers_without_data(observed: Observation, node: int) -> bool:
    """Return whether a node answers, but no longer has the data that it acknowledged."""
    status = observed.status(node)
    if status is None:
        return False
    return status.directory_gone or observed.is_new_incarnation(status) or lacks_acknowledged_entries(observed, status)


def to_begin(facts: DoctorInput) -> Hint:
    """Return what to do if all nodes that answer are empty."""
    if facts.living_cluster is not None:
        return facts.living_cluster.hint
    if not facts.now.is_uninitialised:
        return Advice("first bring back the other nodes, which may have the cluster's data", "then", Command("doctor"))
    if facts.known_cluster:
        lost = f"if the data of cluster {facts.known_cluster[:8]} is lost, {to_restore_all(facts.now)}"
        return Advice(lost, "to start an empty cluster", Command("init"))
    if facts.now.is_in_pods:  # raftctl's pod has no context that would remember a cluster
        lost = f"if the pods have lost their volumes, {to_restore_all(facts.now)}"
        return Advice(lost, "only if they never had data", Command("init"))
    if len(facts.now.nodes) == 1:  # an empty node does not know that it was a member
        ask = Advice("if this node is a member that lost its disk, ask another member", Command("doctor", e=URL))
        return Advice(ask, "otherwise", Command("init"))
    return Command("init")
