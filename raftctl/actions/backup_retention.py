"""Decides which older backups a directory keeps, by number and by age.

Backups are ordered by log id. Dates only measure age, so a wrong date never changes the order.

The new backup is always kept, and so is the latest intact one that was saved without `--stale`. The files that
count towards `--keep` are verified before anything is deleted, and a damaged one does not count. A backup that
is dated in the future has the age of the next backup.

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
    """The rules for keeping backups. A backup stays if either rule keeps it. A rule that is None is not used."""

    latest: int | None = None
    within_s: float | None = None

    @property
    def is_limited(self) -> bool:
        return self != Retention()

    def expired(
        self, stored: Sequence[Stored], saved: Path, now: dt.datetime, is_intact: Callable[[Path], bool]
    ) -> list[Path]:
        """Return the files that no rule keeps.

        The new backup always stays, and so does the latest backup that holds every acknowledged write.
        A damaged file does not count towards the number to keep.

        Args:
            stored: The backups of one cluster, in the order of their log ids.
            saved: The new backup, which is also in `stored`.
            now: The time on this machine.
            is_intact: Verifies a file. It is only called if something could be deleted.
        """
        recent = {each.path for each in self._recent(stored, saved, now)}
        if not self.is_limited or len(stored) <= (self.latest or 0) or len(recent) == len(stored):
            return []

        def latest(candidates: Sequence[Stored], count: int) -> Iterator[Path]:
            """Yield the files from the latest backwards, until `count` of them were intact."""
            intact = 0
            for each in reversed(candidates):
                if intact == count:
                    return
                yield each.path
                if each.path == saved or is_intact(each.path):
                    intact += 1

        current = [each for each in stored if each.about.current]
        kept = {saved, *recent, *latest(stored, self.latest or 0), *latest(current, 1)}
        return [each.path for each in stored if each.path not in kept]

    def _recent(self, stored: Sequence[Stored], saved: Path, now: dt.datetime) -> Sequence[Stored]:
        """Return the first backup that is young enough or of unknown age, and all later ones."""
        if self.within_s is None:
            return []
        dates = [_time(each.about.taken_at) for each in stored]
        # If this machine's clock is ahead, it must not make all other backups look old.
        for each, date in zip(stored, dates, strict=True):
            if each.path == saved and date is not None:
                now = min(now, date)
        first_recent = len(stored)
        effective_date = now
        for position, date in reversed(list(enumerate(dates))):
            if date is not None and date <= now:  # a backup dated in the future takes the date of the next one
                effective_date = date
            if date is None or (now - effective_date).total_seconds() <= self.within_s:
                first_recent = position
        return stored[first_recent:]


def _time(text: str) -> dt.datetime | None:
    """Parse the time in a description. Return None if it is invalid or has no time zone."""
    try:
        time = dt.datetime.fromisoformat(text)
    except ValueError:
        return None
    return time if time.tzinfo is not None else None
