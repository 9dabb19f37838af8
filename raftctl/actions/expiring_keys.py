"""Tells which keys of a listing have a ttl, so that no copy of them comes back as a permanent key.

A key expires if its record names the key's revision (`raft_engine/common/ttl_keys.py`). Keys and records cannot be
read at one moment, so the records are listed first. That settles every key that was written before. For a newer key,
the record is looked up after its page was read.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Final

import msgspec

from raft_engine.common.ttl_keys import RECORD_PREFIX, record_key, record_of
from raftctl.actions.key_changes import OWN_PREFIX
from raftctl.actions.key_requests import pages, until_decided
from raftctl.client.interface import find_key
from raftctl.cluster.models import KeyPage
from raftctl.session import Session

_RECORDS_PER_LOOK_UP: Final = 200
"""Listing this many records takes about as long as reading a single one."""


def expiring_revisions(rows: Iterable[tuple[bytes, bytes, int]]) -> Iterator[tuple[bytes, int]]:
    """Yield, for each record among the rows, the key that expires and its revision."""
    for key, value, revision in rows:
        if record := record_of(key, value):
            yield record.key, record.key_revision(revision)


def mark_as_unknown(page: KeyPage) -> KeyPage:
    """Stand in for `ExpiringKeys.mark` if the credential may not read the records."""
    return msgspec.structs.replace(page, is_expiry_unknown=True)


class ExpiringKeys:
    """The expiring keys with a prefix. Creating this object lists the records, which must precede the listing of keys.

    Args:
        committed: An index that is known to be committed, for nodes whose pages do not say what they reflect.

    Raises:
        CtlError: The records cannot be read. The code is `forbidden` if the credential is limited to prefixes.
    """

    def __init__(self, session: Session, prefix: bytes, *, committed: int = 0, consistency: str = "linearizable") -> None:
        self._session = session
        self._prefix = prefix
        self._consistency = consistency
        self._record_count = 0
        self._listed, applied = self._list_records()
        self._listed_upto = max(committed, applied)

    def mark(self, page: KeyPage) -> KeyPage:
        """Return a page of rows with its field `expiring`.

        A new key that has been deleted since the page was read is left out, because it may have expired.
        """
        expiring = {key for key, _, revision in page.rows if self._listed.get(key) == revision} if self._listed else set()
        newer = {
            key: revision
            for key, _, revision in page.rows
            if revision > self._listed_upto and key not in expiring and not key.startswith(OWN_PREFIX)
        }
        rows = page.rows
        if newer:
            expiring |= self._look_up(newer)
            # A missing record may have expired together with its key. So the key must prove that it is still there.
            unproved = {key: revision for key, revision in newer.items() if key not in expiring}
            present = self._present_revisions(unproved)
            expiring |= self._look_up({key: revision for key, revision in present.items() if revision != unproved[key]})
            rows = [row for row in rows if row[0] in present or row[0] not in unproved]
        return msgspec.structs.replace(page, rows=rows, expiring=frozenset(expiring))

    def _list_records(self) -> tuple[dict[bytes, int], int]:
        """Return the revision of each expiring key, and the index up to which no record is missing."""
        revisions: dict[bytes, int] = {}
        applied: list[int] = []
        self._record_count = 0
        for page in pages(self._session, RECORD_PREFIX, "rows", consistency=self._consistency):
            applied.append(page.applied)
            self._record_count += len(page.rows)
            revisions |= {key: revision for key, revision in expiring_revisions(page.rows) if key.startswith(self._prefix)}
        return revisions, applied[0]

    def _look_up(self, revisions: Mapping[bytes, int]) -> set[bytes]:
        """Return the keys that have a ttl at the given revision, or at a later one."""
        if not revisions:
            return set()
        if len(revisions) * _RECORDS_PER_LOOK_UP < self._record_count:
            found = dict(expiring_revisions(self._read_records(revisions)))
        else:
            found, _ = self._list_records()
        return {key for key, revision in revisions.items() if found.get(key, 0) >= revision}

    def _read_records(self, keys: Iterable[bytes]) -> Iterator[tuple[bytes, bytes, int]]:
        session = self._session
        for name in map(record_key, keys):
            session.deadline.restart()
            if (found := until_decided(session, partial(find_key, session.client, name, self._consistency))) is not None:
                yield name, found.value, found.revision

    def _present_revisions(self, keys: Collection[bytes]) -> dict[bytes, int]:
        """Return the revisions of those keys that still exist."""
        present: dict[bytes, int] = {}
        if not keys:
            return present
        before_first = min(keys)[:-1]
        last = max(keys)
        for page in pages(self._session, self._prefix, "revisions", after=before_first, consistency=self._consistency):
            present |= {key: revision for key, _, revision in page.rows if key in keys}
            if page.next is not None and page.next >= last:
                break
        return present
