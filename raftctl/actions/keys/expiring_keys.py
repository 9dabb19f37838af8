"""Lists keys together with whether they have a ttl."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from raftctl.actions.keys.key_changes import OWN_PREFIX
from raftctl.actions.keys.key_requests import new_call, page_by_page
from raftctl.cluster.models import ExpiringKey, KeyPage, Value
from raftctl.errors import CtlError
from raftctl.keys.retries import Call
from raftctl.session import Session


def pages_with_ttls(
    session: Session,
    prefix: bytes,
    *,
    after: bytes | None = None,
    limit: int | None = None,
    page_keys: int | None = None,
    consistency: str = "linearizable",
    ahead: bool = False,
    timed: bool = False,
) -> Iterator[KeyPage]:
    """Yield the rows with a prefix, in pages that have the field `expiring`.

    `timed` says that the time that is left of a ttl will be shown. The other options are those of `key_requests.pages`.
    """
    read = partial(_read_page, session, prefix, consistency=consistency, only=False, timed=timed)
    return page_by_page(read, after=after, limit=limit, page_keys=page_keys, ahead=ahead)


def expiring_pages(
    session: Session, prefix: bytes, limit: int | None = None, consistency: str = "linearizable", *, timed: bool = True
) -> Iterator[KeyPage]:
    """Yield only the rows that expire. Only the last page may be empty."""
    keys_left = limit
    # The node's limit counts the keys that it scans, and few of those may expire. So whole pages are read, and then cut.
    read = partial(_read_page, session, prefix, consistency=consistency, only=True, timed=timed)
    for page in page_by_page(read, after=None, limit=None, page_keys=None, ahead=False):
        rows = page.rows
        if keys_left is not None:
            if len(rows) >= keys_left:
                following = page.next if len(rows) == keys_left else rows[keys_left - 1][0]
                yield replace(page, rows=rows[:keys_left], next=following)
                return
            keys_left -= len(rows)
        if rows or page.next is None:
            yield page


def _read_page(
    session: Session, prefix: bytes, after: bytes | None, size: int, *, consistency: str, only: bool, timed: bool
) -> KeyPage:
    session.deadline.restart()
    return session.engine.kv_list_with_expiry(
        prefix, new_call(session), after=after, limit=size, consistency=consistency, only=only, timed=timed
    )


def with_ttl(session: Session, key: bytes, found: Value, consistency: str) -> tuple[Value, ExpiringKey | None]:
    """Return a key that was just `found`, or a newer state of it, together with its ttl if it has one.

    Raises:
        CtlError: It is not known whether the key has a ttl.
    """
    if key.startswith(OWN_PREFIX):
        return found, None
    page = session.engine.kv_list_with_expiry(key, Call(0.0), after=None, limit=1, consistency=consistency, timed=True)
    if not page.rows or page.rows[0][0] != key:  # a key sorts first among those that begin with it
        raise CtlError("key_not_found", "the key has just expired or been deleted")
    _, value, revision = page.rows[0]
    return Value(value, revision), page.expiring[0] if page.expiring else None
