"""The whole state as a stream of bytes, for snapshots and digests. Equal states give equal bytes.

The stream is a head and then the body, in blocks: u32 length, msgpack array. It may be cut into
chunks anywhere.

    [0, version, last log id, number of keys, number of idempotency keys]
    [1, [[key, value, revision], …]]                          keys in ascending order
    [2, [[idempotency key, fingerprint, result], …]]          in the order of their commands

The digest is the SHA-256 of the body. The body does not depend on the log, so replaying entries and
restoring a snapshot give the same digest. The size of blocks depends only on the rows, so equal
states have equal blocks.
"""

from __future__ import annotations

import hashlib
import operator
import struct
import time
from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from raft_engine.errors import Damaged, NewerFormat
from raft_engine.kv.views import Item, Remembered, View
from raft_engine.types.log_id import LogId
from raft_engine.types.unreadable import UNREADABLE

STATE_MACHINE: Final = "raft_engine.kv"
"""The name of this state machine in a backup."""
STREAM_VERSION: Final = 1
BLOCK_BYTES: Final = 256 * 1024
"""A block ends with the row that reaches this."""
BLOCK_ROWS_MAX: Final = 1000
"""Limits how long the thread that makes a block blocks others, even if the rows are short."""
BLOCK_BYTES_MAX: Final = 4 * 1024 * 1024
"""The largest block that a reader accepts; real ones are smaller."""
_ROW_BYTES: Final = 16
_LENGTH: Final = struct.Struct("<I")

Row = tuple[bytes, bytes, int]


class Head(msgspec.Struct, frozen=True, array_like=True, tag=0):
    version: int
    last_log_id: LogId
    key_count: Annotated[int, Meta(ge=0)]
    remembered_count: Annotated[int, Meta(ge=0)]


class KeyBlock(msgspec.Struct, frozen=True, array_like=True, tag=1):
    rows: list[Row]


class RememberedBlock(msgspec.Struct, frozen=True, array_like=True, tag=2):
    rows: list[Remembered]


class Restored(msgspec.Struct, frozen=True):
    """A decoded state. `keys` are in order."""

    items: dict[bytes, Item | None]
    keys: list[bytes]
    remembered: list[Remembered]
    """Oldest first."""


ROWS_PER_PAUSE: Final = 64
BYTES_PER_PAUSE: Final = 64 * 1024
PAUSE_FACTOR: Final = 3
"""The pause after each batch of rows, in multiples of its duration: rows take a quarter of one
core, as other work has priority."""
PAUSE_MAX_S: Final = 0.005
"""The consumer of the rows may be slow, which must not lengthen the pause."""
_encode = msgspec.msgpack.Encoder().encode
_decode_version = msgspec.msgpack.Decoder(tuple[Literal[0], int, msgspec.Raw, msgspec.Raw, msgspec.Raw]).decode
_decode = msgspec.msgpack.Decoder(Head | KeyBlock | RememberedBlock).decode


def encode_state(view: View, *, pauses: bool = True) -> Iterator[bytes]:
    """Yield the whole stream, one block at a time. Without `pauses` there are no pauses: for use
    when no requests are served.
    """
    yield _framed(Head(STREAM_VERSION, view.last_applied, view.key_count, view.remembered_count))
    yield from _encode_body(view, pauses=pauses)
    view.close()


def as_of(last_log_id: LogId, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield a stream with another last log id, as the first state of another cluster.

    Raises:
        Damaged, NewerFormat: It does not begin like a stream.
    """
    where = f"state for {last_log_id}"
    following = iter(chunks)
    begun = bytearray()
    while len(begun) < _LENGTH.size or len(begun) < _LENGTH.size + _LENGTH.unpack_from(begun)[0]:
        chunk = next(following, None)
        if chunk is None or len(begun) > BLOCK_BYTES_MAX:
            raise Damaged("its header is incomplete", path=where)
        begun += chunk
    end = _LENGTH.size + _LENGTH.unpack_from(begun)[0]
    try:
        head = _decode_head(bytes(begun[_LENGTH.size : end]), where)
    except UNREADABLE as error:
        raise Damaged(f"it cannot be read: {error}", path=where) from error
    yield _framed(msgspec.structs.replace(head, last_log_id=last_log_id)) + begun[end:]
    yield from following


def digest_steps(view: View) -> Generator[None, None, str]:
    """Compute the digest, yielding after each block; return it in hexadecimal."""
    digest = hashlib.sha256()
    for block in _encode_body(view):
        digest.update(block)
        yield
    view.close()
    return digest.hexdigest()


def _encode_body(view: View, *, pauses: bool = True) -> Iterator[bytes]:
    rows: list[Row] = []
    rows_bytes = 0
    for row in _with_pauses(view.rows()) if pauses else view.rows():
        rows.append(row)
        rows_bytes += _ROW_BYTES + len(row[0]) + len(row[1])
        if rows_bytes >= BLOCK_BYTES or len(rows) == BLOCK_ROWS_MAX:
            yield _framed(KeyBlock(rows))
            rows, rows_bytes = [], 0
    if rows:
        yield _framed(KeyBlock(rows))
    remembered = view.remembered()
    while block := list(islice(remembered, BLOCK_ROWS_MAX)):
        yield _framed(RememberedBlock(block))


def _with_pauses(rows: Iterator[Row]) -> Iterator[Row]:
    """Yield rows, with a pause after every few of them that is longer than their processing took.

    A thread that holds the interpreter's lock is interrupted only after 5 ms
    (`sys.getswitchinterval`), so a write would wait that long each time it changes threads. During
    a snapshot the 99th percentile of a wake-up is 12 ms without these pauses and 1 ms with them.
    For the effect on writes see docs/performance.md.
    """
    begun = time.monotonic()
    count = size = 0
    for row in rows:
        yield row
        count += 1
        size += len(row[1])
        if count == ROWS_PER_PAUSE or size >= BYTES_PER_PAUSE:
            time.sleep(min(PAUSE_FACTOR * (time.monotonic() - begun), PAUSE_MAX_S))
            begun = time.monotonic()
            count = size = 0


def _framed(block: Head | KeyBlock | RememberedBlock) -> bytes:
    body = _encode(block)
    return _LENGTH.pack(len(body)) + body


def decode_state(chunks: Iterable[bytes], last_log_id: LogId) -> Restored:
    """Return the state in a stream.

    Fails as `decode_blocks`.
    """
    state = Restored({}, [], [])
    for block in decode_blocks(chunks, last_log_id):
        if isinstance(block, KeyBlock):
            state.keys.extend([row[0] for row in block.rows])
            state.items.update({key: (value, revision) for key, value, revision in block.rows})
        else:
            state.remembered.extend(block.rows)
    return state


def decode_blocks(chunks: Iterable[bytes], last_log_id: LogId) -> Iterator[KeyBlock | RememberedBlock]:
    """Yield the body of a stream, one block at a time. The stream is valid only if this ends
    without an exception.

    Raises:
        NewerFormat: a later version wrote it.
        Damaged: it is incomplete, or belongs to another log id.
    """
    where = f"snapshot of the key-value store up to {last_log_id}"
    try:
        yield from _checked_blocks(_blocks(chunks), last_log_id, where)
    except UNREADABLE as error:
        raise Damaged(f"it cannot be read: {error}", path=where) from error


def _checked_blocks(blocks: Iterator[bytes], last_log_id: LogId, where: str) -> Iterator[KeyBlock | RememberedBlock]:
    head = _decode_head(next(blocks, b""), where)
    if head.last_log_id != last_log_id:
        raise Damaged(f"it holds the state after {head.last_log_id}", path=where)
    key_count = remembered_count = 0
    last_key = b""
    for block in map(_decode, blocks):
        if isinstance(block, KeyBlock):
            keys = [last_key, *[row[0] for row in block.rows]]
            if any(map(operator.ge, keys, keys[1:])):
                raise Damaged("its keys are not in order", path=where)
            last_key = keys[-1]
            key_count += len(block.rows)
        elif isinstance(block, RememberedBlock):
            remembered_count += len(block.rows)
        else:
            raise Damaged("it has a second header", path=where)
        yield block
    if (key_count, remembered_count) != (head.key_count, head.remembered_count):
        keys_found = f"{key_count} of {head.key_count} keys"
        remembered_found = f"{remembered_count} of {head.remembered_count} idempotency keys"
        raise Damaged(f"it is cut short: it has {keys_found} and {remembered_found}", path=where)


def _decode_head(block: bytes, where: str) -> Head:
    version = _decode_version(block)[1]
    if version != STREAM_VERSION:
        raise NewerFormat(f"it has format {version}; this program reads {STREAM_VERSION}", path=where)
    head = _decode(block)
    assert isinstance(head, Head), "the tag was looked at"
    return head


def _blocks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the blocks of a stream that may be cut anywhere.

    Raises:
        ValueError: It ends within a block, or a length is impossible.
    """
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        offset = 0
        while len(buffer) - offset >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer, offset)
            if length > BLOCK_BYTES_MAX:
                raise ValueError(f"impossible block length {length}")
            end = offset + _LENGTH.size + length
            if end > len(buffer):
                break
            yield bytes(buffer[offset + _LENGTH.size : end])
            offset = end
        del buffer[:offset]
    if buffer:
        raise ValueError(f"{len(buffer)} bytes of an unfinished block are left over")
