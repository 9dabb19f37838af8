"""The rules before the members of etcd are restored from one snapshot."""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from typing import Final

from raftctl.advice import FILE, Advice, Command, Hint, N, see
from raftctl.checks.findings import Finding, finding, unknown
from raftctl.cluster.etcd_versions import can_restore, sends_snapshot_as_learner
from raftctl.cluster.models import NodeStatus, index_of
from raftctl.cluster.observation import Observation
from raftctl.cluster.states import State
from raftctl.config.endpoint_url import host_and_port
from raftctl.text import listed, node_list

OLD_DATA_SAVED: Final = "old-data-saved"


def best_copy(observed: Observation) -> NodeStatus | None:
    """Return the member that has applied the most entries, which are committed.

    A learner counts only if its version can send a snapshot. A voter wins a tie.
    """
    senders = [one for one in observed.of_members if one.state != State.LEARNER or sends_snapshot_as_learner(one)]
    return max(senders, key=lambda status: (index_of(status.applied), status.state != State.LEARNER), default=None)


def old_data_saved(measured: str, *, holds: bool) -> Finding:
    """Return the rule that a snapshot keeps the data which a file replaces. It can fail only when that snapshot is saved."""
    hint = Advice(
        "fix the cause, and run the command again",
        Advice("to save the data of another member", Command("snapshot save", FILE, node=N)),
        f"to keep the old data only in the data directories, add --override {OLD_DATA_SAVED}",
    )
    return finding(OLD_DATA_SAVED, holds, measured, "a snapshot of the current data", hint=hint, overridable=True)


def quorum_lost(observed: Observation) -> Finding:
    """Return the rule that the quorum is lost, which a restore from a survivor requires."""
    quorum = observed.quorum
    wanted = "too few voters answer to elect a leader"
    measured = f"{quorum.reachable} of {quorum.voters} voters answer"
    if quorum.reached:
        hint = Advice("to see which members need a rebuild", Command("doctor"))
        return finding("quorum-lost", False, measured, wanted, hint=hint)
    if observed.doubt_of_lost_quorum or not quorum.is_lost:
        return unknown("quorum-lost", observed.doubt_of_lost_quorum or measured, wanted, hint=see("status"))
    return finding("quorum-lost", True, measured, wanted)


def old_cluster_stopped(returned: Sequence[int], run_id: str, *, can_undo: bool) -> Finding:
    """Return the rule that the old cluster has not come back. `returned` has the members that answered for
    the old cluster.
    """
    keep = Advice("to keep the old cluster", Command("runs abort", run_id)) if can_undo else None
    resume = Command("runs resume", run_id, override="old-cluster-stopped")
    hint = Advice(keep, "to discard the writes of the old cluster", resume)
    back = f"the old cluster came back on {node_list(returned)}, and may have acknowledged writes"
    measured = back if returned else "the old cluster has not answered since the stop"
    wanted = "the old cluster stays stopped"
    return finding("old-cluster-stopped", not returned, measured, wanted, hint=hint, overridable=True)


def no_new_writes(revision: int, planned: int, run_id: str) -> Finding:
    """Return the rule `snapshot-latest`: the cluster has taken no writes since the plan was made.

    The caller checks this rule only if the plan was made without a quorum. Such a plan assumes that nothing more
    is written, so the operator has not accepted the loss of later writes.

    Args:
        revision: The highest revision that raftctl has seen a member report.
        planned: The latest revision that the plan takes into account.
    """
    hint = Advice("to keep the newer data", Command("runs abort", run_id))
    measured = f"a member has reported revision {revision}"
    wanted = f"no revision after {planned}, the latest in the plan"
    return finding("snapshot-latest", revision <= planned, measured, wanted, hint=hint)


def members_known(observed: Observation, listening: Mapping[int, str], moved: Container[int] = ()) -> Finding:
    """Return the rule that every member either answers or is stopped.

    Args:
        listening: For each member that will be restored, its address, if that accepts connections.
        moved: The members that the restore gives a new address. Their status came from the old address, so it says
            nothing about the process at the new one.
    """
    silent_urls = [url for node, url in listening.items() if observed.status(node) is None or node in moved]
    wanted = "every member either answers or is stopped"
    hint = Advice(
        "check that process: it may have newer data, or belong to another cluster",
        "a member that was started without a quorum does not answer either",
        "to replace its data, add --override members-known",
    )
    if silent_urls:
        why = f"a process listens at {listed(silent_urls)}, but does not answer"
        return unknown("members-known", why, wanted, hint=hint, overridable=True)
    return finding("members-known", True, f"running members: {listed(listening)}", wanted, overridable=True)


def left_out_stopped(still_listening: Mapping[int, str]) -> Finding:
    """Return the rule that nothing runs at the addresses that a restore gives up.

    Args:
        still_listening: Those of the addresses that accept connections, by node id.
    """
    running = [f"node {node} runs at {url}" for node, url in still_listening.items()]
    measured = listed(running) if running else "no excluded member is running"
    wanted = "every member that is left out or moved is stopped"
    hint = "stop that member, or include it with --member"
    return finding("left-out-stopped", not still_listening, measured, wanted, hint=hint)


def same_cluster(in_snapshot: Sequence[str], known: Sequence[str], configured_urls: Sequence[str] | None = None) -> Finding:
    """Return the rule that a snapshot belongs to this cluster. Peer URLs are compared, as a snapshot has no cluster id.

    Args:
        in_snapshot: The peer URLs that the snapshot lists.
        known: The peer URLs of the members.
        configured_urls: The URLs from the manifest, the endpoints and `--member`. They are given only if the cluster
            could not name its members. `known` then comes from the snapshot, so a match proves nothing, and the
            snapshot must also share a host with these URLs.
    """
    others = [url for url in in_snapshot if url not in known]
    wanted = "the snapshot lists only members of this cluster"
    hint = Advice(
        "check that this is the right file, and that the other members in it are stopped", "then add --override same-cluster"
    )
    if not in_snapshot:
        return unknown("same-cluster", "the snapshot lists no members", wanted, hint=hint, overridable=True)
    if configured_urls is not None and not _hosts(configured_urls) & _hosts(in_snapshot):
        why = f"the snapshot lists {listed(in_snapshot)}, but this cluster is known only at {listed(configured_urls)}"
        return unknown("same-cluster", why, wanted, hint=hint, overridable=True)
    measured = f"the snapshot also lists {listed(others)}" if others else "the snapshot lists no other member"
    return finding("same-cluster", not others, measured, wanted, hint=hint, overridable=True)


def _hosts(urls: Sequence[str]) -> set[str]:
    return {host_port[0] for url in urls if (host_port := host_and_port(url)) is not None}


def etcdutl_rules(observed: Observation, version: str, *, bumps: bool, hint: Hint) -> list[Finding]:
    """Return the rules for `etcdutl`, the program that restores. `hint` says how to get another version."""
    return [_etcdutl_fits(observed, version, hint), _revision_bumped(version, hint, bumps=bumps)]


def _etcdutl_fits(observed: Observation, version: str, hint: Hint) -> Finding:
    theirs = sorted({status.version for status in observed.statuses})
    measured = f"etcdutl {version}; members: {listed(theirs) if theirs else 'unknown'}"
    wanted = "etcdutl has the members' minor version, or 3.5 for members of 3.4"
    fits = bool(theirs) and all(can_restore(version, other) for other in theirs)
    result = finding("etcdutl-fits", fits, measured, wanted, hint=hint, overridable=True)
    return result if theirs else result.as_warning()  # a restore must be possible even if no member answers


def _revision_bumped(version: str, hint: Hint, *, bumps: bool) -> Finding:
    goes_back = "clients that are not restarted would keep keys that no longer exist"
    ability = "can raise the revision" if bumps else f"cannot raise the revision, so {goes_back}"
    measured = f"etcdutl {version} {ability}"
    instead = Advice(hint, "or restart every client afterwards, and add --override revision-bumped")
    return finding("revision-bumped", bumps, measured, "etcdutl has --bump-revision", hint=instead, overridable=True)
