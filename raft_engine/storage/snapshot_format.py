"""The format of a snapshot, on disk and on the wire.

    header    magic, version, length of the metadata, CRC-32 of all that, the metadata in msgpack
    chunks    length, CRC-32, bytes: as the state machine returned them
    trailer   a length no chunk can have, number of chunks, size of the whole, CRC-32 of everything before

There are two kinds of snapshot:

- A full snapshot has version 1. The metadata in its header has `size_bytes` 0, because the header is
  written before the size is known. The trailer has the size.
- A point has version 2. It has no chunks, because the state machine keeps its own state durable, and
  its `size_bytes` is the size of the state machine's files.

The checksum of each chunk follows LevelDB's blocks, and that of the whole follows etcd's snapshot hash.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Iterable, Iterator
from typing import Final

import msgspec

from raft_engine.errors import Damaged, NewerFormat
from raft_engine.storage.decoding import decoding
from raft_engine.types.log_id import LogId
from raft_engine.types.membership import StoredMembership
from raft_engine.types.snapshot import POINT_SUFFIX, SnapshotMeta

VERSION: Final = 2
"""The newest version that a reader accepts."""
_POINT_VERSION: Final = 2
"""The version of a point."""
_FULL_VERSION: Final = 1
"""The version of a snapshot that holds its own data."""
CHUNK_BYTES_MAX: Final = 64 * 1024 * 1024
"""The largest chunk that a reader accepts, which is also the limit of an entry's data."""
SPLIT_BYTES: Final = 4 * 1024 * 1024
"""A chunk that exceeds `CHUNK_BYTES_MAX` is written as several chunks of this size."""
_MAGIC: Final = b"RAFTSNAP"
_META_BYTES_MAX: Final = 16 * 1024 * 1024
_HEADER: Final = struct.Struct("<8sHHII")  # magic, version, reserved, length of the metadata, CRC
_PREFIX: Final = struct.Struct("<II")  # before each chunk: its length, its CRC
_TRAILER: Final = struct.Struct("<IIQI")  # magic, number of chunks, size of the whole, CRC
_TRAILER_MAGIC: Final = 0xFFFFFFFF
"""Stands where the prefix of a further chunk would have its length."""
_CRC_BYTES: Final = 4
_meta_encoder = msgspec.msgpack.Encoder()
_meta_decoder = msgspec.msgpack.Decoder(SnapshotMeta)

ReadAt = Callable[[int, int], bytes]
"""Returns bytes of a snapshot: (offset, count) -> at most `count` bytes."""


def new_snapshot_id(last_log_id: LogId, random: int) -> str:
    """Return a unique, readable id for a new snapshot, such as `T5-N1.1180-8a3f01c2`.

    Args:
        last_log_id: The last entry that the snapshot covers.
        random: A random number of 32 bits.
    """
    return f"T{last_log_id.term}-N{last_log_id.node_id}.{last_log_id.index}-{random:08x}"


def new_point(last_log_id: LogId, membership: StoredMembership, size_bytes: int, random: int) -> SnapshotMeta:
    """Return the description of a new point. `random` is as in `new_snapshot_id`."""
    return SnapshotMeta(last_log_id, membership, new_snapshot_id(last_log_id, random) + POINT_SUFFIX, size_bytes)


def encode_point(meta: SnapshotMeta) -> Iterator[bytes]:
    """Yield the encoded point in pieces."""
    return _encode(_POINT_VERSION, meta, ())


def encode_snapshot(meta: SnapshotMeta, chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the encoded snapshot in pieces.

    Args:
        meta: Its description; `size_bytes` is ignored.
        chunks: The state machine's data. A reader gets a long chunk in several parts.
    """
    return _encode(_FULL_VERSION, msgspec.structs.replace(meta, size_bytes=0), chunks)


def _encode(version: int, meta: SnapshotMeta, chunks: Iterable[bytes]) -> Iterator[bytes]:
    header = _encode_header(version, meta)
    yield header
    size = len(header)
    running_crc = zlib.crc32(header)
    chunk_count = 0
    for chunk in _split(chunks):
        chunk_crc = zlib.crc32(chunk)
        prefix = _PREFIX.pack(len(chunk), chunk_crc)
        yield prefix + chunk
        # Add the prefix and the chunk to the CRC of the whole. `chunk_crc` saves a second pass over the chunk.
        running_crc = zlib.crc32_combine(zlib.crc32(prefix, running_crc), chunk_crc, len(chunk))
        size += _PREFIX.size + len(chunk)
        chunk_count += 1
    yield _encode_trailer(chunk_count, size + _TRAILER.size, running_crc)


def _encode_header(version: int, meta: SnapshotMeta) -> bytes:
    encoded_meta = _meta_encoder.encode(meta)
    fields = (_MAGIC, version, 0, len(encoded_meta))
    crc = _header_crc(_HEADER.pack(*fields, 0), encoded_meta)
    return _HEADER.pack(*fields, crc) + encoded_meta


def _encode_trailer(chunk_count: int, total_bytes: int, running_crc: int) -> bytes:
    fields = (_TRAILER_MAGIC, chunk_count, total_bytes)
    crc = _trailer_crc(_TRAILER.pack(*fields, 0), running_crc)
    return _TRAILER.pack(*fields, crc)


def _header_crc(fixed: bytes, encoded_meta: bytes) -> int:
    """Return the CRC of a header's fixed fields and its metadata. The field of the CRC itself is left out."""
    return zlib.crc32(encoded_meta, zlib.crc32(fixed[:-_CRC_BYTES]))


def _trailer_crc(trailer: bytes, running_crc: int) -> int:
    """Continue the CRC of all bytes before the trailer over the trailer. The field of the CRC itself is left out."""
    return zlib.crc32(trailer[:-_CRC_BYTES], running_crc)


def _split(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the chunks unchanged, but split each chunk that is longer than readers accept."""
    for chunk in chunks:
        if len(chunk) <= CHUNK_BYTES_MAX:
            yield chunk
        else:
            for start in range(0, len(chunk), SPLIT_BYTES):
                yield chunk[start : start + SPLIT_BYTES]


def read_meta(read_at: ReadAt, size: int, path: str) -> SnapshotMeta:
    """Return the metadata of a snapshot of `size` bytes, after checking its header and that it ends
    with its trailer. A point is verified completely.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
    """
    meta, header = _read_header(read_at, size, path)
    if meta.is_point:
        chunks = list(_chunks(read_at, header, size, path))  # also verifies the checksum of the whole
        if chunks:
            raise Damaged("a point has data", path=path, offset=len(header))
    trailer_offset = size - _TRAILER.size
    trailer = _read_exactly(read_at, trailer_offset, _TRAILER.size, path)
    magic, _count, total_bytes, _crc = _TRAILER.unpack(trailer)
    if magic != _TRAILER_MAGIC or total_bytes != size:
        raise Damaged("the snapshot does not end with a valid trailer", path=path, offset=trailer_offset)
    return meta


def read_chunks(read_at: ReadAt, size: int, path: str) -> Iterator[bytes]:
    """Yield the state machine's chunks of an encoded snapshot, each verified.

    Args:
        read_at: A function of offset and count that returns encoded bytes.
        size: The size of the encoded snapshot.
        path: The snapshot's name, for error messages.

    Raises:
        Damaged: The snapshot is corrupt. Earlier chunks may have been yielded already.
        NewerFormat: A later version wrote the snapshot.
    """
    _meta, header = _read_header_refusing_point(read_at, size, path)
    yield from _chunks(read_at, header, size, path)


def read_embedded(read_at: ReadAt, path: str) -> tuple[SnapshotMeta, Iterator[bytes]]:
    """Return the metadata and the chunks of a snapshot that is followed by other bytes. The
    metadata has no size, and the chunks are the same as from `read_chunks`.

    `read_at` is called for ascending offsets, except that the prefix of the trailer is read twice.

    Raises:
        Damaged: The snapshot is corrupt. Reading the chunks may raise this too.
        NewerFormat: A later version wrote the snapshot.
    """
    meta, header = _read_header_refusing_point(read_at, None, path)
    return msgspec.structs.replace(meta, size_bytes=0), _chunks(read_at, header, None, path)


def _chunks(read_at: ReadAt, header: bytes, size: int | None, path: str) -> Iterator[bytes]:
    """Yield the verified chunks after the header, and then check the trailer. `size` is None if it is unknown."""
    offset = len(header)
    running_crc = zlib.crc32(header)
    chunk_count = 0
    while (prefix := _read_prefix(read_at, offset, size, path)) is not None:
        length, chunk_crc = _PREFIX.unpack(prefix)
        chunk = read_at(offset + _PREFIX.size, length)
        if len(chunk) != length:
            raise Damaged("the snapshot is cut short", path=path, offset=offset)
        if zlib.crc32(chunk) != chunk_crc:
            raise Damaged(f"checksum of snapshot chunk {chunk_count} does not match", path=path, offset=offset)
        yield chunk
        running_crc = zlib.crc32_combine(zlib.crc32(prefix, running_crc), chunk_crc, len(chunk))
        offset += _PREFIX.size + length
        chunk_count += 1
    _check_trailer(read_at, offset, chunk_count, running_crc, path)


def _read_prefix(read_at: ReadAt, offset: int, size: int | None, path: str) -> bytes | None:
    """Return the prefix of the chunk at `offset`, or None if the chunks end there."""
    if size is None:
        # Other bytes may follow the snapshot, so only its magic shows where the trailer is.
        prefix = read_at(offset, _PREFIX.size)
        is_cut_short = len(prefix) != _PREFIX.size  # `_check_trailer` reports that
        if is_cut_short or _length_in(prefix) == _TRAILER_MAGIC:
            return None
        length_max = CHUNK_BYTES_MAX
    else:
        # The trailer takes the last bytes, and everything before it must be chunks.
        trailer_offset = size - _TRAILER.size
        if offset >= trailer_offset:
            return None
        prefix = read_at(offset, _PREFIX.size)
        length_max = min(CHUNK_BYTES_MAX, trailer_offset - offset - _PREFIX.size)
    if len(prefix) != _PREFIX.size or _length_in(prefix) > length_max:
        raise Damaged("a snapshot chunk has an impossible length", path=path, offset=offset)
    return prefix


def _length_in(prefix: bytes) -> int:
    length: int = _PREFIX.unpack(prefix)[0]
    return length


def _check_trailer(read_at: ReadAt, offset: int, chunk_count: int, running_crc: int, path: str) -> None:
    """Check the trailer at `offset` against the number of chunks and the CRC of all bytes before it."""
    trailer = _read_exactly(read_at, offset, _TRAILER.size, path)
    magic, stated_count, stated_size, stated_crc = _TRAILER.unpack(trailer)
    if magic != _TRAILER_MAGIC or stated_count != chunk_count or stated_size != offset + _TRAILER.size:
        raise Damaged("the snapshot's trailer does not fit its chunks", path=path, offset=offset)
    if _trailer_crc(trailer, running_crc) != stated_crc:
        raise Damaged("the snapshot's checksum does not match", path=path, offset=offset)


def _read_exactly(read_at: ReadAt, offset: int, count: int, path: str) -> bytes:
    data = read_at(offset, count)
    if len(data) != count:
        raise Damaged("the snapshot is cut short", path=path, offset=offset)
    return data


def check_snapshot(read_at: ReadAt, meta: SnapshotMeta, path: str) -> None:
    """Verify every byte of an encoded snapshot.

    Args:
        read_at: A function of offset and count that returns encoded bytes.
        meta: The description that the snapshot must match.
        path: The snapshot's name, for error messages.

    Raises:
        Damaged: The snapshot is corrupt, or does not match `meta`.
        NewerFormat: A later version wrote the snapshot.
    """
    found = read_meta(read_at, meta.size_bytes, path)
    if found != meta:
        raise Damaged(f"the snapshot is {found.snapshot_id}, not {meta.snapshot_id}", path=path)
    for _chunk in read_chunks(read_at, meta.size_bytes, path):
        pass


def _read_header_refusing_point(read_at: ReadAt, size: int | None, path: str) -> tuple[SnapshotMeta, bytes]:
    """Return the metadata and the header's bytes of a full snapshot. A point is refused, because it has
    no chunks and would be mistaken for an empty state.
    """
    meta, header = _read_header(read_at, size, path)
    if meta.is_point:
        raise Damaged("the snapshot is a point (a checkpoint), and has no data", path=path, offset=0)
    return meta, header


def _read_header(read_at: ReadAt, size: int | None, path: str) -> tuple[SnapshotMeta, bytes]:
    """Return the metadata and the header's bytes. `size` is None if the snapshot's size is unknown."""
    if size is not None and size < _HEADER.size + _TRAILER.size:
        raise Damaged("the snapshot is shorter than its header", path=path, offset=0)
    fixed = _read_exactly(read_at, 0, _HEADER.size, path)
    magic, version, _reserved, meta_bytes, crc = _HEADER.unpack(fixed)
    if magic != _MAGIC:
        raise Damaged("not a snapshot", path=path, offset=0)
    ends_before_trailer = size is None or _HEADER.size + meta_bytes <= size - _TRAILER.size
    if meta_bytes > _META_BYTES_MAX or not ends_before_trailer:
        raise Damaged("the snapshot's metadata has an impossible length", path=path, offset=0)
    encoded_meta = read_at(_HEADER.size, meta_bytes)
    if _header_crc(fixed, encoded_meta) != crc:
        raise Damaged("checksum of the snapshot's header does not match", path=path, offset=0)
    if version > VERSION:
        raise NewerFormat(f"snapshot format {version} is newer than this program knows ({VERSION})", path=path)
    with decoding("the snapshot's metadata", path=path, offset=_HEADER.size):
        meta = _meta_decoder.decode(encoded_meta)
    if meta.is_point != (version == _POINT_VERSION):
        raise Damaged(f"snapshot {meta.snapshot_id} cannot have format {version}", path=path, offset=0)
    if not meta.is_point and size is not None:
        meta = msgspec.structs.replace(meta, size_bytes=size)
    return meta, fixed + encoded_meta
