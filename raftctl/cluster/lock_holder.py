"""The holder of a lock of `raftctl lock`, as the value of its key names it."""

from __future__ import annotations

import msgspec

from raftctl import signals
from raftctl.text import printable


class LockHolder(msgspec.Struct, frozen=True):
    """The value of the key. It leaves out the command, whose arguments may be secret.

    Attributes:
        id: Tells this holder from all others, also in containers that share their name and their process id.
    """

    holder: str
    pid: int
    id: str

    def __str__(self) -> str:
        return f"{printable(self.holder)} (pid {self.pid})"


def holder_in(value: bytes) -> LockHolder | None:
    """Return the holder, or None if another program wrote the value."""
    if b'"holder"' not in value:  # spares a long list the decoding
        return None
    try:
        with signals.deferred():
            return msgspec.json.decode(value, type=LockHolder)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None
