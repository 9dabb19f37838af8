"""A small value that is replaced atomically with one write and one sync.

The file has two slots, each in a page of its own: sequence number, length, checksum, value. The valid
slot with the highest sequence number counts.

- A new value is written to the slot that does not hold the durable value, so an incomplete write leaves
  the old value intact.
- A durable value is also copied into the other slot, without waiting, so that a page that becomes
  unreadable does no harm.
- Opening the file makes one slot durable before the other is overwritten.

A replacement takes one fdatasync on a file that never grows, whereas writing and renaming a new file takes
two syncs, one of them of the directory. The idea is that of SQLite's and LMDB's double meta pages.
"""

from __future__ import annotations

import struct
import zlib
from pathlib import Path
from typing import Final

import msgspec

from raft_engine.common.system.cleanup import on_error
from raft_engine.errors import Damaged, NewerFormat
from raft_engine.storage.files import Files
from raft_engine.storage.recovery_hints import REBUILD_NODE_HINT

VERSION: Final = 1
SLOT_BYTES: Final = 4096
"""A page, so that writing one slot never affects the other."""
_HEADER: Final = struct.Struct("<8sHHIQI")
"""Magic, version, a reserved field, length of the value, sequence number, and checksum."""
_CRC_BYTES: Final = 4
VALUE_BYTES_MAX: Final = SLOT_BYTES - _HEADER.size


class Slot(msgspec.Struct, frozen=True):
    """The content of one valid slot."""

    sequence: int
    value: bytes


def encode_slot(magic: bytes, slot: Slot) -> bytes:
    """Return the page for `slot`.

    Raises:
        ValueError: The value does not fit.
    """
    if len(slot.value) > VALUE_BYTES_MAX:
        raise ValueError(f"a value of {len(slot.value)} bytes does not fit into a slot ({VALUE_BYTES_MAX})")
    header_with_zero_crc = _HEADER.pack(magic, VERSION, 0, len(slot.value), slot.sequence, 0)
    before_crc = header_with_zero_crc[:-_CRC_BYTES]
    crc = zlib.crc32(slot.value, zlib.crc32(before_crc))
    header = before_crc + crc.to_bytes(_CRC_BYTES, "little")
    return (header + slot.value).ljust(SLOT_BYTES, b"\0")


def decode_slot(magic: bytes, page: bytes, path: str) -> Slot | None:
    """Return the content of a page, or None if the page is damaged or was never written.

    Raises:
        NewerFormat: A later version wrote the data.
    """
    if len(page) < _HEADER.size:
        return None
    found_magic, version, _reserved, length, sequence, crc = _HEADER.unpack_from(page)
    value = page[_HEADER.size : _HEADER.size + length]
    before_crc = page[: _HEADER.size - _CRC_BYTES]
    if found_magic != magic or len(value) != length or zlib.crc32(value, zlib.crc32(before_crc)) != crc:
        return None
    if version > VERSION:
        raise NewerFormat(f"format {version} of this file is newer than this program knows ({VERSION})", path=path)
    return Slot(sequence, value)


def read_slots(files: Files, descriptor: int, magic: bytes, path: str) -> tuple[Slot | None, Slot | None]:
    """Return both slots of an open file."""
    pages = [files.pread(descriptor, SLOT_BYTES, at) for at in (0, SLOT_BYTES)]
    return decode_slot(magic, pages[0], path), decode_slot(magic, pages[1], path)


def newest_slot(slots: tuple[Slot | None, Slot | None], path: str, hint: str = REBUILD_NODE_HINT) -> Slot:
    """Return the slot that counts.

    Raises:
        Damaged: Neither slot is valid.
    """
    valid = [slot for slot in slots if slot is not None]
    if not valid:
        raise Damaged(
            "both copies are damaged: the vote or acknowledged entries of this node are lost", path=path, hint=hint
        )
    return max(valid, key=lambda slot: slot.sequence)


class TwoSlots:
    """An open file with two slots. Call `write`, then `sync`, both from one thread."""

    def __init__(self, files: Files, path: Path, magic: bytes, initial: bytes, hint: str = REBUILD_NODE_HINT) -> None:
        """Open the file. A missing file is created with the value `initial`.

        Args:
            hint: The remedy if both copies are damaged.
        """
        self._files = files
        self._magic = magic
        if not files.exists(path):
            files.replace(path, encode_slot(magic, Slot(1, initial)) * 2)
        self._descriptor = files.open(path)
        with on_error(files.close, self._descriptor):
            slots = read_slots(files, self._descriptor, magic, str(path))
            self._newest = newest_slot(slots, str(path), hint)
            self._durable_slot = slots.index(self._newest)
            """The position, 0 or 1, of the slot that holds the durable value. The other is at `1 - _durable_slot`."""
            self._make_durable(is_copied=slots[0] == slots[1])
        self.is_dirty = False

    @property
    def value(self) -> bytes:
        return self._newest.value

    def write(self, value: bytes) -> None:
        """Replace the value. The new value is durable after `sync`."""
        newest = Slot(self._newest.sequence + 1, value)
        page = encode_slot(self._magic, newest)
        self.is_dirty = True
        self._files.pwrite(self._descriptor, page, (1 - self._durable_slot) * SLOT_BYTES)
        self._newest = newest

    def sync(self) -> None:
        """Return when the value is durable."""
        if self.is_dirty:
            self._files.fdatasync(self._descriptor)
            self._durable_slot = 1 - self._durable_slot
            self.is_dirty = False
            self._copy()

    def close(self) -> None:
        self._files.close(self._descriptor)

    def _make_durable(self, *, is_copied: bool) -> None:
        """Write the current slot again and sync it, as reading it does not show whether it is on
        disk.

        A killed process leaves its writes in the kernel's memory, so both slots may look the same
        while only one is durable. After a failed sync the kernel treats those pages as clean, and
        only writing them again helps. Writing the same bytes to a durable slot is harmless, even if
        the power fails meanwhile.

        Args:
            is_copied: Whether the other slot already reads the same. If not, it is overwritten and synced too.
        """
        page = encode_slot(self._magic, self._newest)
        self._files.pwrite(self._descriptor, page, self._durable_slot * SLOT_BYTES)
        self._files.fdatasync(self._descriptor)
        if not is_copied:
            self._copy()
            self._files.fdatasync(self._descriptor)

    def _copy(self) -> None:
        """Copy the durable value into the other slot. The next `write` overwrites that copy, so no
        caller waits for it.
        """
        page = encode_slot(self._magic, self._newest)
        self._files.pwrite(self._descriptor, page, (1 - self._durable_slot) * SLOT_BYTES)
