"""The record of the last backup: one key in the cluster, which `raftctl backup save` writes and
which nodes and raftctl read.

The key `raftctl/backup` holds one JSON object with these fields:

- `taken_at`: the time, in RFC 3339 with a zone.
- `last_log_id`: `term`, `node_id` and `index` of the last entry in the backup.
- `size_bytes`, `sha256`: the size and checksum of the whole file.
- `host`, `path`: where it was saved.
- `cluster_id`: the cluster that was backed up; may be absent. A record of another cluster, inherited
  through a restore, does not count.
"""

from __future__ import annotations

import datetime as dt
from typing import Final

import msgspec

RECORD_KEY: Final = b"raftctl/backup"


class RecordedLogId(msgspec.Struct, frozen=True, order=True):
    term: int
    node_id: int
    index: int

    def __str__(self) -> str:
        return f"entry {self.index}"


class BackupRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The record of a backup.

    Attributes:
        path: Where the backup was saved on `host`, or `standard input`.
        taken_at: The time of the backup, in RFC 3339.
        cluster_id: Empty in records of earlier versions.
    """

    taken_at: str
    last_log_id: RecordedLogId
    size_bytes: int
    sha256: str
    host: str
    path: str
    cluster_id: str = ""

    def is_of(self, cluster_id: str) -> bool:
        """Return whether this is a backup of the given cluster. A restored or recovered cluster
        inherits its predecessor's record.
        """
        return self.cluster_id in {"", cluster_id}

    @property
    def time(self) -> dt.datetime:
        return dt.datetime.fromisoformat(self.taken_at)


_decode = msgspec.json.Decoder(BackupRecord).decode


def encode_record(record: BackupRecord) -> bytes:
    return msgspec.json.encode(record)


def decode_record(data: bytes) -> BackupRecord:
    """Return the record in the key's value.

    Raises:
        ValueError: The value is not a record. Any client can write the key.
    """
    try:
        record = _decode(data)
        has_zone = record.time.tzinfo is not None
    except (msgspec.MsgspecError, ValueError, OverflowError, RecursionError) as error:
        raise ValueError(f"not a valid backup record: {error}") from error
    if not has_zone:
        raise ValueError("not a valid backup record: its time has no time zone")
    return record
