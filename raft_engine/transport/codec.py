"""The wire format of messages, and the checks on received frames.

Frame, version 1, little-endian:

    offset size
    0      4    length of the whole frame in bytes
    4      4    CRC-32 of everything from offset 8 to the end of the body
    8      24   sender: node id, incarnation (16 bytes)
    32     24   receiver: the same
    56     1    version (1)
    57     1    message kind
    58     2    reserved, zero
    60     4    length of the body
    64     …    body: the message as msgpack map, without entries
    …      …    the records of the entries, each with its own checksum (AppendRequest only)

Sender and receiver are constant on a connection, so they are encoded once and compared as bytes.
Entries are not encoded again: a record is copied from the log to the wire and to the other log.
Messages are maps, not arrays, so that an older node ignores an unknown field. A malformed frame
raises TransportError, and none of its entries is processed.
Source: etcd `rafthttp/message_codec.go` (length in front, bound before allocation).
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any, Final
from zlib import crc32

import msgspec
from msgspec.structs import force_setattr

from raft_engine.errors import TransportError
from raft_engine.types.entry import DATA_BYTES_MAX, Entry
from raft_engine.types.entry_batches import decode_records
from raft_engine.types.ids import PeerId
from raft_engine.types.messages import (
    AppendRequest,
    AppendResponse,
    Message,
    ReadIndexRequest,
    ReadIndexResponse,
    SnapshotChunk,
    SnapshotChunkResponse,
    TransferRequest,
    TransferResponse,
    VoteRequest,
    VoteResponse,
)
from raft_engine.types.unreadable import UNREADABLE

WIRE_VERSION: Final = 1
FRAME_BYTES_MAX = DATA_BYTES_MAX + 1024 * 1024
"""The largest possible entry, and space for the rest of the message."""
LENGTH: Final = struct.Struct("<I")
_HEADER: Final = struct.Struct("<II48sBBHI")
_LENGTH_AND_CRC: Final = struct.Struct("<II")
_HEADER_END: Final = struct.Struct("<BBHI")
"""The last fields of the header: version, kind, reserved, and the length of the body."""
_PEER: Final = struct.Struct("<Q16s")
_COVERED_FROM: Final = _LENGTH_AND_CRC.size
HEADER_BYTES: Final = _HEADER.size
_INCARNATION_BYTES: Final = 16

# A kind's number is part of the format: add new kinds at the end.
_KINDS: Final[tuple[type[Any], ...]] = (
    VoteRequest,
    VoteResponse,
    AppendRequest,
    AppendResponse,
    SnapshotChunk,
    SnapshotChunkResponse,
    TransferRequest,
    TransferResponse,
    ReadIndexRequest,
    ReadIndexResponse,
)
_KIND_OF: Final = {kind: number for number, kind in enumerate(_KINDS)}
_DECODERS: Final = tuple(msgspec.msgpack.Decoder(kind) for kind in _KINDS)
_APPEND: Final = _KIND_OF[AppendRequest]
_encoder: Final = msgspec.msgpack.Encoder()


class Misaddressed(TransportError):
    """A valid frame with another sender or receiver, or with another incarnation of the sender or
    receiver.
    """


def pack_peer(peer: PeerId) -> bytes:
    """Return a peer as 24 bytes.

    Raises:
        TransportError: The incarnation is not 32 hex digits, or the id not an unsigned 64-bit
            number.
    """
    try:
        incarnation = bytes.fromhex(peer.incarnation)
        if len(incarnation) == _INCARNATION_BYTES:
            return _PEER.pack(peer.node_id, incarnation)
    except ValueError, struct.error:
        pass
    raise TransportError(f"peer ({peer.node_id!r}, {peer.incarnation!r}) is not a 64-bit node id and 32 hex digits")


class FrameWriter:
    """Encodes messages from `sender` to `receiver` as frames."""

    def __init__(self, sender: PeerId, receiver: PeerId) -> None:
        self._address_pair = pack_peer(sender) + pack_peer(receiver)

    def encode(self, message: Message) -> bytes:
        """Return the frame.

        Raises:
            TransportError: The frame would be larger than a receiver accepts.
        """
        if type(message) is AppendRequest and message.entries:
            return self.encode_append(message, message.entries)
        return self._header_and_body(_KIND_OF[type(message)], _encoder.encode(message), 0)

    def encode_append(self, request: AppendRequest, entries: Sequence[Entry]) -> bytes:
        """Return the frame: header, body, then the records unchanged.

        Entries beyond the largest frame are left out; the receiver's answer reports how many it
        got.

        Raises:
            TransportError: Not even the first entry fits.
        """
        if request.entries:
            request = msgspec.structs.replace(request, entries=())
        body = _encoder.encode(request)
        records_bytes_max = FRAME_BYTES_MAX - HEADER_BYTES - len(body)
        parts = [b""]  # the place of the header and body; the header needs the size of the records
        records_bytes = 0
        for entry in entries:
            record = entry.record
            if records_bytes and records_bytes + len(record) > records_bytes_max:  # the first entry is always taken
                break
            parts.append(record)
            records_bytes += len(record)
        parts[0] = self._header_and_body(_APPEND, body, records_bytes)
        return b"".join(parts)

    def _header_and_body(self, kind: int, body: bytes, records_bytes: int) -> bytes:
        frame_bytes = HEADER_BYTES + len(body) + records_bytes
        if frame_bytes > FRAME_BYTES_MAX:
            raise TransportError(
                f"a {_KINDS[kind].__name__} of {frame_bytes} bytes exceeds the largest frame of {FRAME_BYTES_MAX} bytes"
            )
        covered = self._address_pair + _HEADER_END.pack(WIRE_VERSION, kind, 0, len(body)) + body
        return _LENGTH_AND_CRC.pack(frame_bytes, crc32(covered)) + covered


class FrameReader:
    """Decodes frames from `sender` to `receiver`."""

    def __init__(self, sender: PeerId, receiver: PeerId) -> None:
        self._address_pair = pack_peer(sender) + pack_peer(receiver)

    def decode(self, frame: bytes) -> Message:
        """Return the message of one whole frame.

        Raises:
            Misaddressed: The frame has another sender or receiver. The next frame may be valid.
            TransportError: The frame is damaged or malformed.
        """
        if len(frame) < HEADER_BYTES:
            raise TransportError(f"frame of {len(frame)} bytes is shorter than a header ({HEADER_BYTES} bytes)")
        header: tuple[int, int, bytes, int, int, int, int] = _HEADER.unpack_from(frame)
        length, crc, address_pair, version, kind, _reserved, body_bytes = header
        body_end = HEADER_BYTES + body_bytes
        if length != len(frame) or body_end > length:
            raise TransportError(f"frame of {len(frame)} bytes claims {length} bytes with a body of {body_bytes} bytes")
        if crc32(frame[_COVERED_FROM:body_end]) != crc:
            raise TransportError("frame checksum does not match: it was damaged in transit")
        if version != WIRE_VERSION:
            raise TransportError(f"wire version {version} is not known to this program (it speaks {WIRE_VERSION})")
        if address_pair != self._address_pair:
            raise Misaddressed(
                f"frame is misaddressed: it has {_describe(address_pair)}, expected {_describe(self._address_pair)}"
            )
        if kind >= len(_KINDS):
            raise TransportError(f"unknown message kind {kind}")
        return _decode_body(kind, frame[HEADER_BYTES:body_end], frame[body_end:])


def without_entries(beginning: bytearray) -> bytes | None:
    """Return the append request that an incomplete frame begins with, as a whole frame without entries.

    Its checksum still holds, because that covers neither the length nor the records. The result is None for
    another kind of message, or if the body is incomplete.
    """
    if len(beginning) < HEADER_BYTES:
        return None
    _version, kind, _reserved, body_bytes = _HEADER_END.unpack_from(beginning, HEADER_BYTES - _HEADER_END.size)
    body_end = HEADER_BYTES + body_bytes
    if kind != _APPEND or len(beginning) < body_end:
        return None
    return LENGTH.pack(body_end) + bytes(beginning[LENGTH.size : body_end])


def _decode_body(kind: int, body: bytes, records: bytes) -> Message:
    try:
        message: Message = _DECODERS[kind].decode(body)
        if type(message) is AppendRequest:
            if message.entries:
                raise TransportError("an AppendRequest has entries in its body; they belong behind it, with checksums")
            if records:
                force_setattr(message, "entries", tuple(decode_records(records)))
            return message
    except UNREADABLE as error:
        raise TransportError(f"a {_KINDS[kind].__name__} cannot be decoded: {error}") from error
    if records:
        raise TransportError(f"{len(records)} bytes are left over behind a {_KINDS[kind].__name__}")
    return message


def _describe(address_pair: bytes) -> str:
    sender_id, sender_incarnation = _PEER.unpack_from(address_pair)
    receiver_id, receiver_incarnation = _PEER.unpack_from(address_pair, _PEER.size)
    return f"n{sender_id}.{sender_incarnation.hex()[:6]} -> n{receiver_id}.{receiver_incarnation.hex()[:6]}"
