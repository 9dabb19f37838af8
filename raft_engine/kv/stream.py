"""The whole state as a stream of bytes, for snapshots and digests. Equal states give equal bytes.

The stream is a head and then the body, in blocks: u32 length, msgpack array. It may be cut into
chunks anywhere.

    [0, version, last log id, number of keys, number of idempotency keys]
    [1, [[key, value, revision], …]]                          keys in ascending order
    [2, [[idempotency key, fingerprint, result], …]]          in the order of their commands

Version 2 has the same layout, and says that the store has the long window (`key_window.py`).

The digest is the XXH3-128 of the body. The body does not depend on the log, so replaying entries and
restoring a snapshot give the same digest.
"""

from __future__ import annotations

import operator
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from itertools import islice
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from raft_engine.common.system.pacer import paced
from raft_engine.errors import Damaged, NewerFormat
from raft_engine.kv.blocks import BLOCK_ROWS_MAX, KEYS_TAG, LENGTH, Row, framed
from raft_engine.kv.views import Item, Remembered, View
from raft_engine.storage.decoding import decoding
from raft_engine.types.log_id import LogId
from raft_engine.types.unreadable import UNREADABLE

STATE_MACHINE: Final = "raft_engine.kv"
"""The name of this state machine in a backup."""
STREAM_VERSION: Final = 1
LONG_WINDOW_VERSION: Final = 2
BLOCK_BYTES_MAX: Final = 4 * 1024 * 1024
"""The largest block that a reader accepts. Real blocks are smaller."""


class Head(msgspec.Struct, frozen=True, array_like=True, tag=0):
    version: int
    last_log_id: LogId
    key_count: Annotated[int, Meta(ge=0)]
    remembered_count: Annotated[int, Meta(ge=0)]

    @property
    def has_long_window(self) -> bool:
        return self.version == LONG_WINDOW_VERSION


class KeyBlock(msgspec.Struct, frozen=True, array_like=True, tag=KEYS_TAG):
    rows: list[Row]


class RememberedBlock(msgspec.Struct, frozen=True, array_like=True, tag=2):
    rows: list[Remembered]


class Restored(msgspec.Struct):
    """A decoded state. `keys` are in order."""

    items: dict[bytes, Item | None]
    keys: list[bytes]
    remembered: list[Remembered]
    """Oldest first."""
    has_long_window: bool = False


_decode_version = msgspec.msgpack.Decoder(tuple[Literal[0], int, msgspec.Raw, msgspec.Raw, msgspec.Raw]).decode
_decode = msgspec.msgpack.Decoder(Head | KeyBlock | RememberedBlock).decode


def encode_state(view: View) -> Iterator[bytes]:
    """Yield the whole stream, one block at a time, at the pace that clients allow."""
    with closing(view):
        version = LONG_WINDOW_VERSION if view.has_long_window else STREAM_VERSION
        yield framed(Head(version, view.last_applied, view.key_count, view.remembered_count))
        yield from paced(encode_body(view))


def begins_stream(chunk: bytes) -> bool:
    """Return whether a snapshot's first chunk begins with the head of a stream."""
    with suppress(*UNREADABLE):
        first_block = next(_blocks([chunk]), b"")
        return isinstance(_decode(first_block), Head)
    return False


def as_of(last_log_id: LogId, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the stream with another last log id in its head, so that it can be the first state of another cluster.

    Raises:
        Damaged, NewerFormat: The data does not begin like a stream.
    """
    where = f"state for {last_log_id}"
    remaining_chunks = iter(chunks)
    beginning = bytearray()
    while (head_end := _end_of_first_block(beginning)) is None:
        chunk = next(remaining_chunks, None)
        if chunk is None or len(beginning) > BLOCK_BYTES_MAX:
            raise Damaged("its header is incomplete", path=where)
        beginning += chunk
    with decoding("it", path=where):
        head = _decode_head(bytes(beginning[LENGTH.size : head_end]), where)
    yield framed(msgspec.structs.replace(head, last_log_id=last_log_id)) + beginning[head_end:]
    yield from remaining_chunks


def _end_of_first_block(data: bytearray) -> int | None:
    """Return the offset at which the first block ends, or None if `data` does not hold all of that block."""
    if len(data) < LENGTH.size:
        return None
    end: int = LENGTH.size + LENGTH.unpack_from(data)[0]
    return end if end <= len(data) else None


def encode_body(view: View) -> Iterator[bytes]:
    """Yield the blocks that a digest covers."""
    for keys in view.blocks():
        yield keys.data
    remembered = view.remembered()
    while block := list(islice(remembered, BLOCK_ROWS_MAX)):
        yield framed(RememberedBlock(block))


def decode_state(chunks: Iterable[bytes], last_log_id: LogId) -> Restored:
    """Return the state in a stream.

    Raises:
        NewerFormat, Damaged: For the same reasons as in `decode_stream`.
    """
    state = Restored({}, [], [])
    for block in decode_stream(chunks, last_log_id):
        if isinstance(block, Head):
            state.has_long_window = block.has_long_window
        elif isinstance(block, KeyBlock):
            state.keys.extend([row[0] for row in block.rows])
            state.items.update({key: (value, revision) for key, value, revision in block.rows})
        else:
            state.remembered.extend(block.rows)
    return state


def decode_blocks(chunks: Iterable[bytes], last_log_id: LogId) -> Iterator[KeyBlock | RememberedBlock]:
    """Like `decode_stream`, but without the head."""
    return (block for block in decode_stream(chunks, last_log_id) if not isinstance(block, Head))


def decode_stream(chunks: Iterable[bytes], last_log_id: LogId) -> Iterator[Head | KeyBlock | RememberedBlock]:
    """Yield the head of a stream, and then its body, one block at a time. The stream is valid only if the iteration
    ends without an exception.

    Raises:
        NewerFormat: A later version wrote the stream.
        Damaged: The stream is incomplete, or belongs to another log id.
    """
    where = f"snapshot of the key-value store up to {last_log_id}"
    with decoding("it", path=where):
        yield from _checked_blocks(_blocks(chunks), last_log_id, where)


def _checked_blocks(blocks: Iterator[bytes], last_log_id: LogId, where: str) -> Iterator[Head | KeyBlock | RememberedBlock]:
    """Yield the head, and then the blocks of the body while checking their order and their counts against it."""
    head = _decode_head(next(blocks, b""), where)
    if head.last_log_id != last_log_id:
        raise Damaged(
            f"the snapshot holds the state after entry {head.last_log_id}, which is not the expected entry", path=where
        )
    yield head
    key_count = remembered_count = 0
    last_key = b""
    for block in map(_decode, blocks):
        if isinstance(block, KeyBlock):
            keys = [last_key, *[row[0] for row in block.rows]]  # the order must also hold between blocks
            if not _is_strictly_ascending(keys):
                raise Damaged("the snapshot's keys are not in order", path=where)
            last_key = keys[-1]
            key_count += len(block.rows)
        elif isinstance(block, RememberedBlock):
            remembered_count += len(block.rows)
        else:
            raise Damaged("it has a second header", path=where)
        yield block
    _require_counts(head, key_count, remembered_count, where)


def _is_strictly_ascending(keys: list[bytes]) -> bool:
    return all(map(operator.lt, keys, keys[1:], strict=False))


def _require_counts(head: Head, key_count: int, remembered_count: int, where: str) -> None:
    """Check that the body has as many keys and idempotency keys as the head announces."""
    if (key_count, remembered_count) != (head.key_count, head.remembered_count):
        keys_found = f"{key_count} of {head.key_count} keys"
        remembered_found = f"{remembered_count} of {head.remembered_count} idempotency keys"
        raise Damaged(f"the snapshot is cut short: it has {keys_found} and {remembered_found}", path=where)


def _decode_head(block: bytes, where: str) -> Head:
    """Return the head in a block. The version is read first, because another version may have other field types."""
    version = _decode_version(block)[1]
    if version not in {STREAM_VERSION, LONG_WINDOW_VERSION}:
        raise NewerFormat(f"it has format {version}; this program reads up to {LONG_WINDOW_VERSION}", path=where)
    head = _decode(block)
    # `_decode_version` has accepted the block, which it does only for the tag of a head.
    assert isinstance(head, Head), "the tag was looked at"
    return head


def _is_one_block(chunk: bytes) -> bool:
    """Return whether a chunk is exactly one block, as it was written."""
    body_bytes = max(0, len(chunk) - LENGTH.size)
    return len(chunk) <= BLOCK_BYTES_MAX and chunk[: LENGTH.size] == LENGTH.pack(body_bytes)


def _blocks(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the blocks of a stream that may be cut anywhere.

    Raises:
        ValueError: The stream ends within a block, or a length is impossible.
    """
    buffer = bytearray()
    for chunk in chunks:
        if not buffer and _is_one_block(chunk):
            yield chunk[LENGTH.size :]  # this saves the copy into the buffer
            continue
        buffer += chunk
        offset = 0
        while len(buffer) - offset >= LENGTH.size:
            (length,) = LENGTH.unpack_from(buffer, offset)
            if length > BLOCK_BYTES_MAX:
                raise ValueError(f"impossible block length {length}")
            end = offset + LENGTH.size + length
            if end > len(buffer):
                break
            yield bytes(buffer[offset + LENGTH.size : end])
            offset = end
        del buffer[:offset]
    if buffer:
        raise ValueError(f"{len(buffer)} bytes of an unfinished block are left over")
