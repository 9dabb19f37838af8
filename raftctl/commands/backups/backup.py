"""backup: save, verify and read backups."""

from __future__ import annotations

import base64
import re
import sys
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import msgspec

from raft_engine.common.backup_record import BackupRecord
from raft_engine.common.history_keys import is_listed
from raft_engine.common.system.paths import is_pipe
from raftctl.actions.backups import backup_save
from raftctl.actions.backups.backup_file import BackupFile, Row, Summary, opened
from raftctl.actions.backups.backup_retention import Retention
from raftctl.actions.backups.backup_save import SavePlan, Saver
from raftctl.actions.backups.backup_target import PART_SUFFIX, Target, check_part_file
from raftctl.actions.backups.last_backup import now, read_record
from raftctl.actions.etcd.backups import SnapshotSaver, SnapshotTarget, verify_snapshot
from raftctl.actions.etcd.snapshot import is_snapshot
from raftctl.actions.perform import approve
from raftctl.actions.reports.digest_comparison import compare as compare_digests
from raftctl.actions.reports.digest_comparison import view_of
from raftctl.advice import DIR, FILE, Advice, Command, N, see
from raftctl.checks.backup_rules import age_check, age_s, dated_ahead
from raftctl.checks.health import EXIT_OF
from raftctl.commands.options import BackupArgument, argument, node_option, option
from raftctl.config.durations import parse_duration
from raftctl.config.paths import path_of
from raftctl.config.settings import Engine, OutputFormat
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.session import Session
from raftctl.text import counted, node_list, printable, typed_bytes

_SAVE_WITHIN_S: Final = 3600.0
_KEPT_FOR_S_MIN: Final = 3600.0
_SAVE_TO_DIRECTORY: Final = Command("backup save", DIR, keep=N)


class _Kind(NamedTuple):
    """What `backup save` makes on one engine.

    Attributes:
        document: The kind of the JSON document.
        position: The word for the position of the backup's last write, such as `revision`.
        after_pipe: What to say of the record, after a backup was written to a pipe.
    """

    target: type[Target]
    saver: type[Saver]
    document: str
    position: str
    after_pipe: Advice


_KINDS: Final = {
    Engine.RAFT: _Kind(
        target=Target,
        saver=Saver,
        document="backup",
        position="entry",
        after_pipe=Advice(
            "this backup is not recorded in the cluster yet",
            "to record it after the upload",
            Command("backup verify", "-", record=True),
        ),
    ),
    Engine.ETCD: _Kind(
        target=SnapshotTarget,
        saver=SnapshotSaver,
        document="snapshot",
        position="revision",
        after_pipe=Advice(
            "this backup is not recorded in the cluster",
            "to save one that is recorded",
            Command("backup save", FILE),
        ),
    ),
}


@timeout_means(_SAVE_WITHIN_S, is_extended=True)
def save(
    session: Session,
    target: Annotated[str, argument("FILE|DIR|-", "A file, a directory for dated files, or - for stdout.")],
    node: Annotated[int | None, node_option("Node to back up; default: an up-to-date follower.")] = None,
    keep: Annotated[int | None, option("--keep N", "Keep only the latest N backups in DIR.", min=1)] = None,
    keep_within: Annotated[
        str | None, option("--keep-within TIME", "Delete backups older than TIME, except those that --keep protects.")
    ] = None,
    forget: Annotated[
        str | None, option("--forget CLUSTER-ID", "Also delete the backups of this earlier cluster in DIR.")
    ] = None,
    stale: Annotated[bool, option("--stale", "Save the data of one node, even without a quorum.")] = False,
    compare: Annotated[bool, option("--compare", "First check that all nodes hold the same data.")] = False,
    skip_damaged: Annotated[
        bool, option("--skip-damaged", "Save one node's data like --stale, but leave out damaged keys.")
    ] = False,
) -> None:
    """Save a backup of the cluster and verify it.

    The backup holds every write that was acknowledged before it started. After an interruption, run the
    command again. It resumes if nothing was written since.

    Exit codes: 0 verified and recorded in the cluster, 1 the target is full, 5 no node can make a
    backup, 7 timed out, 10 saved but not recorded, 11 no quorum, 14 the backup is damaged or lacks keys.
    """
    kind = _KINDS[session.settings.engine]
    is_stdout = target == "-"
    retention = Retention(keep, None if keep_within is None else _kept_for_s(keep_within))
    if is_stdout and sys.stdout.isatty():
        raise usage("cannot write a backup to a terminal (- means standard output)", "name a file or a directory")
    destination: Target | None = None
    if not is_stdout:
        path = path_of(target, target, code="usage")
        destination = kind.target(path, target)
    deleting_options = {"--keep": keep, "--keep-within": keep_within, "--forget": forget}
    for flag, value in deleting_options.items():
        if value is not None:
            _check_may_delete(flag, target, destination, skip_damaged=skip_damaged)
    if forget is not None and not re.fullmatch(r"[0-9a-f]{8,32}", forget):
        raise usage(f"--forget {forget}: not a cluster id", "give at least the first 8 hex digits of the id")
    saver = kind.saver(session, node=node, stale=stale, skip_damaged=skip_damaged)
    plan = saver.plan(target, destination, retention, forget)
    if session.flags.dry_run and destination is not None:
        # In a directory, the backup has no name yet, so a stand-in tests that a file can be created there.
        file_to_test = destination.path / PART_SUFFIX if destination.is_directory else destination.path
        check_part_file(file_to_test)
    if not approve(session, plan):
        return
    if compare:
        _compare(session)
    if destination is None:
        _save_to_pipe(session, kind, saver)
    else:
        _save_to_file(session, kind, saver, destination, plan)


def _check_may_delete(flag: str, typed: str, destination: Target | None, *, skip_damaged: bool) -> None:
    """Refuse an option that deletes older backups, unless a complete backup is saved into a directory.

    Args:
        typed: The destination as the operator typed it.
        destination: The file or directory, or None for standard output.
    """
    if destination is None:
        raise usage(f"{flag} needs a directory, but - is a pipe", _SAVE_TO_DIRECTORY)
    if not destination.is_directory:
        raise usage(f"{flag} needs a directory, but {typed} is not one", _SAVE_TO_DIRECTORY)
    if skip_damaged:
        raise usage(f"{flag} deletes backups, so it cannot be combined with --skip-damaged")


def _kept_for_s(text: str) -> float:
    """Return the time in `--keep-within`.

    Raises:
        CtlError: The time is under an hour, as with a bare `7`, or with `6m` meant as months.
    """
    seconds = parse_duration(text, "--keep-within")
    if seconds < _KEPT_FOR_S_MIN:
        raise usage(
            f"--keep-within {text} is less than an hour, and would delete nearly all backups",
            "use a longer time, such as 7d or 26w",
        )
    return seconds


def _compare(session: Session) -> None:
    """Check that all nodes hold the same data.

    Raises:
        CtlError: `digest_mismatch` if the data differs.
    """
    verdict = compare_digests(session, None)
    if verdict.differing:
        for part in view_of(verdict):
            session.output.note(part)
        message = f"the data of {node_list(verdict.differing)} differs from that of the other nodes; nothing was saved"
        raise CtlError("digest_mismatch", message, hint=see("verify digest"))
    for node, fix in verdict.damaged.items():
        session.output.warn(f"node {node} reports damage in its data", Advice(fix))
    if verdict.not_comparable:
        nodes_were = node_list(
            verdict.not_comparable, "runs a different version, and was", "run a different version, and were"
        )
        session.output.warn(f"{nodes_were} not compared")
    if verdict.unknown:
        nodes_were = node_list(verdict.unknown, "does not answer, and was", "do not answer, and were")
        session.output.warn(f"{nodes_were} not compared")


def _save_to_pipe(session: Session, kind: _Kind, saver: Saver) -> None:
    node, about, sha256 = saver.to_stdout()
    session.output.note(
        f"node {node}: {kind.position} {about.last_log_id.index}, taken {printable(about.taken_at)}, sha256 {sha256}"
    )
    session.output.note(kind.after_pipe)
    backup_save.report_left_out_keys(session, about)


def _save_to_file(session: Session, kind: _Kind, saver: Saver, destination: Target, plan: SavePlan) -> None:
    saved = saver.to_file(destination, plan)
    if saved.recording.failure:
        consequence = ", so no older backup was deleted" if plan.keep.is_limited and not saved.removed else ""
        session.output.warn(f"the backup is saved, but not recorded in the cluster{consequence}: {saved.recording.failure}")
        session.exit_code = ExitCode.DEGRADED
    backup_save.report_left_out_keys(session, saved.summary.about)
    view = [
        f"node {saved.node}: {saved.summary.text}",
        f"{printable(str(saved.path))}: verified, sha256 {saved.summary.sha256}",
        *(f"deleted: {printable(str(path))}" for path in saved.removed),
    ]
    if plan.keep.is_limited:
        view += [_also_kept(cluster_id, count) for cluster_id, count in saved.others.items()]
    session.output.show(kind.document, saved.data, view, names=[saved.path])


def _also_kept(cluster_id: str, count: int) -> str:
    short_id = cluster_id[:8]
    return f"also kept: {counted(count, 'backup')} of an earlier cluster {short_id} (--forget {short_id} deletes them)"


@timeout_means(30.0)
def verify(
    session: Session,
    file: BackupArgument,
    record: Annotated[bool, option("--record", "Record this file in the cluster as its last backup.")] = False,
) -> None:
    """Check every byte and every key of a backup. Needs no cluster.

    Exit codes: 0 intact, 10 intact but --record failed, 14 damaged or saved with --skip-damaged.
    """
    with opened(file) as (stream, name):
        if is_snapshot(stream):
            verify_snapshot(session, stream, name, record=record)
            return
        summary = BackupFile(stream, name).read_to_the_end()
    is_recorded = False
    if record:
        _require_same_cluster(session, summary.about.cluster_id, name)
        if not session.flags.dry_run:
            is_recorded = _record_verified(session, summary, file)
    backup_save.report_left_out_keys(session, summary.about)
    cluster = printable(summary.about.cluster)
    view = [f"cluster {cluster}: {summary.text}", f"{printable(name)}: verified, sha256 {summary.sha256}"]
    if is_recorded:
        session.output.note("recorded in the cluster as its last backup")
    changed = record if session.flags.dry_run else is_recorded  # a dry run reports what it would change
    data = {**summary.data, "recorded": is_recorded, "changed": changed}
    session.output.show("backup", data, view, names=[summary.sha256])


def _record_verified(session: Session, summary: Summary, file: Path) -> bool:
    """Record an intact backup in the cluster, and return whether it is recorded. A failure sets the exit code."""
    recording = backup_save.record(session, summary, "standard input" if is_pipe(file) else str(file.absolute()))
    if recording.failure:
        session.output.warn(f"the backup is intact, but not recorded in the cluster: {recording.failure}")
        session.exit_code = ExitCode.DEGRADED
    return recording.is_recorded


def _require_same_cluster(session: Session, cluster_id: str, name: str) -> None:
    view = session.observe_with_leader().view
    if view is not None and view.cluster_id != cluster_id:
        message = f"{name} is not a backup of cluster {view.cluster} ({view.cluster_id[:8]}); nothing was recorded"
        raise CtlError("confirmation_mismatch", message, hint="check that you are using the right context")


def list_keys(
    session: Session,
    file: BackupArgument,
    prefix: Annotated[str, argument("[PREFIX]", "Show only keys with this prefix.")] = "",
    after: Annotated[int, option("--after REVISION", "Show only writes after this revision.", min=0)] = 0,
) -> None:
    """List the keys in a backup. Needs no cluster."""
    wanted = typed_bytes(prefix)
    is_one_document = session.settings.output is OutputFormat.JSON
    items: list[dict[str, Any]] = []
    with opened(file) as (stream, name):
        backup = BackupFile(stream, name)
        backup.require_keys()
        committed = backup.about.committed or backup.about.last_log_id
        has_unconfirmed = False
        if session.output.for_people:
            session.output.raw(b"%12s  %9s  %s\n" % (b"REVISION", b"BYTES", b"KEY"))
        for row in backup.rows():
            if session.output.is_stdout_lost:
                return
            is_selected = is_listed(row.key, wanted) and row.revision > after
            if not is_selected:
                continue
            is_committed = row.revision <= committed.index
            has_unconfirmed |= not is_committed
            item = {**_item(row), "committed": is_committed}
            if is_one_document:
                items.append(item)
            else:
                line = _key_line(row, is_committed=is_committed)
                session.output.show_one_of_many("backup-key", item, line, name=_shown(row.key))
    if has_unconfirmed and session.output.for_people:
        session.output.note("? marks a write that may never have been committed")
    if is_one_document:
        session.output.show("backup-keys", {"items": items}, [])


def _key_line(row: Row, *, is_committed: bool) -> str:
    mark = " " if is_committed else "?"
    return f"{row.revision:12}{mark} {len(row.value):9}  {printable(_shown(row.key))}"


def _item(row: Row) -> dict[str, Any]:
    return {
        "key": row.key.decode("utf-8", "replace"),
        "key_base64": base64.b64encode(row.key).decode(),
        "revision": row.revision,
        "bytes": len(row.value),
    }


def _shown(key: bytes) -> str:
    return key.decode("utf-8", "backslashreplace")


def get(
    session: Session,
    file: BackupArgument,
    key: Annotated[str, argument("KEY")],
) -> None:
    """Print one value from a backup. Needs no cluster.

    Piped output is byte-exact. A damaged backup can be read only up to the first damaged block.

    Exit codes: 13 no such key, 14 the backup is damaged.
    """
    wanted = typed_bytes(key)
    with opened(file) as (stream, name):
        backup = BackupFile(stream, name)
        backup.require_keys()
        found, damage = _look_up(backup, wanted)
    if found is None:
        raise CtlError("key_not_found", f"{name} has no key {key}")
    if damage is not None:
        session.output.warn(f"{damage.message}; the checksum of this value matches")
        session.exit_code = damage.exit_code
    if session.output.for_people:
        session.output.raw(found.value)
        return
    data = {**_item(found), "value_base64": base64.b64encode(found.value).decode()}
    session.output.show("backup-value", data, [], names=[key])


class _Lookup(NamedTuple):
    """The row of a key, if the backup has one, and the damage that was met after that row, if any."""

    row: Row | None
    damage: CtlError | None


def _look_up(backup: BackupFile, key: bytes) -> _Lookup:
    """Find a key, and read on to the end of the backup, so that later damage is noticed too.

    Raises:
        CtlError: The backup is damaged before the key is found.
    """
    found: Row | None = None
    try:
        for row in backup.rows():
            if row.key == key:
                found = row
    except CtlError as error:
        if found is None:
            raise
        return _Lookup(found, damage=error)
    return _Lookup(found, damage=None)


def status(
    session: Session,
    max_age: Annotated[
        str | None,
        option(
            "--max-age TIME",
            "Exit with code 10 if the last backup is older than TIME; default: the context's backup-max-age.",
        ),
    ] = None,
) -> None:
    """Show the last backup that was recorded in the cluster.

    The exit code is 10 if there is no backup, or if it is too old or dated in the future. Backups from
    before the cluster was recovered or restored do not count.
    """
    limit_s = session.settings.backup_max_age_s if max_age is None else parse_duration(max_age, "--max-age")
    record: BackupRecord | None = read_record(session)
    view = session.observe().view
    check = age_check(record, limit_s, now(), view.cluster_id if view is not None else "")
    data = {
        "condition": check.condition.value,
        "measured": check.measured,
        "max_age_s": limit_s,
        "age_s": None if record is None else round(age_s(record, now())),
        "dated_ahead": record is not None and dated_ahead(record, now()),
        "backup": msgspec.to_builtins(record),
    }
    names = [] if record is None else [record.path]
    session.output.show("backup-status", data, [session.output.prose(f"backup: {check.measured}")], names=names)
    session.exit_code = EXIT_OF[check.condition]
