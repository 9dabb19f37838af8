"""Backups of etcd: snapshots in a directory, with the retention and record of every backup.

A snapshot has no description, so its file name carries the cluster, the time and the revision. The revision
takes the place of a log id. The revision decreases when etcd is restored without raftctl, so a backup is
deleted only if it is among the oldest both by revision and by time.

A backup is *current* if its member was confirmed to have every acknowledged write, which needs a quorum. Only
current backups are saved. Releases up to 0.9 also saved others, whose names end in `-stale.db`, and which retention
still deletes.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import glob
import mmap
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, Final, cast

import msgspec

from raft_engine.common.system.paths import is_file
from raft_engine.storage.backup_format import BackupDescription, file_stem
from raftctl.actions.backups.backup_file import Summary
from raftctl.actions.backups.backup_retention import Retention, Stored
from raftctl.actions.backups.backup_save import QUORUM_WITHIN_S, Saved, SavePlan, Saver, record
from raftctl.actions.backups.backup_target import Target
from raftctl.actions.backups.last_backup import now
from raftctl.actions.etcd.snapshot import checked, save, source_of, verify
from raftctl.actions.etcd.snapshot_contents import KeyCount, keys_in
from raftctl.advice import FILE, Advice, Command, see
from raftctl.cluster.models import NodeStatus
from raftctl.cluster.observation import Observation
from raftctl.errors import CtlError, or_error
from raftctl.output import streams
from raftctl.session import Session
from raftctl.text import counted, human_bytes, printable

_TIME: Final = "%Y%m%dT%H%M%SZ"
_NAME: Final = r"-(?P<id>[0-9a-f]{1,16})-(?P<time>\d{8}T\d{6}Z)-(?P<revision>\d{1,19})(?P<stale>-stale)?\.db"


class SnapshotTarget(Target):
    """A file or directory for snapshots of etcd."""

    def path_of(self, about: BackupDescription) -> Path:
        time = dt.datetime.fromisoformat(about.taken_at).strftime(_TIME)
        name = f"{file_stem(about.cluster)}-{about.cluster_id}-{time}-{about.last_log_id.index}.db"
        return self.path / name if self.is_directory else self.path

    def _stored(self, cluster: str) -> Iterator[Stored]:
        for path in sorted(self.path.iterdir()):
            if (found := re.fullmatch(re.escape(file_stem(cluster)) + _NAME, path.name)) and is_file(path):
                revision = int(found["revision"])
                is_current = not found["stale"]
                # The name does not say which node made the snapshot.
                about = _description(
                    cluster, found["id"], node=0, taken_at=found["time"], revision=revision, current=is_current
                )
                yield Stored(path, about)

    def _expired(self, stored: list[Stored], keep: Retention, saved: Path | None, *, current: bool) -> list[Path]:
        by_revision = super()._expired(stored, keep, saved, current=current)
        by_date = super()._expired(sorted(stored, key=lambda each: each.about.taken_at), keep, saved, current=current)
        return [path for path in by_revision if path in by_date]

    def _verifies(self, path: Path) -> bool:
        try:
            with path.open("rb") as file:
                verify(file, str(path))
        except CtlError, OSError:
            return False
        return True


class SnapshotSaver(Saver):
    """One run of `backup save` on etcd."""

    def to_file(self, target: Target, plan: SavePlan) -> Saved:
        about, pieces = self._snapshot()
        path = cast("SnapshotTarget", target).path_of(about)
        earlier = f"{glob.escape(file_stem(about.cluster))}-*Z-*.db" if target.is_directory else ""
        size_bytes, sha256 = save(pieces, path, earlier=earlier)
        summary = Summary(about, keys=None, size_bytes=size_bytes, sha256=sha256)
        recording = record(self._session, summary, str(path.absolute()))
        self._warn_if_older(target, about)
        to_delete = [] if recording.failure else plan.removed
        removed, others = self._prune(target, about, path, plan, to_delete)
        return Saved(
            node=about.node_id,
            summary=summary,
            path=path,
            recording=recording,
            removed=removed,
            others=others,
            damaged=target.damaged,
            resumed=False,
        )

    def _warn_if_older(self, target: Target, about: BackupDescription) -> None:
        with contextlib.suppress(OSError):
            stored = target.backups(about.cluster).get(about.cluster_id, []) if target.is_directory else []
            if not stored:
                return
            furthest = stored[-1]  # the backups are ordered by revision
            highest = furthest.about.last_log_id.index
            if highest > about.last_log_id.index:
                self._session.output.warn(
                    f"the revision went back from {highest} in {furthest.path.name} to {about.last_log_id.index}",
                    "both the latest backups and those with the highest revisions are kept",
                )

    def to_stdout(self) -> tuple[int, BackupDescription, str]:
        about, pieces = self._snapshot()
        try:
            _size, sha256 = checked(pieces, streams.write_bytes, "what was written", "repeat the command")
        except streams.OutputLostError as lost:
            raise CtlError("target_failed", f"{lost}; what was written is not a backup") from lost
        return about.node_id, about, sha256

    def _choose_node(self, observed: Observation) -> int:
        return source_of(self._session, observed, self._node).node_id

    def _snapshot(self) -> tuple[BackupDescription, Iterator[bytes]]:
        """Begin the snapshot of a member that has every acknowledged write. An election is waited for.

        Raises:
            CtlError: `no_quorum` if no quorum confirms that; else the member's own error.
        """
        session = self._session
        time_to_elect = session.deadline.within(QUORUM_WITHIN_S)
        while True:
            observed = session.observe_with_leader()
            source = source_of(session, observed, self._node)
            about = or_error(self._describe_if_current, observed, source)
            if not isinstance(about, CtlError):
                return about, session.etcd.snapshot_pieces(source.node_id)
            may_pass = about.is_transient and observed.quorum.reached
            if not may_pass or not time_to_elect.again(every_s=0.5):
                hint = Advice(about.hint, "to save the data of one member as it is", Command("snapshot save", FILE))
                raise CtlError(about.code, f"{about.message}; nothing was saved", hint=hint)

    def _describe_if_current(self, observed: Observation, source: NodeStatus) -> BackupDescription:
        """Let the member's own read decide, because it may have a quorum that raftctl cannot reach."""
        message = f"no quorum confirms that node {source.node_id} has every acknowledged write"
        no_quorum = CtlError("no_quorum", message, hint=see("doctor"))
        if observed.leader is None and source.leader is None:
            raise no_quorum
        taken_at = now().strftime("%Y-%m-%dT%H:%M:%SZ")
        try:
            revision = self._session.etcd.confirmed_revision(source.node_id)
        except CtlError as error:
            if error.is_transient and (observed.leader is None or not observed.quorum.reached):
                raise no_quorum from error
            raise
        return _description(source.cluster, source.cluster_id, source.node_id, taken_at, revision, current=True)


def _description(
    cluster: str, cluster_id: str, node: int, taken_at: str, revision: int, *, current: bool
) -> BackupDescription:
    fields = {
        "cluster": cluster,
        "cluster_id": cluster_id,
        "node_id": node,
        "taken_at": taken_at,
        "current": current,
        "last_log_id": {"term": 0, "node_id": 0, "index": revision},
        "incarnation": "",
        "membership": {},
        "state_machine": "etcd",
        "program": "etcd",
    }
    return msgspec.convert(fields, BackupDescription)


def verify_snapshot(session: Session, stream: BinaryIO, name: str, *, record: bool) -> None:
    """Do `backup verify` for a snapshot of etcd."""
    if record:
        raise CtlError(
            "not_supported",
            "a snapshot of etcd does not say when it was taken",
            hint=Advice("to save and record one", Command("backup save", FILE)),
        )
    size, sha256, count = _verify_and_count(stream, name)
    if isinstance(count, str):
        session.output.warn(f"the keys were not counted: {count}")
        contents, figures = "", dict.fromkeys(KeyCount._fields)
    else:
        contents, figures = f" at revision {count.revision} with {counted(count.keys, 'key')}", count._asdict()
    text = f"{printable(name)}: a snapshot of etcd{contents}, {human_bytes(size)}, verified, sha256 {sha256}"
    data = {"engine": "etcd", **figures, "size_bytes": size, "sha256": sha256, "recorded": False}
    session.output.show("backup", data, [text], names=[sha256])


def _verify_and_count(stream: BinaryIO, name: str) -> tuple[int, str, KeyCount | str]:
    """Return a snapshot's size and SHA-256, and its keys or why they are not counted.

    The pages of a database are in no order, so a pipe is copied to a file without a name. That may fail, unlike the check.
    """
    if stream.seekable():
        return *verify(stream, name), _count_keys(stream)
    copy: BinaryIO | None = None
    failure = ""

    def write(piece: bytes) -> None:
        nonlocal copy, failure
        try:
            if not failure:
                copy = copy or stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
                copy.write(piece)
                copy.flush()
        except OSError as error:
            failure = f"a pipe needs a temporary copy, for which TMPDIR can name another directory: {error.strerror}"

    with contextlib.suppress(OSError), contextlib.ExitStack() as stack:  # closing repeats a failed write
        result = *verify(stream, name, write), failure or _count_keys(cast("BinaryIO", copy))
    return result


def _count_keys(file: BinaryIO) -> KeyCount | str:
    try:
        with mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as database:
            return keys_in(database) or "they cannot be read, so the member's database may have been damaged"
    except (OSError, ValueError) as error:
        return str(error)
