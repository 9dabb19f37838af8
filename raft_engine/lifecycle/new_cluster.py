"""Begins a cluster with the state of another cluster: from a backup, or from a node that remains
after the loss of a majority.

The node must be stopped. It becomes the only voter of a new cluster, and its old data are moved to
another directory. Other nodes join with empty directories.

`raftctl recover plan` compares the survivors' *reports*, which come from `raft-engine inspect`. Its *plan* names the
*chosen* survivor, whose state the new cluster begins with.

A node *has promised* if it may have voted or acknowledged an entry, and is blank otherwise.

Described in docs/disaster.md.
"""

from __future__ import annotations

import secrets
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import NamedTuple

import msgspec

from raft_engine.common.recovery_plan import PLAN_BYTES_MAX, RecoveryPlan, Survivor, UnreadablePlanError, decode_plan
from raft_engine.common.settings.deployment import command_line
from raft_engine.common.start_position import CLUSTER_ID_BYTES, first_numbers
from raft_engine.common.system.paths import exists
from raft_engine.errors import ConfigError, Damaged, ExpectationFailed, NoSuchDirectory, WouldLose
from raft_engine.lifecycle.kind_guard import check_kind, write_kind_mark
from raft_engine.lifecycle.replay import replay
from raft_engine.storage.backup_format import UNKNOWN_CLUSTER_ID, BackupDescription, BackupReader, LeftOut
from raft_engine.storage.directory.new_cluster import Source, StateKind, begin_cluster, join_cluster
from raft_engine.storage.directory.private_directory import prepare_directory
from raft_engine.storage.directory.replacement import REPLACEMENT_NAME, finish_replacement, last_replaced, remove_tree
from raft_engine.storage.directory.wipe import finish_interrupted
from raft_engine.storage.files import Files, disk_errors
from raft_engine.storage.identity import DirectoryLock, Identity, check_belongs, load_identity, new_incarnation
from raft_engine.storage.log.checks import MARKS_NAME
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log_reading import last_readable
from raft_engine.types.ids import Boot, Incarnation, LogIndex, NodeId, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import Membership, NodeAddress
from raft_engine.types.replaced import KnownBoot, ReplacedCluster

_FILES = Files()


class Site(NamedTuple):
    """The node that begins or joins a cluster."""

    directory: Path
    cluster: str
    node_id: NodeId
    address: NodeAddress


class Begun(NamedTuple):
    """The result of beginning a cluster. `retired` is the name of the directory with the old data,
    or "" if there was no old data.
    """

    retired: str
    cluster_id: str
    description: BackupDescription


class Locked(NamedTuple):
    """A locked data directory.

    Attributes:
        identity: The directory's identity, or None if there is no identity.
        retired: The name of the directory with the data that the present data replaced, or "".
        was_interrupted: Whether that replacement was incomplete until the directory was locked.
    """

    identity: Identity | None
    retired: str
    was_interrupted: bool


@contextmanager
def locked(site: Site, *, joins: str = "") -> Iterator[Locked]:
    """Lock the data directory, and complete a replacement that was interrupted.

    Args:
        joins: The id of a cluster that the node will join, or "" if it joins none. The node may need a
            different node id there than in its old cluster.

    Raises:
        StorageError: The data cannot be read or used.
        StorageFailed: The disk failed.
    """
    path = site.directory
    with disk_errors("making a new cluster", path):
        prepare_directory(path, _FILES)
        lock = DirectoryLock(path, _FILES)
        try:
            was_interrupted = _FILES.exists(path / REPLACEMENT_NAME)
            finish_replacement(path, _FILES)
            identity = load_identity(path, _FILES)
            if identity is not None:
                _check_is_own_directory(site, identity, joins)
            yield Locked(identity, last_replaced(path, identity, _FILES), was_interrupted)
        finally:
            lock.release()


def _check_is_own_directory(site: Site, identity: Identity, joins: str) -> None:
    """Check the cluster's name in a directory's identity, and the node id unless the node may change it."""
    if _may_change_node_id(identity, joins):
        check_belongs(identity, site.directory, site.cluster, identity.node_id)  # only the cluster's name can differ
    else:
        check_belongs(identity, site.directory, site.cluster, site.node_id)


def _may_change_node_id(identity: Identity, joins: str) -> bool:
    """Return whether the node is about to join a cluster in which it has not yet voted or acknowledged an entry."""
    if not joins:
        return False
    is_member_already = identity.cluster_id == joins and identity.has_promised
    return not is_member_already


@contextmanager
def opened(backup: Path) -> Iterator[Callable[[int], bytes]]:
    """Yield a function that reads the file of a backup.

    Raises:
        NoSuchDirectory: The file cannot be opened.
    """
    try:
        stream = backup.open("rb")
    except OSError as error:
        raise NoSuchDirectory(f"the backup cannot be read: {error.strerror}", path=str(backup)) from error
    with stream:
        yield stream.read


def _begin_as_only_voter(site: Site, kind: StateKind, new_identity: Identity, base: LogId, source: Source) -> str:
    """Replace the node's data with the state from `source`, and a log that begins at `base`.

    Returns:
        The name of the directory with the old data, or "" if there was no old data.
    """

    def state_at_base(scratch: Path) -> Iterable[bytes]:
        return kind.as_of(base, source(scratch))

    retired = begin_cluster(site.directory, new_identity, site.address, base, state_at_base, _FILES, kind.build)
    write_kind_mark(site.directory, kind.machine.kind_mark)
    return retired


# -- out of a backup -------------------------------------------------------------------------------


def begin_with_backup(
    site: Site,
    kind: StateKind,
    read: Callable[[int], bytes],
    name: str,
    identity: Identity | None,
    *,
    replaces: bool = False,
    cluster_id: str = "",
    check: Callable[[Membership], None] = lambda _members: None,
) -> Begun:
    """Begin a new cluster with the state of a backup, in a locked directory. This node is the only voter.

    Args:
        read: Reads the next bytes of the backup.
        name: What messages call the backup.
        identity: The present identity of the directory, if it has one.
        replaces: Whether nodes of the old cluster that start again must stop.
        cluster_id: The id of the new cluster. With "", a random id is generated.
        check: Called with the backup's members before anything is changed. It may raise an exception.

    Raises:
        Damaged: The backup is corrupt or incomplete.
        NewerFormat: A later version wrote the backup.
        WouldLose: The backup has another kind of state, or does not name the cluster to replace. Nothing was changed.
    """
    reader = BackupReader(read, name)
    backup = reader.description
    _check_state_kind(backup, kind, name)
    check(backup.membership.membership)
    base = _base_after([backup.last_log_id, _last_entry(site.directory)], site.node_id)
    new_identity = _identity_for_restore(site, identity)
    replaced_clusters = (_replaced_by_backup(backup, name, identity),) if replaces else ()
    new_cluster_id = cluster_id or secrets.token_hex(CLUSTER_ID_BYTES)
    level = backup.membership.membership.level
    new_identity = msgspec.structs.replace(new_identity, cluster_id=new_cluster_id, replaces=replaced_clusters, level=level)
    retired = _begin_as_only_voter(site, kind, new_identity, base, lambda _scratch: reader.chunks())
    was_blank = identity is not None and not identity.has_promised
    if retired and was_blank:  # a blank node had no data to keep
        remove_tree(site.directory / retired, _FILES)
        retired = ""
    return Begun(retired, new_cluster_id, backup)


def _check_state_kind(backup: BackupDescription, kind: StateKind, name: str) -> None:
    """Raise `WouldLose` if the backup, which messages call `name`, has the state of another state machine."""
    if backup.state_machine != kind.name:
        raise WouldLose(
            f"this is the state of {backup.state_machine}, not of {kind.name}; nothing was changed",
            path=name,
            hint="restore it with the program that made it; if only the name or module of the class differs, "
            f"set backup_kind = {backup.state_machine!r} in the class",
        )


def _identity_for_restore(site: Site, identity: Identity | None) -> Identity:
    """Return the identity with which the node continues after a restore.

    A node that has voted or acknowledged an entry gets a new incarnation. A blank node has nothing to
    forget, and keeps the identity under which its peers may have recorded its boots.
    """
    if identity is None or identity.has_promised:
        return Identity(site.cluster, site.node_id, new_incarnation(_FILES))
    # These two fields serve to detect copies, and describe the files that the restore replaces.
    return msgspec.structs.replace(identity, hard_state_created_at="", ended_in_order=False)


def _base_after(ends: list[LogId], node_id: NodeId) -> LogId:
    """Return the id at which the new log begins, beyond the known ends of the old one."""
    last_term = max(end.term for end in ends)
    last_index = max(end.index for end in ends)
    term, index = first_numbers(last_term, last_index, _FILES.utc_now().timestamp())
    return LogId(Term(term), node_id, LogIndex(index))


def _replaced_by_backup(backup: BackupDescription, name: str, identity: Identity | None) -> ReplacedCluster:
    """Describe the cluster of a backup, with the boots of its members that this node knows."""
    if backup.cluster_id == UNKNOWN_CLUSTER_ID:
        raise WouldLose(
            "the backup has no cluster id, so the old nodes could not be recognised and stopped; nothing was changed",
            path=name,
            hint="stop the old nodes for good yourself, then repeat the command without --replace",
        )
    known = () if identity is None else identity.known
    boots = tuple(KnownBoot(peer.node_id, peer.incarnation, peer.boot) for peer in known)
    return ReplacedCluster(backup.cluster_id, boots, backup.last_log_id)


def _last_entry(path: Path) -> LogId:
    """Return the last readable entry in the present directory. That entry may belong to the same
    cluster, and be later than the backup.
    """
    try:
        return last_readable(path) if exists(path / LOG_DIRECTORY / MARKS_NAME) else BEFORE_LOG
    except Damaged:
        return BEFORE_LOG


# -- out of a survivor -----------------------------------------------------------------------------


def load_plan(path: Path) -> RecoveryPlan:
    """Return the plan in a file. `-` is standard input, as the user of a service cannot read the files of an operator.

    Raises:
        ConfigError: A setting, or a file that it names, cannot be used.
    """
    try:
        with nullcontext(sys.stdin.buffer) if str(path) == "-" else path.open("rb") as file:
            return decode_plan(file.read(PLAN_BYTES_MAX))
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    except UnreadablePlanError as error:
        raise ConfigError(f"{path}: {error}") from error


def has_followed(plan: RecoveryPlan, identity: Identity | None) -> bool:
    """Return whether the node already belongs to the new cluster."""
    return identity is not None and (identity.cluster, identity.cluster_id) == (plan.cluster, plan.new_cluster_id)


def has_joined(cluster_id: str, identity: Identity | None) -> bool:
    """Return whether the node has data of this cluster, which may be the only copy. A fenced
    directory does not count: only an empty directory can take its place.
    """
    return identity is not None and identity.cluster_id == cluster_id and identity.has_promised and not identity.fenced


def check_plan(site: Site, plan: RecoveryPlan, identity: Identity | None) -> None:
    """Compare a plan with the node's directory.

    Raises:
        ExpectationFailed: This is another node, or it has changed since its report.
        WouldLose: The plan treats the node as lost, but its data exists.
    """
    path = str(site.directory)
    report = command_line("raft-engine inspect", path, "-o", "json")
    plan_again = f"plan again, with a new report of this node: {report}, then raftctl recover plan"
    if plan.cluster != site.cluster:
        raise ExpectationFailed(
            f"the plan is for cluster {plan.cluster!r}, but this node belongs to {site.cluster!r}", path=path
        )
    survivor = plan.survivor(site.node_id)
    if survivor is not None:
        _check_unchanged_since_report(plan, survivor, identity, path, plan_again)
    elif identity is not None and identity.has_promised:
        raise WouldLose(
            f"the plan treats node {site.node_id} as lost, but its data is here and may hold writes that the other nodes lack",
            path=path,
            hint=plan_again,
        )


def _check_unchanged_since_report(
    plan: RecoveryPlan, survivor: Survivor, identity: Identity | None, path: str, hint: str
) -> None:
    """Raise `ExpectationFailed` unless this is the survivor's directory, and no node has started on it since its report."""
    if identity is None or (identity.cluster_id, identity.incarnation) != (plan.old_cluster_id, survivor.incarnation):
        raise ExpectationFailed(
            "this is not the directory that was reported for the recovery plan; nothing was changed", path=path, hint=hint
        )
    if identity.boot_count != survivor.boot_count:
        raise ExpectationFailed(
            f"the node was started after its report was made (boot {identity.boot_count}, not {survivor.boot_count}), "
            "so its data may have changed; "
            "nothing was changed",
            path=path,
            hint=f"stop it, then {hint}",
        )


def follow_plan(
    site: Site,
    kind: StateKind,
    plan: RecoveryPlan,
    identity: Identity | None,
    on_left_out: Callable[[LeftOut], None] | None = None,
) -> str:
    """Do this node's part of a checked plan. Return the name of the directory with its old data, or
    "" if it had none.

    Args:
        on_left_out: Gets the damaged keys that the plan leaves out. Without this function, no keys
            are left out.

    Raises:
        WrongDirectory: The log belongs to another kind of state machine. Nothing was changed.
    """
    replaced = _replaced_by_plan(plan)
    replaced_earlier = () if identity is None else identity.replaces
    new_identity = Identity(
        site.cluster,
        site.node_id,
        new_incarnation(_FILES),
        cluster_id=plan.new_cluster_id,
        replaces=(*replaced_earlier, replaced),
    )
    if site.node_id != plan.chosen:
        return join_cluster(site.directory, new_identity, _FILES)
    finish_interrupted(site.directory, _FILES)
    check_kind(site.directory, kind.machine)
    base = LogId(Term(plan.base.term), site.node_id, LogIndex(plan.base.index))
    source = replay(site.directory, _end_of_chosen_log(plan), kind, _FILES, on_left_out if plan.skips_damaged else None)
    assert identity is not None, "the chosen node is a survivor"
    return _begin_as_only_voter(site, kind, msgspec.structs.replace(new_identity, level=identity.level), base, source)


def _replaced_by_plan(plan: RecoveryPlan) -> ReplacedCluster:
    """Describe the old cluster of a plan, with the boots of its members that the plan lists."""
    boots = tuple(
        KnownBoot(NodeId(start.node_id), Incarnation(start.incarnation), Boot(start.number, start.name))
        for start in plan.starts
    )
    return ReplacedCluster(plan.old_cluster_id, boots, _end_of_chosen_log(plan))


def _end_of_chosen_log(plan: RecoveryPlan) -> LogId:
    """Return the last entry of the survivor whose state the new cluster begins with."""
    chosen = plan.survivor(plan.chosen)
    assert chosen is not None, "the chosen node is a survivor"
    return LogId(Term(chosen.last.term), NodeId(chosen.last.node_id), LogIndex(chosen.last.index))


def join(site: Site, cluster_id: str) -> str:
    """Turn a locked directory into an empty directory that can join only this cluster. Return the
    name of the directory with the old data, or "" if there was no old data.
    """
    return join_cluster(
        site.directory, Identity(site.cluster, site.node_id, new_incarnation(_FILES), cluster_id=cluster_id), _FILES
    )
