"""Lists keys as they were at one revision, however many pages that takes.

The pages are from different moments. So the changes since the first page are collected too, up to a revision that no page
is ahead of, and the last change of each key replaces its row. They are fetched after each page, because a node keeps only
its latest changes. Source: docs/internals/design.md (listing keys).
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, closing
from operator import itemgetter
from typing import Final, NamedTuple

from msgspec.structs import replace

from raft_engine.common.ttl_keys import is_ttl_bookkeeping
from raftctl.cluster.models import ExpiringKey, KeyPage
from raftctl.errors import CtlError
from raftctl.keys.cursor import Cursor
from raftctl.keys.retries import Call
from raftctl.keys.spool import Spool
from raftctl.keys.store import Store
from raftctl.keys.values import KEY_BYTES_MAX

_CHANGED_BYTES_MAX: Final = 1024 * 1024
"""A page of the result ends once it has this much of changed keys."""
_ROW_OVERHEAD_BYTES: Final = 100
_REREAD_KEYS: Final = 2000
"""Changed keys are read again together with their neighbours, because a request for each would take far longer."""
_TTL_ROUNDS: Final = 5
_TTL_NOT_READ: Final = "keys were deleted before their ttl could be read from a node of 0.9.0"

Row = tuple[bytes, bytes, int]
"""A key, its value and its revision."""
ReadPage = Callable[[bytes, bytes, int, Call], Awaitable[KeyPage]]
"""Takes a prefix, the key after which to begin, a number of keys and a call."""


class Source(NamedTuple):
    """How the pages are read.

    Attributes:
        read_page: Returns the next page of the listing.
        page_keys: The most keys of a page.
        read_with_ttls: The same for a page of all rows with their ttls. None if no ttls are wanted.
        only_expiring: Whether the pages leave out the permanent keys.
        is_stale: Whether to do without a quorum, and so without the changes.
        hidden: The prefix of the keys that are left out, if any.
        is_followed: Whether the revision of a single page is worth further requests to a node of 0.9.0.
    """

    read_page: ReadPage
    page_keys: int
    read_with_ttls: ReadPage | None = None
    only_expiring: bool = False
    is_stale: bool = False
    hidden: bytes | None = None
    is_followed: bool = False


class Listing:
    """The keys of a cursor. Call `read`, take the `pages`, and `close` it. The cursor is then at the listing's revision.

    Attributes:
        revision: The revision at which the store had exactly these keys, or None if stale pages may differ in that.
        page_count: How many pages were read from the nodes.
        is_complete: Whether the limit has certainly left out no key. It is known after the last of the `pages`.
    """

    def __init__(self, cursor: Cursor, source: Source, limit: int | None = None) -> None:
        self.revision: int | None = None
        self.page_count = 0
        self.is_complete = True
        self._cursor = cursor
        self._source = source
        self._limit = math.inf if limit is None else limit
        self._spool = Spool()
        cursor.has_renewals = source.read_with_ttls is not None

    def close(self) -> None:
        self._spool.close()

    async def read(self, on_progress: Callable[[int], None] = lambda _key_count: None) -> None:
        """Read all keys. If one page has them, that is normally the only request.

        Raises:
            CtlError: `changes_unavailable` if the keys cannot be had at one revision, or the error of a request.
        """
        after: bytes | None = b""
        key_count = removed_count = 0
        while after is not None:
            page = await self._read_page(after, self._limit - key_count + 2 * removed_count + 1)
            key_count += len(page.rows)
            on_progress(key_count)
            after = page.next
            may_have_more = after is not None and not self._is_hidden(after)
            may_end = after is None or key_count + may_have_more > self._limit
            await self._keep_up_with(page, is_last=may_end)
            if may_end and after is not None:
                removed_count = self._spool.count_removed(after, only_expiring=self._source.only_expiring)
                if key_count - removed_count >= self._limit:
                    self.is_complete = False
                    return

    async def _read_page(self, after: bytes, wanted: float) -> KeyPage:
        source, cursor = self._source, self._cursor
        # With `only_expiring`, the node's limit counts the keys that it scans, and few of those may expire.
        size = source.page_keys if source.only_expiring else int(max(1, min(source.page_keys, wanted)))
        call = cursor.new_call()
        page = await source.read_page(cursor.start, after, size if cursor.is_prefix else 1, call)
        cursor.note_answer(call)
        rows, following = page.rows or [(key, b"", 0) for key in page.keys], page.next
        if not cursor.is_prefix:  # a key sorts first among those that begin with it
            rows, following = [row for row in rows if row[0] == cursor.start], None
        if (hidden := source.hidden) is not None:
            if rows and rows[0][0][: len(hidden)] <= hidden <= rows[-1][0]:
                rows = [row for row in rows if not row[0].startswith(hidden)]
            if following is not None and following.startswith(hidden):
                following = max(following, hidden + b"\xff")
        page = replace(page, rows=rows, keys=[], next=following)
        self._spool.add_page(page)
        self.page_count += 1
        return page

    def _is_hidden(self, key: bytes) -> bool:
        return self._source.hidden is not None and key.startswith(self._source.hidden)

    async def _keep_up_with(self, page: KeyPage, *, is_last: bool) -> None:
        cursor = self._cursor
        is_first = self.page_count == 1
        if is_first:
            cursor.revision = max(cursor.revision, page.applied)
        if is_first and is_last and page.exact is None and not self._source.is_followed:
            # A page is of one moment, but 0.9.0 does not say of which. No later put is in the page.
            self.revision = cursor.revision = max([page.applied, *map(itemgetter(2), page.rows)])
        elif self._source.is_stale:
            self.revision = page.applied if is_first and page.exact else None
        elif not is_last:
            await self._collect_changes(page.applied)
        else:
            await self._collect_changes(page.applied if page.exact else await cursor.present_revision())
            for _ in range(_TTL_ROUNDS):
                if await self._read_unknown_ttls():
                    self.revision = cursor.revision
                    return
                await self._collect_changes(await cursor.present_revision())
            raise no_moment(_TTL_NOT_READ)

    async def move_to(self, revision: int) -> None:
        """Make a listing that was read that of a later revision.

        Raises:
            CtlError: As for `read`.
        """
        await self._collect_changes(revision, upto=revision)
        if not await self._read_unknown_ttls():
            raise no_moment(_TTL_NOT_READ)
        self.revision = self._cursor.revision = revision

    async def _collect_changes(self, at_least: int, upto: float = math.inf) -> None:
        cursor = self._cursor
        while cursor.revision < at_least:
            try:
                changes = await cursor.advance(wait_s=0.0)
            except CtlError as error:
                if error.code != "changes_unavailable":
                    raise
                raise no_moment(f"no node has the changes after revision {cursor.revision} any more") from error
            self._spool.add_changes(
                (change for change in changes if change.revision <= upto and not self._is_hidden(change.key_bytes)),
                are_ttls_known=cursor.has_renewals or self._source.read_with_ttls is None,
            )

    async def _read_unknown_ttls(self) -> bool:
        """Read the present ttl of each key that a node of 0.9.0 has reported. Return False if such a key is gone."""
        if self._cursor.has_renewals or self._source.read_with_ttls is None:
            return True
        has_found_all = True
        after = b""
        key = self._spool.next_with_unknown_ttl(after)
        while key is not None:
            page = await self._read_with_ttls(self._cursor.start, max(after, shortly_before(key)), _REREAD_KEYS)
            present, ttls = {row[0] for row in page.rows}, page.ttls()
            while key is not None and (page.next is None or key <= page.next):
                if key in present:
                    self._spool.set_ttl(key, ttls[key].ttl_ms if key in ttls else None)
                else:
                    has_found_all = False
                key = self._spool.next_with_unknown_ttl(key)
            after = page.next or b""
        return has_found_all

    async def _read_with_ttls(self, prefix: bytes, after: bytes, size: int) -> KeyPage:
        assert self._source.read_with_ttls is not None, "only a listing with ttls reads a key again"
        call = self._cursor.new_call()
        page = await self._source.read_with_ttls(prefix, after, size, call)
        self._cursor.note_answer(call)
        return page

    async def pages(self) -> AsyncGenerator[KeyPage]:
        """Yield the rows in order. A listing without rows has one empty page."""
        key_count = 0
        after = b""
        for listed in self._spool.pages():
            async with aclosing(self._with_changes(listed, after)) as pages:
                async for page in pages:
                    if key_count + len(page.rows) > self._limit:
                        self.is_complete = False
                        yield replace(page, rows=page.rows[: int(self._limit) - key_count])
                        return
                    key_count += len(page.rows)
                    if page.rows:
                        yield page
            after = listed.next or b""
        if not key_count:
            yield KeyPage()

    async def _with_changes(self, page: KeyPage, after: bytes) -> AsyncGenerator[KeyPage]:
        """Yield the rows from `after` to the end of a page, as they are at the listing's revision."""
        listed, ttls = page.rows, page.ttls()
        rows: list[Row] = []
        position = changed_bytes = 0

        def page_of_rows() -> KeyPage:
            return replace(page, rows=rows, expiring=[ttls.pop(row[0]) for row in rows if row[0] in ttls] if ttls else [])

        for key, revision, ttl_ms, value in self._spool.changes(after, page.next):
            before = bisect_left(listed, key, position, key=itemgetter(0))
            rows += listed[position:before]
            is_listed = before < len(listed) and listed[before][0] == key
            position = before + is_listed
            if revision is None and not is_listed and not self._source.only_expiring:
                continue  # the source has skipped this key
            if revision is None:
                row = listed[before] if is_listed else await self._read_newly_expiring(key)
            elif value is None or (self._source.only_expiring and ttl_ms is None):
                continue
            else:
                row = (key, value, revision)
            rows.append(row)
            ttls.pop(key, None)
            if ttl_ms is not None:
                ttls[key] = ExpiringKey(key, ttl_ms, ttl_ms)
            changed_bytes += len(key) + len(row[1]) + _ROW_OVERHEAD_BYTES
            if changed_bytes >= _CHANGED_BYTES_MAX:
                yield page_of_rows()
                rows, changed_bytes = [], 0
        rows += listed[position:]
        yield page_of_rows()

    async def _read_newly_expiring(self, key: bytes) -> Row:
        """Return the row of a key that its page has left out as permanent, before a renewal gave it a ttl."""
        rows = (await self._read_with_ttls(key, b"", 1)).rows
        if not rows or rows[0][0] != key or rows[0][2] > self._cursor.revision:
            raise no_moment("a key was changed just after it had got a ttl")
        return rows[0]


async def rows_to_follow(store: Store, cursor: Cursor) -> AsyncGenerator[list[Row]]:
    """Move a cursor to the present, and yield the keys that its later changes apply to."""
    cursor.revision = await cursor.present_revision()
    with closing(Listing(cursor, Source(store.page, store.page_keys, is_followed=True))) as listing:
        await listing.read()
        async for page in listing.pages():
            yield [row for row in page.rows if not is_ttl_bookkeeping(row[0])]  # no node reports their changes


async def bring_together(listings: Sequence[Listing], cursor: Cursor) -> None:
    """Give listings that were read the same revision. `cursor` is that of any of them."""
    if len({listing.revision for listing in listings}) > 1:
        present = await cursor.present_revision()
        for listing in listings:
            await listing.move_to(present)


def shortly_before(key: bytes) -> bytes:
    """Return a key that sorts before this one, with hardly any key between them."""
    return (key[:-1] + bytes([key[-1] - 1, 0xFF]))[:KEY_BYTES_MAX] if key[-1] else key[:-1]


def no_moment(why: str) -> CtlError:
    message = f"the keys cannot be listed as they were at one moment: {why}"
    return CtlError("changes_unavailable", message, hint="try again, or list fewer keys at once")
