"""A log on a real disk, and damage to its files, for the tests of the stores."""

from __future__ import annotations

from pathlib import Path

from raft_engine.storage.files import Files
from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import NodeId, Term
from raft_engine.types.vote import Vote

SEGMENT_BYTES = 4096


def open_log(directory: Path, files: Files | None = None, **options) -> SegmentLog:
    return SegmentLog(directory, files=files, **{"segment_bytes": SEGMENT_BYTES, "prepare_ahead": False, **options})


def segments(directory: Path, suffix: str = "seg") -> list[Path]:
    return sorted((directory / "log").glob(f"*.{suffix}"))


def vote(term: int) -> HardState:
    return HardState(Vote(Term(term), NodeId(1), committed=False))


def overwrite(path: Path, offset: int, data: bytes = b"\xff\xff") -> None:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(data)


def flip(path: Path, offset: int) -> None:
    """Alter one bit of a file."""
    overwrite(path, offset, bytes([path.read_bytes()[offset] ^ 1]))
