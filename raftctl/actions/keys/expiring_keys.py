"""Lists keys together with whether they have a ttl.

A node says so in the page itself. For a node before 0.8, raftctl compares the page with the records
(`raft_engine/common/ttl_keys.py`), which takes further reads. A row that those reads cannot settle is *undecided*. `pages`
never leaves out a row.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple

from msgspec.structs import replace

from raft_engine.common.ttl_keys import RECORD_PREFIX, TTL_MIN_S, record_key, record_of
from raftctl.actions.keys.key_changes import OWN_PREFIX
from raftctl.actions.keys.key_requests import allowed_prefixes, new_call, page_by_page, pages
from raftctl.client.interface import find_key
from raftctl.cluster.models import ExpiringKey, KeyPage, Value
from raftctl.errors import CtlError
from raftctl.keys.retries import Call
from raftctl.session import Session
from raftctl.text import counted

_READS_OF_PAGE: Final = 3
"""How often a page of an earlier node is read before its undecided rows are accepted."""


class _Records(NamedTuple):
    """One listing of the records.

    Attributes:
        revisions: The revision that expires, by key.
        ttls_ms: The ttl of that revision, by key.
        upto: The listing reflects every write up to this log index.
        begun_at: The monotonic time before the first request.
    """

    revisions: dict[bytes, int]
    ttls_ms: dict[bytes, int]
    upto: int
    begun_at: float


class ExpiringKeys:
    """Reads pages of rows that have the fields `expiring` and `undecided`.

    Args:
        common_prefix: What all keys that will be listed begin with.
        timed: Whether the time that is left of a ttl will be shown.

    Attributes:
        refusal: Why the records of an earlier node cannot be read, if so. Every row is then undecided.
    """

    def __init__(
        self, session: Session, common_prefix: bytes = b"", consistency: str = "linearizable", *, timed: bool = False
    ) -> None:
        self._session = session
        self._common_prefix = common_prefix
        self._consistency = consistency
        self._timed = timed
        self._has_met_earlier_node = False
        self._records: _Records | None = None
        self.refusal: CtlError | None = None

    def pages(
        self,
        prefix: bytes,
        *,
        after: bytes | None = None,
        limit: int | None = None,
        page_keys: int | None = None,
        ahead: bool = False,
    ) -> Iterator[KeyPage]:
        """Yield the rows with a prefix. The options are those of `key_requests.pages`."""
        return page_by_page(partial(self._read, prefix), after=after, limit=limit, page_keys=page_keys, ahead=ahead)

    def expiring_pages(self, prefix: bytes, *, limit: int | None) -> Iterator[KeyPage]:
        """Yield the rows that are known to expire. Only the last page may be empty.

        Raises:
            CtlError: The records of an earlier node cannot be read.
        """
        keys_left = limit
        read = partial(self._read, prefix, only=True)
        for page in page_by_page(read, after=None, limit=None, page_keys=None, ahead=False):
            if self.refusal is not None:
                message = "a node before 0.8 tells which keys expire only to a client that may read raftctl/ttl/"
                raise CtlError("forbidden", message, hint="use a credential without prefixes, or upgrade the nodes")
            if page.undecided:
                self._session.output.warn(
                    f"the list omits {counted(len(page.undecided), 'changing key')} with an unknown ttl"
                )
            ttls = page.ttls()
            rows = [row for row in page.rows if row[0] in ttls]  # an earlier node sends all rows
            if keys_left is not None:
                if len(rows) >= keys_left:
                    following = page.next if len(rows) == keys_left else rows[keys_left - 1][0]
                    yield replace(page, rows=rows[:keys_left], next=following)
                    return
                keys_left -= len(rows)
            if rows or page.next is None:
                yield replace(page, rows=rows)

    def _read(self, prefix: bytes, after: bytes | None, size: int, *, only: bool = False) -> KeyPage:
        session = self._session
        consistency = self._consistency
        if not self._has_met_earlier_node:
            session.deadline.restart()
            ask = partial(session.engine.kv_list_with_expiry, prefix, after=after, limit=size, consistency=consistency)
            if (page := ask(new_call(session), only=only, timed=self._timed)) is not None:
                return page
            self._has_met_earlier_node = True
        return self._read_from_earlier_node(
            lambda: next(pages(session, prefix, "rows", after=after, page_keys=size, consistency=consistency))
        )

    def _read_from_earlier_node(self, read_page: Callable[[], KeyPage]) -> KeyPage:
        if self._records is None and self.refusal is None:
            try:
                self._records = self._list_records()
            except CtlError as error:
                if error.status != HTTPStatus.FORBIDDEN:
                    raise
                self.refusal = error
        if self.refusal is not None:
            page = read_page()
            all_keys = frozenset(key for key, _, _ in page.rows)
            return replace(page, undecided=all_keys, limited=bool(allowed_prefixes(self.refusal)))
        page = self._compare_with_records(read_page())
        for _ in range(_READS_OF_PAGE - 1):
            if page.undecided:
                page = self._compare_with_records(read_page())
        return page

    def _compare_with_records(self, page: KeyPage) -> KeyPage:
        """Mark a page by the records from before it was read, and its newer rows by the records from afterwards."""
        before = self._records
        assert before is not None, "the records are listed before the page"
        expiring: list[ExpiringKey] = []
        newer: dict[bytes, int] = {}
        for key, _, revision in page.rows:
            if before.revisions.get(key) == revision:
                expiring.append(ExpiringKey(key, before.ttls_ms[key]))
            elif revision > before.upto and not key.startswith(OWN_PREFIX):
                newer[key] = revision
        if not newer:
            return replace(page, expiring=expiring)

        afterwards = self._records = self._list_records(seen_upto=max(newer.values()))
        # A record that the first listing missed was written after that listing began, and lives for `TTL_MIN_S` at least.
        may_have_expired = self._consistency == "stale" or time.monotonic() - before.begun_at >= TTL_MIN_S
        undecided: set[bytes] = set()
        for key, revision in newer.items():
            recorded = afterwards.revisions.get(key, 0)
            if recorded == revision:
                expiring.append(ExpiringKey(key, afterwards.ttls_ms[key]))
            elif recorded > revision or may_have_expired:  # a later record may have replaced that of the row
                undecided.add(key)
        return replace(page, expiring=expiring, undecided=frozenset(undecided))

    def _list_records(self, seen_upto: int = 0) -> _Records:
        """List the records. `seen_upto` is a revision that an earlier read has seen."""
        begun_at = time.monotonic()
        revisions: dict[bytes, int] = {}
        ttls_ms: dict[bytes, int] = {}
        applied: list[int] = []
        for page in pages(self._session, RECORD_PREFIX, "rows", consistency=self._consistency):
            applied.append(page.applied)
            for key, value, revision in page.rows:
                if (record := record_of(key, value)) and record.key.startswith(self._common_prefix):
                    revisions[record.key] = record.key_revision(revision)
                    ttls_ms[record.key] = record.ttl_ms
        return _Records(revisions, ttls_ms, min(applied) or seen_upto, begun_at)


def with_ttl(session: Session, key: bytes, found: Value, consistency: str) -> tuple[Value, ExpiringKey | None]:
    """Return a key that was just `found`, or a newer state of it, together with its ttl if it has one.

    Raises:
        CtlError: It is not known whether the key has a ttl.
    """
    if key.startswith(OWN_PREFIX):
        return found, None
    page = session.engine.kv_list_with_expiry(key, Call(0.0), after=None, limit=1, consistency=consistency, timed=True)
    if page is None:
        return found, _recorded_ttl(session, key, found.revision, consistency)
    if not page.rows or page.rows[0][0] != key:  # a key sorts first among those that begin with it
        raise CtlError("key_not_found", "the key has just expired or been deleted")
    _, value, revision = page.rows[0]
    return Value(value, revision), page.expiring[0] if page.expiring else None


def _recorded_ttl(session: Session, key: bytes, revision: int, consistency: str) -> ExpiringKey | None:
    """Return the ttl from the key's record, unless a write up to `revision` has made the key permanent."""
    stored = find_key(session.client, record_key(key), consistency)
    if stored is None:
        return None
    record = record_of(record_key(key), stored.value)
    if record is None or record.key_revision(stored.revision) < revision:
        return None
    return ExpiringKey(key, record.ttl_ms)
