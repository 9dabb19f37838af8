"""How commands list keys at one revision (`raftctl/keys/listing.py`)."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Literal

from raftctl.actions.keys import key_requests
from raftctl.actions.keys.key_changes import OWN_PREFIX
from raftctl.cluster.models import KeyPage
from raftctl.keys.cursor import Cursor
from raftctl.keys.listing import Listing, Source, bring_together
from raftctl.keys.retries import Call
from raftctl.keys.store import Store
from raftctl.keys.threads import iterate, run
from raftctl.session import Session

Content = Literal["keys", "rows", "ttls", "expiring"]
"""What is read: only the keys, whole rows, rows with their ttls, or only the rows that have a ttl."""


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


def read_named(
    session: Session, keys: Iterable[bytes], content: Content, *, consistency: str = "linearizable", timed: bool = False
) -> tuple[list[KeyPage], int | None]:
    """Return a page for each key, which is empty if the key is absent, and their revision. Stale pages may have none."""
    source = _source(session, content, consistency, timed=timed)
    cursors: list[Cursor] = []
    listings: list[Listing] = []
    with ExitStack() as stack:
        for key in keys:
            cursors.append(_cursor(session, key, is_prefix=False, cluster=cursors[0].cluster if cursors else ""))
            listings.append(stack.enter_context(closing(Listing(cursors[-1], source))))
            run(listings[-1].read())
        if cursors and not source.is_stale:
            run(bring_together(listings, cursors[0]))
        revisions = {listing.revision for listing in listings}
        return [page for listing in listings for page in pages_of(listing)], revisions.pop() if len(revisions) == 1 else None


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
        if not has_ttls:
            return engine.kv_list(prefix, call, after=after, limit=size, consistency=consistency, content=content)
        return engine.kv_list_with_expiry(
            prefix, call, after=after, limit=size, consistency=consistency, only=only, timed=timed
        )

    async def read_with_ttls(prefix: bytes, after: bytes, size: int, call: Call) -> KeyPage:
        return engine.kv_list_with_expiry(prefix, call, after=after, limit=size, consistency=consistency)

    return Source(read_page, key_requests.PAGE_KEYS, read_with_ttls if has_ttls else None, only, consistency == "stale")
