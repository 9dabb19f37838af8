"""Encodes and decodes protobuf messages by field number: as much of the format as etcd's API uses.

Source: protobuf.dev/programming-guides/encoding.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

Fields = dict[int, list[int | bytes]]
"""The values of each field, in the order in which they were sent."""

_VARINT: Final = 0
_FIXED64: Final = 1
_BYTES: Final = 2
_FIXED32: Final = 5
_VARINT_BITS_MAX: Final = 64


def encode(fields: Mapping[int, int | bytes | str | Sequence[str]]) -> bytes:
    """Return a message. Zero and empty values are left out, as proto3 does. Numbers must not be
    negative. A sequence is a repeated field.
    """
    message = bytearray()
    for field, value in fields.items():
        if not value:
            continue
        if isinstance(value, int):
            message += _varint(field << 3 | _VARINT) + _varint(int(value))
        elif isinstance(value, bytes | str):
            data = value.encode() if isinstance(value, str) else value
            message += _varint(field << 3 | _BYTES) + _varint(len(data)) + data
        else:
            message += b"".join(encode({field: one}) for one in value)
    return bytes(message)


def _varint(value: int) -> bytes:
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)


def decode(data: bytes) -> Fields:
    """Return the fields of a message.

    Raises:
        ValueError: The data is not a protobuf message, or is truncated.
    """
    fields: Fields = {}
    at = 0
    while at < len(data):
        tag, at = _read_varint(data, at)
        kind = tag & 7
        value: int | bytes
        if kind == _VARINT:
            value, at = _read_varint(data, at)
        elif kind in {_BYTES, _FIXED32, _FIXED64}:
            if kind == _BYTES:
                size, at = _read_varint(data, at)
            else:
                size = 4 if kind == _FIXED32 else 8
            value = data[at : at + size]
            at = at + size
            if at > len(data):
                raise ValueError("a protobuf message is cut short")
        else:
            raise ValueError(f"a protobuf message has a field of the unknown type {kind}")
        fields.setdefault(tag >> 3, []).append(value)
    return fields


def leading_blob(data: bytes) -> bytes | None:
    """Return the bytes of field 1 without decoding the rest, or None if the message begins with another field.

    Raises:
        ValueError: The field is truncated.
    """
    if not data or data[0] != 1 << 3 | _BYTES:
        return None
    size, at = _read_varint(data, 1)
    if at + size > len(data):
        raise ValueError("a protobuf message is cut short")
    return data[at : at + size]


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Return the number that begins at `at`, and the position after it."""
    value = 0
    shift = 0
    while True:
        if at >= len(data) or shift >= _VARINT_BITS_MAX:
            raise ValueError("a protobuf message is cut short")
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        if not byte & 0x80:
            return value % (1 << _VARINT_BITS_MAX), at
        shift += 7


def number(fields: Fields, field: int) -> int:
    """Return the number in a field, or 0 if the field was not sent.

    Raises:
        ValueError: The field is not a number.
    """
    value = fields.get(field, [0])[-1]
    if not isinstance(value, int):
        raise ValueError(f"field {field} of a protobuf message is not a number")  # noqa: TRY004 (damaged input, not a wrong call)
    return value


def blobs(fields: Fields, field: int) -> list[bytes]:
    """Return the bytes of a repeated field.

    Raises:
        ValueError: A value of the field is a number.
    """
    values = [value for value in fields.get(field, []) if isinstance(value, bytes)]
    if len(values) != len(fields.get(field, [])):
        raise ValueError(f"field {field} of a protobuf message is a number")
    return values


def text(fields: Fields, field: int) -> str:
    """Return the text in a field, or an empty string if the field was not sent."""
    values = texts(fields, field)
    return values[-1] if values else ""


def texts(fields: Fields, field: int) -> tuple[str, ...]:
    return tuple(value.decode("utf-8", "replace") for value in blobs(fields, field))
