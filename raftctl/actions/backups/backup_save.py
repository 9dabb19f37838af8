"""Saves a backup: chooses a node, downloads the backup from it, verifies and records the backup.

Keys and checksums are checked as they arrive. A file gets its final name only after the whole file was read
back. If the node fails, another node is asked (`Saver._request_from_any_node` has the rules).

A *part* is the range of a backup's bytes that one request downloads. A backup is *current* if it holds every write
that was acknowledged before it was made. Confirming that needs a quorum. To *record* a backup is to note it under a
key of the cluster, as the latest backup.
"""

from __future__ import annotations

import hashlib
import io
import secrets
import socket
import time
from collections.abc import Callable, Iterator
from itertools import chain
from pathlib import Path
from typing import Any, Final, NamedTuple

from raft_engine.common.backup_record import RECORD_KEY, BackupRecord, RecordedLogId, encode_record
from raft_engine.common.system.paths import exists
from raft_engine.errors import StorageError
from raft_engine.storage.backup_format import DESCRIPTION_BYTES_MAX, BackupDescription, read_description
from raftctl.actions.action import Plan
from raftctl.actions.backups.backup_file import BackupFile, Summary, damage_named
from raftctl.actions.backups.backup_retention import Retention
from raftctl.actions.backups.backup_target import Target, UnfinishedFile, delete, described
from raftctl.actions.backups.last_backup import now, record_and_revision
from raftctl.advice import Command
from raftctl.checks.backup_rules import CLOCK_TOLERANCE_S, sources
from raftctl.cluster.models import BackupPart, index_of
from raftctl.cluster.observation import Observation
from raftctl.cluster.quorum import is_quorum
from raftctl.error_codes import Trait
from raftctl.errors import CtlError, ExitCode
from raftctl.output import streams
from raftctl.output.prompt import Tier
from raftctl.session import Session
from raftctl.text import human_seconds, node_list, printable

FIRST_BYTES: Final = DESCRIPTION_BYTES_MAX + 4096
"""The size of the first part of a download, which contains the whole description."""
PART_BYTES_MAX: Final = 16 * 1024 * 1024
_FAST_PART_S: Final = 1.0
"""If a part is downloaded and written within this time, the next part is twice as large."""
_PROGRESS_BAR_BYTES_MIN: Final = 8 * 1024 * 1024
"""No progress bar is shown for a smaller backup."""
_FIRST_PART_POLL_S: Final = 30.0
_BUSY_POLL_S: Final = 5.0
_LAST_TRY_S: Final = 2.0
"""A busy node is not asked again with less time left than this, because a timeout would then hide that it is busy."""
QUORUM_WITHIN_S: Final = 30.0
_SAME_NODE_TRIES: Final = 3
_RETRY_PAUSE_S: Final = 0.5
_RECORD_TRIES: Final = 20
_UNUSABLE_OUTPUT: Final = "the output is not a usable backup"


class SavePlan(Plan, frozen=True, kw_only=True):
    """The plan of `backup save`. Only the files in `removed` may be deleted after the backup."""

    keep: Retention
    forget: str | None
    removed: list[Path]


class Recording(NamedTuple):
    """Whether a backup was recorded in the cluster.

    A backup that is not recorded has a `failure`, which says why, and which keeps older backups from being deleted.
    The one exception is a backup that needs no record, because the cluster has recorded a later one.
    """

    is_recorded: bool
    failure: str = ""


class Saved(NamedTuple):
    """A backup in a file.

    Attributes:
        removed: The older backups that were deleted afterwards.
        others: For each other cluster with this name, the number of its backups in the directory.
        damaged: The backups in the directory that turned out to be damaged.
        resumed: Whether an earlier command began the download.
    """

    node: int
    summary: Summary
    path: Path
    recording: Recording
    removed: list[Path]
    others: dict[str, int]
    damaged: list[Path]
    resumed: bool

    @property
    def data(self) -> dict[str, Any]:
        return {
            **self.summary.data,
            "path": str(self.path),
            "recorded": self.recording.is_recorded,
            "resumed": self.resumed,
            "up_to_date": self.summary.about.current,
            "damaged": [str(path) for path in self.damaged],
            "removed": [str(path) for path in self.removed],
            "others": [{"cluster_id": cluster_id, "backups": count} for cluster_id, count in self.others.items()],
        }


class Source(NamedTuple):
    """A backup that a node has ready.

    Attributes:
        size_bytes: The size that the node reported when the download began or was resumed. It is an estimate
            unless the node reported `sha256` too.
        sha256: The checksum that the node reported then, if it knew it already.
    """

    node: int
    id: str
    about: BackupDescription
    size_bytes: int
    sha256: str | None


class _Download(NamedTuple):
    """A download that is complete and verified, and whose file has its final name."""

    source: Source
    summary: Summary
    path: Path
    is_resumed: bool


class _Arriving:
    """Wraps an iterator of byte strings so that it can be read like a file."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = filter(None, pieces)
        self._current = io.BytesIO()

    def read(self, count: int, /) -> bytes:
        if data := self._current.read(count):
            return data
        self._current = io.BytesIO(next(self._pieces, b""))
        return self._current.read(count)


class Saver:
    """One run of `backup save`. If `node` is given, no other node is asked."""

    def __init__(self, session: Session, *, node: int | None, stale: bool, skip_damaged: bool = False) -> None:
        self._session = session
        self._node = node
        self._needs_no_quorum = stale or skip_damaged
        self._prefers_most_applied = stale and not skip_damaged
        """Whether the nodes are ranked by what they have applied. With `--skip-damaged`, the usual ranking stays."""
        self._skip_damaged = skip_damaged
        self._skipped: dict[int, CtlError] = {}
        """The nodes that are skipped, each with the error that it gave."""
        self._reported: set[tuple[int, str]] = set()
        """The node and error code of each failure that was already printed."""

    def plan(self, written: str, target: Target | None, keep: Retention, forget: str | None) -> SavePlan:
        """Return which node makes the backup, and which files are deleted afterwards.

        Args:
            written: The target as the operator typed it.
            target: None for standard output.
            keep: Which backups of this cluster stay.
            forget: The beginning of the id of another cluster, whose backups are deleted.
        """
        observed = self._session.observe_with_leader()
        removed = [] if target is None else self._plan_deletions(target, observed, keep, forget)
        node = self._choose_node(observed) if self._session.flags.dry_run else self._node
        of_node = f" of node {node}" if node else ""
        snapshot_steps = [
            f"node {node} takes a snapshot, and then purges its log by its settings"
            for status in observed.statuses
            if status.node_id == node and not status.streams_backups
        ]
        return SavePlan(
            name="save_backup",
            what=f"save a backup{of_node} to {printable(written)}",
            cluster=observed.cluster,
            tier=Tier.MILD,  # the command runs unattended, and deletes files only after a verified backup
            node=node,
            steps=[*snapshot_steps, *(f"then delete {printable(str(path))}" for path in removed)],
            details={"path": written, "removed": [str(path) for path in removed]},
            keep=keep,
            forget=forget,
            removed=removed,
        )

    def _plan_deletions(self, target: Target, observed: Observation, keep: Retention, forget: str | None) -> list[Path]:
        """Return the older backups to delete once the new one is saved, and warn of damaged ones."""
        wants_deletions = keep.is_limited or forget
        if observed.view is None or not wants_deletions:
            return []
        cluster_id = observed.view.cluster_id
        expendable: list[Path] = []
        try:
            with self._session.deadline.paused():
                expendable = target.expendable(
                    observed.cluster, cluster_id, keep, forget, saved=None, current=not self._needs_no_quorum
                )
        except OSError as error:
            self._session.output.warn(f"older backups cannot be listed: {error}")
        for path in target.damaged:
            self._session.output.warn(f"{printable(str(path))} is damaged, and does not count towards --keep")
        return expendable

    # -- into a file -------------------------------------------------------------------------------

    def to_file(self, target: Target, plan: SavePlan) -> Saved:
        """Save a backup to a file, then delete older backups.

        Raises:
            CtlError: No node can make the backup, the download fails, or the file cannot be written.
        """
        observed = self._session.observe_with_leader()
        download = self._download(target, observed)
        self._free_on_node(download.source)
        about = download.summary.about
        recording = record(self._session, download.summary, str(download.path.absolute()))
        to_delete = [] if recording.failure else plan.removed
        removed, others = self._prune(target, about, download.path, plan, to_delete)
        return Saved(
            node=download.source.node,
            summary=download.summary,
            path=download.path,
            recording=recording,
            removed=removed,
            others=others,
            damaged=target.damaged,
            resumed=download.is_resumed,
        )

    def _download(self, target: Target, observed: Observation) -> _Download:
        """Finish the download of an earlier command if possible. Otherwise begin new ones until one succeeds."""
        if (unfinished := self._resume_or_clean_up(target, observed)) is not None:
            file, source = unfinished
            if (download := self._finish_or_discard(file, source, is_resumed=True)) is not None:
                return download
            observed = self._session.observe()
        while True:
            file, source = self._begin_download(target, observed)  # raises when no node is left
            if (download := self._finish_or_discard(file, source, is_resumed=False)) is not None:
                return download
            observed = self._session.observe()

    def _begin_download(self, target: Target, observed: Observation) -> tuple[UnfinishedFile, Source]:
        """Have a node make a new backup, and write its first part to a new unfinished file."""
        source, beginning = self._request_from_any_node(observed)
        return self._create_unfinished_file(target, source, beginning), source

    def _finish_or_discard(self, file: UnfinishedFile, source: Source, *, is_resumed: bool) -> _Download | None:
        """Finish a download. If it fails and the caller should start over, remove the file and return None.

        Starting over helps if the node has failed. It also helps if a resumed file is damaged, because the damage
        may be in the bytes that the earlier command left.

        Raises:
            CtlError: Any other failure. Unless the file is damaged, it is left for a later command to resume.
        """
        try:
            return self._finish(file, source, is_resumed=is_resumed)
        except CtlError as error:
            if error.code == "damaged":
                self._free_on_node(source)
                file.remove()
                if not is_resumed:
                    raise
                self._session.output.note(f"{printable(error.message)}; starting over")
                return None
            if error.meaning.has(Trait.NODE_FAILED):
                self._skip_node_or_raise(source.node, error)
                file.remove()
                return None
            can_resume = exists(file.path)  # `UnfinishedFile` removes itself if the disk fills up, or its renaming fails
            if not can_resume:
                self._free_on_node(source)
            raise
        finally:
            file.close()

    def _finish(self, file: UnfinishedFile, source: Source, *, is_resumed: bool) -> _Download:
        """Download the rest, verify the file and give it its final name."""
        file.need(source.size_bytes)
        summary = self._fetch_and_verify(source, str(file.path), file.pieces(), file.size, file.append)
        file.sync()
        _read_back(file, summary.sha256)
        final_path = file.path.with_suffix("")  # without `.part`
        file.finish(final_path)
        return _Download(source, summary, final_path, is_resumed)

    def _resume_or_clean_up(self, target: Target, observed: Observation) -> tuple[UnfinishedFile, Source] | None:
        """Return an unfinished file whose download can be resumed, and remove the files that cannot be resumed."""
        for path in target.parts(observed.cluster):
            about = described(path)
            file = UnfinishedFile(path)
            try:
                source = self._resumable_source(about, file.size, observed)
            except CtlError:
                file.close()
                raise
            if source is not None:
                self._session.output.note(f"resuming {printable(str(path))}")
                return file, source
            file.remove()
            file.close()
        return None

    def _resumable_source(self, about: BackupDescription | None, size: int, observed: Observation) -> Source | None:
        """Return the source of an unfinished file of `size` bytes, or None if its download cannot be resumed."""
        if about is None or not about.id:  # the file does not say which backup it belongs to
            return None
        if not self._is_as_asked(about):
            return None
        is_of_cluster = observed.view is not None and observed.view.cluster_id == about.cluster_id
        if not is_of_cluster or observed.status(about.node_id) is None:
            return None
        source = self._source_if_kept(about, size)
        if source is not None and not _has_every_write(about, observed):
            self._session.output.note("the interrupted backup may lack later writes; starting over")
            self._free_on_node(source)  # the node makes no other backup while it serves this one
            return None
        return source

    def _source_if_kept(self, about: BackupDescription, size: int) -> Source | None:
        """Ask again for the last of `size` downloaded bytes, and return the source if the node still has that byte.

        An unreachable node gets as many tries as during the download.

        Raises:
            CtlError: The time ran out, so it is unknown whether the download can be resumed.
        """
        for failures in range(_SAME_NODE_TRIES):
            time.sleep(_RETRY_PAUSE_S * failures)
            try:
                last_byte = self._session.engine.backup_part(about.node_id, about.id, size - 1, 1, wait_s=0.0)
            except CtlError as error:
                if self._session.deadline.is_over:
                    raise
                if error.code != "unreachable":
                    return None
            else:
                return Source(about.node_id, about.id, about, last_byte.size_bytes, last_byte.sha256)
        return None

    def _is_as_asked(self, about: BackupDescription) -> bool:
        """Return whether the options of this command allow a backup that an earlier command began."""
        if self._node is not None and self._node != about.node_id:
            return False
        if not about.current and not self._needs_no_quorum:
            return False
        return about.left_out is None or self._skip_damaged

    def _create_unfinished_file(self, target: Target, source: Source, beginning: bytes) -> UnfinishedFile:
        """Create the unfinished file of a download, and write the first part to it."""
        file = None
        try:
            file = UnfinishedFile(target.part_of(source.about))
            file.start_over()
            file.need(source.size_bytes)
            file.append(beginning)
        except CtlError:
            if file is not None:
                file.remove()
                file.close()
            self._free_on_node(source)
            raise
        return file

    def _prune(
        self, target: Target, about: BackupDescription, saved: Path, plan: SavePlan, to_delete: list[Path]
    ) -> tuple[list[Path], dict[str, int]]:
        """Delete the files in `to_delete` that are still expendable. Return the deleted files, and the number
        of backups that are left of each other cluster.

        `to_delete` was chosen before the backup existed. So the plan's retention is applied again, with the file `saved`.
        """
        removed: list[Path] = []
        if not target.is_directory:
            return removed, {}
        name = about.cluster
        cluster_id = about.cluster_id
        try:
            if to_delete:
                still_expendable = set(
                    target.expendable(name, cluster_id, plan.keep, plan.forget, saved=saved, current=about.current)
                )
                for path in to_delete:
                    if path in still_expendable:
                        delete(path)
                        removed.append(path)
            counts = {each_id: len(backups) for each_id, backups in target.backups(name).items()}
        except OSError as error:
            self._session.output.warn(f"older backups could not be removed: {error}")
            return removed, {}
        counts.pop(cluster_id, None)
        return removed, counts

    # -- into a pipe -------------------------------------------------------------------------------

    def to_stdout(self) -> tuple[int, BackupDescription, str]:
        """Write the backup to standard output, without recording it. Return the node, the description and the checksum.

        Raises:
            CtlError: No node can make the backup, the download fails, or the output cannot be written.
        """
        source, beginning = self._request_from_any_node(self._session.observe_with_leader())

        def write(data: bytes) -> None:
            try:
                streams.write_bytes(data)
            except streams.OutputLostError as lost:
                raise CtlError("target_failed", f"{lost}; {_UNUSABLE_OUTPUT}") from lost

        try:
            write(beginning)
            summary = self._fetch_and_verify(source, "the output", iter([beginning]), len(beginning), write)
        except CtlError as error:
            if error.meaning.has(Trait.NODE_FAILED):
                message = f"node {source.node} failed during the download ({error.message}); {_UNUSABLE_OUTPUT}"
                raise CtlError("unreachable", message, hint="repeat the command") from error
            self._free_on_node(source)
            if error.code == "out_of_time":
                message = f"{error.message}; {_UNUSABLE_OUTPUT}"
                raise CtlError(error.code, message, hint=error.hint) from error
            raise
        self._free_on_node(source)
        return source.node, source.about, summary.sha256

    # -- from a node -------------------------------------------------------------------------------

    def _request_from_any_node(self, observed: Observation) -> tuple[Source, bytes]:
        """Ask the nodes for a backup, the most suitable node first. Return the backup and its first bytes.

        - A node that fails, or is busy with another backup, is skipped.
        - When only busy nodes are left, wait, and then give every node a new chance.
        - A missing quorum is not the node's fault. So skip no node, and retry for `QUORUM_WITHIN_S`.
        - After a busy node, the next one is asked at once. Any other retry follows a short pause.

        Raises:
            CtlError: No node can make the backup in time, or there is no quorum.
        """
        quorum_deadline = time.monotonic() + QUORUM_WITHIN_S
        while True:
            busy_nodes = sorted(node for node, failure in self._skipped.items() if failure.code == "busy")
            if busy_nodes and not self._has_next_node(observed):
                self._wait_for_busy_nodes(busy_nodes)
                self._skipped.clear()
            node = self._choose_node(observed)
            try:
                return self._request_from(node)
            except CtlError as error:
                if error.meaning.has(Trait.NODE_FAILED):
                    self._skip_node_or_raise(node, error)
                elif error.meaning.has(Trait.ELECTION):
                    has_waited_enough = time.monotonic() >= quorum_deadline
                    if has_waited_enough:
                        hint = "to save the data of one node without a quorum, add --stale"
                        raise CtlError(error.code, f"{error.message}; nothing was saved", hint=hint) from error
                else:
                    raise  # neither another node nor waiting would help

                needs_pause = error.code != "busy"
                if needs_pause:
                    has_time_after_pause = self._session.deadline.again(every_s=0.5)
                    if not has_time_after_pause:
                        raise
            observed = self._session.observe()

    def _choose_node(self, observed: Observation) -> int:
        """Return the node that the operator named, or else the most suitable one that has not failed.

        Raises:
            CtlError: `node_not_found` if the named node does not answer; `no_healthy_member` if no node is left.
        """
        if self._node is None:
            failures = {node: error.message for node, error in self._skipped.items()}
            best_first = sources(observed, stale=self._prefers_most_applied, failed=failures)
            return best_first[0].node_id
        if observed.status(self._node) is None:
            reachable = ", ".join(str(status.node_id) for status in observed.statuses)
            raise CtlError("node_not_found", f"node {self._node} does not answer; reachable nodes: {reachable}")
        return self._node

    def _has_next_node(self, observed: Observation) -> bool:
        """Return whether another node can be asked in place of those that have failed."""
        if self._node is not None:
            return False
        try:
            self._choose_node(observed)
        except CtlError:
            return False
        return True

    def _wait_for_busy_nodes(self, busy_nodes: list[int]) -> None:
        """Give the busy nodes a moment to finish their other backups.

        Raises:
            CtlError: `busy` if there is no time left to wait.
        """
        deadline = self._session.deadline
        if deadline.left_s < _LAST_TRY_S or not deadline.again(every_s=_BUSY_POLL_S):
            message = f"{node_list(busy_nodes, 'is', 'are')} busy with another backup; nothing was saved"
            raise CtlError(
                "busy", message, hint="repeat the command when that backup has finished, or wait with a longer --timeout"
            )

    def _skip_node_or_raise(self, node: int, error: CtlError) -> None:
        """Leave a failed node out of the next choices, and tell the operator why, once for each kind of error.

        Raises:
            CtlError: The node's error, if the operator named this node and the node is not merely busy.
        """
        is_busy = error.code == "busy"
        if self._node is not None and not is_busy:
            raise error
        if (node, error.code) not in self._reported:
            self._reported.add((node, error.code))
            then = "waiting for it or another node" if is_busy else "trying another node"
            self._session.output.note(f"node {node}: {printable(error.message)}; {then}")
        self._skipped[node] = error

    def _request_from(self, node: int) -> tuple[Source, bytes]:
        """Ask this node to make a backup, and wait for its first part. Return the backup and the bytes of that part."""
        client = self._session.engine
        deadline = self._session.deadline
        begun = client.begin_backup(
            node, stale=self._needs_no_quorum, wait_s=deadline.server_wait_s(1.0), skip_damaged=self._skip_damaged
        )
        self._session.changes.seen()  # a backup changes nothing that needs a check after Ctrl-C
        while (first := self._first_part(node, begun.id)) is None:
            if not deadline.again():
                raise CtlError("out_of_time", f"node {node} is still making the backup", hint="use a longer --timeout")
        try:
            about = read_description(first.data, f"the backup of node {node}")
        except StorageError as error:
            raise CtlError("damaged", f"the data that node {node} sent is not a backup: {error.message}") from error
        return Source(node, begun.id, about, first.size_bytes, first.sha256), first.data

    def _first_part(self, node: int, backup_id: str) -> BackupPart | None:
        """Return the beginning of a backup, or None if the node is still making the backup."""
        wait_s = self._session.deadline.server_wait_s(_FIRST_PART_POLL_S, is_needed=True)
        try:
            return self._session.engine.backup_part(node, backup_id, 0, FIRST_BYTES, wait_s=wait_s)
        except CtlError as error:
            if error.code != "timed_out":
                raise
            if error.is_still_reading:
                self._session.deadline.restart_if_default()
        return None

    def _fetch_and_verify(
        self, source: Source, name: str, downloaded: Iterator[bytes], downloaded_bytes: int, write: Callable[[bytes], None]
    ) -> Summary:
        """Download the rest of a backup, and verify the whole backup while it arrives.

        Args:
            name: What error messages call the backup.
            downloaded: Yields the bytes that were downloaded already.
            downloaded_bytes: The number of those bytes. The download continues there.
            write: Is called with each part that arrives.

        Raises:
            CtlError: `damaged`, or the download failed.
        """
        reported_sha256 = source.sha256  # only the final part is sure to carry the checksum
        is_small = source.size_bytes < _PROGRESS_BAR_BYTES_MIN
        with self._session.output.progress("saving", hidden=is_small) as bar:

            def download_and_write() -> Iterator[bytes]:
                nonlocal reported_sha256
                fetched_bytes = downloaded_bytes
                for part in self._remaining_parts(source, downloaded_bytes):
                    reported_sha256 = part.sha256
                    write(part.data)
                    fetched_bytes += len(part.data)
                    bar.update(fetched_bytes, max(fetched_bytes, part.size_bytes), "bytes")
                    yield part.data

            # The verification reads the bytes that are here already. After those, a part is downloaded whenever it needs more.
            whole_backup = _Arriving(chain(downloaded, download_and_write()))
            summary = BackupFile(whole_backup, name).read_to_the_end()
        if summary.sha256 != reported_sha256:
            message = f"the checksum of {name} differs from the one that node {source.node} reports"
            raise CtlError("damaged", message, hint="repeat the command")
        return summary

    def _remaining_parts(self, source: Source, offset: int) -> Iterator[BackupPart]:
        """Yield the parts of the backup from byte `offset` on.

        - The parts begin small, and double in size while they arrive quickly.
        - If the node is unreachable, the parts begin small again. It gets `_SAME_NODE_TRIES` tries in a row.
        """
        latest_report: Source | BackupPart = source  # of the backup's size and checksum
        part_bytes = FIRST_BYTES
        failures_in_a_row = 0
        while not _is_at_end(offset, latest_report):
            asked_at = time.monotonic()
            try:
                part = self._session.engine.backup_part(source.node, source.id, offset, part_bytes, wait_s=0.0)
            except CtlError as error:
                failures_in_a_row += 1
                if self._session.deadline.is_over:
                    raise _download_timed_out(offset, latest_report) from error
                if error.code != "unreachable" or failures_in_a_row == _SAME_NODE_TRIES:
                    raise
                part_bytes = FIRST_BYTES
                time.sleep(_RETRY_PAUSE_S * failures_in_a_row)
                continue
            failures_in_a_row = 0
            latest_report = part
            yield part
            if part.data:
                self._session.deadline.restart_if_default()
            offset += len(part.data)
            if time.monotonic() - asked_at < _FAST_PART_S:
                part_bytes = min(2 * part_bytes, PART_BYTES_MAX)

    def _free_on_node(self, source: Source) -> None:
        """Let the node free the space of the backup. Without this request the node does so after ten
        minutes.
        """
        try:
            self._session.engine.drop_backup(source.node, source.id)
        except CtlError as error:
            self._session.output.note(f"node {source.node} keeps the backup for ten minutes: {printable(error.message)}")
        self._session.changes.seen()


def _has_every_write(about: BackupDescription, observed: Observation) -> bool:
    """Return whether a backup holds every write that was acknowledged before the poll.

    That is certain if the logs of a quorum end within the backup. The leader's word is not enough, as it may be deposed.
    """
    without_later_entry = {
        status.node_id
        for status in observed.of_members
        if observed.is_up(status.node_id) and index_of(status.last_log) <= about.last_log_id.index
    }
    return is_quorum(without_later_entry, observed.membership.configs)


def _is_at_end(offset: int, latest_report: Source | BackupPart) -> bool:
    """Return whether a backup ends at `offset`. Its size is an estimate until the node reports the checksum too."""
    return latest_report.sha256 is not None and offset >= latest_report.size_bytes


def _download_timed_out(fetched_bytes: int, latest_report: Source | BackupPart) -> CtlError:
    total = f"{latest_report.size_bytes}" if latest_report.sha256 else f"about {latest_report.size_bytes}"
    message = f"{fetched_bytes} of {total} bytes were fetched before the timeout"
    return CtlError("out_of_time", message, hint="repeat the command with a longer --timeout")


def _read_back(file: UnfinishedFile, sha256: str) -> None:
    """Verify the file that was written.

    Raises:
        CtlError: `damaged` if the file does not hold what was written.
    """
    digest = hashlib.sha256()
    with damage_named(str(file.path)):
        for piece in file.pieces():
            digest.update(piece)
    if digest.hexdigest() != sha256:
        message = f"{file.path} does not contain the data that was written to it"
        raise CtlError("damaged", message, hint="check that disk, and repeat the command")


def report_left_out_keys(session: Session, about: BackupDescription) -> None:
    """List the damaged keys that a backup lacks, and set the exit code to report them."""
    if about.left_out is not None:
        for line in about.left_out.lines:
            session.output.warn(printable(line))
        session.exit_code = ExitCode.MISMATCH


def record(session: Session, summary: Summary, path: str) -> Recording:
    """Record this backup in the cluster, unless a backup with a later log id is already recorded."""
    about = summary.about
    if about.left_out is not None:
        return Recording(is_recorded=False, failure="it lacks damaged keys")
    last = about.last_log_id
    new_record = BackupRecord(
        taken_at=about.taken_at,
        last_log_id=RecordedLogId(last.term, last.node_id, last.index),
        size_bytes=summary.size_bytes,
        sha256=summary.sha256,
        host=socket.gethostname(),
        path=path,
        cluster_id=about.cluster_id,
    )
    ahead_s = (new_record.time - now()).total_seconds()
    if ahead_s > CLOCK_TOLERANCE_S:
        session.output.warn(
            f"the backup is dated {human_seconds(ahead_s)} in the future", "check the clocks", Command("doctor")
        )
    return _record_with_retries(session, new_record)


def _record_with_retries(session: Session, new_record: BackupRecord) -> Recording:
    """Write the record. Try again after a transient error or a concurrent write, while tries and time are left."""
    failure = ""
    for _ in range(_RECORD_TRIES):
        try:
            return _record_unless_superseded(session, new_record)
        except CtlError as error:
            failure = error.message
            is_worth_retrying = error.is_transient or error.code == "precondition_failed"
            if not is_worth_retrying or not session.deadline.again(every_s=0.5):
                break
    session.changes.seen()
    return Recording(is_recorded=False, failure=failure)


def _record_unless_superseded(session: Session, new_record: BackupRecord) -> Recording:
    """Read the cluster's record, and replace it unless it describes a later backup.

    Raises:
        CtlError: A request failed. The code is `precondition_failed` if the record changed after it was read.
    """
    recorded, revision = record_and_revision(session)
    if recorded is not None and _is_later(recorded, revision or 0, new_record):
        session.output.note(
            "this backup was not recorded, because a newer one already is: "
            f"entry {recorded.last_log_id.index}, {printable(recorded.path)}"
        )
        return Recording(is_recorded=False)
    request_id = secrets.token_hex(16)
    value = encode_record(new_record)
    session.client.kv_put(RECORD_KEY, value, revision=revision, create=revision is None, request_id=request_id)
    session.changes.seen()
    return Recording(is_recorded=True)


def _is_later(recorded: BackupRecord, revision: int, new_record: BackupRecord) -> bool:
    """Return whether the recorded backup is of the same cluster as `new_record`, and newer.

    `revision` is the log index at which the record was written. A record is believed only if it was written
    after the last entry of the backup that it describes.
    """
    is_believable = recorded.last_log_id.index < revision
    return recorded.is_of(new_record.cluster_id) and recorded.last_log_id > new_record.last_log_id and is_believable
