"""backup: save, check and read backups, and put keys back."""

from __future__ import annotations

import base64
import functools
import os
import re
import sys
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec
import typer

from raft_engine.common.backup_record import BackupRecord
from raftctl.actions import backup_save
from raftctl.actions.backup_file import BackupFile, Row, opened
from raftctl.actions.backup_retention import Retention
from raftctl.actions.backup_save import Saver, now, read_record
from raftctl.actions.backup_target import Target
from raftctl.actions.digest_comparison import compare, view_of
from raftctl.actions.restore_keys import KeyRestore, Plan, Selection
from raftctl.checks.backup_rules import age_check, age_s, sources
from raftctl.checks.health import EXIT_OF
from raftctl.commands.etcd import save_snapshot
from raftctl.commands.kv import until_decided
from raftctl.config.durations import parse_duration
from raftctl.config.paths import path_of
from raftctl.config.settings import Engine, OutputFormat
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.output.prompt import Tier
from raftctl.session import Session
from raftctl.text import counted, node_list, printable

_SAVE_WITHIN_S: Final = 3600.0
_KEPT_FOR_S_MIN: Final = 3600.0
_EACH_TRIED_FOR_S: Final = 10.0
_LISTED_MAX: Final = 20
_ONLY_FOR_FILES: Final = "raftctl backup save DIR --keep N"


@timeout_means(_SAVE_WITHIN_S)
def save(
    session: Session,
    target: Annotated[str, typer.Argument(metavar="FILE|DIR|-", help="File, or directory for dated files; -: stdout.")],
    node: Annotated[
        int | None, typer.Option("--node", min=1, metavar="N", help="Node that makes it; default: an up-to-date follower.")
    ] = None,
    keep: Annotated[
        int | None, typer.Option("--keep", min=1, metavar="N", help="Keep only the latest N backups in DIR.")
    ] = None,
    keep_within: Annotated[
        str | None,
        typer.Option(
            "--keep-within",
            metavar="TIME",
            help="Delete backups older than TIME, except those of --keep.",
        ),
    ] = None,
    forget: Annotated[
        str | None,
        typer.Option("--forget", metavar="CLUSTER-ID", help="Delete the backups in DIR of this earlier cluster, too."),
    ] = None,
    stale: Annotated[bool, typer.Option("--stale", help="Without a quorum: save what one node has.")] = False,
    compare: Annotated[bool, typer.Option("--compare", help="First check that all nodes hold the same data.")] = False,
) -> None:
    """Save a backup of the cluster and verify it.

    It holds every write acknowledged before it began. Run it again to resume after an interruption.
    Exit code: 0 verified and recorded in the cluster, 1 the target is full, 5 no node can make one,
    7 out of time, 10 not recorded, 11 no quorum, 14 damaged.
    """
    if session.settings.engine is Engine.ETCD:
        if (keep, keep_within, forget, stale, compare) != (None, None, None, False, False):
            options = "--keep, --keep-within, --forget, --stale and --compare"
            raise usage(f"{options} do not work on etcd", "raftctl backup save FILE")
        save_snapshot(session, target, node)
        return
    is_pipe = target == "-"
    retention = Retention(keep, None if keep_within is None else _kept_for_s(keep_within))
    if is_pipe and sys.stdout.isatty():
        raise usage("- writes the backup to standard output, which is a terminal", "name a file or a directory")
    place = None if is_pipe else Target(path_of(target, target, code="usage"), target)
    for option, value in (("--keep", keep), ("--keep-within", keep_within), ("--forget", forget)):
        if value is not None and (place is None or not place.is_directory):
            raise usage(
                f"{option} needs a directory, and {'- is a pipe' if is_pipe else f'{target} is none'}", _ONLY_FOR_FILES
            )
    if forget is not None and not re.fullmatch(r"[0-9a-f]{8,32}", forget):
        raise usage(f"--forget {forget}: not the id of a cluster", "give at least its first 8 digits")
    if session.flags.dry_run:
        _plan_save(session, target, place, node, retention, stale=stale)
        return
    if compare:
        _compare(session)
    saver = Saver(session, node=node, stale=stale)
    if place is None:
        _save_to_pipe(session, saver)
    else:
        _save_to_file(session, saver, place, retention, forget)


def _kept_for_s(text: str) -> float:
    """Return the time in `--keep-within`. Raises: CtlError: usage: it is short, as `7` would be, or
    `6m` for months.
    """
    seconds = parse_duration(text, "--keep-within")
    if seconds < _KEPT_FOR_S_MIN:
        raise usage(f"--keep-within {text} is less than an hour, and would delete nearly all backups", "write 7d or 26w")
    return seconds


def _plan_save(
    session: Session, target: str, place: Target | None, node: int | None, keep: Retention, *, stale: bool
) -> None:
    observed = session.observe_with_leader()
    best = node or sources(observed, stale=stale, failed={})[0].node_id
    parts = [f"would save a backup by node {best} to {printable(target)}"]
    removed: list[Path] = []
    if place is not None and place.is_directory and observed.view is not None:
        removed = place.would_prune(observed.cluster, observed.view.cluster_id, keep, current=not stale)
    parts += [f"would delete: {printable(str(path))}" for path in removed]
    data = {"node": best, "path": target, "removed": [str(path) for path in removed]}
    session.output.show("plan", data, parts, names=[best])


def _compare(session: Session) -> None:
    """Raises: CtlError: `digest_mismatch`."""
    verdict = compare(session, None)
    if verdict.differing:
        for part in view_of(session.output, verdict):
            session.output.note(part)
        message = f"{node_list(verdict.differing, 'holds', 'hold')} other data than the rest; nothing was saved"
        raise CtlError("digest_mismatch", message, hint="see: raftctl verify digest")
    if verdict.missing:
        session.output.warn(
            f"{node_list(verdict.missing, 'does not answer, and was', 'do not answer, and were')} not compared"
        )


def _save_to_pipe(session: Session, saver: Saver) -> None:
    node, about, sha256 = saver.to_stdout()
    session.output.note(f"node {node}: {about.last_log_id}, taken {printable(about.taken_at)}, sha256 {sha256}")
    session.output.note("it is not recorded; after an upload: raftctl backup verify - --record")


def _save_to_file(session: Session, saver: Saver, target: Target, keep: Retention, forget: str | None) -> None:
    saved = saver.to_file(target, keep, forget)
    if saved.unrecorded:
        session.output.warn(f"the backup is saved, but not recorded in the cluster: {saved.unrecorded}")
        session.exit_code = ExitCode.DEGRADED
    view = [
        f"node {saved.node}: {saved.summary.text}",
        f"{printable(str(saved.path))}: verified, sha256 {saved.summary.sha256}",
        *(f"deleted: {printable(str(path))}" for path in saved.removed),
        *(
            f"also kept: {counted(count, 'backup')} of an earlier cluster {cluster_id[:8]}; --forget {cluster_id[:8]} deletes them"
            for cluster_id, count in (saved.others.items() if keep.is_limited else ())
        ),
    ]
    session.output.show("backup", saved.data, view, names=[saved.path])


@timeout_means(30.0)
def verify(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE|-", help="Backup; - reads stdin.")],
    record: Annotated[
        bool, typer.Option("--record", help="Record it in the cluster as its last backup, as save does.")
    ] = False,
) -> None:
    """Check every byte and every key of a backup. Needs no cluster.

    Exit code: 0 intact, 14 damaged, 10 intact but not recorded.
    """
    with opened(file) as (stream, name):
        summary = BackupFile(stream, name).read_to_the_end()
    unrecorded = ""
    if record and not session.flags.dry_run:
        _require_same_cluster(session, summary.about.cluster_id, name)
        unrecorded = backup_save.record(session, summary, name if str(file) == "-" else str(file.absolute()))
        if unrecorded:
            session.output.warn(f"the backup is intact, but not recorded in the cluster: {unrecorded}")
            session.exit_code = ExitCode.DEGRADED
    cluster = printable(summary.about.cluster)
    view = [f"cluster {cluster}: {summary.text}", f"{printable(name)}: verified, sha256 {summary.sha256}"]
    session.output.show("backup", {**summary.data, "recorded": record and not unrecorded}, view, names=[summary.sha256])


def _require_same_cluster(session: Session, cluster_id: str, name: str) -> None:
    view = session.observe_with_leader().view
    if view is not None and view.cluster_id != cluster_id:
        message = f"{name} is of another cluster than {view.cluster} ({view.cluster_id[:8]}); nothing was recorded"
        raise CtlError("confirmation_mismatch", message, hint="is the context right?")


def list_keys(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE|-", help="Backup; - reads stdin.")],
    prefix: Annotated[str, typer.Argument(metavar="[PREFIX]", help="Only keys with this prefix.")] = "",
    after: Annotated[int, typer.Option("--after", min=0, metavar="REVISION", help="Only writes after this revision.")] = 0,
) -> None:
    """List the keys in a backup. Needs no cluster."""
    wanted = os.fsencode(prefix)
    collects = session.settings.output is OutputFormat.JSON
    items: list[dict[str, Any]] = []
    with opened(file) as (stream, name):
        backup = BackupFile(stream, name)
        backup.require_keys()
        if session.output.for_people:
            session.output.raw(b"%12s  %9s  %s\n" % (b"REVISION", b"BYTES", b"KEY"))
        for row in backup.rows():
            if session.output.is_unread:
                return
            if not row.key.startswith(wanted) or row.revision <= after:
                continue
            if collects:
                items.append(_item(row))
                continue
            key = printable(_shown(row.key))
            line = f"{row.revision:12}  {len(row.value):9}  {key}"
            session.output.show_one_of_many("backup-key", _item(row), line, name=_shown(row.key))
    if collects:
        session.output.show("backup-keys", {"items": items}, [])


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
    file: Annotated[Path, typer.Argument(metavar="FILE|-", help="Backup; - reads stdin.")],
    key: Annotated[str, typer.Argument(metavar="KEY")],
) -> None:
    """Print one value of a backup. Needs no cluster; a pipe gets its exact bytes.

    Exit code: 13 no such key, 14 the backup is damaged. The value is still printed if its
    own checksum matches.
    """
    wanted = os.fsencode(key)
    found: Row | None = None
    damage: CtlError | None = None
    with opened(file) as (stream, name):
        backup = BackupFile(stream, name)
        backup.require_keys()
        try:
            for row in backup.rows():
                if row.key == wanted:
                    found = row
        except CtlError as error:
            if found is None:
                raise
            damage = error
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


def status(
    session: Session,
    max_age: Annotated[
        str | None,
        typer.Option(
            "--max-age", metavar="TIME", help="Exit 10 if the backup is older; default: the context's backup-max-age."
        ),
    ] = None,
) -> None:
    """Show the last backup that was recorded in the cluster.

    Exit code: 10 if there is none, or if it is too old. After a recovery or a restore, those of the
    old cluster do not count.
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
        "backup": None if record is None else _record_data(record),
    }
    names = [] if record is None else [record.path]
    session.output.show("backup-status", data, [session.output.prose(f"backup: {check.measured}")], names=names)
    session.exit_code = EXIT_OF[check.condition]


def _record_data(record: object) -> Any:
    return msgspec.to_builtins(record)


@timeout_means(_EACH_TRIED_FOR_S, "Time for each request")
def restore_keys(
    session: Session,
    file: Annotated[Path, typer.Argument(metavar="FILE", help="Backup.")],
    prefix: Annotated[str | None, typer.Option("--prefix", metavar="P", help="Restore the keys with this prefix.")] = None,
    only: Annotated[list[str] | None, typer.Option("--only", metavar="KEY", help="Restore this key; repeatable.")] = None,
    every: Annotated[bool, typer.Option("--all", help="Restore all keys.")] = False,
    delete_newer: Annotated[
        bool, typer.Option("--delete-newer", help="Delete selected keys that are not in the backup.")
    ] = False,
    after: Annotated[
        int | None,
        typer.Option("--after", min=0, metavar="REVISION", help="Only keys written after REVISION."),
    ] = None,
    missing: Annotated[bool, typer.Option("--missing", help="Only keys that are missing from the cluster.")] = False,
    deletions: Annotated[
        bool, typer.Option("--deletions", help="With --after: also replay deletions since that revision.")
    ] = False,
) -> None:
    """Restore keys from a backup into the running cluster.

    Keys that changed since the backup are replaced, too, except with --missing or --after. A key
    that changes meanwhile is skipped and listed (exit 10). Repeating is harmless. Keys below
    raftctl/ are left out.
    """
    if (prefix is not None) + bool(only) + every != 1:
        raise usage("choose the keys: one of --prefix, --only and --all")
    if str(file) == "-":
        raise usage("restore-keys reads the backup more than once, so it needs a file")
    _refuse_contradictions(after, missing=missing, delete_newer=delete_newer, deletions=deletions)
    selection = Selection(os.fsencode(prefix or ""), tuple(map(os.fsencode, only or ())), after, missing)
    restore = KeyRestore(
        session, file, selection, deletes=delete_newer or deletions, repeat=functools.partial(until_decided, session)
    )
    summary = restore.check()
    cluster = session.observe_with_leader().cluster
    session.check_name(cluster)
    if summary.about.cluster != cluster and session.flags.confirm is None:
        message = f"the backup is of cluster {summary.about.cluster}, and this is {cluster}; nothing was changed"
        raise CtlError("confirmation_mismatch", message, hint=f"if that is intended, add --confirm {cluster}")
    counts = restore.count()
    written, replaced, deleted, left = counts
    plan, kept = _plan_of(counts), _side_effects(counts, after)
    data: dict[str, Any] = {"cluster": cluster, "written": written, "replaced": replaced, "deleted": deleted}
    data |= {"newer_left": left if after is None else 0, "deletions_left": 0 if after is None else left}
    if session.flags.dry_run:
        data["skipped"] = [_shown(key) for key in restore.kept]
        kept += f"; {counted(len(restore.kept), 'key')} changed since the backup, and would be kept" if restore.kept else ""
        session.output.show("plan", data, [f"would {plan}{kept}"], items=[data])
        return
    if written or deleted:
        is_severe = (every and after is None) or deleted
        tier = Tier.SEVERE if is_severe else Tier.MODERATE
        over = f", {replaced:,} of them over a newer value," if replaced and after is None else ""
        what = f"{plan}{over} in cluster {printable(cluster)}, as of {printable(summary.about.taken_at)}"
        session.confirm(tier, what, cluster)
    outcome = restore.apply()
    session.changes.seen()
    skipped = [_shown(key) for key in outcome.skipped]
    data |= {"written": outcome.written, "deleted": outcome.deleted, "skipped": skipped}
    text = f"put back: {counted(outcome.written, 'key')}{f', deleted: {outcome.deleted:,}' if outcome.deleted else ''}{kept}"
    why = "changed meanwhile" if after is None else "changed since the backup"
    view = [text, *(f"skipped, {why}: {printable(key)}" for key in skipped[:_LISTED_MAX])]
    if len(skipped) > _LISTED_MAX:
        view.append(f"and {len(skipped) - _LISTED_MAX:,} more; -o json lists all")
    if skipped:
        session.exit_code = ExitCode.DEGRADED
    session.output.show("backup-restored", data, view, names=skipped)


def _refuse_contradictions(after: int | None, *, missing: bool, delete_newer: bool, deletions: bool) -> None:
    if after is not None and delete_newer:
        raise usage("--after keeps newer keys, so it cannot be combined with --delete-newer", "see --deletions")
    if deletions and after is None:
        raise usage("--deletions needs --after REVISION")
    if missing and (delete_newer or deletions):
        raise usage("--missing only adds keys, so it cannot be combined with an option that deletes some")


def _plan_of(counts: Plan) -> str:
    parts = [f"write {counted(counts.written, 'key')}"] if counts.written or not counts.deleted else []
    return " and ".join([*parts, f"delete {counted(counts.deleted, 'key')}"] if counts.deleted else parts)


def _side_effects(counts: Plan, after: int | None) -> str:
    """Return what a reader could miss: values that are replaced, and keys that stay."""
    text = ""
    if counts.replaced and after is None:
        text += f"; {counts.replaced:,} of them over a newer value (--missing keeps those)"
    if counts.left and after is None:
        text += f"; {counted(counts.left, 'newer key')} left as {'it is' if counts.left == 1 else 'they are'} (see --delete-newer)"
    elif counts.left:
        text += f"; {counted(counts.left, 'key')} deleted after revision {after} left as {'it is' if counts.left == 1 else 'they are'}"
        text += " (see --deletions)"
    return text
