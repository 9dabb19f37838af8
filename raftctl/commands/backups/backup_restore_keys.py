"""backup restore-keys: restores keys from a backup into the running cluster."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Annotated, Final

from raftctl.actions.backups.backup_file import BackupFile, opened
from raftctl.actions.backups.backup_history import history_of
from raftctl.actions.backups.restore_plan import Fate, Planner, Request, RestorePlan
from raftctl.actions.keys.key_changes import Changes, KeyWriter
from raftctl.actions.perform import approve
from raftctl.advice import Labelled
from raftctl.commands.options import BackupArgument, option
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.session import Session
from raftctl.text import counted, typed_bytes

_EACH_TRIED_FOR_S: Final = 10.0


@timeout_means(_EACH_TRIED_FOR_S, "Time for each request")
def restore_keys(
    session: Session,
    file: BackupArgument,
    prefix: Annotated[str | None, option("--prefix P", "Restore the keys with this prefix.")] = None,
    only: Annotated[list[str] | None, option("--only KEY", "Restore this key; repeatable.")] = None,
    every: Annotated[bool, option("--all", "Restore all keys.")] = False,
    delete_newer: Annotated[bool, option("--delete-newer", "Delete selected keys that are not in the backup.")] = False,
    after: Annotated[int | None, option("--after REVISION", "Restore only keys written after REVISION.", min=0)] = None,
    missing: Annotated[bool, option("--missing", "Restore only keys that are missing from the cluster.")] = False,
    deletions: Annotated[bool, option("--deletions", "With --after: also replay deletions since that revision.")] = False,
    unconfirmed: Annotated[
        bool, option("--unconfirmed", "From a backup of a disk, also restore writes that may never have been committed.")
    ] = False,
) -> None:
    """Restore keys from a backup into the running cluster.

    Unless you pass --missing or --after, the backup's values overwrite newer values in the cluster. A key
    that a client changes during the restore is skipped and listed (exit code 10). Keys below raftctl/ and
    keys with a ttl in the backup are never restored. A restored key is permanent.
    """
    selections = [prefix is not None, bool(only), every]
    if selections.count(True) != 1:
        raise usage("select the keys with exactly one of --prefix, --only and --all")
    _refuse_contradictions(after, missing=missing, delete_newer=delete_newer, deletions=deletions)
    request = Request(
        prefix=typed_bytes(prefix or ""),
        only=frozenset(map(typed_bytes, only or ())),
        after=after,
        missing=missing,
        deletes=delete_newer or deletions,
        unconfirmed=unconfirmed,
    )
    with closing(Changes()) as changes:
        plan = _plan(session, file, request, changes)
        if approve(session, plan):
            _carry_out(session, plan)


def _refuse_contradictions(after: int | None, *, missing: bool, delete_newer: bool, deletions: bool) -> None:
    if after is not None and delete_newer:
        raise usage(
            "--after keeps newer keys, so it cannot be combined with --delete-newer", "to replay deletions, use --deletions"
        )
    if deletions and after is None:
        raise usage("--deletions needs --after REVISION")
    if missing and (delete_newer or deletions):
        raise usage("--missing only adds keys, so it cannot be combined with --delete-newer or --deletions")


def _plan(session: Session, file: Path, request: Request, changes: Changes) -> RestorePlan:
    with opened(file) as (stream, name):
        with session.deadline.paused():  # a pipe may be slow to begin
            backup = BackupFile(stream, name)
        backup.require_keys()
        if request.deletes and backup.about.left_out is not None:
            raise usage(
                f"{name} was saved without its damaged keys, so it cannot show which keys to delete",
                "leave out --delete-newer and --deletions",
            )
        observed = session.observe_with_leader()
        cluster = observed.cluster
        session.check_name(cluster)
        session.engine.stay_with_cluster()
        has_confirm_option = session.flags.confirm is not None
        if backup.about.cluster != cluster and not has_confirm_option:
            message = f"the backup is of cluster {backup.about.cluster}, but this is cluster {cluster}"
            hint = f"if that is intended, add --confirm {cluster}"
            raise CtlError("confirmation_mismatch", message, unchanged=True, hint=hint)
        history = history_of(backup.about, observed.of_members, replays=request.after is not None)
        return Planner(session, backup, request, history).plan(cluster, changes)


def _carry_out(session: Session, plan: RestorePlan) -> None:
    writer = KeyWriter(session)
    writer.on_raced = plan.with_ttl.withdraw
    writer.apply(plan.changes, f"backup restore-keys: {plan.what}", "restored")
    _show_result(session, plan, writer)


def _show_result(session: Session, plan: RestorePlan, writer: KeyWriter) -> None:
    """Show what was restored. If any key was skipped, the exit code is 10."""
    raced = writer.raced
    skipped = [raced, plan.keys[Fate.CLUSTER_IS_NEWER], plan.keys[Fate.UNCONFIRMED]]
    skipped_names = [name for keys in skipped for name in keys.names]
    skipped_count = sum(keys.count for keys in skipped)
    data = {
        **plan.details,
        **plan.with_ttl.json_fields,
        "written": writer.written,
        "deleted": writer.deleted,
        "skipped": skipped_names,
        "skipped_count": skipped_count,
        "changed": bool(writer.written or writer.deleted),
    }
    headline = f"restored: {counted(writer.written, 'key')}"
    if writer.deleted:
        headline += f", deleted: {writer.deleted:,}"
    # The plan's steps list all planned changes. If a client has won a race, not all of them were made.
    details = (
        [raced.line("skipped (changed or expired in the meantime)"), *plan.with_ttl.lines, *plan.remarks]
        if raced.count
        else plan.steps
    )
    if skipped_count:
        session.exit_code = ExitCode.DEGRADED
    indented = [Labelled("  ", line) for line in details]
    session.output.show("backup-restored", data, [headline, *indented], names=skipped_names)
