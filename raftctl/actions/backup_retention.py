"""Which older backups a directory keeps: the latest ones, and those of a length of time.

Source: the names of the options and their meaning together follow restic's `--keep-last` and
`--keep-within`.
"""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from raft_engine.storage.backup_format import BackupDescription


class Stored(NamedTuple):
    """A backup in a directory."""

    path: Path
    about: BackupDescription


class Retention(NamedTuple):
    """A backup stays if either rule keeps it. None: the rule is not used."""

    latest: int | None = None
    within_s: float | None = None

    @property
    def is_limited(self) -> bool:
        return self != Retention()

    def expired(self, stored: Sequence[Stored], saved: Path, now: dt.datetime) -> list[Path]:
        """Return the files that no rule keeps.

        The new backup and the latest one that surely holds every acknowledged write always stay.

        Args:
            stored: the backups of one cluster, oldest first.
            saved: the new backup, which is one of them.
        """
        if not self.is_limited:
            return []
        newest_first = [each.path for each in reversed(stored)]
        surely_whole = [each.path for each in reversed(stored) if each.about.current]
        kept = {saved, *newest_first[: self.latest or 0], *surely_whole[:1]}
        taken_at = {each.path: _time(each.about.taken_at) for each in stored}
        # a clock that is ahead must not make all others look old
        now = min(now, taken_at.get(saved) or now)
        return [path for path, time in taken_at.items() if path not in kept and not self._is_recent(time, now)]

    def _is_recent(self, taken_at: dt.datetime | None, now: dt.datetime) -> bool:
        """Return whether it is young enough; one of unknown age is."""
        return self.within_s is not None and (taken_at is None or (now - taken_at).total_seconds() <= self.within_s)


def _time(text: str) -> dt.datetime | None:
    """Return the time in a description; None: it is none, or has no zone."""
    try:
        time = dt.datetime.fromisoformat(text)
    except ValueError:
        return None
    return time if time.tzinfo is not None else None
