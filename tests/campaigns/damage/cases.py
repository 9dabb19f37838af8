"""The table of the damage campaign: which file, which damage, at which moment, with how many voters.

- File: The database with its free pages, its write-ahead log, a log segment, a segment's index, the
  log's marks, a checkpoint snapshot, a full snapshot, the hard state, the identity, or the file that a
  rejoining node is receiving.
- Damage: A flipped bit, a zeroed page, an older page, a truncation, a deletion, another node's file, or
  the file of another cluster with the same name and keys.
- Node: A leader or follower that is stopped, killed or running, the source of a backup, or the source
  or target of a rejoin.
- Voters: 1, 2, 3 or 5.

Consecutive seeds cover every case once before any case repeats.
"""

from __future__ import annotations

import itertools
import os
import random
import re
from pathlib import Path
from typing import NamedTuple

from tests.campaigns.damage.history import KEY_MARK
from tests.campaigns.damage.nodes import Shape
from tests.kv.database_files import free_pages

PAGE = 4096
FILES = {
    "database": r"sm/state-\d+\.db",
    "write-ahead log": r"sm/state-\d+\.db-wal",
    "segment": r"log/\d+\.seg",
    "index": r"log/\d+\.idx",
    "marks": r"log/marks",
    "point": r"snapshots/.*\.point\.snap",
    "snapshot": r"snapshots/[^.]*\.[^.]*\.snap",
    "hard state": r"hard_state",
    "identity": r"identity\.json",
}
ARRIVING = r"snapshots/receiving\.tmp"
DAMAGES = ("flipped bit", "zeroed page", "old page", "cut", "deleted", "other node's", "other cluster's")
DOWN = ("stopped leader", "stopped follower", "killed leader", "killed follower")
REJOINS = ("rejoin source", "rejoin target")
MOMENTS = (*DOWN, "running leader", "running follower", "backup source", *REJOINS)
VOTERS = (1, 2, 3, 5)


class Case(NamedTuple):
    file: str
    damage: str
    moment: str
    voters: int

    def __str__(self) -> str:
        return f"{self.file}, {self.damage}, {self.moment}, {self.voters} voters"

    @property
    def shape(self) -> Shape:
        return Shape(self.voters, self.file == "snapshot" and self.voters >= 3, self.moment in REJOINS)

    @property
    def is_silent(self) -> bool:
        """Whether the store may hold whole pages of another time, which only a comparison can find."""
        if self.file == "write-ahead log":
            return self.damage == "old page" or (self.damage.startswith("other") and self.moment not in DOWN)
        is_running = self.moment not in DOWN[:2]
        return self.file == "database" and (self.damage == "old page" or (self.damage.startswith("other") and is_running))

    @property
    def is_possible(self) -> bool:
        is_alone = self.voters == 1
        return not (
            (self.voters < 3 and (self.moment in REJOINS or self.file == "point"))
            or (is_alone and ("follower" in self.moment or self.damage == "other node's" or self.is_silent))
            or (self.file == "write-ahead log" and "stopped" in self.moment)
            or (self.moment == "rejoin target" and self.file in {"write-ahead log", "index", "point"})
        )


CASES = [case for case in itertools.starmap(Case, itertools.product(FILES, DAMAGES, MOMENTS, VOTERS)) if case.is_possible]
CASES.sort(key=lambda case: random.Random(str(case)).random())


def case_of(seed: int) -> Case:
    """Return the case of a seed. Any `len(CASES)` consecutive seeds have every case once."""
    return CASES[seed % len(CASES)]


def contents(directory: Path) -> dict[str, bytes]:
    """Return the files of a data directory by their names, without those that vanish meanwhile."""
    found = {}
    for path in sorted([*directory.glob("*"), *directory.glob("[ls]*/*")]):
        name = str(path.relative_to(directory))
        if any(re.fullmatch(pattern, name) for pattern in (*FILES.values(), ARRIVING)):
            try:
                found[name] = path.read_bytes()
            except FileNotFoundError:
                continue
    return found


def spoil(case: Case, directory: Path, other: dict[str, bytes], dice: random.Random) -> str:
    """Damage one file, and return what was done; "" if there is no such file, or nothing to change.

    Args:
        other: The `contents` of this directory at an earlier time, or those of the other directory.
    """
    found, pattern = contents(directory), FILES[case.file]
    is_arriving = case.moment == "rejoin target" and case.file in {"database", "snapshot"}
    names = [name for name in found if re.fullmatch(ARRIVING if is_arriving else pattern, name) and found[name]]
    if case.file == "segment" and case.voters < 3 and "stopped" not in case.moment and case.damage != "deleted":
        names = names[:-1]  # after a crash, damage at the end of the log looks like a write that was not finished
    if case.file == "snapshot":
        names = sorted(names, key=lambda name: [*map(int, re.findall(r"\.(\d+)-", name))])[-1:]
    if not names:
        return ""
    name = dice.choice(names[-1:] * 2 + names)
    alike = [other[each] for each in other if re.fullmatch(pattern, each)] or [b""]
    try:
        done = _spoil(case.damage, directory / name, found[name], other.get(name, alike[-1]), dice)
    except FileNotFoundError:
        return ""
    return done and f"{name}: {done}"


def _spoil(damage: str, path: Path, data: bytes, other: bytes, dice: random.Random) -> str:
    keys = [found.start() + dice.randrange(100) for found in re.finditer(KEY_MARK.encode(), data)]
    at = dice.choice(keys) if keys and dice.random() < 0.6 else dice.randrange(len(data.rstrip(b"\0")) or 1)
    if data.startswith(b"SQLite") and (free := free_pages(data)) and dice.random() < 0.3:
        at = dice.choice([PAGE, free[0], dice.choice(free)]) + dice.randrange(40)  # the second page maps the others
    at = min(at, len(data) - 1)
    page = at // PAGE * PAGE
    if damage == "flipped bit":
        return _write(path, at, bytes([data[at] ^ 1 << dice.randrange(8)]))
    if damage == "zeroed page":
        return _write(path, page, bytes(len(data[page : page + PAGE])))
    if damage == "old page":
        pages = [
            page
            for page in range(0, min(len(data), len(other)), PAGE)
            if data[page : page + PAGE] != other[page : page + PAGE]
        ]
        page = dice.choice(pages or [0])
        return _write(path, page, other[page : min(page + PAGE, len(data))]) if pages else ""
    if damage == "cut":
        os.truncate(path, size := dice.choice([at, page]))
        return f"cut from {len(data)} to {size} bytes"
    if damage == "deleted":
        path.unlink()
        return "deleted"
    if other in {b"", data}:
        return ""
    if dice.random() < 0.5:
        _write(path, 0, other)
        os.truncate(path, len(other))
        return "overwritten"
    new = path.parent.parent / "arriving"
    new.touch(0o600)
    new.write_bytes(other)
    new.replace(path)
    return "replaced"


def _write(path: Path, offset: int, data: bytes) -> str:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)
    return f"{len(data)} bytes at {offset} changed"
