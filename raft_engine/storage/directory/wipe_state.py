"""What a wipe and its undo read and store beside the vote. `wipe.py` explains the marker and the generations."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from raft_engine.storage.files import Files
from raft_engine.storage.hard_state import (
    Generations,
    HardStateFile,
    read_generations,
    read_hard_state,
)
from raft_engine.types.hard_state import Recovery

UNNAMED: Final = ""
"""The generation of a log that has not been given one: it was never wiped, or only by version 0.1.0."""
NOTHING_RESTORABLE: Final = ""
"""The restorable generation while no log may be restored."""


class Stored(NamedTuple):
    """What is stored beside the vote: the recovery marker, and the two generations."""

    marker: Recovery | None
    current: str
    restorable: str

    def as_generations(self) -> Generations:
        return Generations(generation=self.current, retired=self.restorable)


def read_stored(path: Path, files: Files) -> Stored:
    hard_state, _is_whole = read_hard_state(path, files)
    generations = read_generations(path, files)
    return Stored(marker=hard_state.recovery, current=generations.generation, restorable=generations.retired)


def save_stored(path: Path, stored: Stored, files: Files) -> None:
    with closing(HardStateFile(path, files)) as hard_state:
        hard_state.save(msgspec.structs.replace(hard_state.value, recovery=stored.marker), stored.as_generations())
        hard_state.sync()
