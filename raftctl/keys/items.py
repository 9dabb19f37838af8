"""The iterators that `list` returns."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import aclosing, closing
from typing import Self

from raftctl.cluster.models import KeyPage
from raftctl.errors import CtlError
from raftctl.keys.cursor import Cursor
from raftctl.keys.errors import public_errors
from raftctl.keys.listing import Listing, Source, no_moment
from raftctl.keys.retries import Call
from raftctl.keys.slots import acquire_slot
from raftctl.keys.store import Store
from raftctl.keys.threads import iterate
from raftctl.keys.values import Item, as_text


def new_listing(store: Store, prefix: bytes, new_call: Callable[[], Call]) -> Listing:
    """Return a listing that takes a slot for each page, so that the client's other calls get their turn in between."""

    async def read_page(start: bytes, after: bytes, size: int, call: Call) -> KeyPage:
        async with acquire_slot(store.driver, call):
            return await store.page(start, after, size, call)

    return Listing(Cursor(store, prefix, new_call, is_prefix=True, cluster=""), Source(read_page, store.page_keys))


async def _read_pages(listing: Listing) -> AsyncGenerator[KeyPage]:
    with public_errors(is_read=True), closing(listing):
        try:
            await listing.read()
        except CtlError as error:
            if error.code == "other_cluster" and listing.page_count:  # the settings are right, as the first page shows
                raise no_moment("another cluster has taken over, as after a restore") from error
            raise
        async with aclosing(listing.pages()) as pages:
            async for page in pages:
                yield page


class Items:
    """The iterator that `Keys.list` returns. Its first step reads all keys."""

    def __init__(self, listing: Listing) -> None:
        self._listing = listing
        self._items = _items(listing)

    @property
    def revision(self) -> int | None:
        """The revision at which the store had exactly these items. It is None before the first step."""
        return self._listing.revision

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Item:
        return next(self._items)

    def close(self) -> None:
        """Free the remaining items. Dropping the iterator does that too."""
        self._items.close()


def _items(listing: Listing) -> Generator[Item]:
    for page in iterate(_read_pages(listing)):
        for key, value, revision in page.rows:
            yield Item(as_text(key), value, revision)


class AsyncItems:
    """The iterator that `AsyncKeys.list` returns. Its first step reads all keys."""

    def __init__(self, listing: Listing, store: Store) -> None:
        self._listing = listing
        self._items = _async_items(listing, store)

    @property
    def revision(self) -> int | None:
        """The revision at which the store had exactly these items. It is None before the first step."""
        return self._listing.revision

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Item:
        return await anext(self._items)

    async def aclose(self) -> None:
        """Free the remaining items. Dropping the iterator does that too."""
        await self._items.aclose()


async def _async_items(listing: Listing, store: Store) -> AsyncGenerator[Item]:
    async with aclosing(_read_pages(listing)) as pages:
        async for page in pages:
            for key, value, revision in page.rows:
                yield Item(as_text(key), value, revision)
            await store.driver.sleep(0)  # the next page needs no request, but the loop may have locks to renew
