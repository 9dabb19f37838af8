"""Stores the vote, the recovery marker, and the generation of the log that belongs to them.

Every election waits for this write, so it uses two slots and one fdatasync (see `two_slots`).

The hard state is `{vote: {term, node_id, committed}, recovery: null or {until: log id, reason},
generation: string, retired: string, owner: string}`; a log id is `{term, node_id, index}`. The hard
state's `owner` is the incarnation that stored the vote, and a node refuses the vote of another
incarnation. The field is absent until an engine of release 0.4 or later stores a vote.

Source: Raft paper figure 2 (persistent state); docs/internals/design.md.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import asdict

from raft_engine.common.system.cleanup import on_error
from raft_engine.storage.decoding import decoding
from raft_engine.storage.files import Files, open_file
from raft_engine.storage.recovery_hints import NEW_INCARNATION_HINT
from raft_engine.storage.two_slots import TwoSlots, newest_slot, read_slots
from raft_engine.types.hard_state import HardState
from raft_engine.types.ids import LogIndex

FILE_NAME: Final = "hard_state"
REASON_CHARACTERS_MAX: Final = 500
"""The maximum length of a recovery's reason, so that the hard state always fits into its slot."""
HARD_STATE_MAGIC: Final = b"RAFTHARD"


class Generations(msgspec.Struct, frozen=True):
    """The names of the logs that belong to the vote. The module `generations` explains them.

    `generation` names the current log, and is "" if the node was never wiped. `retired`
    names the log put aside by the wipe that the node is recovering from, and is "" if no log may
    be restored.
    """

    generation: str = ""
    retired: str = ""


class _Content(HardState, frozen=True):
    """The content of the file: the hard state and its generations, in one map."""

    generation: str = ""
    retired: str = ""


class _ContentWithOwner(_Content, frozen=True):
    """The content of a file that names its owner."""

    owner: str = ""


# All three decoders read the same map. Each ignores the fields that its type lacks.
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(HardState)
_generations_decoder = msgspec.msgpack.Decoder(Generations)
_owner_decoder = msgspec.msgpack.Decoder(_ContentWithOwner)


class HardStateFile:
    """The hard state of one data directory.

    Attributes:
        owner: The incarnation that `save` stores with the vote, or "" for none.
    """

    def __init__(self, directory: Path, files: Files) -> None:
        """Open the file. A missing file is created with the default hard state.

        Raises:
            Damaged: The stored data is corrupt.
            NewerFormat: A later version wrote the data.
        """
        self._path = directory / FILE_NAME
        self._slots = TwoSlots(files, self._path, HARD_STATE_MAGIC, _encoder.encode(HardState()), NEW_INCARNATION_HINT)
        with on_error(self._slots.close):
            self.value, self.generations, self.owner = _decode(self._slots.value, self._path)

    def save(self, hard_state: HardState, generations: Generations | None = None) -> None:
        """Replace the hard state, and the generations if they are given. The change is durable
        after `sync`.

        A retired log may be restored only during a recovery, so a hard state without one clears `retired`.
        """
        generations = generations or self.generations
        if hard_state.recovery is None and generations.retired:
            generations = Generations(generations.generation, retired="")
        fields = asdict(_bounded(hard_state)) | asdict(generations)
        content = _ContentWithOwner(**fields, owner=self.owner) if self.owner else _Content(**fields)
        self._slots.write(_encoder.encode(content))
        self.value = hard_state
        self.generations = generations

    def forbid_restore(self, last: LogIndex) -> None:
        """Forbid restoring the retired log if the current log is about to grow beyond the barrier.

        The retired log is the one that a wipe has put aside. The barrier, `recovery.until`, is an entry
        that the leader wrote after this node had stopped for the wipe. Once the node acknowledges an entry
        beyond the barrier, restoring the retired log would lose that entry.

        Args:
            last: The index at which the current log will end.
        """
        recovery = self.value.recovery
        if self.generations.retired and recovery is not None and last > recovery.until.index:
            self.save(self.value, Generations(self.generations.generation, retired=""))

    def sync(self) -> None:
        self._slots.sync()

    def close(self) -> None:
        self._slots.close()


def read_hard_state(directory: Path, files: Files) -> tuple[HardState, bool]:
    """Return the hard state without changing anything, and whether both of its copies are
    undamaged.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    value, is_whole = _read(directory / FILE_NAME, files)
    hard_state, _generations, _owner = _decode(value, directory / FILE_NAME)
    return hard_state, is_whole


def read_generations(directory: Path, files: Files) -> Generations:
    """Return the generations stored beside the vote, without changing anything.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    value, _is_whole = _read(directory / FILE_NAME, files)
    _hard_state, generations, _owner = _decode(value, directory / FILE_NAME)
    return generations


def read_owner(directory: Path, files: Files) -> str:
    """Return the incarnation that stored the vote, or "" if the file names none.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
        OSError: A system call failed.
    """
    value, _is_whole = _read(directory / FILE_NAME, files)
    _hard_state, _generations, owner = _decode(value, directory / FILE_NAME)
    return owner


def _read(path: Path, files: Files) -> tuple[bytes, bool]:
    with open_file(files, path, write=False) as descriptor:
        slots = read_slots(files, descriptor, HARD_STATE_MAGIC, str(path))
    are_both_intact = None not in slots
    return newest_slot(slots, str(path), NEW_INCARNATION_HINT).value, are_both_intact


def _decode(value: bytes, path: Path) -> tuple[HardState, Generations, str]:
    with decoding("the hard state (term and vote)", path=str(path), hint=NEW_INCARNATION_HINT):
        return _decoder.decode(value), _generations_decoder.decode(value), _owner_decoder.decode(value).owner


def _bounded(hard_state: HardState) -> HardState:
    recovery = hard_state.recovery
    if recovery is None or len(recovery.reason) <= REASON_CHARACTERS_MAX:
        return hard_state
    shorter = msgspec.structs.replace(recovery, reason=recovery.reason[:REASON_CHARACTERS_MAX])
    return msgspec.structs.replace(hard_state, recovery=shorter)
