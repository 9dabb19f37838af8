"""The keys in which a cluster notes which of its keys expire. Nodes write them, and nodes and raftctl read them.

- Each expiring key has a *record* `raftctl/ttl/HASH`, where HASH is the first half of the key's SHA-256 in hexadecimal.
  It holds one JSON object, a `TtlRecord`.
- The *flag* `raftctl/ttl` is empty. It is written with every record, and deleted after the last one.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from typing import Annotated, Final

import msgspec

FLAG_KEY: Final = b"raftctl/ttl"
RECORD_PREFIX: Final = FLAG_KEY + b"/"
TTL_MIN_S: Final = 1.0
TTL_MAX_S: Final = 24 * 3600.0
TTL_RANGE: Final = "1s to 24h"


class TtlRecord(msgspec.Struct, frozen=True, gc=False):
    """The record of an expiring key.

    Attributes:
        ttl_ms: How long the key lives after the record was written.
        revision: The revision of the key that expires. It is 0 if the key was written together with the record.
    """

    key: bytes = msgspec.field(name="key_base64")
    ttl_ms: Annotated[int, msgspec.Meta(ge=1, le=2**53)]
    revision: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]

    def key_revision(self, record_revision: int) -> int:
        """Return the revision that expires. A key with any other revision is permanent."""
        return self.revision or record_revision


_decoder: Final = msgspec.json.Decoder(TtlRecord)


def record_key(key: bytes) -> bytes:
    """Return the key of the record of `key`."""
    return RECORD_PREFIX + hashlib.sha256(key).hexdigest()[:32].encode()


def is_ttl_bookkeeping(key: bytes) -> bool:
    """Return whether `key` is the flag or a record."""
    return key == FLAG_KEY or key.startswith(RECORD_PREFIX)


def encode_record(record: TtlRecord) -> bytes:
    return msgspec.json.encode(record)


def record_of(key: bytes, value: bytes) -> TtlRecord | None:
    """Return the record that a key holds, or None if an operator has put something else there."""
    try:
        record = _decoder.decode(value)
    except msgspec.DecodeError, ValueError, RecursionError:
        return None
    return record if record_key(record.key) == key else None


def expiring_revisions(rows: Iterable[tuple[bytes, bytes, int]]) -> Iterator[tuple[bytes, int]]:
    """Yield, for each record among the rows, the key that expires and its revision."""
    for key, value, revision in rows:
        if record := record_of(key, value):
            yield record.key, record.key_revision(revision)
