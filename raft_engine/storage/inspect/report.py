"""Inspects a data directory and reports its content and problems, for `raft-engine inspect`.

No file is written, no lock is taken, and a damaged file does not prevent the inspection of the
other files. While a node is running, a part may be read in the middle of a write. Such a part is
read again, and only a problem that remains counts.
Source: etcd `etcdutl`; own.
"""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final, NamedTuple
from zlib import crc32

from msgspec.structs import asdict

from raft_engine.common.settings.class_setting import RECORD_OF_CLASS, RECORD_OF_OPTION
from raft_engine.common.system.paths import exists, is_directory
from raft_engine.errors import Damaged, StorageError
from raft_engine.storage.consistency_check import check_agreement, continues, older_than_point
from raft_engine.storage.directory.audit_file import is_audit_file
from raft_engine.storage.directory.data_dir import (
    CLASS_FILE,
    DAMAGE_FILE,
    ENGINE_FILES,
    STATE_MACHINE_DIRECTORY,
    has_state_files,
)
from raft_engine.storage.directory.last_contact import FILE_NAME as CONTACT_NAME
from raft_engine.storage.directory.last_contact import load_contact
from raft_engine.storage.directory.replacement import (
    INCOMING_NAME,
    REPLACED_NAME,
    REPLACEMENT_NAME,
    is_replaced,
    why_replaced,
)
from raft_engine.storage.directory.spare_point import POINT_NAME, read_spare_point
from raft_engine.storage.directory.state_note import Note
from raft_engine.storage.directory.state_note import read_note as read_state_note
from raft_engine.storage.directory.wipe_plans import PARTS, PLAN_NAMES, holds_retired_data, read_note
from raft_engine.storage.files import Files, open_file
from raft_engine.storage.generations import GENERATION_NAME, check_generation
from raft_engine.storage.hard_state import FILE_NAME as HARD_STATE_NAME
from raft_engine.storage.hard_state import read_hard_state
from raft_engine.storage.identity import FILE_NAME as IDENTITY_NAME
from raft_engine.storage.identity import LOCK_NAME, Identity, bootstrap_state, load_identity
from raft_engine.storage.inspect.diagnosis import Kind, Part, next_steps, problem_of, unreadable
from raft_engine.storage.inspect.lock_holder import ATTEMPTS_MAX, Progress, fingerprint, holder_of
from raft_engine.storage.interface import LogState
from raft_engine.storage.log.checks import (
    MARKS_NAME,
    SEGMENT_SUFFIX,
    LogMarks,
    check_purge_mark,
    check_segment_names,
    load_segment,
    paths_in_log,
    segment_paths,
)
from raft_engine.storage.log.damage_note import NOTE_NAME, load_note
from raft_engine.storage.log.format import Scan, SegmentHeader
from raft_engine.storage.log.index import INDEX_SUFFIX, index_path, make_index, read_index, read_table
from raft_engine.storage.log.outline import Outline
from raft_engine.storage.log.segment_log import LOG_DIRECTORY
from raft_engine.storage.log.spare_segment import NAME as SPARE_NAME
from raft_engine.storage.log.spare_segment import OLD_SUFFIX
from raft_engine.storage.log_reading import read_marks, salvaged
from raft_engine.storage.recovery_hints import NEW_INCARNATION_HINT, REBUILD_NODE_HINT
from raft_engine.storage.snapshot_files import (
    RECEIVED_SUFFIX,
    SNAPSHOT_DIRECTORY,
    SNAPSHOT_SUFFIX,
    read_own_meta,
    received_path,
)
from raft_engine.storage.snapshot_format import check_snapshot
from raft_engine.storage.vote_check import check_vote
from raft_engine.types.ids import LogIndex, PeerId
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import Membership, StoredMembership
from raft_engine.types.snapshot import SnapshotMeta

Report = dict[str, Any]
_NEAR_MAX: Final = 3
_LOOKED_AT_MAX: Final = 1000
_NODE_FILES: Final = frozenset(
    {
        LOCK_NAME,
        IDENTITY_NAME,
        HARD_STATE_NAME,
        CONTACT_NAME,
        *PARTS,
        *PLAN_NAMES,
        REPLACEMENT_NAME,
        REPLACED_NAME,
        "lost+found",
    }
)

_CLASS_NAMES: Final = (Path(RECORD_OF_CLASS).name, Path(RECORD_OF_OPTION).name)
_KIND_NAME: Final = "kind"
"""The file that `lifecycle/kind_guard.py` keeps in the log's directory."""
_SQLITE_SIDE_FILE: Final = re.compile(r"state-\d+\.db-(wal|shm|journal)")
"""The names of the files that SQLite leaves beside the database of the key-value store."""
_FIXED_LOG_NAMES: Final = frozenset({MARKS_NAME, SPARE_NAME, GENERATION_NAME, POINT_NAME, _KIND_NAME, *_CLASS_NAMES})


def is_data_directory(path: Path) -> bool:
    """Return whether `path` looks like the directory of a node, or like retired data."""
    return any(exists(path / name) for name in (IDENTITY_NAME, HARD_STATE_NAME, LOG_DIRECTORY, SNAPSHOT_DIRECTORY))


def data_directories_near(path: Path) -> list[Path]:
    """Return the data directories that the user may have meant by `path`: the parent of `path`, or
    else up to three directories below `path`.
    """
    if is_data_directory(path.parent):
        return [path.parent]
    below = chain(path.glob("*/"), path.glob("*/*/"))
    found = filter(is_data_directory, islice(below, _LOOKED_AT_MAX))
    return sorted(islice(found, _NEAR_MAX))


def bytes_to_verify(path: Path) -> int:
    """Return about how many bytes `describe` is going to read."""
    return sum(size for part in (LOG_DIRECTORY, SNAPSHOT_DIRECTORY) for _, size, _ in fingerprint(path / part))


def describe(
    path: Path,
    *,
    state_machine: tuple[Report | None, list[Report]] = (None, []),
    progress: Progress = lambda _count, _name: None,
) -> Report:
    """Return the content of a data directory as JSON values, with every checksum verified.

    Args:
        state_machine: the report on the state machine's own directory, and its problems.
    """
    inspection = _Inspection(path, progress)
    report: Report = {"path": str(path), "running_process": holder_of(path)}
    inspection.directory()
    report["identity"] = inspection.inspect_until_stable(Part.IDENTITY, path / IDENTITY_NAME, inspection.identity)
    report["hard_state"] = inspection.inspect_until_stable(Part.HARD_STATE, path / HARD_STATE_NAME, inspection.hard_state)
    report["log"] = inspection.inspect_until_stable(Part.LOG, path / LOG_DIRECTORY, inspection.log)
    report["snapshots"] = inspection.inspect_until_stable(Part.SNAPSHOT, path / SNAPSHOT_DIRECTORY, inspection.snapshots)
    machine_report, machine_problems = state_machine
    report["state_machine"] = machine_report
    has_data_of_point = inspection.state_machine(machine_report, machine_problems)
    if not has_data_of_point:
        _mark_points_incomplete(report["snapshots"] or [])
    unverified_names = inspection.application_files() if machine_report is None else []
    report["unverified"] = [f"{STATE_MACHINE_DIRECTORY}/{name}" for name in unverified_names]
    report["served_class"] = inspection.served_class()
    report["retired"] = inspection.retired()
    report["contact"] = inspection.contact()
    report["problems"] = inspection.problems
    report["notes"] = inspection.notes
    identity = inspection.found_identity
    node_id = identity.node_id if identity is not None else None
    report["next"] = (
        next_steps(inspection.problems, path, node_id, inspection.newest_membership()) if inspection.problems else []
    )
    return report


def log_problems(path: Path) -> list[str]:
    """Read the whole log of a data directory from disk, and return what is wrong with it. The node may be running."""
    inspection = _Inspection(path, lambda _count, _name: None)
    inspection.inspect_until_stable(Part.IDENTITY, path / IDENTITY_NAME, inspection.identity)
    inspection.inspect_until_stable(Part.LOG, path / LOG_DIRECTORY, inspection.log)
    return [problem["message"] for problem in inspection.problems]


class _LoadedSegment(NamedTuple):
    """A segment as it was read. If it is not sound, `scan` ends before its damaged record."""

    path: Path
    header: SegmentHeader
    scan: Scan
    size: int
    content_crc: int
    is_sound: bool


class _ReadSegments(NamedTuple):
    """What the segments of a log hold, as far as they can be read. `last` is the last readable entry."""

    reports: list[Report]
    outline: Outline
    last: LogId
    is_complete: bool


class _MachineFaults(NamedTuple):
    """What may be wrong with a state machine.

    Attributes:
        own_note: What the node has found while it ran, such as a difference from the other nodes.
        cluster_id: The cluster that the state machine's files name, if any.
        foreign_part: If the identity names another cluster, which of the two does not belong here.
        damage: The problems in the state machine's files.
    """

    own_note: Note
    cluster_id: str
    foreign_part: Part | None
    damage: list[Report]

    @property
    def is_intact(self) -> bool:
        return not (self.foreign_part is Part.STATE_MACHINE or self.own_note.differs or self.damage)


class _Inspection:
    """One inspection of a directory.

    Each public method inspects one part, and adds errors to `problems` and other facts worth knowing
    to `notes`. Later parts are compared with what was read before, so the order matters: identity,
    hard state, log, snapshots, state machine.

    Retired data may be inspected too, but needs no identity and no vote.
    """

    def __init__(self, path: Path, progress: Progress) -> None:
        self.problems: list[Report] = []
        self.notes: list[str] = []
        self.found_identity: Identity | None = None
        self._path = path
        self._progress = progress
        self._files = Files()
        self._is_retired = holds_retired_data(path.resolve(), self._files)
        self._is_vote_readable = False
        self._log_state: LogState | None = None
        """The log, if all of its segments could be read."""
        self._newest_snapshot: SnapshotMeta | None = None
        self._log_memberships: Sequence[StoredMembership] = ()
        """The memberships in the readable part of the log."""

    def inspect_until_stable[T](self, part: Part, path: Path, look: Callable[[], T]) -> T | None:
        """Return the result of `look`, or None if the part is unreadable.

        If `look` adds a problem or a note while the files change, it may have seen a write in progress.
        Its findings are then dropped, and it is called again.
        """
        problem_count = len(self.problems)
        note_count = len(self.notes)
        result = None
        for _ in range(ATTEMPTS_MAX):
            del self.problems[problem_count:]
            del self.notes[note_count:]
            before = fingerprint(path)
            result = self._attempt(part, path, look)
            is_clean = len(self.problems) == problem_count and len(self.notes) == note_count
            if is_clean or fingerprint(path) == before:
                break
        return result

    def directory(self) -> None:
        """Check owner, mode, interrupted wipes and unknown files."""
        self._note_owner_and_mode()
        self._note_interrupted_work()
        self._note_strays(self._path, self._belongs_in_directory)

    def _note_owner_and_mode(self) -> None:
        status = self._path.stat()
        if stat.S_IMODE(status.st_mode) & 0o077:
            self.notes.append(
                f"other users can access the directory (mode {stat.S_IMODE(status.st_mode):04o}); the next start removes their access"
            )
        if status.st_uid != os.geteuid():
            self.notes.append(
                f"the directory belongs to user {status.st_uid}; a node that runs as another user refuses to start"
            )

    def _note_interrupted_work(self) -> None:
        for name in PLAN_NAMES:
            if not self._is_retired and exists(self._path / name):
                self.notes.append(
                    f"{name}: a wipe or its undo was interrupted (the next start finishes it, and so does repeating the command)"
                )
        if exists(self._path / REPLACEMENT_NAME):
            self.notes.append(
                f"{REPLACEMENT_NAME}: the data was being replaced (the next start finishes it, and so does repeating the command)"
            )
        elif exists(self._path / INCOMING_NAME):
            self.notes.append(f"{INCOMING_NAME}: a new cluster's data was not completed; the next start removes it")

    def _belongs_in_directory(self, name: str) -> bool:
        return name in _NODE_FILES or name == INCOMING_NAME or self._is_aside(self._path / name)

    def _is_aside(self, directory: Path) -> bool:
        """Return whether `directory` holds data that a wipe, an undo or a replacement has set aside."""
        return holds_retired_data(directory, self._files) or is_replaced(directory, self._files)

    def _note_strays(self, directory: Path, is_ours: Callable[[str], bool]) -> None:
        """Note files that do not belong to a node. No node reads them, and they may be
        misplaced.
        """
        names = self._files.names(directory) if is_directory(directory) else ()
        unknown = [name for name in names if not (is_ours(name) or _is_temporary(name) or is_audit_file(name))]
        if unknown:
            where = f"{directory.name}/" if directory != self._path else ""
            self.notes.append(f"not part of a data directory: {', '.join(where + name for name in unknown)}")

    def identity(self) -> Report | None:
        identity = load_identity(self._path, self._files)
        if identity is None:
            if not self._is_retired:
                self._add_problem(
                    Damaged(f"there is no {IDENTITY_NAME}", path=str(self._path), hint=NEW_INCARNATION_HINT), Part.IDENTITY
                )
            return None
        self.found_identity = identity
        return {
            "cluster": identity.cluster,
            "cluster_id": identity.cluster_id,
            "node_id": identity.node_id,
            "incarnation": identity.incarnation,
            "boot_count": identity.boot_count,
            "birth": bootstrap_state(identity).value,
            "log_created": identity.log_created,
            "membership": _membership_report(identity.membership),
            "start": identity.boots[0] if identity.boots else None,
            "known_starts": [
                {"node_id": known.node_id, "incarnation": known.incarnation, "boot": known.boot} for known in identity.known
            ],
            # A fenced node is excluded permanently, and a copied directory only until it is confirmed.
            "excluded": identity.fenced or identity.copied.value or None,
            "superseded_by": identity.superseded_by or None,
            "replaces": [cluster.cluster_id for cluster in identity.replaces],
        }

    def hard_state(self) -> Report | None:
        if self._is_retired:
            return None
        hard_state, is_whole = read_hard_state(self._path, self._files)
        self._is_vote_readable = True
        if not is_whole:
            self.notes.append(f"one of the two copies in {HARD_STATE_NAME} is not valid; the next start repairs it")
        vote = hard_state.vote
        recovery = hard_state.recovery
        return {
            "vote": {"term": vote.term, "node_id": vote.node_id, "committed": vote.committed},
            "recovery": None if recovery is None else {"until": log_id_report(recovery.until), "reason": recovery.reason},
        }

    def log(self) -> Report | None:
        directory = self._path / LOG_DIRECTORY
        self._note_strays(directory, _is_log_file)
        if not exists(directory / MARKS_NAME) and not segment_paths(directory, self._files):
            self._check_never_created(directory)
            return None

        marks = read_marks(self._path, self._files)
        paths = paths_in_log(segment_paths(directory, self._files), marks)
        self._attempt(Part.LOG, directory, lambda: check_segment_names(paths, marks, directory))
        self._log_state = None  # `inspect_until_stable` may have called this method before
        segments, outline, last, is_complete = self._read_segments(paths, marks)
        if is_complete:
            self._attempt(Part.LOG, directory, partial(check_purge_mark, marks, last, outline.runs, directory))
            self._log_state = LogState(marks.purged, last, tuple(outline.runs), tuple(outline.memberships))
        outline.forget_upto(marks.purged.index)
        self._log_memberships = outline.memberships

        self._attempt(Part.LOG, directory, partial(self._add_noted_damage, directory, paths))
        if self._is_vote_readable:
            self._check_belongs_to_vote(directory)

        return {
            "purged": log_id_report(marks.purged),
            "first_index": marks.purged.index + 1 if last.index > marks.purged.index else None,
            "last": log_id_report(last),
            "is_complete": is_complete,
            "runs": [{"first_index": run.first_index, "term": run.term, "node_id": run.node_id} for run in outline.runs],
            "memberships": [
                {"log_id": log_id_report(stored.log_id), **_membership_report(stored.membership)}
                for stored in outline.memberships
            ],
            "segments": segments,
        }

    def _read_segments(self, paths: list[Path], marks: LogMarks) -> _ReadSegments:
        """Read the segments in order, up to the first damaged record."""
        outline = Outline(LogIndex(0))
        last_readable = marks.purged
        reports: list[Report] = []
        previous: _LoadedSegment | None = None
        for path in paths:
            segment = self._load_or_salvage(path, previous, marks, is_newest=path is paths[-1])
            if segment is None:
                return _ReadSegments(reports, outline, last_readable, is_complete=False)
            last_readable = segment.scan.last
            outline.add_scanned(segment.scan.runs, segment.scan.memberships, last_readable.index)
            reports.append(self._segment_report(segment))
            if previous is not None:  # its index can be checked only with the header of this segment
                reports[-2]["index"] = self._inspect_index_file(previous, segment.header)
            if not segment.is_sound:
                return _ReadSegments(reports, outline, last_readable, is_complete=False)
            previous = segment
        return _ReadSegments(reports, outline, last_readable, is_complete=True)

    def _load_or_salvage(
        self, path: Path, previous: _LoadedSegment | None, marks: LogMarks, *, is_newest: bool
    ) -> _LoadedSegment | None:
        """Return a segment. If it is damaged, add the problem and return its readable start, or None if it has none."""
        data = self._files.read_whole(path)
        end_of_previous = None if previous is None else previous.scan.last
        try:
            header, scan = load_segment(data, path, end_of_previous, marks, is_newest=is_newest)
        except StorageError as error:
            self._add_problem(error, Part.LOG)
            self._progress(len(data), path.name)
            if error.record is None:  # the segment as a whole is wrong, for example in its header
                return None
            header, scan = salvaged(data, path)
            is_sound = False
        else:
            self._progress(len(data), path.name)
            is_sound = True
        content_crc = crc32(memoryview(data)[: scan.end])
        return _LoadedSegment(path, header, scan, len(data), content_crc, is_sound)

    def _check_belongs_to_vote(self, directory: Path) -> None:
        """Check that the vote and the log belong together.

        The hard state names the log that it belongs to by a generation (`generations.py`). That is checked
        only if the vote is right, because a wrong hard state makes an intact log look foreign.
        """
        problem_count = len(self.problems)
        if (identity := self.found_identity) is not None:
            check = partial(check_vote, self._path, identity.incarnation, self._files)
            at_fault = Part.IDENTITY if self._is_unknown_member() else Part.HARD_STATE
            self._attempt(at_fault, self._path / HARD_STATE_NAME, check)
        is_vote_right = len(self.problems) == problem_count
        if is_vote_right:
            self._attempt(Part.LOG, directory, partial(check_generation, self._path, self._files))

    def snapshots(self) -> list[Report]:
        directory = self._path / SNAPSHOT_DIRECTORY
        self._note_strays(directory, lambda name: name.endswith((SNAPSHOT_SUFFIX, RECEIVED_SUFFIX)))
        self._newest_snapshot = None
        paths = sorted(directory.glob("*" + SNAPSHOT_SUFFIX))
        inspected = [self._attempt(Part.SNAPSHOT, path, partial(self._inspect_snapshot, path)) for path in paths]
        reports = [report for report in inspected if report is not None]
        spare_point = self._check_purged_are_covered(directory, are_all_readable=len(reports) == len(paths))
        if spare_point is not None:
            self._newest_snapshot = spare_point
            reports.append(_snapshot_report(spare_point, is_whole=True))
        return reports

    def _check_purged_are_covered(self, directory: Path, *, are_all_readable: bool) -> SnapshotMeta | None:
        """Check that a snapshot covers the purged entries. Return the spare point if a start would use it instead."""
        log = self._log_state
        covered = self._newest_snapshot.last_log_id.index if self._newest_snapshot is not None else 0
        if log is None or log.purged.index <= covered:
            return None
        spare_point = read_spare_point(self._path, self._files, log)
        if spare_point is not None and has_state_files(self._path, self._files) and are_all_readable:
            self.notes.append("the newest snapshot is missing; the next start makes it again from the state machine")
            return spare_point
        message = f"entries up to {log.purged} are purged, but the newest snapshot ends with entry {covered}"
        self._add_problem(Damaged(message, path=str(directory), hint=REBUILD_NODE_HINT), Part.SNAPSHOT)
        return None

    def state_machine(self, report: Report | None, problems: list[Report]) -> bool:
        """Add the state machine's problems, and check that it matches the log and the snapshots.

        Args:
            report: What was read from the state machine's files, or None if nothing was. `_mark_salvageable` amends it.
            problems: The damage that was found in those files.

        Returns:
            False if the newest snapshot is a point (it has no data of its own), and the state machine
            lacks that data too.
        """
        is_installing = self._is_installation_pending()
        if is_installing:
            self.notes.append("the installation of a leader's database was interrupted; the next start finishes it")
        required_point = None if is_installing else self._newest_point()
        # A point has no data of its own, so it cannot rebuild a damaged state machine.
        damage_kind = Kind.REBUILDABLE if required_point is None else Kind.LOST_ENTRIES

        faults = self._machine_faults(report, problems)
        self._add_machine_faults(faults, damage_kind)
        if report is not None:
            _mark_salvageable(report, faults)

        # The report has no "applied" if the data is unreadable or from another cluster. Such data counts as empty.
        applied = BEFORE_LOG if report is None else log_id_in(report.get("applied"))
        only_application_can_read = report is None and bool(self.application_files())
        applied_if_known = None if only_application_can_read else applied
        has_data = self._check_holds_point(required_point, faults, applied_if_known)
        self._check_continued(applied)
        return has_data

    def _check_holds_point(self, point: LogId | None, faults: _MachineFaults, applied: LogId | None) -> bool:
        """Return False if the state machine is known to lack the data of `point`. `applied` is None if it is unknown."""
        if point is None:
            return True
        if not faults.is_intact:
            return False  # the faults are among the problems already
        if applied is None or applied >= point:
            return True
        if holder_of(self._path) is not None:
            return True  # a running node may have gone on since `applied` was read
        self._add_problem(older_than_point(applied, point, self._path), Part.STATE_MACHINE, Kind.LOST_ENTRIES)
        return False

    def _machine_faults(self, report: Report | None, damage: list[Report]) -> _MachineFaults:
        own_note = read_state_note(self._path / STATE_MACHINE_DIRECTORY)
        cluster_id = "" if report is None else report.get("cluster_id", "")
        return _MachineFaults(own_note, cluster_id, self._foreign_part(cluster_id), damage)

    def _foreign_part(self, cluster_id: str) -> Part | None:
        """Return which part is from another cluster, if the state machine's `cluster_id` is not that of the identity."""
        identity = self.found_identity
        if identity is None or not identity.cluster_id or not cluster_id:
            return None  # there is nothing to compare
        if identity.cluster_id == cluster_id:
            return None
        # If the log and the snapshot do not know this node either, the identity is the odd one out.
        return Part.IDENTITY if self._is_unknown_member() else Part.STATE_MACHINE

    def _add_machine_faults(self, faults: _MachineFaults, damage_kind: Kind) -> None:
        """Put the faults into words, as notes and problems."""
        directory = self._path / STATE_MACHINE_DIRECTORY
        own_note = faults.own_note
        if own_note.reason:
            self.notes.append(f"the running node has found damage in its state machine: {own_note.reason}")
        if own_note.is_copy:
            self.notes.append(
                "the state machine was copied from a running node and not yet compared with the other voters: it may hold old values"
            )
        if faults.foreign_part is Part.IDENTITY:
            message = (
                f"the identity belongs to another cluster than the data, which belongs to cluster {faults.cluster_id[:8]}"
            )
            self._add_problem(Damaged(message, path=str(self._path / IDENTITY_NAME)), Part.IDENTITY)
        if faults.foreign_part is Part.STATE_MACHINE:
            message = f"the state machine holds the data of cluster {faults.cluster_id[:8]}"
            self._add_problem(Damaged(message, path=str(directory)), Part.STATE_MACHINE, damage_kind)
        elif own_note.differs:
            difference = Damaged(own_note.differs, path=str(directory / DAMAGE_FILE))
            self._add_problem(difference, Part.STATE_MACHINE, Kind.LOST_ENTRIES)
        for problem in faults.damage:
            error = StorageError(problem["message"], path=problem["path"], offset=problem["offset"])
            self._add_problem(error, Part.STATE_MACHINE, damage_kind)

    def _is_unknown_member(self) -> bool:
        """Return whether the log and the snapshot name members, but never the node of the identity."""
        identity = self.found_identity
        memberships = self._all_memberships()
        me = None if identity is None else PeerId(identity.node_id, identity.incarnation)
        return bool(memberships) and all(me not in stored.membership.members() for stored in memberships)

    def _all_memberships(self) -> list[StoredMembership]:
        if self._newest_snapshot is None:
            return list(self._log_memberships)
        return [*self._log_memberships, self._newest_snapshot.membership]

    def newest_membership(self) -> Membership | None:
        """Return the newest membership in the log and the snapshots, if any can be read."""
        newest = max(self._all_memberships(), key=lambda stored: stored.log_id, default=None)
        return None if newest is None else newest.membership

    def application_files(self) -> list[str]:
        """Return the names in the state machine's directory that the engine did not put there."""
        names = self._files.names(self._path / STATE_MACHINE_DIRECTORY)
        return [
            name for name in names if not (name in ENGINE_FILES or _is_temporary(name) or _SQLITE_SIDE_FILE.fullmatch(name))
        ]

    def served_class(self) -> str | None:
        """Return the class that `serve` ran at the last start, if there was one and it is readable."""
        try:
            name = self._files.read_whole(self._path / STATE_MACHINE_DIRECTORY / CLASS_FILE).decode().strip()
        except OSError, StorageError, UnicodeError:
            return None
        return name if re.fullmatch(r"[\w.:]+", name) else None

    def _newest_point(self) -> LogId | None:
        """Return the last entry of the newest snapshot, if that snapshot is a point."""
        newest = self._newest_snapshot
        return newest.last_log_id if newest is not None and newest.is_point else None

    def _is_installation_pending(self) -> bool:
        """Return whether the data of the newest point is in a leader's database that is not installed yet."""
        newest = self._newest_snapshot
        return newest is not None and newest.is_point and exists(received_path(self._path / SNAPSHOT_DIRECTORY, newest))

    def _check_continued(self, machine_end: LogId) -> None:
        """Check that the log continues where the state machine or the newest snapshot ends, as a start would."""
        if self._log_state is None or self._is_retired:
            return
        snapshot_end = self._newest_snapshot.last_log_id if self._newest_snapshot is not None else BEFORE_LOG
        log = self._log_state
        if not continues(log, snapshot_end):
            self.notes.append(
                f"the log does not reach the end of the newest snapshot ({snapshot_end}); the next start resets it"
            )
            log = LogState(purged=snapshot_end, last=snapshot_end)
        applied = max(machine_end, snapshot_end)
        self._attempt(Part.LOG, self._path, lambda: check_agreement(log, applied, str(self._path)))

    def retired(self) -> list[Report]:
        reports: list[Report] = []
        for name in self._files.names(self._path):
            directory = self._path / name
            if self._is_aside(directory):
                reason = self._why_set_aside(directory)
                size_bytes = sum(size for _, size, _ in fingerprint(directory))
                reports.append({"name": name, "size_bytes": size_bytes, "reason": reason})
        return reports

    def _why_set_aside(self, directory: Path) -> str | None:
        """Return the reason in the note of a replacement or of a wipe, or None if neither can be read."""
        with suppress(OSError):
            reason = why_replaced(directory, self._files)
            if reason is not None:
                return reason
            wipe = read_note(directory, self._files)
            if wipe is not None:
                return wipe.recovery.reason
        return None

    def contact(self) -> Report | None:
        """Return when the log last held every entry of the leader."""
        with suppress(OSError):
            contact = load_contact(self._path, self._files)
            if contact is not None:
                return asdict(contact) | {"last": log_id_report(contact.last)}
        return None

    def _add_noted_damage(self, directory: Path, paths: list[Path]) -> None:
        """Add the damage that a running node has found. That damage is a problem even if the disk
        now returns correct data.
        """
        note = load_note(directory, self._files)
        if note is None or all(path.name != note.segment for path in paths):
            return
        self.notes.append(f"{NOTE_NAME}: damage was found at {note.found_at} while the node ran: {note.message}")
        error = note.error(directory)
        if all(problem["path"] != error.path for problem in self.problems):
            self._add_problem(error, Part.LOG)

    def _check_never_created(self, directory: Path) -> None:
        """Report a missing log as a loss. Only a node that has acknowledged nothing may lack a log."""
        identity = self.found_identity
        if self._is_retired or (identity is not None and not identity.log_created):
            return
        message = "the log is missing: entries that this node acknowledged are lost"
        self._add_problem(Damaged(message, path=str(directory), hint=REBUILD_NODE_HINT), Part.LOG)

    def _inspect_snapshot(self, path: Path) -> Report:
        """Verify one snapshot. It becomes `_newest_snapshot` if it is the newest so far, even if its data is damaged."""
        with open_file(self._files, path, write=False) as descriptor:
            size = self._files.size(descriptor)

            def read_at(offset: int, count: int) -> bytes:
                data = self._files.pread(descriptor, count, offset)
                self._progress(len(data), path.name)
                return data

            meta = read_own_meta(read_at, size, path, self._files)
            if self._newest_snapshot is None or meta.last_log_id > self._newest_snapshot.last_log_id:
                self._newest_snapshot = meta
            whole = True
            try:
                if not meta.is_point:
                    check_snapshot(read_at, meta, str(path))
            except StorageError as error:
                self._add_problem(error, Part.SNAPSHOT, Kind.REBUILDABLE)
                whole = False
        return _snapshot_report(meta, is_whole=whole)

    def _segment_report(self, segment: _LoadedSegment) -> Report:
        scan = segment.scan
        if segment.is_sound and scan.problem is not None:
            self.notes.append(
                f"{segment.path.name}: a write was incomplete after entry {scan.last.index} (byte {scan.problem.offset}: "
                f"{scan.problem.reason}); it was never acknowledged, and the next start drops {scan.data_end - scan.end} bytes"
            )
        return {
            "file": segment.path.name,
            "first_index": segment.header.first_index,
            "records": len(scan.offsets),
            "used_bytes": scan.end,
            "size_bytes": segment.size,
            "is_whole": segment.is_sound,
            "index": None,
        }

    def _inspect_index_file(self, full: _LoadedSegment, following: SegmentHeader) -> str:
        """Return the state of a segment's index: "valid", "absent" or "wrong". None of them loses data."""
        stored = read_index(self._files, full.path, full.size)
        if stored is None:
            return "absent"
        expected = make_index(full.header, full.scan, following.salt, full.content_crc)
        if stored == expected and read_table(self._files, full.path, stored) is not None:
            return "valid"
        self.notes.append(
            f"{index_path(full.path).name} does not match its segment; remove it while the node is stopped, "
            "and the next start rebuilds it"
        )
        return "wrong"

    def _attempt[T](self, part: Part, path: Path, look: Callable[[], T]) -> T | None:
        """Return the result of `look`. If `look` fails, add a problem and return None."""
        try:
            return look()
        except StorageError as error:
            self._add_problem(error, part)
        except OSError as error:
            self.problems.append(unreadable(error, part, path))
        return None

    def _add_problem(self, error: StorageError, part: Part, kind: Kind | None = None) -> None:
        self.problems.append(problem_of(error, part, kind))


def _mark_points_incomplete(snapshots: list[Report]) -> None:
    """Say in the reports of points that they are not whole, because the state machine lacks their data."""
    for snapshot in snapshots:
        if snapshot["is_point"]:
            snapshot["is_whole"] = False


def _mark_salvageable(report: Report, faults: _MachineFaults) -> None:
    """Say in a state machine's report whether its undamaged keys may be saved."""
    if faults.foreign_part is Part.STATE_MACHINE:
        del report["applied"]  # that entry belongs to another cluster's history
        report["is_salvageable"] = False
    else:
        report["is_salvageable"] = not faults.own_note.differs and "applied" in report


def _is_log_file(name: str) -> bool:
    """Return whether a name belongs in the log's directory: a fixed name, or a number with a known suffix."""
    if name in _FIXED_LOG_NAMES:
        return True
    return any(re.fullmatch(r"\d+" + re.escape(suffix), name) for suffix in (SEGMENT_SUFFIX, INDEX_SUFFIX, OLD_SUFFIX))


def _is_temporary(name: str) -> bool:
    """Return whether this is the name of a temporary file."""
    return name.endswith(".tmp")


def log_id_report(log_id: LogId) -> Report | None:
    """Return a log id as a report holds it."""
    return None if log_id == BEFORE_LOG else asdict(log_id)


def log_id_in(value: Report | None) -> LogId:
    """Return the log id that `log_id_report` has turned into `value`."""
    return BEFORE_LOG if value is None else LogId(**value)


def _membership_report(membership: Membership) -> Report:
    return {
        "configs": [{str(node_id): incarnation for node_id, incarnation in config.items()} for config in membership.configs],
        "learners": {str(node_id): incarnation for node_id, incarnation in membership.learners.items()},
        "nodes": {str(node_id): asdict(address) for node_id, address in membership.nodes.items()},
    }


def _snapshot_report(meta: SnapshotMeta, *, is_whole: bool) -> Report:
    return {
        "snapshot_id": meta.snapshot_id,
        "last_log_id": log_id_report(meta.last_log_id),
        "size_bytes": meta.size_bytes,
        "is_whole": is_whole,
        "is_point": meta.is_point,
        "membership": _membership_report(meta.membership.membership),
    }
