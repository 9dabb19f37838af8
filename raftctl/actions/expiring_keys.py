"""Lists keys together with whether they have a ttl.

A node says so in the page itself. For a node before 0.8, raftctl compares the page with the records
(`raft_engine/common/ttl_keys.py`), which takes further reads. A row that those reads cannot settle is *undecided*. No row
is ever left out.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple

from msgspec.structs import replace

from raft_engine.common.ttl_keys import RECORD_PREFIX, TTL_MIN_S, expiring_revisions
from raftctl.actions.key_changes import OWN_PREFIX
from raftctl.actions.key_requests import allowed_prefixes, page_by_page, pages, until_decided
from raftctl.cluster.models import ExpiringKey, KeyPage
from raftctl.errors import CtlError
from raftctl.session import Session

_READS_OF_PAGE: Final = 3
"""How often a page of an earlier node is read before its undecided rows are accepted."""


class _Records(NamedTuple):
    """One listing of the records.

    Attributes:
        revisions: The revision that expires, by key.
        upto: The listing reflects every write up to this log index.
        begun_at: The monotonic time before the first request.
    """

    revisions: dict[bytes, int]
    upto: int
    begun_at: float


class ExpiringKeys:
    """Reads pages of rows that have the fields `expiring` and `undecided`.

    Args:
        common_prefix: What all keys that will be listed begin with.

    Attributes:
        refusal: Why the records of an earlier node cannot be read, if so. Every row is then undecided.
    """

    def __init__(self, session: Session, common_prefix: bytes = b"", consistency: str = "linearizable") -> None:
        self._session = session
        self._common_prefix = common_prefix
        self._consistency = consistency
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

    def _read(self, prefix: bytes, after: bytes | None, size: int) -> KeyPage:
        session = self._session
        consistency = self._consistency
        if not self._has_met_earlier_node:
            session.deadline.restart()
            ask = partial(session.engine.kv_list_with_expiry, prefix, after=after, limit=size, consistency=consistency)
            if (page := until_decided(session, ask)) is not None:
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
                expiring.append(ExpiringKey(key))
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
                expiring.append(ExpiringKey(key))
            elif recorded > revision or may_have_expired:  # a later record may have replaced that of the row
                undecided.add(key)
        return replace(page, expiring=expiring, undecided=frozenset(undecided))

    def _list_records(self, seen_upto: int = 0) -> _Records:
        """List the records. `seen_upto` is a revision that an earlier read has seen."""
        begun_at = time.monotonic()
        revisions: dict[bytes, int] = {}
        applied: list[int] = []
        for page in pages(self._session, RECORD_PREFIX, "rows", consistency=self._consistency):
            applied.append(page.applied)
            found = expiring_revisions(page.rows)
            revisions |= {key: revision for key, revision in found if key.startswith(self._common_prefix)}
        return _Records(revisions, min(applied) or seen_upto, begun_at)
