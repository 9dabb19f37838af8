"""The data directory of a node: all its files, opened in the right order.

    lock             one process per directory
    identity.json    cluster, node id and incarnation (identity)
    hard_state       its vote, its recovery marker (hard_state)
    log/             its entries (segment_log)
    snapshots/       the newest snapshot (snapshot_files)
    sm/              the files of its state machine
    early-copy*.tmp  the leader's database, shortly before and after a wipe (early_copy_file)
    retired-<time>/  log, snapshots and sm before a wipe (wipe), or all files before a new cluster
                     (replacement)

The names in parentheses are the modules that own the files.

A node must not continue without its vote and its acknowledged entries. The order in which the files are
created shows such a loss, and the directory is then refused:

- The hard state is created before the identity. So an identity without a hard state has lost its vote.
- The identity's flag `log_created` is set before the first segment is created. So if the flag is set,
  a missing log has been lost.

Only the cluster's first entry is written before that flag is set, because it can be written again
(`ensure_first_entry`).

The identity stores the latest boots, so that peers can recognise an older copy of the directory. Opening the directory
counts the boot, and `name_boot` adds its name.

A start recognises a copy by the creation time of the file `hard_state`, which then differs from the time
in the identity. A node on a copy takes no part in Raft until the copy is confirmed.

Source: docs/rejoin.md; Raft paper figure 2.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.settings.deployment import command_line
from raft_engine.errors import Damaged, StorageError, StorageFailed
from raft_engine.storage.directory.private_directory import prepare_directory
from raft_engine.storage.directory.replacement import IsHousekeeping, finish_replacement, is_replaced
from raft_engine.storage.directory.replacement import bring_back as undo_replacement
from raft_engine.storage.directory.spare_point import read_spare_point, write_spare_point
from raft_engine.storage.directory.wipe import check_barrier, finish_interrupted, wipe
from raft_engine.storage.directory.wipe import restore as undo_wipe
from raft_engine.storage.early_copy_file import EarlyCopyFile
from raft_engine.storage.files import NO_SPACE, Files, disk_errors
from raft_engine.storage.generations import claim_log
from raft_engine.storage.hard_state import FILE_NAME as HARD_STATE_NAME
from raft_engine.storage.hard_state import HardStateFile, read_hard_state
from raft_engine.storage.identity import FILE_NAME as IDENTITY_NAME
from raft_engine.storage.identity import (
    Copied,
    DirectoryLock,
    Identity,
    as_running,
    load_identity,
    open_or_create,
    save_identity,
)
from raft_engine.storage.log.checks import MARKS_NAME, segment_paths
from raft_engine.storage.log.segment_log import LOG_DIRECTORY, SEGMENT_BYTES, SegmentLog
from raft_engine.storage.recovery_hints import NEW_INCARNATION_HINT, REBUILD_NODE_HINT
from raft_engine.storage.snapshot_files import SnapshotFiles
from raft_engine.storage.vote_check import check_vote
from raft_engine.types.bootstrap import BootstrapState
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import NOBODY, Boot, LogIndex, NodeId, PeerId, Term
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership, encode_membership
from raft_engine.types.replaced import KnownBoot, Replaced, merged
from raft_engine.types.synced import Synced

logger = logging.getLogger("raft_engine.storage")

STATE_MACHINE_DIRECTORY: Final = "sm"
CLASS_FILE: Final = "served-class"
"""The file in the state machine's directory that holds the name of the class that `serve` runs."""
KEYS_FILE: Final = "raftctl-keys"
"""The file in the state machine's directory that holds raftctl's keys, if an application stores its
own state.
"""
SCRUB_FILE: Final = "scrubbed"
DAMAGE_FILE: Final = "damaged"
DAMAGE_MARKER: Final = "marker-damaged.tmp"
DIFFERENCE_MARKER: Final = "marker-differs.tmp"
MARKERS_MADE_FILE: Final = "markers-made.tmp"
"""`state_note` explains these three. Their suffix keeps 0.9.0 from listing them as an application's files."""
CLOCK_FILE: Final = "ttl-clock.tmp"
"""`clock_file` explains this file, whose suffix has the same reason."""
ENGINE_FILES: Final = frozenset(
    {CLASS_FILE, KEYS_FILE, SCRUB_FILE, DAMAGE_FILE, DAMAGE_MARKER, DIFFERENCE_MARKER, MARKERS_MADE_FILE, CLOCK_FILE}
)
"""The files in the state machine's directory that hold none of its data."""
FIRST_INDEX: Final = LogIndex(1)
_PROTECTED_FIELDS: Final = (
    "boots",
    "known",
    "hard_state_created_at",
    "ended_in_order",
    "copied",
    "fenced",
    "superseded_by",
    "replaces",
    "synced",
    "lacks",
    "accepted_at_boot",
    "level",
)
"""The fields of an identity that `DataDir.save_identity` ignores, because other methods change them."""
BOOTS_KEPT: Final = 16
"""The number of starts reported to peers. A peer that missed fewer starts can tell whether this
directory descends from the start that it knows."""


class _OpenedIdentity(NamedTuple):
    identity: Identity
    must_count_boot: bool
    """Whether a full disk has kept this boot out of `boot_count`, so that `name_boot` has to count it."""


class DataDir:
    """The locked data directory of one node. `log` and `snapshots` are open between `open_stores`
    and `close_stores`.
    """

    def __init__(
        self,
        path: Path,
        cluster: str,
        node_id: NodeId,
        *,
        files: Files | None = None,
        segment_bytes: int = SEGMENT_BYTES,
        prepare_ahead: bool = True,
        open_stores: bool = True,
        starts: bool = True,
        snapshots_to_keep: int = 1,
        may_be_full: bool = False,
    ) -> None:
        """Lock the directory, read or create the identity, and open the stores.

        Args:
            open_stores: With False, the caller opens the stores later. A node whose log is damaged
                can then still be wiped.
            starts: Whether the node is going to run; see `open_or_create`.
            may_be_full: Open an existing directory even if its disk has no space to store the new `boot_count`.
                `name_boot` then stores it, so it must succeed before an engine runs.

        Raises:
            DirectoryLocked: Another process has the directory open.
            WrongDirectory: The directory belongs to another node or cluster.
            Damaged: The stored data is corrupt.
            NewerFormat: A later version wrote the data.
            StorageFailed: The disk failed.
        """
        self.path = path
        self._files = files or Files()
        self.early_copy = EarlyCopyFile(path, self._files)
        self._segment_bytes = segment_bytes
        self._prepare_ahead = prepare_ahead
        self.snapshots_to_keep = snapshots_to_keep
        """The number of snapshots to keep. The value is read each time the stores are opened."""
        self._will_run = starts
        # The writer of the log marks the log as created, and other threads change the rest of the
        # identity.
        self._identity_lock = threading.Lock()
        self._is_appending_first = False
        """Whether `ensure_first_entry` is writing. It marks the log as created only after the entry is durable."""
        self._log: SegmentLog | None = None
        self._snapshots: SnapshotFiles | None = None
        with disk_errors("opening the data directory", path), ExitStack() as undo:
            prepare_directory(path, self._files)
            self._lock = DirectoryLock(path, self._files)
            undo.callback(self._lock.release)
            self._files.reserve_descriptors()
            finish_replacement(path, self._files)
            self._ensure_hard_state()
            self._identity, self._must_count_boot = self._open_identity(cluster, node_id, may_be_full=may_be_full)
            if open_stores:
                self.open_stores()
            undo.pop_all()

    def _open_identity(self, cluster: str, node_id: NodeId, *, may_be_full: bool) -> _OpenedIdentity:
        """Read or create the identity. With `may_be_full`, a full disk is no error if an identity is already stored."""
        try:
            identity = open_or_create(self.path, cluster, node_id, self._files, starts=self._will_run)
        except OSError as error:
            if not may_be_full or error.errno not in NO_SPACE:
                raise
            stored = load_identity(self.path, self._files)
            if stored is None:
                raise
            only_in_memory = as_running(stored, self.path, self._files)
            return _OpenedIdentity(only_in_memory, must_count_boot=True)
        return _OpenedIdentity(identity, must_count_boot=False)

    @property
    def identity(self) -> Identity:
        return self._identity

    @property
    def log(self) -> SegmentLog:
        assert self._log is not None, "the stores are closed"
        return self._log

    @property
    def snapshots(self) -> SnapshotFiles:
        assert self._snapshots is not None, "the stores are closed"
        return self._snapshots

    @property
    def state_machine_path(self) -> Path:
        return self.path / STATE_MACHINE_DIRECTORY

    def save_identity(self, identity: Identity) -> None:
        """Replace the identity, durably.

        The caller's copy may be outdated, as other threads change the identity too. So `log_created`
        and `boot_count` never go back, and the `_PROTECTED_FIELDS` keep their present values.
        """
        with self._identity_lock:
            kept = {name: getattr(self._identity, name) for name in _PROTECTED_FIELDS}
            log_created = identity.log_created or self._identity.log_created
            boot_count = max(identity.boot_count, self._identity.boot_count)
            self._save_identity(identity, log_created=log_created, boot_count=boot_count, **kept)

    def name_boot(self, name: str) -> None:
        """Store the name of this boot durably, before it is reported to peers.

        If a full disk has kept the boot from being counted when the directory was opened, count it too.
        """
        with self._identity_lock:
            identity = self._identity
            count = identity.boot_count + 1 if self._must_count_boot else identity.boot_count
            newest_first = (Boot(count, name), *identity.boots)
            try:
                self._save_identity(identity, boot_count=count, boots=newest_first[:BOOTS_KEPT])
            except StorageFailed as error:
                # Some file systems report a full disk only at the sync, and a failed sync normally rules out a
                # retry. Here a retry is safe, because it writes the whole file anew.
                if error.error_name in {"ENOSPC", "EDQUOT"}:
                    error.may_pass = True
                raise
            self._must_count_boot = False

    def keep_known_boots(
        self,
        known: Mapping[PeerId, Boot],
        addresses: Mapping[PeerId, str] | None = None,
        took_part: Mapping[PeerId, Boot] | None = None,
        synced: tuple[Synced, ...] = (),
    ) -> None:
        """Store the latest known boot of each peer.

        Args:
            addresses: Where each peer was last reached. Its next boot is verified at that address.
            took_part: A peer on a copied directory takes no part in Raft until the copy is confirmed. For each
                such peer, this is the last boot in which it did take part.
            synced: How far this node and its peers have come.
        """
        addresses = addresses or {}
        took_part = took_part or {}
        kept = tuple(
            KnownBoot(
                node_id=peer.node_id,
                incarnation=peer.incarnation,
                boot=boot,
                address=addresses.get(peer, ""),
                took_part=took_part.get(peer),
            )
            for peer, boot in sorted(known.items())
        )
        with self._identity_lock:
            if (kept, synced) != (self._identity.known, self._identity.synced):
                self._save_identity(self._identity, known=kept, synced=synced)

    def mark_as_image(self, lacks: str) -> None:
        """Store durably that this directory is an unconfirmed copy, because a peer has found that it `lacks` entries."""
        with self._identity_lock:
            self._save_identity(self._identity, copied=Copied.RUNNING, lacks=lacks)

    def fence(self, why: str, superseded_by: str = "") -> None:
        """Exclude this node durably, also after later starts.

        Args:
            superseded_by: The id of the cluster that replaced this node's cluster, or "" if the
                node is excluded because it runs on an older copy.
        """
        with self._identity_lock:
            if not self._identity.fenced:
                self._save_identity(self._identity, fenced=why, superseded_by=superseded_by)

    def keep_replaced(self, replaced: Replaced) -> None:
        """Add replaced clusters that another member reported."""
        with self._identity_lock:
            together = merged(self._identity.replaces, replaced)
            if together != self._identity.replaces:
                self._save_identity(self._identity, replaces=together)

    def confirm_copy(self) -> None:
        """Store durably that the cluster has confirmed the copy on which this node is running.

        The copy's hard state must already be complete.
        """
        with self._identity_lock:
            self._save_identity(self._identity, copied=Copied.NO, lacks="")

    def accept_copy(self) -> None:
        """Store durably that an operator vouches for this copy of a stopped node as the newest one.

        The creation time of the copy's hard state is stored too, so the next start sees no copy.
        """
        created_at = self._files.created_at(self.path / HARD_STATE_NAME)
        with self._identity_lock:
            identity = self._identity
            self._save_identity(
                identity, copied=Copied.NO, lacks="", accepted_at_boot=identity.boot_count, hard_state_created_at=created_at
            )

    def end_in_order(self) -> None:
        """Store durably that this run has ended cleanly, so that the directory may be moved.

        The creation time of the hard state is stored too, so that a start can tell whether it was moved.
        """
        created_at = self._files.created_at(self.path / HARD_STATE_NAME)
        with self._identity_lock:
            self._save_identity(self._identity, ended_in_order=True, hard_state_created_at=created_at)

    def start_anew(self, replace: Callable[[], None]) -> None:
        """Let `replace` exchange the content of the locked directory, and load the new identity as
        a start does. No other thread can overwrite the new identity with the old identity
        meanwhile.

        Raises:
            Damaged, NewerFormat: The new data cannot be opened.
            StorageFailed: The disk failed.
            Exception: Whatever `replace` raises.
        """
        with self._identity_lock, disk_errors("replacing the data directory", self.path):
            try:
                replace()
            finally:
                self._identity = open_or_create(self.path, self._identity.cluster, self._identity.node_id, self._files)

    def mark_log_created(self) -> None:
        """Store durably that entries may be acknowledged from now on."""
        with self._identity_lock:
            if not self._identity.log_created:
                self._save_identity(self._identity, log_created=True)

    def open_stores(self) -> None:
        """Open log and snapshots after `close_stores`, and complete an interrupted wipe first.

        Raises:
            Damaged: The stored data is corrupt.
            NewerFormat: A later version wrote the data.
            StorageFailed: The disk failed.
        """
        assert self._log is None, "the stores are open"
        with ExitStack() as undo:
            finish_interrupted(self.path, self._files)
            self._check_log_is_there()
            claim_log(self.path, self._files)
            log = SegmentLog(
                self.path,
                files=self._files,
                segment_bytes=self._segment_bytes,
                prepare_ahead=self._prepare_ahead,
                before_first_segment=self._note_first_segment,
                before_membership=self._note_level,
            )
            undo.callback(log.close)
            snapshots = SnapshotFiles(self.path, files=self._files, keep=self.snapshots_to_keep, early_copy=self.early_copy)
            undo.callback(snapshots.close)
            snapshots.before_membership = self._note_level
            self._ensure_snapshot_of_purged(log, snapshots)
            if log.state().last.index > 0:
                self.mark_log_created()
            for stored in log.state().memberships:  # an earlier release may have stored one without knowing its level
                self._note_level(stored)
            undo.pop_all()
        self._log = log
        self._snapshots = snapshots

    def keep_spare_point(self) -> None:
        """Keep the file `log/point` (see `spare_point`) in step with the newest snapshot, until the stores are closed."""
        self.snapshots.on_newest = lambda meta: write_spare_point(self.path, self._files, meta)
        if (newest := self.snapshots.newest()) is not None:
            self.snapshots.on_newest(newest)

    def close_stores(self) -> None:
        """Close log and snapshots; the directory stays locked. May be called repeatedly.

        Both stores count as closed even if this method raises, so that `open_stores` can follow.
        """
        with ExitStack() as closing:
            for store in (self._snapshots, self._log):
                if store is not None:
                    closing.callback(store.close)
            self._log = None
            self._snapshots = None

    def close(self) -> None:
        try:
            self.close_stores()
        finally:
            self._lock.release()

    def ensure_first_entry(self) -> bool:
        """Write the first configuration into the log after the cluster was formed. Return whether
        the entry had to be written.

        Every first member writes the same bytes, so their logs agree before any node has led.
        The log is marked as created only after the entry is durable, so that the next start writes
        the entry again after a crash.
        """
        identity = self._identity
        is_cluster_formed = identity.bootstrap_state is BootstrapState.STARTED
        if not is_cluster_formed or identity.log_created or self.log.state().last != BEFORE_LOG:
            return False
        entry = make_entry(Term(0), NOBODY, FIRST_INDEX, EntryKind.MEMBERSHIP, encode_membership(identity.membership))
        self._is_appending_first = True
        try:
            self.log.append([entry])
            self.log.sync()
        finally:
            self._is_appending_first = False
        self.mark_log_created()
        return True

    def check_barrier(self, recover_until: LogId) -> None:
        """Check that the barrier of a wipe, `recover_until`, is later than every entry of this node.

        The engine must be stopped.

        Raises:
            WouldLose: The log holds a later entry, so acknowledged entries might be lost.
            Damaged: The vote is lost, so a wipe cannot keep it.
        """
        self.check_vote()
        check_barrier(self.path, recover_until, self._files)

    def wipe(self, recover_until: LogId, reason: str) -> str:
        """Move log, snapshots and state machine to a retired directory, and return its name. The
        vote is kept.

        The engine must be stopped. This method closes the stores, and `open_stores` then opens
        empty stores. Repeating the call changes nothing.

        Raises:
            StorageFailed: The disk failed.
        """
        self.close_stores()
        return wipe(self.path, recover_until, reason, self._files)

    def restore_retired(self, name: str, is_housekeeping: IsHousekeeping = lambda _: False) -> str:
        """Undo a wipe, or a replacement of the whole directory, with the retired data in `name`.
        Return the directory to which the current data was moved.

        The engine must be stopped; the stores are closed.

        Args:
            name: The directory with the retired data.
            is_housekeeping: Recognises the entries that may be lost when a replacement is undone.

        Raises:
            StorageError: The directory does not exist, or an undo would lose entries acknowledged
                since.
        """
        self.close_stores()
        is_from_wipe = not is_replaced(self.path / name, self._files)
        if is_from_wipe:
            return undo_wipe(self.path, name, self._files)
        if self._will_run:  # undoing a replacement would exchange the identity of a running process
            raise StorageError(
                f"{name} holds the data of this node from before it joined another cluster",
                path=str(self.path),
                hint=f"stop the process, then {command_line('raft-engine restore --config node.toml --retired', name)}",
            )
        moved_to, self._identity = undo_replacement(self.path, name, self._files, is_housekeeping)
        return moved_to

    def stored_hard_state(self) -> HardState:
        """Return the hard state on disk, also while the stores are closed.

        Raises:
            Damaged: The stored data is corrupt.
            NewerFormat: A later version wrote the data.
            StorageFailed: The disk failed.
        """
        with disk_errors("reading the hard state", self.path):
            return read_hard_state(self.path, self._files)[0]

    def check_vote(self) -> None:
        """Check that the hard state on disk is this node's current one, also while the stores are closed.

        Raises:
            Damaged: The vote is lost.
            NewerFormat: A later version wrote the data.
            StorageFailed: The disk failed.
        """
        last = None if self._log is None else self._log.state().last
        with disk_errors("reading the hard state", self.path):
            check_vote(self.path, self._identity.incarnation, self._files, last)

    def check_log_files(self) -> None:
        """Check that no segment of the open log was removed or cut short. May be called in any thread.

        Raises:
            Damaged: Entries are missing.
            StorageFailed: The whole directory is gone.
        """
        if (log := self._log) is not None:
            self.check_in_place()
            log.check_files()

    def check_in_place(self) -> None:
        """Check that the path still leads to the opened directory: open files remain writable after
        they are removed.

        Raises:
            StorageFailed: The disk failed.
        """
        with disk_errors("looking for the data directory", self.path):
            self._lock.check_in_place()

    def log_bytes(self) -> int | None:
        """Return the size of the log's segment files, or None while the stores are closed."""
        log = self._log
        return None if log is None else log._file_bytes()  # noqa: SLF001 (a subclass of the log may have any public name)

    def spare_bytes(self) -> int:
        """Return the size of the log's spare files, or 0 while the stores are closed."""
        log = self._log
        return 0 if log is None else log._spare_bytes()  # noqa: SLF001 (as in `log_bytes`)

    def want_spare(self, *, is_wanted: bool) -> None:
        """Allow or forbid the open log to prepare a segment before it is needed."""
        if (log := self._log) is not None:
            log._want_spare(is_wanted=is_wanted)  # noqa: SLF001 (as in `log_bytes`)

    def building_bytes(self) -> int:
        """Return the size of the snapshot that is being written, or 0 while the stores are closed."""
        snapshots = self._snapshots
        return 0 if snapshots is None else snapshots._building_bytes()  # noqa: SLF001 (as in `log_bytes`)

    def free_bytes(self) -> int:
        """Return how much an ordinary user can still write on this disk; 0 if the disk does not
        report it.

        If the directory is gone, its nearest existing parent is measured: a missing directory does
        not mean a full disk.
        """
        for place in (self.path, *self.path.parents):
            try:
                return self._files.free_bytes(place)
            except FileNotFoundError, NotADirectoryError:
                continue
            except OSError:
                break
        return 0

    def _save_identity(self, identity: Identity, **changes: object) -> None:
        changed = msgspec.structs.replace(identity, **changes)
        with disk_errors("saving the identity", self.path):
            save_identity(self.path, changed, self._files)
        self._identity = changed

    def _note_level(self, stored: StoredMembership) -> None:
        """Shut out the programs that cannot read what may follow a membership, before that membership is stored."""
        if stored.membership.level > self._identity.level:
            with self._identity_lock:
                self._save_identity(self._identity, level=max(stored.membership.level, self._identity.level))

    def _note_first_segment(self) -> None:
        """Mark the log as created, unless `ensure_first_entry` will do so after its sync."""
        if not self._is_appending_first:
            self.mark_log_created()

    def _ensure_hard_state(self) -> None:
        """Create the hard state of a new directory. Refuse a directory that has an identity without
        a hard state, or the reverse.
        """
        has_identity = self._files.exists(self.path / IDENTITY_NAME)
        has_hard_state = self._files.exists(self.path / HARD_STATE_NAME)
        if has_identity and not has_hard_state:
            raise Damaged(
                "the hard state is missing: this node's vote is lost", path=str(self.path), hint=NEW_INCARNATION_HINT
            )
        if has_identity:
            return
        has_voted = has_hard_state and read_hard_state(self.path, self._files)[0] != HardState()
        if has_voted or segment_paths(self.path / LOG_DIRECTORY, self._files):
            message = f"{IDENTITY_NAME} is missing, but the directory still has a node's vote or log"
            raise Damaged(message, path=str(self.path), hint=NEW_INCARNATION_HINT)
        HardStateFile(self.path, self._files).close()
        self._files.fsync_dir(self.path)  # a killed start may have left the name unsynced

    def _check_log_is_there(self) -> None:
        if self._identity.log_created and not self._files.exists(self.path / LOG_DIRECTORY / MARKS_NAME):
            message = "the log is missing: entries that this node acknowledged are lost"
            raise Damaged(message, path=str(self.path / LOG_DIRECTORY), hint=REBUILD_NODE_HINT)

    def _ensure_snapshot_of_purged(self, log: SegmentLog, snapshots: SnapshotFiles) -> None:
        """Make sure that a snapshot covers the purged entries, or refuse the directory.

        If the snapshot is lost but the state machine still has its files, the spare point takes the snapshot's place.
        """
        purged = log.state().purged
        newest = snapshots.newest()
        covered = newest.last_log_id.index if newest is not None else 0
        if purged.index <= covered:
            return
        point = read_spare_point(self.path, self._files, log.state())
        if point is None or not has_state_files(self.path, self._files):
            message = f"entries up to {purged} are purged, but the newest snapshot ends with entry {covered}"
            raise Damaged(message, path=str(snapshots.directory), hint=REBUILD_NODE_HINT)
        logger.warning(
            "the newest snapshot is missing from %s, so the node starts from its state machine", snapshots.directory
        )
        snapshots.save_point(point.last_log_id, point.membership, point.size_bytes)


def has_state_files(directory: Path, files: Files) -> bool:
    """Return whether the state machine of a data directory keeps files of its own."""
    names = files.names(directory / STATE_MACHINE_DIRECTORY)
    return any(name not in ENGINE_FILES and name.removesuffix(".tmp") not in ENGINE_FILES for name in names)
