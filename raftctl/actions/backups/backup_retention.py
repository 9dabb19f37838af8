"""Decides which older backups a directory keeps, by number and by age.

Backups are ordered by log id. Dates only measure age, so a wrong date never changes the order.

The new backup is always kept, and so is the latest intact one that was saved without `--stale`. The files that
count towards `--keep` are verified before anything is deleted, and a damaged one does not count. A backup that
is dated in the future has the age of the next newer backup.

Source: the names of the options and their meaning together follow restic's `--keep-last` and
`--keep-within`.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from raft_engine.storage.backup_format import BackupDescription


class Stored(NamedTuple):
    """A backup in a directory."""

    path: Path
    about: BackupDescription


class Retention(NamedTuple):
    """The rules for keeping backups. A backup stays if either rule keeps it. A rule that is None is not used.

    Attributes:
        latest: How many of the newest intact backups stay.
        within_s: The age up to which a backup stays.
    """

    latest: int | None = None
    within_s: float | None = None

    @property
    def is_limited(self) -> bool:
        return self != Retention()

    def expired(
        self, stored: Sequence[Stored], saved: Path, now: dt.datetime, is_intact: Callable[[Path], bool]
    ) -> list[Path]:
        """Return the files that no rule keeps.

        The new backup always stays, and so does the latest intact one that was saved without `--stale`.
        A damaged file does not count towards the number to keep.

        Args:
            stored: The backups of one cluster, in the order of their log ids.
            saved: The new backup, which is also in `stored`.
            now: The time on this machine.
            is_intact: Verifies a file. It is only called if something could be deleted.
        """
        recent = {each.path for each in self._recent(stored, saved, now)}
        keep_count = self.latest or 0
        one_rule_keeps_all = len(stored) <= keep_count or len(recent) == len(stored)
        if not self.is_limited or one_rule_keeps_all:
            return []

        saved_without_stale = [each for each in stored if each.about.current]
        kept = {saved, *recent}
        kept.update(_newest_until_intact(stored, keep_count, saved, is_intact))
        kept.update(_newest_until_intact(saved_without_stale, 1, saved, is_intact))
        return [each.path for each in stored if each.path not in kept]

    def _recent(self, stored: Sequence[Stored], saved: Path, now: dt.datetime) -> Sequence[Stored]:
        """Return the first backup that is young enough or of unknown age, and all later ones."""
        if self.within_s is None:
            return []
        ages_s = _ages_s(stored, _trusted_now(stored, saved, now))
        for position, age_s in enumerate(ages_s):
            if age_s is None or age_s <= self.within_s:
                return stored[position:]
        return []


def _newest_until_intact(
    candidates: Sequence[Stored], count: int, saved: Path, is_intact: Callable[[Path], bool]
) -> Iterator[Path]:
    """Yield the files from the newest backwards, damaged ones included, until `count` of them were intact.

    The new backup, `saved`, counts as intact without being read again.
    """
    intact = 0
    for each in reversed(candidates):
        if intact == count:
            return
        yield each.path
        if each.path == saved or is_intact(each.path):
            intact += 1


def _trusted_now(stored: Sequence[Stored], saved: Path, now: dt.datetime) -> dt.datetime:
    """Return the time from which ages are measured: `now`, or the date of the new backup if that is earlier.

    If this machine's clock is ahead, it must not make all other backups look old.
    """
    for each in stored:
        if each.path == saved and (date := _time(each.about.taken_at)) is not None:
            now = min(now, date)
    return now


def _ages_s(stored: Sequence[Stored], now: dt.datetime) -> list[float | None]:
    """Return the age of each backup, or None if its date cannot be read.

    A backup that is dated in the future has the age of the next backup with a plausible date, or 0 if none follows.
    """
    newest_first: list[float | None] = []
    plausible_date = now
    for each in reversed(stored):
        date = _time(each.about.taken_at)
        if date is None:
            newest_first.append(None)
            continue
        if date <= now:
            plausible_date = date
        newest_first.append((now - plausible_date).total_seconds())
    return newest_first[::-1]


def _time(text: str) -> dt.datetime | None:
    """Parse the time in a description. Return None if it is invalid or has no time zone."""
    try:
        time = dt.datetime.fromisoformat(text)
    except ValueError:
        return None
    return time if time.tzinfo is not None else None
