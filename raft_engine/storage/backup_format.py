"""The format of a backup: a description, one snapshot in the format of a node, and a checksum of
the whole.

    header    magic, version, length of the description, CRC-32 of all that, the description in JSON
    snapshot  a snapshot file, byte for byte (`snapshot_format`)
    end       a mark, size of the whole, SHA-256 of everything before the checksum

A backup is written and read sequentially in one pass, so it may come through a pipe. Only one chunk
of the snapshot is in memory.
The checksum after the data follows etcd's `snapshot save`.

The description is a `BackupDescription`. Only `raft-engine backup`, which reads the directory of a stopped
node, writes the fields `committed` and `term_ends`, the latter for the latest 1,000 terms. The id of the
snapshot in such a backup begins with `offline-`. The field `left_out` has the `count` of the damaged keys,
and their known names in base64. The field `program` names the program that wrote the backup.
"""

from __future__ import annotations

import hashlib
import io
import re
import struct
import zlib
from bisect import bisect
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import accumulate, chain
from typing import Final

import msgspec

from raft_engine.errors import Damaged, NewerFormat
from raft_engine.storage.decoding import decoding
from raft_engine.storage.snapshot_format import read_embedded
from raft_engine.types.ids import Incarnation, NodeId
from raft_engine.types.log_id import BEFORE_LOG, LogId
from raft_engine.types.membership import StoredMembership

BACKUP_VERSION: Final = 2
"""The newest version. Only a backup from which damaged keys were left out has it, and all others have
`_COMPLETE_VERSION`. An earlier release would not see that keys are missing, so it must refuse the file.
"""
_COMPLETE_VERSION: Final = 1
_CRC_BYTES: Final = 4
"""The size of the last field of the header, which is a checksum."""
BACKUP_SUFFIX: Final = ".raftbackup"
DESCRIPTION_BYTES_MAX: Final = 1024 * 1024
LEFT_OUT_BYTES_MAX: Final = 512 * 1024
OFFLINE_SNAPSHOT: Final = "offline-"
"""The prefix of the snapshot id in a backup that was made from the directory of a stopped node."""
UNKNOWN_CLUSTER_ID: Final = "0" * 32
"""The cluster id in a backup of a directory in which no readable file names the cluster."""
_MAGIC: Final = b"RAFTBKUP"
_UNPACKED_BY: Final = {
    b"\x1f\x8b": "gunzip",
    b"\x28\xb5\x2f\xfd": "unzstd",
    b"\xfd7zXZ": "unxz",
    b"BZh": "bunzip2",
    b"PK\3\4": "unzip",
}
"""The program that unpacks a compressed file, by the first bytes of the file."""
_END_MAGIC: Final = b"RAFTBEND"
_HEADER: Final = struct.Struct("<8sHHII")
"""The magic, the version, a reserved zero, the length of the description, and the CRC."""
_END: Final = struct.Struct("<8sQ32s")
"""The mark of the end, the size of the whole file, and the SHA-256."""
_DIGEST_AT: Final = _END.size - hashlib.sha256().digest_size
_READ_BYTES: Final = 1024 * 1024
"""Data of a given length is read in parts of this size, so that a false length cannot exhaust the
memory."""
_encode_description = msgspec.json.Encoder().encode


class LeftOut(msgspec.Struct, frozen=True):
    """The keys that are missing from a state because they are damaged.

    Attributes:
        count: The number of missing keys.
        keys: The names of the missing keys, as far as the names are known and fit into
            `LEFT_OUT_BYTES_MAX`.
    """

    count: int
    keys: tuple[bytes, ...] = ()

    @classmethod
    def of(cls, keys: Collection[bytes], unnamed: int) -> LeftOut:
        names = sorted(keys)
        overhead_bytes = 4  # an allowance for the quotes and the comma of each name in JSON
        sizes_so_far = list(accumulate(len(name) + overhead_bytes for name in names))
        fit = bisect(sizes_so_far, LEFT_OUT_BYTES_MAX)
        return cls(len(names) + unnamed, tuple(names[:fit]))

    @property
    def lines(self) -> list[str]:
        """A headline and the keys, for people. The keys may hold control characters."""
        keys_are = "key is" if self.count == 1 else "keys are"
        lines = [f"{self.count:,} damaged {keys_are} left out:"]
        lines += [f"  {key.decode('utf-8', 'backslashreplace')}" for key in self.keys]
        unnamed = self.count - len(self.keys)
        if unnamed:
            names_are = "name is" if unnamed == 1 else "names are"
            lines.append(f"  {unnamed:,} whose {names_are} not known")
        return lines


class BackupDescription(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The description in a backup."""

    cluster: str
    cluster_id: str
    node_id: NodeId
    incarnation: Incarnation
    """The incarnation of the node that made the backup."""
    taken_at: str
    """The time of the backup (RFC 3339, UTC). If the backup is `current`, it includes every write
    acknowledged before this time.
    """
    last_log_id: LogId
    current: bool
    """Whether a quorum confirmed that no acknowledged write was missing."""
    membership: StoredMembership
    """The members at the time of the backup, for information only. A new cluster has its own members."""
    id: str = ""
    """The id under which the node served the backup: an interrupted download continues with it."""
    state_machine: str
    """The kind of state: `raft_engine.kv.stream.STATE_MACHINE`, or the class of an application."""
    program: str
    committed: LogId | None = None
    """The last entry known to be committed. Later entries may be uncommitted. Only a backup of a
    stopped node's directory has this field.
    """
    term_ends: tuple[LogId, ...] = ()
    """The last entry of each of the latest terms in the node's log. Only a backup of a stopped
    node's directory has this field.
    """
    left_out: LeftOut | None = None
    """The keys that the backup lacks. Only a backup of a damaged store has this field."""


_description_decoder = msgspec.json.Decoder(BackupDescription)


def file_name(description: BackupDescription) -> str:
    """Return a name that sorts by time: `orders-20261218T140007Z-18204.raftbackup`."""
    taken_at = re.sub(r"[-:]|\.\d+", "", description.taken_at)
    return f"{file_stem(description.cluster)}-{taken_at}-{description.last_log_id.index}{BACKUP_SUFFIX}"


def file_stem(cluster: str) -> str:
    """Return the beginning of the file names of a cluster."""
    return re.sub(r"[^A-Za-z0-9._-]+", "_", cluster).lstrip("-.") or "raft"


# --- writing --------------------------------------------------------------------------------------


def encode_header(description: BackupDescription) -> bytes:
    """Return the bytes before the snapshot.

    Raises:
        ValueError: The description is longer than a reader accepts.
    """
    encoded = _encode_description(description)
    if len(encoded) > DESCRIPTION_BYTES_MAX:
        raise ValueError(
            f"the description of a backup has {len(encoded)} bytes; at most {DESCRIPTION_BYTES_MAX} are allowed"
        )
    version = _COMPLETE_VERSION if description.left_out is None else BACKUP_VERSION
    covered = _HEADER.pack(_MAGIC, version, 0, len(encoded), 0)[:-_CRC_BYTES]
    crc = zlib.crc32(encoded, zlib.crc32(covered))  # of the fields before the CRC, and the description after it
    return covered + crc.to_bytes(_CRC_BYTES, "little") + encoded


class BackupChecksum:
    """Computes the checksum of a backup from the bytes that pass through, and builds the end of the
    file.
    """

    def __init__(self) -> None:
        self.size_bytes = 0
        self._digest = hashlib.sha256()

    def update(self, piece: bytes) -> None:
        self.size_bytes += len(piece)
        self._digest.update(piece)

    def end(self) -> bytes:
        """Return the bytes after the snapshot. After this call, the size and the checksum cover the
        whole file.
        """
        covered = _END.pack(_END_MAGIC, self.size_bytes + _END.size, b"")[:_DIGEST_AT]
        self.update(covered)
        digest = self._digest.digest()
        self.update(digest)  # the stored digest cannot cover itself, but `sha256` and `size_bytes` do
        return covered + digest

    @property
    def sha256(self) -> str:
        """The checksum of all bytes so far, in hexadecimal. For the complete file, it equals the
        output of `sha256sum`.
        """
        return self._digest.hexdigest()


def encode_backup(description: BackupDescription, snapshot: Iterable[bytes]) -> Iterator[bytes]:
    """Yield a backup in pieces; `snapshot` is the content of a snapshot file, cut anywhere.

    Raises:
        ValueError: As `encode_header`.
    """
    checksum = BackupChecksum()
    for piece in chain([encode_header(description)], snapshot):
        checksum.update(piece)
        yield piece
    yield checksum.end()


# --- reading --------------------------------------------------------------------------------------


def read_description(data: bytes, path: str) -> BackupDescription:
    """Return the description at the beginning of a backup.

    Raises:
        Damaged: The stored data is corrupt.
        NewerFormat: A later version wrote the data.
    """
    return BackupReader.describe(io.BytesIO(data).read, path)[0]


class BackupReader:
    """Reads a backup once, sequentially.

    Do not use any of the data before `chunks` has ended without an exception. Only then is the file
    known to be complete and unaltered.
    """

    def __init__(self, read: Callable[[int], bytes], path: str) -> None:
        """Read the description and the snapshot's metadata.

        Args:
            read: A function like `read` of a binary file. It returns at most the requested number
                of bytes, and returns no bytes only at the end.
            path: The name of the file in messages.

        Raises:
            Damaged: The backup is corrupt or incomplete.
            NewerFormat: A later version wrote the backup.
            Exception: Whatever `read` raises.
        """
        self._read = read
        self._path = path
        self._checksum = BackupChecksum()
        self._last_piece = b""
        self.description, header = self.describe(read, path)
        self._checksum.update(header)
        self._snapshot_at = self._checksum.size_bytes
        self.snapshot, self._chunks = read_embedded(self._read_snapshot, f"{path}, its snapshot")
        if self.snapshot.last_log_id != self.description.last_log_id:
            raise Damaged(
                f"its description names {self.description.last_log_id}, but it contains {self.snapshot.last_log_id}",
                path=path,
            )
        if self.description.committed is None and self.snapshot.snapshot_id.startswith(OFFLINE_SNAPSHOT):
            # An offline backup of version 0.2 lacks `committed`, so no entry is known to be committed.
            self.description = msgspec.structs.replace(self.description, committed=BEFORE_LOG)

    @property
    def size_bytes(self) -> int:
        """The number of bytes read so far. After the last chunk, this is the size of the file."""
        return self._checksum.size_bytes

    @property
    def sha256(self) -> str:
        """The checksum of the whole file in hexadecimal, after the last chunk."""
        return self._checksum.sha256

    def chunks(self) -> Iterator[bytes]:
        """Yield the state machine's chunks, once.

        Raises:
            Damaged: The backup is corrupt, is incomplete, or has bytes after its end.
            Exception: Whatever `read` raises.
        """
        yield from self._chunks
        at = self._checksum.size_bytes
        expected = self._checksum.end()
        found = _exactly(self._read, _END.size)
        if found[:_DIGEST_AT] != expected[:_DIGEST_AT]:
            raise Damaged("the end of the backup is missing after its snapshot", path=self._path, offset=at)
        if found != expected:
            raise Damaged("the backup's checksum does not match", path=self._path, offset=at + _DIGEST_AT)
        if self._read(1):
            raise Damaged("more bytes follow the end of the backup", path=self._path, offset=at + _END.size)

    @staticmethod
    def describe(read: Callable[[int], bytes], path: str) -> tuple[BackupDescription, bytes]:
        """Return the description, and all bytes of the header that contains it.

        Raises:
            Damaged: The backup is corrupt or incomplete.
            NewerFormat: A later version wrote the backup.
            Exception: Whatever `read` raises.
        """
        fixed = _exactly(read, _HEADER.size)
        if not fixed:
            raise Damaged("the file is empty", path=path)
        # A file that ends inside the magic counts as cut short, so only the bytes that exist are compared.
        if not _MAGIC.startswith(fixed[: len(_MAGIC)]):
            tool = next((tool for magic, tool in _UNPACKED_BY.items() if fixed.startswith(magic)), "")
            hint = f"it is compressed; unpack it first with {tool}" if tool else ""
            raise Damaged("not a backup", path=path, offset=0, hint=hint)
        if len(fixed) != _HEADER.size:
            raise Damaged("the backup is cut short", path=path, offset=len(fixed))
        _magic, version, _reserved, length, crc = _HEADER.unpack(fixed)
        if length > DESCRIPTION_BYTES_MAX:
            raise Damaged("the backup's description has an impossible length", path=path, offset=0)
        encoded = _exactly(read, length)
        if zlib.crc32(encoded, zlib.crc32(fixed[:-_CRC_BYTES])) != crc:
            raise Damaged("checksum of the backup's description does not match", path=path, offset=0)
        if version > BACKUP_VERSION:
            raise NewerFormat(f"backup format {version} is newer than this program knows ({BACKUP_VERSION})", path=path)
        with decoding("the backup's description", path=path, offset=_HEADER.size):
            return _description_decoder.decode(encoded), fixed + encoded

    def _read_snapshot(self, offset: int, count: int) -> bytes:
        """Return `count` bytes at `offset` within the snapshot, although the backup cannot be read backwards.

        The snapshot's reader goes back only once: it reads the start of the trailer, and then the whole
        trailer. That second read gets the start from `_last_piece`, and only the rest from the backup.
        """
        first_unread = self._checksum.size_bytes - self._snapshot_at  # an offset within the snapshot too
        goes_back = offset < first_unread
        reread = self._last_piece if goes_back else b""
        assert offset == first_unread - len(reread), "a backup is read from front to end"
        self._last_piece = b""  # frees the previous piece before the next one is read
        fresh = _exactly(self._read, count - len(reread))
        self._checksum.update(fresh)
        self._last_piece = reread + fresh
        return self._last_piece


def _exactly(read: Callable[[int], bytes], count: int) -> bytes:
    """Return `count` bytes. Fewer bytes are returned only at the end of the data."""
    pieces = []
    while count and (piece := read(min(count, _READ_BYTES))):
        pieces.append(piece)
        count -= len(piece)
    return b"".join(pieces)
