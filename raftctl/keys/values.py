"""The items that the client returns, and the operations of a batch."""

from __future__ import annotations

from dataclasses import dataclass
from numbers import Number
from typing import Final

from raftctl.errors import CtlError, usage

KEY_BYTES_MAX: Final = 1024
VALUE_BYTES_MAX: Final = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Item:
    """A key with its value.

    Attributes:
        key: The key. Bytes that are not UTF-8 appear as surrogates, as in file names, so you can pass it to any call.
        value: The value.
        revision: The revision of the key's last write.
    """

    key: str
    value: bytes
    revision: int


@dataclass(frozen=True, slots=True)
class Put:
    """An operation of a batch that writes a permanent key.

    Attributes:
        key: The key.
        value: The value.
    """

    key: str | bytes
    value: str | bytes


@dataclass(frozen=True, slots=True)
class Delete:
    """An operation of a batch that deletes a key.

    Attributes:
        key: The key.
    """

    key: str | bytes


@dataclass(frozen=True, slots=True)
class Check:
    """A condition of a batch.

    Attributes:
        key: The key.
        revision: The revision that the key must have. With None, the key must be absent.
    """

    key: str | bytes
    revision: int | None


def as_bytes(given: str | bytes, name: str = "key") -> bytes:
    """Return a key or a value as it is stored. `name` is that of the argument."""
    if isinstance(given, str):
        return given.encode("utf-8", "surrogateescape")
    if isinstance(given, bytes | bytearray | memoryview):
        return bytes(given)
    raise TypeError(f"{name} must be str or bytes, not {type(given).__name__}")


def check_key(key: bytes) -> bytes:
    """Return a key, or raise a usage error if its size is not allowed."""
    if not 0 < len(key) <= KEY_BYTES_MAX:
        raise usage(f"the key has {len(key)} bytes, but it must have from 1 to {KEY_BYTES_MAX}")
    return key


def check_value(value: bytes) -> bytes:
    """Return a value, or refuse it. A node may close the connection on a large one, which looks like an unknown outcome."""
    if len(value) > VALUE_BYTES_MAX:
        message = f"the value has {len(value)} bytes; at most {VALUE_BYTES_MAX} are allowed"
        raise CtlError("too_large", message, hint="split it")
    return value


def check_seconds(name: str, given: object) -> None:
    """Refuse a time that is no number, such as the "10s" that the command line takes."""
    if not isinstance(given, Number):
        raise TypeError(f"{name} must be a number of seconds, not {type(given).__name__}")


def as_text(key: bytes) -> str:
    """Return a key as the text from which `as_bytes` restores it."""
    return key.decode("utf-8", "surrogateescape")
