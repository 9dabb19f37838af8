"""The keys of raftctl in a cluster with an application's state machine, such as the lock of the
runbooks.

These keys are replicated in blank entries that begin with `OPERATOR_KEYS_PREFIX`, which an application's state
machine ignores. The digests of such a cluster cover the application's state, and not these keys.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from raft_engine.kv.blocks import Block, pack_blocks
from raft_engine.kv.digests import Digest
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.kv.views import Remembered
from raft_engine.types.entry import HEADER_BYTES, Entry, EntryKind, make_entry
from raft_engine.types.log_id import LogId

KEY_PREFIX: Final = b"raftctl/"
"""The prefix of raftctl's keys. Other keys are refused, because such a cluster has no key-value
store for clients.
"""
OPERATOR_KEYS_PREFIX: Final = bytes.fromhex("a3d1c0de5e7fca11")
"""The prefix of the entries that hold raftctl's keys. It is a random constant."""
_PIECE_BYTES: Final = 64 * 1024
_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(tuple[LogId, bytes])
_NUMBER: Final = struct.Struct(">Q")


def is_operators(key: bytes) -> bool:
    """Return whether `key` belongs to raftctl: clients need the role `operate` to change it."""
    return key.startswith(KEY_PREFIX)


class OperatorKeys(MemoryStore):
    """The keys of raftctl, and the digests of the application's state.

    Args:
        take_snapshot: Returns the last entry that the application's state includes, and the chunks of
            that state, which another thread consumes. It may put a digest of each attribute into the
            dictionary that it is given, which becomes `Digest.parts`.
    """

    def __init__(
        self, take_snapshot: Callable[[dict[str, str]], tuple[LogId, Iterator[bytes]]], *, views_in_thread: bool = False
    ) -> None:
        super().__init__()
        self.views_in_thread = views_in_thread
        self._take_snapshot = take_snapshot

    def apply_entry(self, entry: Entry) -> object:
        """Apply a blank entry that begins with `OPERATOR_KEYS_PREFIX`, and return the result."""
        data = entry.data[len(OPERATOR_KEYS_PREFIX) :]
        return self.apply([make_entry(entry.term, entry.node_id, entry.index, EntryKind.NORMAL, data)])[0]

    def forget(self, last_log_id: LogId) -> None:
        """Remove all keys, as a snapshot without keys was installed."""
        empty = MemoryStore()
        empty.last_applied = last_log_id
        self.restore(empty.snapshot(), last_log_id)

    def to_bytes(self) -> bytes:
        """Return the keys for `load`."""
        return _encoder.encode((self.last_applied, b"".join(self.snapshot())))

    def load(self, data: bytes, applied: LogId) -> None:
        """Replace the keys with `data` from `to_bytes`. The keys in `data` are current up to the
        entry `applied`, which may be later than the entry at which they were saved.

        Raises:
            ValueError, StorageError: The data is invalid.
        """
        log_id, stream = _decoder.decode(data)
        self.restore(iter([stream]), log_id)
        self.last_applied = applied

    def mark_digest(self, log_id: LogId) -> None:
        """Compute the digest of the current state. Every node does so at this entry."""
        view, view_s = self._timed_view()
        self._digests.mark(view, view_s=view_s)
        self.last_applied = log_id  # requests for the digest wait for this value

    def digest_view(self) -> Digest:
        # Take the view first, because `of_current_state` would hold a lock while the application encodes its state.
        view, view_s = self._timed_view()
        return self._digests.of_current_state(view.last_applied, lambda: view, view_s=view_s)

    def _timed_view(self) -> tuple[_ApplicationView, float]:
        """Return a view and its cost in seconds. Most applications encode their whole state at once."""
        begun = time.monotonic()
        parts: dict[str, str] = {}
        last_applied, chunks = self._take_snapshot(parts)
        return _ApplicationView(last_applied, chunks, parts), time.monotonic() - begun


def is_operator_entry(entry: Entry) -> bool:
    """Return whether an entry belongs to raftctl, not to the application."""
    return entry.kind == EntryKind.BLANK and entry.record.startswith(OPERATOR_KEYS_PREFIX, HEADER_BYTES)


class _ApplicationView:
    """An application's state as a `View` (`views.py`), so that it gets a digest like a key-value store.

    The snapshot is cut into pieces of equal size, so the digest does not depend on the application's chunks.
    Each piece is the value of one row, whose key is the piece's number and whose revision is 0.
    """

    def __init__(self, last_applied: LogId, chunks: Iterator[bytes], parts: dict[str, str]) -> None:
        self.parts = parts
        self.last_applied = last_applied
        self.key_count = 0
        self.remembered_count = 0
        self.has_long_window = False
        self._chunks = chunks

    def blocks(self) -> Iterator[Block]:
        return pack_blocks((_NUMBER.pack(number), piece, 0) for number, piece in enumerate(_pieces(self._chunks)))

    def remembered(self) -> Iterator[Remembered]:
        return iter(())

    def close(self) -> None:
        self._chunks = iter(())


def _pieces(chunks: Iterator[bytes]) -> Iterator[bytes]:
    """Yield the same bytes in pieces of `_PIECE_BYTES`."""
    rest = b""
    for chunk in chunks:
        data = rest + chunk if rest else chunk
        whole = len(data) - len(data) % _PIECE_BYTES
        for start in range(0, whole, _PIECE_BYTES):
            yield bytes(data[start : start + _PIECE_BYTES])
        rest = bytes(data[whole:])
    if rest:
        yield rest
