"""kv delete, export and import: the commands that may change or copy many keys. Keys below raftctl/ are
always left out, and expiring keys are not copied.

A deletion by prefix and an import first collect their planned writes in `Changes`. `Keys` counts a group of keys for the
plan and the report. After the confirmation, a `KeyWriter` sends the writes. It skips each key that a client has changed
since the plan, and lists that key as `raced`. A key's revision is the log index of its last write.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Annotated, Final, NamedTuple

from raftctl.actions.action import Effect, Plan
from raftctl.actions.backups.backup_file import opened
from raftctl.actions.backups.backup_target import UnfinishedFile, check_part_file
from raftctl.actions.keys import held_locks
from raftctl.actions.keys.key_changes import EXPIRING, OWN_PREFIX, Change, Changes, Keys, KeyWriter, key_progress
from raftctl.actions.keys.key_lines import Completeness, ExportWriter, SortedLines, read_sorted
from raftctl.actions.keys.key_listing import listed, listed_together, pages_of
from raftctl.actions.keys.key_requests import count_keys, read_key, within_rights
from raftctl.actions.keys.ttl_effects import TtlEffect, TtlEffects
from raftctl.actions.perform import approve
from raftctl.advice import FILE, KEY, Command
from raftctl.checks.findings import Finding, finding, unknown
from raftctl.cluster.lock_holder import holder_in
from raftctl.cluster.models import KeyPage, index_of
from raftctl.cluster.observation import Observation
from raftctl.commands.keys.kv import delete_one
from raftctl.commands.options import argument, option
from raftctl.config.paths import path_of
from raftctl.credentials.secret_files import check_absent
from raftctl.deadline import timeout_means
from raftctl.errors import CtlError, ExitCode, usage
from raftctl.session import Session
from raftctl.text import counted, for_shell, printable, typed_bytes

_each_request = timeout_means(10.0, "Time for each request")
_MANY_KEYS: Final = 100
"""From this number on, an import that replaces most keys of the cluster needs the cluster's name."""
_LEFT_OUT: Final = "skipped (they belong to raftctl)"


@_each_request
def delete(
    session: Session,
    key: Annotated[str | None, argument("[KEY]")] = None,
    prefix: Annotated[str | None, option("--prefix P", "Delete all keys with this prefix.")] = None,
    if_revision: Annotated[int | None, option("--if-revision N", "Delete only if the key has this revision.", min=1)] = None,
) -> None:
    """Delete a key, or all keys with a prefix.

    The exit code is 0 even if there is no such key. With --prefix, raftctl first finds the matching keys
    and shows a plan. It then deletes only those keys, in batches. A key that a client changes in the
    meantime is skipped and listed (exit code 10). An empty prefix also needs --override not-all-keys.
    """
    if key is not None and prefix is None:
        delete_one(session, key, if_revision)
    elif prefix is not None and key is None and if_revision is None:
        _delete_prefix(session, prefix)
    else:
        raise usage("give either a key, with or without --if-revision, or --prefix", Command("kv delete", KEY))


class _Listing(NamedTuple):
    """The keys that have a prefix.

    Attributes:
        to_delete: The keys to delete.
        reserved: The keys below raftctl/, which stay.
        seen_upto: The revision of the listing. A key with a higher revision is not deleted.
    """

    to_delete: Keys
    reserved: Keys
    seen_upto: int


def _list_deletions(session: Session, prefix: str, observed: Observation, changes: Changes) -> _Listing:
    """List the keys that have a prefix, and add their deletions to `changes`."""
    seen_upto = 0 if observed.leader is None else index_of(observed.leader.committed)
    to_delete = Keys()
    reserved = Keys()
    with listed(session, typed_bytes(prefix), "keys") as listing:
        seen_upto = max(seen_upto, listing.revision or 0)
        for page in pages_of(listing):
            names = [key for key, _, _ in page.rows if not key.startswith(OWN_PREFIX)]
            if len(names) < len(page.rows):
                reserved.add(*(key for key, _, _ in page.rows if key.startswith(OWN_PREFIX)))
            to_delete.add(*names)
            changes.add_deletions(names)
    return _Listing(to_delete, reserved, seen_upto)


def _delete_prefix(session: Session, prefix: str) -> None:
    observed = session.observe_with_leader()
    cluster = observed.cluster
    session.check_name(cluster)
    session.engine.stay_with_cluster()
    with closing(Changes()) as changes:
        listing = _list_deletions(session, prefix, observed, changes)
        if prefix and not listing.to_delete.count and not listing.reserved.count:
            session.output.note(f"no key begins with {printable(prefix)}; a prefix is compared as it is, without wildcards")
        locks = held_locks.no_held_locks({})
        if listing.to_delete.count:
            locks = held_locks.no_held_locks_below(session, typed_bytes(prefix), listing.seen_upto)
        if not approve(session, _deletion_plan(cluster, prefix, listing, locks)):
            return
        writer = _writer(session, prefix)
        if listing.to_delete.count:
            command = f"kv delete --prefix {for_shell(prefix)}: {counted(listing.to_delete.count, 'key')}"
            writer.delete_prefix(typed_bytes(prefix), listing.seen_upto, changes, command)
        _report_deletion(session, writer, listing)


def _deletion_plan(cluster: str, prefix: str, listing: _Listing, locks: Finding) -> Plan:
    to_delete = listing.to_delete
    measured = "the prefix is not empty" if prefix else "the prefix is empty, so every key would be deleted"
    return Plan(
        name="delete_prefix",
        what=f"delete {counted(to_delete.count, 'key')} in cluster {printable(cluster)}",
        cluster=cluster,
        tier=Effect(deleted=to_delete.count).tier,
        has_work=to_delete.count > 0,
        has_lasting_rules=True,
        findings=[finding("not-all-keys", bool(prefix), measured, "a prefix", overridable=True), locks],
        steps=_lines({"deleted": to_delete, _LEFT_OUT: listing.reserved}),
        details={"prefix": prefix, "deleted": to_delete.count, "keys": to_delete.names, "revision": listing.seen_upto},
    )


def _report_deletion(session: Session, writer: KeyWriter, listing: _Listing) -> None:
    remarks = _lines({"left (created after the plan)": writer.created, _LEFT_OUT: listing.reserved})
    deleted_by_clients = listing.to_delete.count - writer.deleted - writer.raced.count
    if deleted_by_clients:
        remarks.append(f"{counted(deleted_by_clients, 'key')} deleted by a client or expired in the meantime")
    _report(session, writer, "deleted", remarks, created=writer.created.names, created_count=writer.created.count)


class _Exported(NamedTuple):
    """The number of exported keys, the keys that were skipped for their ttl, and the revision of both."""

    keys: int
    expiring: Keys
    revision: int | None

    @property
    def json_fields(self) -> dict[str, int | None]:
        return {"keys": self.keys, "expiring": self.expiring.count, "consistent": True, "revision": self.revision}

    @property
    def remarks(self) -> list[str]:
        return _lines({EXPIRING: self.expiring})


@_each_request
def export(
    session: Session,
    prefix: Annotated[str, argument("[PREFIX]", "Export only keys with this prefix.")] = "",
    to: Annotated[Path | None, option("--to FILE", "File to create; default: standard output.")] = None,
) -> None:
    """Write keys and values as lines of JSON, for kv import.

    The export shows the keys at one revision, also while clients write. If that cannot be had, nothing is
    written, and the exit code is 6. Keys with a ttl are skipped, because an import would make them permanent.
    """
    path = None if to is None or str(to) == "-" else path_of(str(to), "--to", code="usage")
    check_absent([path] if path else [], "name another file")
    if path is None:
        _export_without_file(session, prefix)
        return
    if session.flags.dry_run:
        check_part_file(path)
        exported = _export(session, typed_bytes(prefix), _discard)
    else:
        exported = _export_to_file(session, typed_bytes(prefix), path)
    line = f"{_export_summary(session, exported.keys)} to {printable(str(path))} (revision {exported.revision})"
    view = [line, *(session.output.prose(f"  {remark}") for remark in exported.remarks)]
    session.output.show("kv-export", {"file": str(path), **exported.json_fields}, view, names=[path])


def _export_without_file(session: Session, prefix: str) -> None:
    """Export to standard output. The summary goes to standard error, so that it does not become part of the export."""
    output = session.output

    def print_lines(lines: bytes) -> None:
        parts = lines.splitlines() if sys.stdout.isatty() else [lines]
        for part in parts:
            output.raw(part)

    if session.flags.dry_run:
        exported = _export(session, typed_bytes(prefix), _discard)
    else:
        exported = _export(session, typed_bytes(prefix), print_lines, has_bar=not sys.stdout.isatty())
    if prefix and not exported.keys and not exported.expiring.count:
        output.warn(f"no key begins with {printable(prefix)}; to write a file", Command("kv export", to=FILE))
    if not output.is_stdout_lost:
        for line in (f"{_export_summary(session, exported.keys)} (revision {exported.revision})", *exported.remarks):
            output.note(line)


def _discard(_data: bytes) -> None:
    """Take the lines of an export in a dry run."""


def _export_summary(session: Session, key_count: int) -> str:
    verb = "would export" if session.flags.dry_run else "exported:"
    return f"{verb} {counted(key_count, 'key')}"


def _export_to_file(session: Session, prefix: bytes, path: Path) -> _Exported:
    """Export into a new file, which gets its name only once it is complete."""
    with closing(UnfinishedFile(path.with_name(f".{path.name}.{os.getpid()}"))) as part:
        try:
            exported = _export(session, prefix, part.append)
            part.sync()
            check_absent([path], "name another file")
            part.finish(path)
        finally:
            part.remove()
    return exported


def _export(session: Session, prefix: bytes, write: Callable[[bytes], None], *, has_bar: bool = True) -> _Exported:
    """Pass the lines of an export to `write`, until the last key or until nobody reads the output any more."""
    total = count_keys(session, prefix)
    expiring = Keys()
    writer = ExportWriter(write)
    with key_progress(session, "exporting", total if has_bar else 0) as bar:

        def show_progress(key_count: int) -> None:
            bar.update(key_count, max(total, key_count), "keys")

        with listed(session, prefix, "ttls", hides_own=True, on_progress=show_progress) as listing:
            for page in pages_of(listing):
                skipped = page.ttls()
                expiring.add(*skipped)
                writer.add((key, value) for key, value, _ in page.rows if key not in skipped)
                if session.output.is_stdout_lost:
                    return _Exported(writer.count, expiring, listing.revision)
        writer.finish()
        bar.finish()
    return _Exported(writer.count, expiring, listing.revision)


@_each_request
def import_keys(
    session: Session,
    file: Annotated[Path, argument("FILE|-", "The exported keys; - reads stdin.")],
    missing: Annotated[bool, option("--missing", "Import only keys that the cluster does not have.")] = False,
) -> None:
    """Write the keys and values that kv export saved.

    The whole file is checked, and a plan is shown, before the first write. Keys are written in batches.
    A key that a client changes in the meantime is skipped and listed (exit code 10). No key is deleted.
    Without --missing, a key with a ttl becomes permanent, even if it already has the value.

    The output of kv list -o jsonl, consul kv export and etcdctl get -w json is accepted too. If a line
    has both value and value_base64, the two must agree.
    """
    completeness = Completeness()
    with opened(file) as (stream, name), read_sorted(stream, name, completeness) as rows, closing(Changes()) as changes:
        if completeness.flagged:
            flags = f"Consul's flags of {counted(completeness.flagged, 'key')} are not imported"
            session.output.warn(flags, always=session.output.stderr_takes_text)
        session.deadline.restart()
        cluster = _await_cluster(session)
        session.engine.stay_with_cluster()
        with _listed_for_import(session, rows) as (pages, revision):
            added, replaced, kept, reserved, with_ttl = _compare_with_cluster(pages, rows, changes, only_missing=missing)
        session.deadline.restart()
        replaces_most_keys = replaced.count >= _MANY_KEYS and 2 * replaced.count > _count_readable(session)
        if not completeness.keys:
            session.output.warn(f"{name} has no keys; if it comes from an export, check that the export succeeded")
        remarks = _lines({"left unchanged": kept, _LEFT_OUT: reserved})
        if completeness.expiring:
            remarks.append(f"{counted(completeness.expiring, 'key')} {EXPIRING}")
        plan = Plan(
            name="import_keys",
            what=f"write {counted(changes.count, 'key')} in cluster {printable(cluster)}",
            cluster=cluster,
            tier=Effect(written=changes.count, replaced=replaced.count, is_cluster_wide=replaces_most_keys).tier,
            has_work=changes.count > 0,
            has_lasting_rules=True,
            findings=[_whole_export(completeness), _ttl_known(completeness), held_locks.no_held_locks(with_ttl.holders)],
            steps=[*_lines({"added": added, "overwritten (--missing skips these)": replaced}), *with_ttl.lines, *remarks],
            details={
                "written": changes.count,
                "replaced": replaced.count,
                "unchanged": kept.count + with_ttl.left_count,
                "keys": replaced.names,
                "expiring": completeness.expiring,
                "revision": revision,
                **with_ttl.json_fields,
            },
        )
        if approve(session, plan):
            writer = _writer(session)
            writer.on_raced = with_ttl.withdraw
            writer.apply(changes, f"kv import: {counted(changes.count, 'key')}", "written")
            _report(
                session,
                writer,
                "written",
                [*with_ttl.lines, *remarks],
                expiring=completeness.expiring,
                **with_ttl.json_fields,
            )


def _await_cluster(session: Session) -> str:
    """Return the name of the cluster as soon as a node answers."""
    while True:
        try:
            return session.observe_with_leader().cluster
        except CtlError as error:
            if not error.meaning.try_again or not session.deadline.again(every_s=0.2):
                raise


@contextmanager
def _listed_for_import(session: Session, rows: SortedLines) -> Iterator[tuple[Iterator[KeyPage], int | None]]:
    """Yield pages with all keys of a file that the cluster has, and their revision."""

    def imported_keys() -> Iterator[bytes]:
        return (key for key in rows.only_keys() if not key.startswith(OWN_PREFIX))

    def read(prefixes: list[bytes]) -> tuple[Iterator[KeyPage], int | None]:
        allowed = tuple(prefixes)
        for key in imported_keys():
            if not key.startswith(allowed):
                read_key(session, key)  # the node's refusal names the key
        return stack.enter_context(listed_together(session, prefixes, "ttls", chosen=imported_keys()))

    with ExitStack() as stack:
        yield within_rights(rows.common_prefix(), read)


def _count_readable(session: Session) -> int:
    return within_rights(b"", lambda prefixes: sum(count_keys(session, prefix) for prefix in prefixes))


class _Comparison(NamedTuple):
    """The keys of an import, by what happens to them.

    Attributes:
        added: The keys that the cluster does not have.
        replaced: The keys that get another value.
        kept: The permanent keys that already have the value, or that `--missing` leaves alone.
        reserved: The keys below raftctl/, which are not imported.
        with_ttl: What happens to the keys that have a ttl in the cluster.
    """

    added: Keys
    replaced: Keys
    kept: Keys
    reserved: Keys
    with_ttl: TtlEffects


def _compare_with_cluster(
    pages: Iterable[KeyPage], rows: Iterable[tuple[bytes, bytes]], changes: Changes, *, only_missing: bool
) -> _Comparison:
    """Compare sorted keys and values with those of the cluster, and add the necessary writes to `changes`."""
    keys = _Comparison(added=Keys(), replaced=Keys(), kept=Keys(), reserved=Keys(), with_ttl=TtlEffects())
    in_cluster = ((*row, row[0] in ttls) for page in pages for ttls in [page.ttls()] for row in page.rows)
    present = next(in_cluster, None)
    for key, value in rows:
        if key.startswith(OWN_PREFIX):
            keys.reserved.add(key)
            continue
        while present is not None and present[0] < key:
            present = next(in_cluster, None)
        if present is None or present[0] != key:
            keys.added.add(key)
            changes.add(Change(key, value, None))
            continue
        _, present_value, revision, has_ttl = present
        is_equal = present_value == value
        if only_missing or (is_equal and not has_ttl):
            if has_ttl:
                keys.with_ttl.add(key, TtlEffect.LEFT)
            else:
                keys.kept.add(key)
            continue
        if not is_equal:
            keys.replaced.add(key)
        if has_ttl:
            effect = TtlEffect.MADE_PERMANENT if is_equal else TtlEffect.OVERWRITTEN
            keys.with_ttl.add(key, effect, holder_in(present_value))
        changes.add(Change(key, value, revision))
    return keys


def _whole_export(completeness: Completeness) -> Finding:
    """Return the rule that no export in the file is truncated."""
    gap = completeness.gap
    if completeness.is_cut:
        gap = f"the export ends after {counted(completeness.keys, 'key')}, without its last line"
    hint = "export the keys again; if you have filtered the file, or want this part anyway, add --override whole-export"
    seen = "the export has its last line" if completeness.ended else "the file does not show whether it is complete"
    return finding("whole-export", not gap, gap or seen, "a complete export", hint=hint, overridable=True)


def _ttl_known(completeness: Completeness) -> Finding:
    """Return the rule that the file does not leave open whether a key had a ttl."""
    required = "a listing that marks expiring keys"
    if not completeness.unknown_ttl:
        return finding("ttl-known", True, 'no key has "expiring": null', required, overridable=True)
    why = f"the listing could not tell whether {counted(completeness.unknown_ttl, 'key')} had a ttl"
    hint = "list the keys again; to import them as permanent keys, add --override ttl-known"
    return unknown("ttl-known", why, required, hint=hint, overridable=True)


def _lines(keys_by_label: dict[str, Keys]) -> list[str]:
    """Return a line for each group of keys that is not empty."""
    return [keys.line(label) for label, keys in keys_by_label.items() if keys.count]


def _writer(session: Session, prefix: str = "") -> KeyWriter:
    """Return a writer of keys, and record the command with which the operator can check its effect."""
    arguments = [prefix] if prefix else []
    session.changes.check_with = Command("kv list", *arguments, count=True)
    return KeyWriter(session)


def _report(session: Session, writer: KeyWriter, verb: str, remarks: list[str], **fields: object) -> None:
    """Print the result, and set the exit code. `verb` is "written" or "deleted", and `fields` are added to the JSON."""
    raced = writer.raced
    count = writer.written + writer.deleted
    if raced.count:
        session.exit_code = ExitCode.DEGRADED
    skipped = _lines({"skipped (changed or expired in the meantime)": raced})
    view = [f"{verb}: {counted(count, 'key')}", *(f"  {line}" for line in skipped + remarks)]
    data = {verb: count, "skipped": raced.names, "skipped_count": raced.count, "changed": count > 0, **fields}
    session.output.show(f"kv-{verb}", data, list(map(session.output.prose, view)), names=[count])
