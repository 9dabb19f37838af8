"""The outcome of a command or query of a replicated class, as it is sent to another process."""

from __future__ import annotations

import hashlib
from typing import Final

import msgspec

BATCH_CALLS_MAX: Final = 64
"""The number of calls that one request of a process that is not a member may carry."""
CALL_BYTES_MAX: Final = 12 * 1024 * 1024
"""The largest encoded command or query that a client of `connect` may send."""
UNHASHED_BYTES_MAX: Final = 4096
"""The largest result that is its own `fingerprint`."""


class Reply(msgspec.Struct, frozen=True, omit_defaults=True):
    """A result or an exception.

    Attributes:
        value: The encoded result. It is empty if there is an error.
        error: The name of the exception's type, or empty.
        text: The exception's message.
        origin: `module:name` of the exception's type.
    """

    value: bytes = b""
    error: str = ""
    text: str = ""
    origin: str = ""


def fingerprint(value: bytes) -> bytes:
    """Return what stands for an encoded result in a long poll: the result itself, or the hash of a large result."""
    return value if len(value) <= UNHASHED_BYTES_MAX else hashlib.sha256(value).digest()
