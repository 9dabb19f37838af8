"""The scripts of calls with which `crash_points` tests a `LogStorage`.

A log may lose what was not synced, but only from the end. After a crash, the log and its hard state
are what some prefix of the calls would have left. The last append may have survived in part. See
the durability contract in `storage/interface`.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.storage.files import Files
from raft_engine.storage.hard_state import REASON_CHARACTERS_MAX
from raft_engine.storage.interface import LogState, LogStorage
from raft_engine.storage.log.format import SEGMENT_HEADER_BYTES
from raft_engine.storage.log.seal import BATCH_SEAL_BYTES, SEAL_BYTES
from raft_engine.storage.memory import MemoryLog
from raft_engine.testing.crash_scripts import DATA, Call, Script, Subject
from raft_engine.testing.sim.disk import SECTOR_BYTES
from raft_engine.testing.storage_cases.given import Opened, blanks, entry, log_id, membership_entry, read
from raft_engine.types.entry import HEADER_BYTES, Entry
from raft_engine.types.entry_batches import decode_records
from raft_engine.types.hard_state import HardState, Recovery
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.vote import Vote

SEGMENT_BYTES: Final = 2048
"""The scripts fill segments of this size exactly, and with one byte more or less. Any other size
can be tested as well."""
_SECTOR_ENTRY_BYTES: Final = SECTOR_BYTES - HEADER_BYTES
"""The number of data bytes with which an entry is exactly as long as a sector."""
OpenLog = Callable[[Path, Files], LogStorage]


class LogView(msgspec.Struct, frozen=True):
    """Everything that a log holds."""

    state: LogState
    hard_state: HardState
    records: bytes

    def __repr__(self) -> str:
        entries = ", ".join(str(found) for found in decode_records(self.records))
        return f"{self.hard_state.vote}, purged {self.state.purged}, [{entries}]"


class Op(msgspec.Struct, frozen=True):
    """A call of a log as a value: its name and its one argument."""

    name: str
    argument: object = None

    def __str__(self) -> str:
        argument = self.argument
        if isinstance(argument, tuple):
            argument = f"{len(argument)} entries"
        return self.name if argument is None else f"{self.name} {argument}"


def append(entries: Sequence[Entry]) -> Op:
    return Op("append", tuple(entries))


def truncate(after: int) -> Op:
    return Op("truncate", LogIndex(after))


def purge(upto: LogId) -> Op:
    return Op("purge", upto)


def reset(upto: LogId) -> Op:
    return Op("reset", upto)


def save(hard_state: HardState) -> Op:
    return Op("save_hard_state", hard_state)


SYNC: Final = Op("sync")
REOPEN: Final = Op("reopen")


def vote(term: int, *, committed: bool = False) -> HardState:
    return HardState(Vote(Term(term), NodeId(1), committed))


MARKED: Final = HardState(vote(999, committed=True).vote, Recovery(log_id(999, 9999), "x" * REASON_CHARACTERS_MAX))
"""A vote with the longest recovery marker. It takes two sectors, so its write can be torn."""


def large(term: int, first: int, last: int, size: int = 300) -> list[Entry]:
    """Return the entries `first` … `last`, each with `size` bytes of data."""
    return [entry(term, index, bytes([index % 256]) * size) for index in range(first, last + 1)]


def _fill(term: int, first: int, last: int, size: int = 300) -> Op:
    """Return the call that appends the entries `first` … `last` of `term`. A few of them fill a segment."""
    return append(large(term, first, last, size))


def _blank(term: int, first: int, last: int) -> Op:
    """Return the call that appends the entries `first` … `last` of `term`, without data."""
    return append(blanks(first, last, term))


def _purge_to(term: int, index: int) -> Op:
    return purge(log_id(term, index))


def _reset_to(term: int, index: int) -> Op:
    return reset(log_id(term, index))


def look(log: LogStorage) -> LogView:
    state = log.state()
    entries = read(log, state.purged.index + 1, state.last.index)
    return LogView(state, log.hard_state(), b"".join(found.record for found in entries))


class OpenedLog(Opened[LogStorage]):
    """A log that is synced before it is opened again."""

    @property
    def log(self) -> LogStorage:
        return self.store

    def reopen(self) -> LogStorage:
        self.log.sync()
        return super().reopen()


def log_subject(open_log: OpenLog) -> Subject[OpenedLog, LogView]:
    """Return a log store as a subject for `explore`.

    Args:
        open_log: A function of a directory and a `Files` that opens the log there.
    """
    return Subject(
        open=lambda files: OpenedLog(partial(open_log, DATA, files)),
        look=lambda opened: look(opened.log),
        close=OpenedLog.close,
        blank=look(MemoryLog()),
        go_on=_go_on,
    )


def script(name: str, *ops: Op) -> Script[OpenedLog, LogView]:
    """Return a script of your own for `explore`.

    Args:
        name: Its name in reports.
        *ops: The calls to make on the log.
    """
    calls = [Call(str(op), partial(_perform, op), partial(stages, op), is_promise=op in {SYNC, REOPEN}) for op in ops]
    return Script(name, calls)


def _go_on(recovered: LogView) -> Sequence[Call[OpenedLog, LogView]]:
    """Use the log as under a new leader: remove the last entry, append a shorter one, save another
    vote.
    """
    last = recovered.state.last.index
    has_entries = last > recovered.state.purged.index
    if has_entries:
        changes = [truncate(last - 1), append([entry(999, last)])]
    else:
        changes = [append([entry(999, recovered.state.purged.index + 1)])]
    return script("", *changes, SYNC, save(MARKED), SYNC).calls


def _perform(op: Op, opened: OpenedLog) -> OpenedLog:
    if op == REOPEN:
        opened.reopen()
    else:
        call(op, opened.log)
    return opened


def call(op: Op, log: LogStorage) -> None:
    """Make the call that `op` describes."""
    method = getattr(log, op.name)
    if op.argument is None:
        method()
    else:
        method(op.argument)


def stages(op: Op, before: LogView) -> Sequence[LogView]:
    """Return what a log may hold while `op` is done. Any number of the entries of an append may be
    there.
    """
    parts = [op]
    if op.name == "append":
        assert isinstance(op.argument, tuple)
        parts = [Op("append", op.argument[:count]) for count in range(1, len(op.argument) + 1)]
    return [before, *(_after(part, before) for part in parts)]


def _after(op: Op, before: LogView) -> LogView:
    if op == REOPEN:
        return before
    log = MemoryLog()
    log.save_hard_state(before.hard_state)
    log.reset(before.state.purged)
    log.append(decode_records(before.records))
    call(op, log)
    return look(log)


def _mixed(seed: int) -> Iterator[Op]:
    """Yield random calls of the kinds that a node makes."""
    chance = random.Random(f"mixed {seed}")  # noqa: S311 (a script must be repeatable)
    term = 1
    purged_index = 0
    entry_terms = [0]  # the term of each entry, by index, from index 0 to the end of the log
    for _ in range(12):
        last_index = len(entry_terms) - 1
        has_entries = last_index > purged_index
        match chance.choice(["append", "append", "append", "truncate", "purge", "vote", "reset", "reopen"]):
            case "append":
                count = chance.choice([1, 2, 5])
                size = chance.choice([0, 100, _SECTOR_ENTRY_BYTES, 700])
                entry_terms += [term] * count
                yield _fill(term, last_index + 1, last_index + count, size)
            case "truncate" if has_entries:
                term += 1
                kept_upto = chance.randint(purged_index, last_index)
                del entry_terms[kept_upto + 1 :]
                yield truncate(kept_upto)
            case "purge" if has_entries:
                purged_index = chance.randint(purged_index + 1, last_index)
                yield _purge_to(entry_terms[purged_index], purged_index)
            case "vote":
                term += 1
                yield save(vote(term))
            case "reset" if chance.random() < 0.5:  # half as often as a vote
                term += 1
                purged_index = max(1, last_index + chance.choice([-2, 0, 3]))
                entry_terms = [term] * (purged_index + 1)
                yield _reset_to(term, purged_index)
            case "reopen":
                yield REOPEN
            case _:
                pass  # the condition of the drawn call does not hold
        if chance.random() < 0.5:
            yield SYNC
    yield SYNC


def mixed_script(seed: int) -> Script[OpenedLog, LogView]:
    """Return the script of random calls for a seed."""
    return script(f"mixed {seed}", *_mixed(seed))


_FULL: Final = SEGMENT_BYTES - SEGMENT_HEADER_BYTES - SEAL_BYTES - HEADER_BYTES
"""Data bytes of the one entry that fills a segment to its last byte."""

_FREE_TWO_SEGMENTS: Final = (_fill(1, 1, 17), SYNC, _purge_to(1, 12))
"""Two segments are removed from the log, so that new ones can reuse their files."""
_FREE_ALL_SEGMENTS: Final = (_fill(1, 1, 17), SYNC, _reset_to(2, 30))
"""All segments are removed from the log at once, for a snapshot beyond its end."""


def _rest_of_first_sector(seal_bytes: int) -> bytes:
    """Return the data with which the first entry of a segment reaches the end of the first sector.

    Before each batch of entries stands a seal (`storage/log/seal`), which is longer in a reused file.
    """
    return bytes(SECTOR_BYTES - SEGMENT_HEADER_BYTES - seal_bytes - HEADER_BYTES)


def _plant_forged_records() -> Op:
    """Return the call that appends an entry 1 whose data looks like the entries 10 to 17.

    These forged records lie where the real ones will be written when the segment's file is reused. If that
    write is torn at the end of the first sector, recovery must not take the stale bytes for entries.

                      first sector                  from the second sector on
        new file      header, seal, entry 1 ......  ... its data: forged 10, 11, …
        reused file   header, batch seal, entry 9   real 10, 11, …
    """
    forged_records = b"".join(entry(1, index, b"forged").record for index in range(10, 18))
    return append([entry(1, 1, _rest_of_first_sector(SEAL_BYTES) + forged_records)])


def _overwrite_forged_records() -> Op:
    """Return the call that appends the entries 9 to 16 to the reused file of `_plant_forged_records`."""
    return append([entry(1, 9, _rest_of_first_sector(BATCH_SEAL_BYTES)), *blanks(10, 16)])


def _pairs(term: int, first: int, last: int) -> list[Op]:
    """Return the calls that append the entries `first` … `last` of `term`, two at a time and without data."""
    return [_blank(term, index, index + 1) for index in range(first, last, 2)]


def _purge_and_refill(first: int) -> list[Op]:
    """Return the calls that purge all but the two entries before `first`, and append six entries from there."""
    return [_purge_to(1, first - 3), _fill(1, first, first + 5), SYNC]


# The first number of `_fill`, `_blank`, `_pairs`, `_purge_to` and `_reset_to` is a term: `_fill(2, 4, 9)` appends
# the entries 4 to 9 of term 2. Five entries of its default size fit into a segment.
# In a long script, a line holds the calls that become durable together. `*(a, b, SYNC)` means the same as
# `a, b, SYNC`, and only stops the formatter from giving each call a line of its own.
LOG_SCRIPTS: Final = (
    script("append one", _blank(1, 1, 1), SYNC),
    script("append in batches", _fill(1, 1, 4), SYNC, _fill(1, 5, 6), SYNC, _blank(1, 7, 9), SYNC),
    script("append nothing", append([]), SYNC, _blank(1, 1, 2), append([]), SYNC),
    script("many appends before a sync", *_pairs(1, 1, 12), SYNC),
    script("a batch over several segments", _fill(1, 1, 18), SYNC),
    script("batches over segments", _fill(1, 1, 5), SYNC, _fill(1, 6, 14), SYNC, _blank(1, 15, 16), SYNC),
    script("entries larger than a segment", _fill(1, 1, 2, 3000), SYNC, _fill(2, 3, 3, 5000), SYNC),
    script("a segment filled to the last byte", _fill(1, 1, 1, _FULL), SYNC, _blank(1, 2, 3), SYNC),
    script("a segment with room for a seal", _fill(1, 1, 1, _FULL - SEAL_BYTES), SYNC, _blank(1, 2, 2), SYNC),
    script("a segment with room for half a seal", _fill(1, 1, 1, _FULL - SEAL_BYTES // 2), SYNC, _blank(1, 2, 2), SYNC),
    script("a segment one byte too small", _fill(1, 1, 1, _FULL + 1), SYNC, _blank(1, 2, 2), SYNC),
    script("entries of a sector", _fill(1, 1, 3, _SECTOR_ENTRY_BYTES), SYNC, _fill(1, 4, 7, _SECTOR_ENTRY_BYTES), SYNC),
    script("entries of zeros", append([entry(1, at, bytes(400)) for at in range(1, 4)]), SYNC, _blank(1, 4, 4), SYNC),
    script("votes", save(vote(1)), SYNC, save(vote(2)), SYNC, save(vote(2, committed=True)), SYNC),
    script("votes before a sync", save(vote(1)), save(vote(2)), save(vote(3)), SYNC, save(vote(4)), save(vote(5)), SYNC),
    script(
        "votes between entries",
        *(save(vote(1)), _blank(1, 1, 3), SYNC),
        *(save(vote(2)), _fill(2, 4, 6), save(vote(3)), _fill(3, 7, 9), SYNC),
    ),
    script(
        "a recovery marker set and cleared",
        *(save(HardState(vote(4).vote, Recovery(log_id(4, 99), "x" * 400))), SYNC),
        *(_blank(1, 1, 2), save(vote(5)), SYNC),
    ),
    script("truncate in a segment", _fill(1, 1, 5), SYNC, truncate(2), SYNC, _fill(2, 3, 3), SYNC),
    script("truncate over segments", _fill(1, 1, 16), SYNC, truncate(3), SYNC, _fill(2, 4, 9), SYNC),
    script("truncate at a segment's end", _fill(1, 1, 11), SYNC, truncate(5), _fill(2, 6, 7), SYNC),
    script("truncate everything", _fill(1, 1, 9), SYNC, truncate(0), SYNC, _blank(2, 1, 2), SYNC),
    script("truncate twice", _fill(1, 1, 12), SYNC, truncate(8), truncate(2), _blank(3, 3, 4), SYNC),
    script("truncate what was not synced", _blank(1, 1, 2), SYNC, _fill(1, 3, 9), truncate(4), SYNC),
    script(
        "the same entries of another leader",
        *(_fill(1, 1, 4), SYNC),
        *(truncate(2), _fill(2, 3, 4), SYNC),
        *(truncate(2), _fill(3, 3, 4), SYNC),
    ),
    script("a shorter tail, then a start", _fill(1, 1, 4), SYNC, truncate(1), _blank(2, 2, 2), REOPEN, SYNC),
    script("purge in a segment", _fill(1, 1, 4), SYNC, _purge_to(1, 2), SYNC, _blank(1, 5, 6), SYNC),
    script("purge segments", _fill(1, 1, 17), SYNC, _purge_to(1, 12), _fill(1, 18, 20), SYNC),
    script("purge everything", _fill(1, 1, 9), SYNC, _purge_to(1, 9), SYNC, _blank(1, 10, 11), SYNC),
    script("purge beyond the end", _fill(1, 1, 9), SYNC, _purge_to(2, 30), _blank(2, 31, 32), SYNC),
    script("purge step by step", _fill(1, 1, 13), SYNC, *(_purge_to(1, at) for at in (2, 5, 6, 11)), SYNC),
    script("purge what was not synced", _fill(1, 1, 13), _purge_to(1, 8), _blank(1, 14, 14), SYNC),
    script("purge, then truncate to it", _fill(1, 1, 9), SYNC, _purge_to(1, 7), truncate(7), SYNC),
    script("truncate, then purge", _fill(1, 1, 13), SYNC, truncate(9), _purge_to(1, 9), SYNC),
    script("reset", _fill(1, 1, 9), SYNC, _reset_to(2, 7), SYNC, _fill(2, 8, 12), SYNC),
    script("reset a new log", _reset_to(3, 40), SYNC, _blank(3, 41, 43), SYNC),
    script("reset backwards", _fill(1, 1, 9), SYNC, _reset_to(2, 3), _blank(2, 4, 5), SYNC),
    script("reset twice", _fill(1, 1, 7), _reset_to(2, 3), _blank(2, 4, 5), _reset_to(2, 5), SYNC),
    script("started again and again", _fill(1, 1, 3), REOPEN, _fill(1, 4, 8), REOPEN, REOPEN, save(vote(2)), REOPEN),
    script(
        "members come and go",
        *(append([membership_entry(1, 1, 1), *blanks(2, 3), membership_entry(1, 4, 1, 2, 3)]), SYNC),
        *(append([membership_entry(1, 5, 2, 3), *large(1, 6, 9)]), truncate(4), append([membership_entry(2, 5, 1)]), SYNC),
        *(_purge_to(1, 4), SYNC),
    ),
    script("a segment used again", *_FREE_TWO_SEGMENTS, _fill(1, 18, 26), SYNC, _blank(1, 27, 28), SYNC),
    script(
        "a segment used again, batches before a sync",
        *(*_FREE_TWO_SEGMENTS, _fill(1, 18, 21), SYNC),
        *(*_pairs(1, 22, 27), SYNC),
    ),
    script(
        "a segment used again, cut in a batch",
        *(*_FREE_TWO_SEGMENTS, _fill(1, 18, 25), SYNC),
        *(truncate(23), _blank(2, 24, 25), SYNC),
        *(_blank(2, 26, 27), SYNC),
    ),
    script(
        "a segment used again, cut in a batch, then a start",
        *(*_FREE_TWO_SEGMENTS, _fill(1, 18, 25), truncate(23), REOPEN),
        *(_fill(2, 24, 24), REOPEN),
    ),
    script(
        "segments used again and again",
        _fill(1, 1, 17),
        *_purge_and_refill(18),
        *_purge_and_refill(24),
        *_purge_and_refill(30),
        *_purge_and_refill(36),
    ),
    script(
        "a segment used again, a start, and used again",
        *(*_FREE_TWO_SEGMENTS, REOPEN),
        *(_fill(1, 18, 27), REOPEN),
        *(_purge_to(1, 22), _fill(1, 28, 36), SYNC),
    ),
    script(
        "a segment used again behind one that was filled",
        *(_fill(1, 1, 1, _FULL), _fill(1, 2, 6), SYNC),
        *(_purge_to(1, 1), _fill(1, 7, 10), SYNC),
        *(_fill(1, 11, 11), SYNC),
    ),
    script(
        "a segment used again that holds what looks like later entries",
        *(_plant_forged_records(), _fill(1, 2, 7), SYNC),
        *(_purge_to(1, 4), append([entry(1, 8, bytes(900))]), SYNC),
        *(_overwrite_forged_records(), SYNC),
        *(_blank(1, 17, 18), SYNC),
    ),
    script("segments used again after a reset", *_FREE_ALL_SEGMENTS, _fill(2, 31, 44), SYNC, _blank(2, 45, 46), SYNC),
    script(
        "segments used again after a reset, batches before a sync",
        *(*_FREE_ALL_SEGMENTS, _fill(2, 31, 33), *_pairs(2, 34, 39), SYNC),
    ),
    script(
        "segments used again after a reset, starts between",
        *(*_FREE_ALL_SEGMENTS, REOPEN),
        *(_fill(2, 31, 38), REOPEN),
        *(_reset_to(3, 50), _fill(3, 51, 57), SYNC),
    ),
    script(
        "segments used again after resets among entries that come again",
        *(_fill(1, 1, 17), SYNC),
        *(_reset_to(2, 12), _fill(2, 13, 24), SYNC),
        *(_reset_to(3, 16), _fill(3, 17, 24), truncate(20), _blank(4, 21, 22), SYNC),
    ),
    script(
        "segments used again after a reset and before a purge",
        *(_fill(1, 1, 17), _reset_to(2, 30), _fill(2, 31, 44), SYNC),
        *(_purge_to(2, 42), _fill(2, 45, 56), SYNC),
    ),
    script(
        "a segment used again after a reset that holds what looks like later entries",
        *(_plant_forged_records(), SYNC),
        *(_reset_to(1, 8), _overwrite_forged_records(), SYNC),
        *(_blank(1, 17, 18), SYNC),
    ),
    *(mixed_script(seed) for seed in range(1, 9)),
)
"""The scripts that every log must pass."""
