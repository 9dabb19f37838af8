"""The format of a log segment, and the distinction between incomplete writes and corruption.

    header    magic, version, first index, id of the entry before it, salt, CRC-32
    then      records (see `types/entry`), one after the other, and seals between them (see `seal`)
    then      zeros to the end of the file; in version 2, the earlier content of the file

A seal states how many bytes of this file were durable when it was written. The seals decide what an
invalid record means:

    a later seal says it was durable    corruption: an acknowledged entry is damaged, the log must not be used
    no seal does                        a crash interrupted the last batch, which was never acknowledged: drop it

Searching for a later valid record instead would report corruption when a power failure kept the
second page of the last batch and lost the first.

A segment of version 2 *reuses* the file of a purged segment, and overwrites it from the front. So a record
with a valid checksum may be *stale*: left over from the earlier use of the file. To tell the two apart, the seal
before each *batch* (the records of one write) also *announces* that batch's length and checksum:

    header | seal | entries 7, 8 | seal | entries 9, 10, 11 | seal without a batch | stale bytes

A record in such a file is accepted only with one of three proofs that it is not stale:

    A    Its whole batch matches the seal before it. This is the usual case.
    B    The file `log/marks` says that its entry was durable.
    C    A later seal says that its bytes were durable.

Suppose that entry 11 above is missing, so that 9 and 10 lack proof A. If a crash interrupted their write, they
have no other proof, and are dropped. If a truncation removed entry 11, they were durable, and B or C keeps them.

Source: protocol-aware recovery (Alagappan et al., FAST 2018).
"""

from __future__ import annotations

import struct
import zlib
from array import array
from typing import Final

import msgspec

from raft_engine.errors import Damaged, NewerFormat
from raft_engine.storage.interface import LogRun
from raft_engine.storage.log.seal import LEAST_MAGIC, SHORT_MAGIC, Seals
from raft_engine.storage.recovery_hints import REBUILD_NODE_HINT
from raft_engine.types.entry import HEADER, HEADER_BYTES, RECORD_BYTES_MAX, RECORD_VERSION, EntryKind
from raft_engine.types.ids import LogIndex, NodeId, Term
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import StoredMembership, decode_membership

VERSION: Final = 2
"""The newest version of a segment that this program reads."""
_ZEROED_VERSION: Final = 1
"""The version of a segment whose file was filled with zeros."""
_REUSED_VERSION: Final = 2
"""The version of a segment whose file was another segment before."""
_MAGIC: Final = b"RAFTSEGM"
_SEGMENT_HEADER: Final = struct.Struct("<8sHHI5QI")
SEGMENT_HEADER_BYTES: Final = _SEGMENT_HEADER.size
assert min(SHORT_MAGIC, LEAST_MAGIC) > RECORD_BYTES_MAX, "a seal must not look like a record's length"
_RECORD_CRC_FROM: Final = 8
"""A record's checksum covers everything after its first two fields, the length and the checksum."""
_MEMBERSHIP: Final = int(EntryKind.MEMBERSHIP)
_ZERO_STEP_BYTES: Final = 64 * 1024


class SegmentHeader(msgspec.Struct, frozen=True, omit_defaults=True):
    """The header of a segment file.

    Attributes:
        previous: The id of entry `first_index - 1`.
        salt: The low 32 bits are random for each segment. The high 32 bits are the `owner`.
        is_reused: Whether the file was another segment before.
    """

    first_index: LogIndex
    previous: LogId
    salt: int
    is_reused: bool = False

    @property
    def owner(self) -> int:
        """A random number that all segments of one log share, or 0 in a segment of an earlier release."""
        return self.salt >> 32

    @property
    def seals(self) -> Seals:
        return Seals(self.salt, covers_batches=self.is_reused)


class Problem(msgspec.Struct, frozen=True):
    """The first place in a segment that is neither record nor seal nor the zeros at its end.

    Attributes:
        is_rot: True for corruption, which means that the data at that place was durable. False for an
            incomplete write.
    """

    reason: str
    offset: int
    index: LogIndex
    is_rot: bool


class Scan(msgspec.Struct):
    """The content of a segment: its valid records, up to the end or to the first problem.

    Attributes:
        offsets: Where each valid record begins.
        last: The last valid entry, or the entry before the segment if there is none.
        end: Where the last valid record ends. The next write goes there.
        data_end: Where the written data ends, including seals and an incomplete write.
        durable: The bytes before this position were durable, according to a seal.
    """

    offsets: array[int]
    last: LogId
    runs: list[LogRun]
    memberships: list[StoredMembership]
    end: int
    data_end: int
    problem: Problem | None = None
    durable: int = 0


def encode_segment_header(header: SegmentHeader) -> bytes:
    version = _REUSED_VERSION if header.is_reused else _ZEROED_VERSION
    covered = _SEGMENT_HEADER.pack(
        _MAGIC,
        version,
        0,  # reserved
        0,  # reserved
        header.first_index,
        header.previous.term,
        header.previous.node_id,
        header.previous.index,
        header.salt,
        0,  # the place of the CRC
    )[:-4]
    return covered + zlib.crc32(covered).to_bytes(4, "little")


def decode_segment_header(data: bytes, path: str) -> SegmentHeader:
    """Return the header at the beginning of a segment.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
    """
    if len(data) < SEGMENT_HEADER_BYTES:
        raise Damaged("the log segment is shorter than its header", path=path, offset=0, hint=REBUILD_NODE_HINT)
    magic, version, _, _, first_index, term, node_id, previous_index, salt, crc = _SEGMENT_HEADER.unpack_from(data)
    is_intact = magic == _MAGIC and zlib.crc32(data[: SEGMENT_HEADER_BYTES - 4]) == crc
    if is_intact and version > VERSION:
        raise NewerFormat(f"log format {version} is newer than this program knows ({VERSION})", path=path)
    follows_previous = first_index == previous_index + 1
    if not (is_intact and version >= _ZEROED_VERSION and follows_previous):
        raise Damaged("the log segment's header is damaged", path=path, offset=0, hint=REBUILD_NODE_HINT)
    return SegmentHeader(
        first_index=LogIndex(first_index),
        previous=LogId(Term(term), NodeId(node_id), LogIndex(previous_index)),
        salt=salt,
        is_reused=version == _REUSED_VERSION,
    )


def scan_segment(  # noqa: C901, PLR0912, PLR0915 (see below)
    data: bytes, header: SegmentHeader, path: str, upto: LogIndex | None = None, durable_upto: int = 0
) -> Scan:
    """Return the content of a whole segment with every checksum verified. Entries after `upto` are
    ignored.

    This is a single loop, as a call per record would double the duration of a restart with a
    million entries. `offset` is the current byte of the file, and `index` is the log index that the
    next record must have. Each turn handles the data at `offset` in up to four steps:

    1. If it is a seal, note what the seal says and skip it.
    2. In a reused file, end the scan if the data has none of the proofs A, B and C from the top of this module.
    3. If it is not a valid record with the next index, set `reason` and end the scan.
    4. Otherwise add the record to the result.

    Args:
        durable_upto: The log index from `log/marks`. The entries up to it were durable, whatever the seals say.

    Raises:
        NewerFormat: A later version wrote a record.
    """
    seals = header.seals
    is_reused = header.is_reused
    scan = Scan(
        offsets=array("I"),
        last=header.previous,
        runs=[],
        memberships=[],
        end=SEGMENT_HEADER_BYTES,
        data_end=len(data) if is_reused else _data_end(data),  # for a reused file, corrected after the loop
    )
    offset = SEGMENT_HEADER_BYTES
    index = int(header.first_index)
    offset_limit = scan.data_end
    index_max = index + len(data) if upto is None else upto  # without `upto`, a limit that is never reached
    header_offset_max = len(data) - HEADER_BYTES  # a record's header does not fit after this offset
    run_leader = (-1, -1)  # the term and the leader of the last record
    previous_term: int = header.previous.term

    # What the seals of a reused file have shown so far.
    proven_end = offset  # the bytes before this offset have proof A or C
    announced_end = offset  # the end of the last announced batch, which is needed only for `data_end`
    is_batch_start = False  # whether a seal has announced a batch that begins at `offset`

    # These names are looked up once, outside the loop.
    view = memoryview(data)
    unpack = HEADER.unpack_from
    crc32 = zlib.crc32
    add_offset = scan.offsets.append
    seal_magic = seals.magic

    length = crc = version = kind = term = node_id = record_index = 0  # a record's header, valid if `has_header`
    reason = ""  # why the data at `offset` is invalid, if the loop ends for that

    while offset < offset_limit and index <= index_max:
        has_header = offset <= header_offset_max
        if has_header:
            length, crc, version, kind, _reserved, term, node_id, record_index = unpack(data, offset)

        # Step 1. A seal begins with its magic, at the place where a record has its length. It is shorter
        # than a record's header, so it may also be where no header fits.
        if not has_header or length == seal_magic:
            seal = seals.at(data, offset)
            if seal is not None:
                scan.durable = max(scan.durable, seal.durable)
                offset += seals.size
                announced_end = offset + seal.batch_bytes
                is_batch_start = seal.batch_bytes > 0
                if is_batch_start and seals.is_whole(data, offset, seal):
                    proven_end = announced_end  # proof A, for the whole batch
                continue

        # Step 2. A record that has no proof yet needs proof C.
        lacks_proof = (
            is_reused
            and offset >= proven_end  # neither A nor C so far
            and index > durable_upto  # nor B
        )
        if lacks_proof:
            later_seals = seals.after(data, offset)  # searches the whole rest of the file
            # If several batches were unsynced at a crash, the incomplete write reaches to the end of the last one.
            announced_end = max(announced_end, later_seals.written)
            has_proof_c = later_seals.durable > offset
            if has_proof_c:
                proven_end = later_seals.durable  # the records up to there need no further search
            elif is_batch_start:
                reason = "the batch was cut short"  # a seal has announced records that did not all arrive
                break
            else:
                break  # the regular end of the segment: the rest of the file is stale

        # Step 3. Check the record.
        if not has_header:
            reason = "the record is cut short"
            break
        if not HEADER_BYTES <= length <= RECORD_BYTES_MAX or offset + length > len(data):
            reason = f"impossible record length {length}"
            break
        if crc32(view[offset + _RECORD_CRC_FROM : offset + length]) != crc:
            reason = "checksum does not match"
            break
        if version != RECORD_VERSION:
            if version < RECORD_VERSION:
                reason = f"invalid record version {version}"
                break
            raise NewerFormat(f"record version {version} at byte {offset} is newer than this program knows", path=path)
        if record_index != index or term < previous_term:
            reason = f"expected index {index}, found entry T{term}-N{node_id}.{record_index}"
            break
        if kind >= _MEMBERSHIP:  # the highest kind, so one comparison finds both memberships and unknown kinds
            if kind > _MEMBERSHIP:
                reason = f"unknown entry kind {kind}"
                break
            try:
                membership = decode_membership(data[offset + HEADER_BYTES : offset + length])
            except msgspec.MsgspecError as error:
                reason = f"the membership cannot be read: {error}"
                break
            scan.memberships.append(StoredMembership(LogId(Term(term), NodeId(node_id), LogIndex(index)), membership))

        # Step 4. Add the record.
        if (term, node_id) != run_leader:
            run_leader = (term, node_id)
            previous_term = term
            scan.runs.append(LogRun(LogIndex(index), Term(term), NodeId(node_id)))
        add_offset(offset)
        is_batch_start = False
        offset += length
        index += 1
        scan.end = offset

    if scan.runs:
        scan.last = LogId(scan.runs[-1].term, scan.runs[-1].node_id, LogIndex(index - 1))
    if is_reused:
        scan.data_end = _reused_data_end(data, announced_end, scan.end)
    if reason:
        scan.problem = _problem_at(data, seals, offset, LogIndex(index), reason)
    return scan


def _problem_at(data: bytes, seals: Seals, offset: int, index: LogIndex, reason: str) -> Problem:
    """Describe invalid data. It is corruption if a later seal says that it was durable."""
    was_durable = seals.after(data, offset).durable > offset
    return Problem(reason, offset, index, is_rot=was_durable)


def _reused_data_end(data: bytes, announced_end: int, records_end: int) -> int:
    """Return where the written data ends in a reused file, which has no zeros to show that.

    The last announced batch counts in full, even if it is incomplete.
    """
    written_end = max(announced_end, records_end)
    return min(written_end, len(data))


def _data_end(data: bytes) -> int:
    """Return the length of `data` without the zeros at its end."""
    end = len(data)
    zeros = bytes(_ZERO_STEP_BYTES)
    while end >= _ZERO_STEP_BYTES and data[end - _ZERO_STEP_BYTES : end] == zeros:
        end -= _ZERO_STEP_BYTES
    start = max(0, end - _ZERO_STEP_BYTES)
    return start + len(data[start:end].rstrip(b"\0"))
