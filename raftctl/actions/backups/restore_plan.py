"""Plans `backup restore-keys`: compares a backup with the cluster, and records each change together with the
key's current revision.

Backup and cluster are read side by side, once, in the order of the keys. The changes go to a
temporary file, so memory does not grow with the number of keys, and the backup may be a pipe.

A recovery keeps the log of the survivors, and so may lose writes that only a lost node had. If that node's disk is
found, `--after` copies these writes from a backup of the disk. That is a replay.

A key's revision is the log index of its last write. `History` (`backup_history.py`) has the limits with which
revisions are compared. For example, a replay treats the writes on a disk with 100 entries like this:

    revisions   up to the limit       these writes                 the replay
    1 to 80     `History.applied`     are in the cluster's log     skips them
    81 to 90    `History.confirmed`   were committed               copies them
    91 to 100   `History.possible`    may have been committed      copies them only with `--unconfirmed`

A replay does not overwrite a key that the cluster has written since the backup (`History.newer`). It can delete a
key only if both logs have the cluster's last write of that key (`History.shared`).

Two kinds of disk are special:

- If the disk's log ends at or before the last entry that the recovery kept, or in an earlier term, it has no
  committed write that the cluster lacks.
- If the cluster was created by `backup restore` without `--replace`, its log cannot be compared with the disk's.
  The disk's writes then need `--unconfirmed`, and its deletions are never repeated.

The cluster keeps no record of deleted keys, so `backup restore-keys` can bring back a key that a client has
since deleted.

A key that has a ttl in the backup is never restored, because it would come back as a permanent key. A key that
has a ttl only in the cluster is written even if its value is equal, provided that another value would be overwritten.

The command needs `--confirm` if it deletes keys, or if it selects all keys and overwrites any. It also
needs `--confirm` to overwrite 100 or more keys that make up most of the backup.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

import msgspec

from raft_engine.common.ttl_keys import RECORD_PREFIX, expiring_revisions, record_key
from raftctl.actions.action import Effect, Plan
from raftctl.actions.backups.backup_file import BackupFile, Row
from raftctl.actions.backups.backup_history import History
from raftctl.actions.keys.held_locks import no_held_locks
from raftctl.actions.keys.key_changes import EXPIRING, OWN_PREFIX, Change, Changes, Keys
from raftctl.actions.keys.key_listing import listed, pages_of, read_named
from raftctl.actions.keys.ttl_effects import TtlEffect, TtlEffects
from raftctl.advice import FILE, Advice, Command, Hint, see
from raftctl.checks.findings import Finding, finding
from raftctl.cluster.lock_holder import LockHolder, holder_in
from raftctl.cluster.models import KeyPage
from raftctl.errors import CtlError
from raftctl.session import Session
from raftctl.text import counted, printable

_MANY_KEYS: Final = 100
"""From this number on, replacing most keys of the backup counts as rolling back the cluster."""


class Request(NamedTuple):
    """What the operator asked for.

    Attributes:
        prefix: Keys with this prefix, unless `only` names some.
        only: The keys to restore, by name.
        after: Only what was written after this revision; newer values in the cluster stay.
        missing: Only keys that the cluster does not have.
        deletes: Delete keys that the backup does not have.
        unconfirmed: Include writes that are not known to have been committed.
    """

    prefix: bytes = b""
    only: frozenset[bytes] = frozenset()
    after: int | None = None
    missing: bool = False
    deletes: bool = False
    unconfirmed: bool = False

    @property
    def is_replay(self) -> bool:
        return self.after is not None

    def selects(self, key: bytes) -> bool:
        is_chosen = key in self.only if self.only else key.startswith(self.prefix)
        return is_chosen and not key.startswith(OWN_PREFIX)


class Fate(enum.StrEnum):
    """What happens to a key that differs. Only the first three fates change the key.

    Attributes:
        CLUSTER_IS_NEWER: A replay skips the key, because the cluster has a newer write of it.
        UNCONFIRMED: The key is skipped, because its write or deletion may never have been committed.
        ABANDONED: The key is skipped, because the recovery discarded the entry that wrote it.
        NOT_DELETED: The backup lacks the key, but no deletions were asked for.
        EXPIRING: The key is skipped, because it has a ttl in the backup.
    """

    ADDED = "added"
    REPLACED = "replaced"
    DELETED = "deleted"
    CLUSTER_IS_NEWER = "kept"
    UNCONFIRMED = "unconfirmed"
    ABANDONED = "abandoned"
    NOT_DELETED = "left"
    EXPIRING = "expiring"


_WORDS_OF_RESTORE: Final = {
    Fate.ADDED: "added",
    Fate.REPLACED: "overwritten with an older value (--missing skips these)",
    Fate.DELETED: "deleted",
    Fate.CLUSTER_IS_NEWER: "skipped (changed since the backup)",
    Fate.UNCONFIRMED: "skipped (may never have been committed; see --unconfirmed)",
    Fate.ABANDONED: "skipped (written by entries that the recovery discarded)",
    Fate.NOT_DELETED: "kept (not in the backup; see --delete-newer)",
    Fate.EXPIRING: EXPIRING,
}
"""What the plan says about the keys of each fate."""
_WORDS_OF_REPLAY: Final = _WORDS_OF_RESTORE | {
    Fate.ADDED: "added (never in the cluster, or deleted there)",
    Fate.REPLACED: "overwritten with a newer value",
    Fate.NOT_DELETED: "kept (deleted in the backup; see --deletions)",
}


class RestorePlan(Plan, frozen=True, kw_only=True):
    """The plan of `backup restore-keys`.

    `changes` has everything that may be written. `remarks` are the steps that say what is skipped, and why.
    """

    changes: Changes
    keys: Mapping[Fate, Keys]
    with_ttl: TtlEffects
    remarks: list[Hint]


def fate_of(change: Change, request: Request, history: History, last_index: int) -> Fate | None:
    """Return what happens to a key that differs, or None if the request does not cover the key.

    `last_index` is the last log index of the backup.
    """
    backup_revision = change.saved  # None if the backup lacks the key
    cluster_revision = change.revision  # None if the cluster lacks the key
    if request.missing and cluster_revision is not None:
        return None
    if backup_revision is None:
        return _fate_of_extra_key(cluster_revision or 0, request, history, last_index)

    if request.is_replay:
        if backup_revision <= _replay_begins_after(request, history):
            return None
        if cluster_revision is not None and cluster_revision > history.newer:
            return Fate.CLUSTER_IS_NEWER
    if backup_revision > history.possible:
        return Fate.ABANDONED
    if backup_revision > history.confirmed and not request.unconfirmed:
        return Fate.UNCONFIRMED
    return Fate.ADDED if cluster_revision is None else Fate.REPLACED


def _fate_of_extra_key(cluster_revision: int, request: Request, history: History, last_index: int) -> Fate | None:
    """Return what happens to a key that the cluster has, but the backup lacks."""
    if not request.is_replay:
        return Fate.DELETED if request.deletes else Fate.NOT_DELETED
    if cluster_revision > _replay_begins_after(request, history):
        return None  # a replay deletes only keys that the cluster has left unchanged since that revision
    if cluster_revision > history.shared:
        return None  # the disk may never have had this key

    # The disk once had the key, so its log has deleted it.
    if not request.deletes:
        return Fate.NOT_DELETED
    # A deletion leaves no revision, so it counts as committed only if the disk's whole log does.
    is_known_committed = history.confirmed == last_index
    return Fate.DELETED if is_known_committed or request.unconfirmed else Fate.UNCONFIRMED


def _replay_begins_after(request: Request, history: History) -> int:
    """Return the revision of `--after`, or a later one up to which the cluster is known to have had every write."""
    assert request.after is not None, "only a replay has this revision"
    return max(request.after, history.applied)


class _Tally(msgspec.Struct):
    """What a comparison of the backup with the cluster has found.

    Attributes:
        keys: The keys that differ, by their fate.
        not_in_backup: The keys that the request names, but the backup lacks.
        selected_count: How many keys of the backup the request selects.
        ttl_keys: The selected keys that have a ttl in the cluster.
        equal: Those of them that have the backup's value.
        holders: The holder of each of them that is a lock.
        with_ttl: What happens to the keys of `ttl_keys`.
        revision: The revision at which the cluster had the compared keys.
    """

    keys: dict[Fate, Keys]
    not_in_backup: set[bytes]
    selected_count: int = 0
    ttl_keys: set[bytes] = set()
    equal: set[bytes] = set()
    holders: dict[bytes, LockHolder] = {}
    with_ttl: TtlEffects = msgspec.field(default_factory=TtlEffects)
    revision: int | None = None

    def note_ttls(self, page: KeyPage) -> None:
        """Add a page of the cluster's keys to `ttl_keys` and `holders`."""
        if ttls := page.ttls():
            self.ttl_keys.update(ttls)
            self.holders |= {key: holder for key, value, _ in page.rows if key in ttls and (holder := holder_in(value))}


class Planner:
    """Makes the plan of one `backup restore-keys`. Nothing is changed."""

    def __init__(self, session: Session, backup: BackupFile, request: Request, history: History) -> None:
        self._session = session
        self._backup = backup
        self._request = request
        self._history = history

    def plan(self, cluster: str, changes: Changes) -> RestorePlan:
        """Read the whole backup and compare it with the cluster.

        Raises:
            CtlError: `damaged` if the backup is damaged; `key_not_found` if the backup lacks a key that was
                named.
        """
        about = self._backup.about
        tally = self._compare(changes)
        self._check_named_keys(tally.not_in_backup)
        effect = self._effect(tally.keys, changes.count)
        remarks = self._remarks(tally)
        return RestorePlan(
            name="restore_keys",
            what=f"{_in_words(effect)} in cluster {printable(cluster)} from the backup of {printable(about.taken_at)}",
            cluster=cluster,
            tier=effect.tier,
            has_work=bool(effect.written or effect.deleted),
            findings=[*self._findings(effect.deleted), no_held_locks(tally.with_ttl.holders)],
            has_lasting_rules=True,
            steps=[*self._lines(tally.keys, Fate.ADDED, Fate.REPLACED, Fate.DELETED), *tally.with_ttl.lines, *remarks],
            details=self._details(cluster, effect, tally.keys) | tally.with_ttl.json_fields | {"revision": tally.revision},
            changes=changes,
            keys=tally.keys,
            with_ttl=tally.with_ttl,
            remarks=remarks,
        )

    def _compare(self, changes: Changes) -> _Tally:
        """Read the whole backup, add the keys that are to be changed to `changes`, and return the counts."""
        tally = _Tally(keys={fate: Keys() for fate in Fate}, not_in_backup=set(self._request.only))
        expiring: dict[bytes, int] = {}

        def read_and_count_backup() -> Iterator[Row]:
            for row in self._backup.rows():
                tally.not_in_backup.discard(row.key)
                if self._request.selects(row.key):
                    tally.selected_count += 1
                    yield row
                elif row.key.startswith(RECORD_PREFIX):
                    expiring.update(expiring_revisions([row]))

        def note_equal(key: bytes) -> bool:
            has_ttl = key in tally.ttl_keys
            if has_ttl:
                tally.equal.add(key)
            return has_ttl

        for change in differences(read_and_count_backup(), self._present(tally), note_equal):
            self._decide(change, changes, tally)
        self._withdraw_expiring(changes, tally, expiring)
        _note_ttl_effects(changes, tally)
        return tally

    def _decide(self, change: Change, changes: Changes, tally: _Tally) -> None:
        """Count a difference, and add it to `changes` if the request covers it."""
        key = change.key
        fate = fate_of(change, self._request, self._history, self._backup.about.last_log_id.index)
        if self._request.missing and change.value is not None and key in tally.ttl_keys:
            tally.with_ttl.add(key, TtlEffect.LEFT)
        if fate is None:
            return
        if key not in tally.equal:
            tally.keys[fate].add(key)
            if fate in {Fate.ADDED, Fate.REPLACED, Fate.DELETED}:
                changes.add(change)
        elif fate is Fate.REPLACED:
            changes.add(change)
        else:
            tally.with_ttl.add(key, TtlEffect.LEFT)

    def _withdraw_expiring(self, changes: Changes, tally: _Tally, expiring: Mapping[bytes, int]) -> None:
        """Take the writes of expiring keys out of the plan. The records are known only after many keys were read.

        Args:
            expiring: The revision that each record of the backup names, by key.
        """
        left_out = self._backup.about.left_out
        damaged_records = {key for key in (left_out.keys if left_out else ()) if key.startswith(RECORD_PREFIX)}
        if not expiring and not damaged_records:
            return
        tally.keys |= {Fate.ADDED: Keys(), Fate.REPLACED: Keys()}
        for change in changes:
            if change.value is None:
                continue
            if expiring.get(change.key) == change.saved or (damaged_records and record_key(change.key) in damaged_records):
                changes.withdraw(change.key)
                fate = Fate.EXPIRING
            else:
                fate = Fate.ADDED if change.revision is None else Fate.REPLACED
            if change.key not in tally.equal:
                tally.keys[fate].add(change.key)

    def _check_named_keys(self, not_in_backup: set[bytes]) -> None:
        """Refuse named keys that the backup lacks, unless the request is to delete such keys."""
        if not_in_backup and not self._request.deletes:
            names = printable(b", ".join(sorted(not_in_backup)).decode("utf-8", "backslashreplace"))
            hint = Advice("check the spelling", Command("backup list", FILE), "or try another backup")
            raise CtlError("key_not_found", f"the backup has no key {names}", hint=hint)

    def _details(self, cluster: str, effect: Effect, keys: Mapping[Fate, Keys]) -> dict[str, object]:
        """Return the fields that the plan adds to its JSON."""
        is_replay = self._request.is_replay
        return {
            "cluster": cluster,
            "written": effect.written,
            "replaced": keys[Fate.REPLACED].count,
            "deleted": effect.deleted,
            # Both fields count the keys that only the cluster has. Outside a replay, such keys are taken to be newer.
            "newer_left": 0 if is_replay else keys[Fate.NOT_DELETED].count,
            "deletions_left": keys[Fate.NOT_DELETED].count if is_replay else 0,
            "skipped": [*keys[Fate.CLUSTER_IS_NEWER].names, *keys[Fate.UNCONFIRMED].names],
            "keys": {fate.value: {"count": of_fate.count, "names": of_fate.names} for fate, of_fate in keys.items()},
        }

    def _effect(self, keys: Mapping[Fate, Keys], change_count: int) -> Effect:
        request = self._request
        replaced = keys[Fate.REPLACED].count
        replaces_most_keys = replaced >= _MANY_KEYS and 2 * replaced > (self._backup.summary.keys or 0)
        selects_all_keys = not (request.prefix or request.only)
        # `Effect.replaced` counts values that give way to older ones. A replay of committed writes brings newer ones.
        replays_committed_writes = request.is_replay and not request.unconfirmed
        return Effect(
            written=change_count - keys[Fate.DELETED].count,
            replaced=0 if replays_committed_writes else replaced,
            deleted=keys[Fate.DELETED].count,
            is_cluster_wide=replaces_most_keys or selects_all_keys,
        )

    def _findings(self, deleted: int) -> list[Finding]:
        """Return the rule `disk-deletes`, which applies if a backup of a disk is to delete keys outside a replay."""
        is_of_disk = self._backup.about.committed is not None  # a backup of a running node lacks this field
        if not is_of_disk or self._request.is_replay or not self._request.deletes:
            return []
        return [
            finding(
                "disk-deletes",
                not deleted,
                f"{counted(deleted, 'key')} would be deleted only because this backup of a disk lacks them",
                "only keys whose deletion is in the disk's log",
                hint="use --after REVISION --deletions",
                overridable=True,
            )
        ]

    def _remarks(self, tally: _Tally) -> list[Hint]:
        remarks: list[Hint] = [self._history.note] if self._history.note else []
        if not tally.selected_count and not self._request.only:
            remarks.append(Advice("the backup has none of the selected keys", see("backup list", FILE)))
        if any(key.startswith(OWN_PREFIX) for key in (self._request.prefix, *self._request.only)):
            remarks.append("keys below raftctl/ are never restored or deleted")
        unchanged = (Fate.CLUSTER_IS_NEWER, Fate.UNCONFIRMED, Fate.ABANDONED, Fate.EXPIRING, Fate.NOT_DELETED)
        return remarks + self._lines(tally.keys, *unchanged)

    def _lines(self, keys: Mapping[Fate, Keys], *fates: Fate) -> list[str]:
        """Return a line for each of these fates that some key has."""
        words = _WORDS_OF_REPLAY if self._request.is_replay else _WORDS_OF_RESTORE
        return [keys[fate].line(words[fate]) for fate in fates if keys[fate].count]

    def _present(self, tally: _Tally) -> Iterator[Row]:
        """Yield the chosen keys as the cluster has them at one revision, in order. Note the ttl of each in `tally` first."""
        for page in self._present_pages(tally):
            tally.note_ttls(page)
            yield from map(Row._make, page.rows)

    def _present_pages(self, tally: _Tally) -> Iterator[KeyPage]:
        request = self._request
        if request.only:
            pages, tally.revision = read_named(self._session, filter(request.selects, sorted(request.only)), "ttls")
            yield from pages
            return
        with listed(self._session, request.prefix, "ttls", hides_own=True) as listing:
            tally.revision = listing.revision
            yield from pages_of(listing)


def _note_ttl_effects(changes: Changes, tally: _Tally) -> None:
    """Note which of the final changes affect a key with a ttl."""
    if not tally.ttl_keys:
        return
    for change in changes:
        if change.key not in tally.ttl_keys:
            continue
        if change.value is None:
            effect = TtlEffect.DELETED
        else:
            effect = TtlEffect.MADE_PERMANENT if change.key in tally.equal else TtlEffect.OVERWRITTEN
        tally.with_ttl.add(change.key, effect, tally.holders.get(change.key))


def _in_words(effect: Effect) -> str:
    write = f"write {counted(effect.written, 'key')}"
    delete = f"delete {counted(effect.deleted, 'key')}"
    if effect.written and effect.deleted:
        return f"{write} and {delete}"
    return delete if effect.deleted else write


def differences(
    wanted: Iterator[Row], present: Iterator[Row], includes_equal: Callable[[bytes], bool] = lambda _key: False
) -> Iterator[Change]:
    """Yield the changes that turn the `present` rows into the `wanted` rows. Both are sorted by key.

    Each is a `Change(key, wanted value, present revision, wanted revision)`, with None for a side that lacks the key.
    `includes_equal` gets each key with equal values, and returns whether to yield a change for it all the same.
    """
    wanted_row = next(wanted, None)
    present_row = next(present, None)
    while wanted_row is not None and present_row is not None:
        if wanted_row.key < present_row.key:  # an addition
            yield Change(wanted_row.key, wanted_row.value, None, wanted_row.revision)
            wanted_row = next(wanted, None)
        elif present_row.key < wanted_row.key:  # a deletion
            yield Change(present_row.key, None, present_row.revision)
            present_row = next(present, None)
        else:
            if wanted_row.value != present_row.value or includes_equal(wanted_row.key):  # a replacement
                yield Change(wanted_row.key, wanted_row.value, present_row.revision, wanted_row.revision)
            wanted_row = next(wanted, None)
            present_row = next(present, None)

    # One side has ended, so only additions or only deletions remain.
    while wanted_row is not None:
        yield Change(wanted_row.key, wanted_row.value, None, wanted_row.revision)
        wanted_row = next(wanted, None)
    while present_row is not None:
        yield Change(present_row.key, None, present_row.revision)
        present_row = next(present, None)
