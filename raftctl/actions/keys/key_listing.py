"""How commands list keys at one revision (`raftctl/keys/listing.py`)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from typing import Final, Literal

from msgspec.structs import replace

from raftctl.actions.keys import key_requests
from raftctl.actions.keys.key_changes import OWN_PREFIX
from raftctl.cluster.models import KeyPage
from raftctl.errors import CtlError
from raftctl.keys.cursor import Cursor
from raftctl.keys.listing import Listing, ReadPage, Row, Source, bring_together, shortly_before
from raftctl.keys.retries import Call
from raftctl.keys.store import Store
from raftctl.keys.threads import iterate, run
from raftctl.session import Session

Content = Literal["keys", "sizes", "rows", "ttls", "expiring"]
"""What is read: only the keys, what `size_of` needs, whole rows, rows with their ttls, or only the rows that have a ttl."""
_NEIGHBOUR_KEYS: Final = 2000
"""How many keys are read at once to find the chosen ones."""


@contextmanager
def listed(
    session: Session,
    prefix: bytes,
    content: Content,
    *,
    limit: int | None = None,
    consistency: str = "linearizable",
    timed: bool = False,
    hides_own: bool = False,
    on_progress: Callable[[int], None] = lambda _key_count: None,
) -> Iterator[Listing]:
    """Read the keys with a prefix, and yield them. Each request has a `--timeout` of its own.

    Args:
        timed: Whether the time that is left of a ttl will be shown.
        hides_own: Leave out the keys below raftctl/.
        on_progress: Gets the number of keys that were read so far.
    """
    source = _source(session, content, consistency, timed=timed)._replace(hidden=OWN_PREFIX if hides_own else None)
    with closing(Listing(_cursor(session, prefix, is_prefix=True), source, limit)) as listing:
        run(listing.read(on_progress))
        yield listing


def pages_of(listing: Listing) -> Iterator[KeyPage]:
    return iterate(listing.pages())


def size_of(row: Row) -> int:
    """Return the bytes of a key and its value. A row of `sizes` has that number as its value, and no revision."""
    key, value, revision = row
    return len(key) + len(value) if revision else int(value)


@contextmanager
def listed_together(
    session: Session,
    starts: Sequence[bytes],
    content: Content,
    *,
    are_prefixes: bool = True,
    consistency: str = "linearizable",
    timed: bool = False,
    chosen: Iterator[bytes] | None = None,
) -> Iterator[tuple[Iterator[KeyPage], int | None]]:
    """Read several prefixes or keys, and yield their pages and their revision. Stale pages may have none.

    Args:
        chosen: The only keys that are needed, in order, as the prefixes must be then. The pages may have others too.
    """
    source = _source(session, content, consistency, timed=timed)._replace(is_followed=len(starts) > 1)
    if chosen is not None:
        source = source._replace(read_page=_skipping(source.read_page, chosen))
    cursors: list[Cursor] = []
    listings: list[Listing] = []
    with ExitStack() as stack:
        for start in starts:
            cursors.append(_cursor(session, start, is_prefix=are_prefixes, cluster=cursors[0].cluster if cursors else ""))
            listings.append(stack.enter_context(closing(Listing(cursors[-1], source))))
            run(listings[-1].read())
        if cursors and not source.is_stale:
            run(bring_together(listings, cursors[0]))
        revisions = {listing.revision for listing in listings}
        yield (page for listing in listings for page in pages_of(listing)), revisions.pop() if len(revisions) == 1 else None


def read_named(
    session: Session, keys: Iterable[bytes], content: Content, *, consistency: str = "linearizable", timed: bool = False
) -> tuple[list[KeyPage], int | None]:
    """Return a page for each key, which is empty if the key is absent, and their revision. Stale pages may have none."""
    listing = listed_together(session, [*keys], content, are_prefixes=False, consistency=consistency, timed=timed)
    with listing as (pages, revision):
        return [*pages], revision


def _skipping(read_page: ReadPage, chosen: Iterator[bytes]) -> ReadPage:
    """Return a reader whose pages begin near the next chosen key, have no other keys, and end with the last chosen one."""
    wanted = next(chosen, None)

    def advance_to(key: bytes) -> bytes | None:
        nonlocal wanted
        while wanted is not None and wanted < key:
            wanted = next(chosen, None)
        return wanted

    async def read(prefix: bytes, after: bytes, size: int, call: Call) -> KeyPage:
        if (first := advance_to(prefix)) is not None:
            after = max(after, shortly_before(first))
        page = await read_page(prefix, after, min(size, _NEIGHBOUR_KEYS), call)
        rows = [row for row in page.rows if advance_to(row[0]) == row[0]]
        following = None if page.next is None else advance_to(page.next + b"\0")
        return replace(page, rows=rows, next=page.next if following and following.startswith(prefix) else None)

    return read


def _cursor(session: Session, start: bytes, *, is_prefix: bool, cluster: str = "") -> Cursor:
    def new_call() -> Call:
        session.deadline.restart()
        return key_requests.new_call(session)

    return Cursor(Store(session.engine.caller, session.timeout_s), start, new_call, is_prefix=is_prefix, cluster=cluster)


def _source(session: Session, content: Content, consistency: str, *, timed: bool) -> Source:
    engine = session.engine
    has_ttls = content in {"ttls", "expiring"}
    only = content == "expiring"

    async def read_page(prefix: bytes, after: bytes, size: int, call: Call) -> KeyPage:
        if content == "sizes":
            return _read_sizes(session, prefix, call, after=after, limit=size, consistency=consistency)
        if not has_ttls:
            return engine.kv_list(prefix, call, after=after, limit=size, consistency=consistency, content=content)
        return engine.kv_list_with_expiry(
            prefix, call, after=after, limit=size, consistency=consistency, only=only, timed=timed
        )

    async def read_with_ttls(prefix: bytes, after: bytes, size: int, call: Call) -> KeyPage:
        return engine.kv_list_with_expiry(prefix, call, after=after, limit=size, consistency=consistency)

    return Source(read_page, key_requests.PAGE_KEYS, read_with_ttls if has_ttls else None, only, consistency == "stale")


def _read_sizes(session: Session, prefix: bytes, call: Call, *, after: bytes, limit: int, consistency: str) -> KeyPage:
    read = partial(session.engine.kv_list, prefix, call, after=after, limit=limit, consistency=consistency)
    try:
        page = read(content="sizes")
        sizes = zip(page.keys, page.sizes, strict=True)
    except CtlError as error:
        if error.code != "malformed":
            raise
        page = read(content="rows")  # a node of 0.9.0 has no sizes
        sizes = zip([row[0] for row in page.rows], map(size_of, page.rows), strict=True)
    return replace(page, rows=[(key, b"%d" % size, 0) for key, size in sizes], keys=[], sizes=[])
