"""The items that the client returns, and the operations of a batch."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from numbers import Number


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


def collect_operations(operations: Iterable[Put | Delete | Check]) -> list[Put | Delete | Check]:
    """Return the operations of a batch. Call this before the batch takes a slot, because a generator may make calls."""
    if isinstance(operations, Put | Delete | Check):
        raise TypeError(f"operations must be a list, not {type(operations).__name__}")
    return list(operations)


def check_seconds(name: str, given: object) -> None:
    """Refuse a time that is no number, such as the "10s" that the command line takes."""
    if not isinstance(given, Number):
        raise TypeError(f"{name} must be a number of seconds, not {type(given).__name__}")


def as_text(key: bytes) -> str:
    """Return a key as the text from which `as_bytes` restores it."""
    return key.decode("utf-8", "surrogateescape")
