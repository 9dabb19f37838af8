"""The plan of `backup restore` on etcd: the parameters, the rules, the warnings about lost data, and the initial state.

The data comes from a snapshot file, or from a survivor, which still answers although the quorum is lost.
The new cluster's revision is *bumped* above every revision that a client may have seen, so that it never goes back.
"""

from __future__ import annotations

import hashlib
import secrets
import shutil
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.common.system.paths import exists
from raftctl.actions.etcd.certificates import can_return
from raftctl.advice import Advice, Hint
from raftctl.checks.etcd.doctor import QUOTA_SHARE_MAX
from raftctl.checks.etcd.restore import (
    OLD_DATA_SAVED,
    best_copy,
    etcdutl_rules,
    left_out_stopped,
    members_known,
    old_data_saved,
    quorum_lost,
    same_cluster,
)
from raftctl.checks.etcd.revision import highest_revision
from raftctl.checks.findings import Finding, LockHolder, finding, unknown, warning
from raftctl.checks.member_rules import no_lock
from raftctl.client.etcd.messages import Location, Member
from raftctl.client.etcd.naming import initial_cluster_of
from raftctl.client.listening import accepts_connections
from raftctl.client.parallel import call_all
from raftctl.cluster.observation import NO_NODE, Observation
from raftctl.runbook.etcd.etcdutl import TO_GET_ETCDUTL, Etcdutl
from raftctl.runbook.etcd.machine import CONNECT_S, EtcdState, Machine, check_machines, drivers_work, locate
from raftctl.runbook.etcd.machine_report import LOG_BYTES, Needs
from raftctl.runbook.framework import Plan
from raftctl.runbook.journal import RunFile, read_runs, runs_path
from raftctl.runbook.state import state_of
from raftctl.session import Session
from raftctl.text import human_bytes, listed, node_list

NAME: Final = "etcd-restore"
BUMP: Final = 1_000_000_000
"""The revision bump that etcd's documentation advises. It covers more than a week of 1500 writes a second."""
_LOCK_UNKNOWN: Final = warning(
    "no-lock", "no member answers, so the lock cannot be read", "no other run is in progress", overridable=True
)


class SnapshotFile(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot file. `has_hash` is false for a database that was copied from a data directory."""

    path: str
    size_bytes: int
    sha256: str
    has_hash: bool
    revision: int
    members: list[Member]
    lacks_authentication: bool = False


class EtcdRestoreParams(msgspec.Struct, frozen=True, kw_only=True):
    """The parameters of a restore. Members and drivers are keyed by node number.

    Attributes:
        file: The snapshot, or None to restore the data of a survivor.
        members: The members of the new cluster, with their new URLs.
        left_out: The members of the old cluster that are not restored.
        before: The restored members whose URLs change, with their old URLs.
        own_urls: The URLs that are known to belong to this cluster. They are set only if the list of members
            comes from the snapshot instead of the cluster.
        quota_bytes: The smallest quota of a member; 0 if none is known.
    """

    file: SnapshotFile | None
    members: dict[int, Member]
    left_out: dict[int, Member]
    drivers: dict[int, str]
    etcdutl: Etcdutl
    bump: int
    timeout_s: float
    before: dict[int, Member] = {}
    own_urls: list[str] | None = None
    quota_bytes: int = 0

    @property
    def is_from_survivor(self) -> bool:
        """Whether the data comes from a member that has survived, instead of a snapshot file."""
        return self.file is None

    @property
    def given_up(self) -> dict[int, Member]:
        """The old members that must not run, with their old URLs: those that are left out or have moved away.

        A member of `before` has moved away if the new cluster uses none of its old URLs.
        """
        new_urls = {url for member in self.members.values() for url in _all_urls(member)}
        moved_away = {node: old for node, old in self.before.items() if new_urls.isdisjoint(_all_urls(old))}
        return self.left_out | moved_away


class EtcdRestoreState(EtcdState, kw_only=True):
    """What a restore remembers.

    Attributes:
        revision: The revision of the new cluster; 0 if etcdutl cannot bump it.
        running: The members that ran when the plan was made.
        old_id: The id of the cluster that is replaced; empty if it has never answered.
        known_revision: The highest revision of that cluster that the plan has polled, or the context has recorded.
        had_quorum: Whether the plan saw a cluster that accepts writes.
        promises_snapshot: Whether the plan names a member whose data it saves first.
        token: The cluster token, from which etcd derives the ids of the new cluster.
        retired: The name that the old data gets.
        load_bytes: The space that the new data takes on each member.
        backup: The snapshot of the old cluster, at `saved_revision`.
        snapshot: The snapshot from which the new data was made, at `snapshot_revision`.
        stopping: The members whose driver was told to stop them.
        never_loaded: The members whose load has not begun, either by a driver or by a person.
        returned: The members that have answered for the old cluster after the stop.
        serves: Whether a member has answered for the new cluster.
        back: The members that an undo has put back.
        hash: The hash from the comparison of the restored members' data.
        revision_now: The lowest revision that a member of the new cluster has reported in the last step.
    """

    revision: int = 0
    running: list[int] = msgspec.field(default=[])
    old_id: str = ""
    known_revision: int | None = None
    had_quorum: bool = True
    promises_snapshot: bool = False
    token: str = ""
    retired: str = ""
    load_bytes: int = 0
    backup: str | None = None
    saved_revision: int = 0
    snapshot: str | None = None
    snapshot_revision: int | None = None
    stopping: dict[int, bool] = msgspec.field(default={}, name="stopping_")  # stored as `stopping_1`, `stopping_2`, …
    never_loaded: list[int] = msgspec.field(default=[])
    returned: list[int] = msgspec.field(default=[])
    serves: bool = False
    back: list[int] = msgspec.field(default=[])
    hash: str | None = None
    revision_now: int = 0


def new_cluster_id(members: Iterable[Member], token: str) -> str:
    """Return the id that etcd derives (server/etcdserver/api/membership: NewMember, genID)."""

    def id_of(data: bytes) -> bytes:
        return hashlib.sha1(data, usedforsecurity=False).digest()[:8]

    member_ids = []
    for member in members:
        peer_urls = "".join(sorted(member.peer_urls))
        member_ids.append(id_of((peer_urls + token).encode()))
    cluster_id = id_of(b"".join(sorted(member_ids)))
    return f"{int.from_bytes(cluster_id):x}"


def listening(members: Mapping[int, Member]) -> dict[int, str]:
    """Return an address of each member that accepts connections. Without a quorum, a running member may
    answer no request.
    """
    addresses = [(node, url) for node, one in sorted(members.items()) for url in (*one.peer_urls, *one.client_urls[:1])]
    urls = [url for _node, url in addresses]
    are_open = call_all(lambda url: accepts_connections(url, CONNECT_S), urls)
    # If several addresses of a member are open, the last one is returned.
    return {node: url for (node, url), is_open in zip(addresses, are_open, strict=True) if is_open}


def restores(cluster: str) -> list[RunFile]:
    """Return the restores of a cluster in the journals of this machine, the latest first."""
    return [run for run in read_runs() if (run.began.command, run.began.cluster) == (NAME, cluster)]


def plan_restore(params: EtcdRestoreParams, session: Session, observed: Observation, lock_holder: LockHolder | None) -> Plan:
    """Return the plan; see `Runbook.plan`."""
    cluster = session.settings.context_name or ""
    running = listening(params.members)
    earlier = restores(cluster)
    needed_here = _bytes_needed_here(_database_bytes(params, observed), len(params.members))
    state = _first_state(params, session, observed, running, earlier)
    machines = []
    for node, member in sorted(params.members.items()):
        machine = locate(
            session, state, node, params.drivers[node], Location.of(member)
        )  # adds its pod or process to `state`
        machines.append(machine)
    moved_away = [node for node in params.members if node in params.given_up]  # restored, but at other addresses
    findings = [
        *_source_rules(params, observed),
        members_known(observed, running, moved=moved_away),
        left_out_stopped(listening(params.given_up)),
        *etcdutl_rules(observed, params.etcdutl.version, bumps=params.etcdutl.bumps, hint=TO_GET_ETCDUTL),
        _has_space(needed_here),
        *drivers_work(machines, check_machines(session, machines), Needs(load_bytes=state.load_bytes)),
        certificates_rule(session, params),
        _no_other_restore(earlier),
        no_lock(observed, NO_NODE, lock_holder) if observed.statuses else _LOCK_UNKNOWN,
    ]
    source = Path(params.file.path).name if params.file else "a survivor"
    return Plan(
        what=f"restore cluster {cluster} from {source}",
        findings=findings,
        steps=_sentences(params, observed, state, machines, session.flags.override),
        notes=[*_losses(params, observed), *_cautions(params, session, observed, state)],
        state=state,
    )


def certificates_rule(session: Session, params: EtcdRestoreParams) -> Finding:
    """Return the rule that the restored members can connect to each other, and can be seen by the run."""
    client_urls = {node: member.client_urls[0] for node, member in params.members.items()}
    return can_return(session, client_urls, params.members)


def _database_bytes(params: EtcdRestoreParams, observed: Observation) -> int:
    """Return the size of the snapshot, or of the best surviving database if that is larger."""
    best = best_copy(observed)
    of_survivor = best.etcd.size_bytes if best and best.etcd else 0
    of_file = params.file.size_bytes if params.file else 0
    return max(of_file, of_survivor)


def _bytes_needed_here(database_bytes: int, member_count: int) -> int:
    """Return the space that a restore needs on this machine."""
    directory_bytes = database_bytes + LOG_BYTES
    archives_bytes = directory_bytes * member_count
    # Besides the archives of the members, there are the directory that is being built and the saved snapshot.
    return archives_bytes + directory_bytes + database_bytes


def _first_state(
    params: EtcdRestoreParams, session: Session, observed: Observation, running: Iterable[int], earlier: Sequence[RunFile]
) -> EtcdRestoreState:
    """Return the state with which the run begins. `earlier` has this machine's other restores of the cluster."""
    known_revision = max(highest_revision(observed), session.etcd.identity.known.revision)
    return EtcdRestoreState(
        cluster=session.settings.context_name or "",
        initial_cluster=initial_cluster_of(params.members[node] for node in sorted(params.members)),
        revision=_new_revision(params, known_revision, earlier),
        running=[*running],
        never_loaded=sorted(params.members),
        old_id=session.etcd.identity.id,
        known_revision=known_revision,
        had_quorum=observed.quorum.reached,
        promises_snapshot=best_copy(observed) is not None,
        token=secrets.token_hex(8),
        retired=time.strftime(f"retired-%Y%m%dT%H%M%SZ-{secrets.randbelow(10_000)}", time.gmtime()),
        load_bytes=_database_bytes(params, observed) + 2 * LOG_BYTES,  # a running member keeps a second log file ready
    )


def _new_revision(params: EtcdRestoreParams, known_revision: int, earlier: Sequence[RunFile]) -> int:
    """Return the revision at which the new cluster begins, or 0 if etcdutl cannot bump it."""
    file_revision = params.file.revision if params.file else 0
    # Earlier restores count, so that restoring the same file twice gives a higher revision.
    restored_revisions = [state_of(run.began.facts, EtcdRestoreState).revision for run in earlier]
    highest = max(known_revision, file_revision, *restored_revisions)
    return highest + params.bump if params.etcdutl.bumps else 0


def _sentences(
    params: EtcdRestoreParams,
    observed: Observation,
    state: EtcdRestoreState,
    machines: Sequence[Machine],
    overrides: Sequence[str],
) -> list[Hint]:
    """Return the steps as the plan lists them."""
    file = params.file
    nodes = sorted(params.members)
    if best := best_copy(observed):
        save = f"save a snapshot of node {best.node_id} in the directory of the journal"
    else:
        save = "save a snapshot if a member answers by then"
    if file and OLD_DATA_SAVED in overrides:
        save += ", and continue even if that fails"

    if file:
        prepare = f"prepare the new data of {node_list(nodes)} from {file.path} (revision {file.revision})"
    else:
        prepare = f"prepare the new data of {node_list(nodes)} from that snapshot"
    if state.revision:
        prepare += f", at revision {state.revision}, with all earlier revisions compacted"

    replacements = [
        f"replace the data of node {one.node} ({one.location.name} at {one.location.client_url}) {one.how_driven}"
        for one in machines
    ]
    return [
        save,
        prepare,
        f"stop {node_list(nodes)}",
        Advice(*replacements),
        "start the members as a new cluster (no rollback is possible once a majority runs)",
        f"compare their data, and switch context {state.cluster} to the new cluster",
    ]


def _source_rules(params: EtcdRestoreParams, observed: Observation) -> list[Finding]:
    """Return the rules for the data that is restored: that of a survivor, or that of a file."""
    file = params.file
    if file is None:
        return [quorum_lost(observed)]
    members = [*params.members.values(), *params.left_out.values(), *params.before.values()]
    best = best_copy(observed)
    return [
        _snapshot_intact(file),
        same_cluster(_peer_urls(file.members), _peer_urls(members), params.own_urls),
        old_data_saved(f"the first step asks node {best.node_id}" if best else "no member answers", holds=True),
    ]


def _snapshot_intact(file: SnapshotFile) -> Finding:
    wanted = "the file ends with its hash"
    if file.has_hash:
        return finding("snapshot-intact", True, f"{human_bytes(file.size_bytes)}, verified", wanted, overridable=True)
    hint = "if the file is a copy of member/snap/db, add --override snapshot-intact"
    return unknown("snapshot-intact", "the file has no hash, or is truncated", wanted, hint=hint, overridable=True)


def _no_other_restore(earlier: Sequence[RunFile]) -> Finding:
    unfinished = [run.run_id for run in earlier if run.next_commands]
    measured = f"unfinished: {listed(unfinished)}"
    return finding("no-other-restore", not unfinished, measured, "no other restore", overridable=True)


def _losses(params: EtcdRestoreParams, observed: Observation) -> list[Hint]:
    """Return the notes that say which data is lost, and which is kept."""
    given_up = sorted(params.given_up)
    notes: list[Hint] = [*_lost_writes(params.file, observed)]
    if silent := [node for node in sorted(params.members) if observed.status(node) is None]:
        unreachable = f"{node_list(silent, 'is', 'are')} unreachable, and may have newer data"
        instead = "if a member is only stopped or cut off, bring it back instead of restoring"
        without = "to restore without a machine, name the other members with --member NAME"
        notes.append(Advice(unreachable, instead, without))
    notes.append("nothing is deleted: the old data stays in each data directory, as retired-TIME")
    if given_up:
        notes.append(never_start(given_up))
    return notes


def _lost_writes(file: SnapshotFile | None, observed: Observation) -> list[str]:
    """Return the notes that say from which revision on the writes are lost. Without a file, a survivor is restored."""
    polled_revision = highest_revision(observed)
    if file is None:
        return [f"writes after revision {polled_revision} are lost, even if the other members acknowledged them"]
    loss = f"every write after revision {file.revision} is lost"
    if polled_revision:
        loss += f" (the cluster is at revision {polled_revision})"
    notes = [loss]
    if observed.quorum.is_lost and polled_revision > file.revision:
        notes.append("a survivor has newer data: to keep it, use --from-survivor instead of the file")
    return notes


def _cautions(params: EtcdRestoreParams, session: Session, observed: Observation, state: EtcdRestoreState) -> list[str]:
    """Return the notes on unknown members, on newer data, on the quota and on passwords, as far as they apply."""
    notes = []
    if params.own_urls is not None:
        notes.append(
            "only the snapshot lists the members: any that joined later must be named with --member, or never start"
        )
    known_revision = state.known_revision or 0
    if known_revision > highest_revision(observed):
        notes.append(f"this context has seen revision {known_revision}, so a member that does not answer has newer data")
    restored_bytes = params.file.size_bytes if params.file else _database_bytes(params, observed)
    if params.quota_bytes and restored_bytes > params.quota_bytes * QUOTA_SHARE_MAX:
        sizes = f"the database has {human_bytes(restored_bytes)}, and the quota is {human_bytes(params.quota_bytes)}"
        notes.append(f"{sizes}, so etcd may refuse writes until you compact and defragment it")
    if params.file is not None and params.file.lacks_authentication:
        if observed.leader is None or session.etcd.may_authenticate():
            notes.append("authentication is off in the snapshot, so it is off afterwards: any client may then use all keys")
    elif params.file is not None and session.settings.user is not None:
        notes.append("users, passwords and roles go back to those in the snapshot")
    return notes


def never_start(given_up: Sequence[int]) -> str:
    """Return the warning about the members that a restore gives up."""
    return f"{node_list(given_up, 'is', 'are')} left out or moved, and must never start with the old data"


def _all_urls(member: Member) -> list[str]:
    return [*member.peer_urls, *member.client_urls]


def _peer_urls(members: Iterable[Member]) -> list[str]:
    return [url for member in members for url in member.peer_urls]


def _has_space(needed: int) -> Finding:
    """Return the rule `space` for the directory of the journals, or for its nearest parent if it does not exist yet."""
    folder = next(path for path in (runs_path(), *runs_path().absolute().parents) if exists(path))
    free = shutil.disk_usage(folder).free
    measured = f"{human_bytes(free)} free"
    hint = f"free some space in {folder}, or set RAFTCTL_STATE to another directory"
    return finding("space", free >= needed, measured, f"{human_bytes(needed)} for the new data of all members", hint=hint)
