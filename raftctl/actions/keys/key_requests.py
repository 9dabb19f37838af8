"""How commands use the client for keys: with their `--timeout`, and page by page."""

from __future__ import annotations

import base64
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from raftctl.client.parallel import ParallelCalls
from raftctl.cluster.models import KeyPage, Value
from raftctl.errors import CtlError, ignoring
from raftctl.keys.retries import Call
from raftctl.keys.store import Store
from raftctl.session import Session

PAGE_KEYS = 20_000
"""The most keys that an endpoint returns in one page."""
_REPORT_AFTER_S = 1.0
"""After this time the user is informed of the retries."""


def new_call(session: Session) -> Call:
    """Return a call that is retried until `--timeout`, and says why if that takes a while."""
    report_at = time.monotonic() + _REPORT_AFTER_S

    def report(error: CtlError) -> None:
        if time.monotonic() >= report_at:
            call.on_retry = None
            session.output.note(f"{error.message}; retrying for up to {call.timeout_s:g} s")

    call = Call(session.deadline.seconds, on_retry=report)
    return call


def open_store(session: Session) -> Store:
    """Return the client for a command that may run for months. From now on, `--timeout` applies to each call."""
    session.deadline.lift()
    return session.engine.open_long_running_store(session.timeout_s)


def pages(
    session: Session,
    prefix: bytes,
    content: str,
    *,
    after: bytes | None = None,
    limit: int | None = None,
    page_keys: int | None = None,
    consistency: str = "linearizable",
    ahead: bool = False,
) -> Iterator[KeyPage]:
    """Yield the keys with a prefix in order. Each page is a separate read, with a `--timeout` of its
    own.

    Args:
        content: What a page has: `rows`, `revisions` (rows without values), `keys`, `count` or `usage`.
        after: Begin after this key.
        limit: End after this many keys; the last page then has a `next` if there may be more.
        page_keys: Less than `PAGE_KEYS`, for smaller pages.
        ahead: Prefetch the next page. The caller must not use the client while it handles a page.
    """

    def read(after_key: bytes | None, size: int) -> KeyPage:
        session.deadline.restart()
        return session.engine.kv_list(
            prefix, new_call(session), after=after_key, limit=size, consistency=consistency, content=content
        )

    return page_by_page(read, after=after, limit=limit, page_keys=page_keys, ahead=ahead)


def page_by_page(
    read: Callable[[bytes | None, int], KeyPage],
    *,
    after: bytes | None,
    limit: int | None,
    page_keys: int | None,
    ahead: bool,
) -> Iterator[KeyPage]:
    """Yield the pages of `read`, which takes the key after which to begin and a size. The options are those of `pages`."""

    def read_page(after_key: bytes | None, keys_left: int | None) -> KeyPage:
        return read(after_key, min(page_keys or PAGE_KEYS, PAGE_KEYS if keys_left is None else keys_left))

    if limit == 0:
        return
    keys_left = limit  # None if there is no limit
    page = read_page(after, keys_left)
    while True:
        if keys_left is not None:
            keys_left -= len(page.rows or page.keys)
        if keys_left == 0 or page.next is None:
            yield page
            return
        reading = ParallelCalls(partial(read_page, keys_left=keys_left))
        reading.add([page.next])
        if ahead:
            reading.start_waiting_calls()
        yield page
        arrival = reading.next()
        assert arrival is not None, "the read is awaited without a time limit"
        _after_key, page = arrival


def read_key(session: Session, key: bytes) -> Value | None:
    """Return the value and revision of a key, or None if there is no such key.

    Raises:
        CtlError: The cluster gave no answer within `--timeout`.
    """
    with ignoring("key_not_found"):
        return session.engine.kv_get(key, consistency="linearizable", call=new_call(session))
    return None


def allowed_prefixes(error: CtlError) -> list[bytes]:
    """Return the prefixes that a refusal names, or nothing if it is not about a credential that is limited to prefixes."""
    encoded = error.measured.get("prefixes_base64")
    return [base64.b64decode(one) for one in encoded] if error.code == "forbidden" and isinstance(encoded, list) else []


def outermost(prefixes: Iterable[bytes]) -> list[bytes]:
    """Return, in order, the prefixes that no other one covers."""
    distinct = set(prefixes)
    return sorted(one for one in distinct if not any(one.startswith(other) for other in distinct - {one}))


def count_keys(session: Session, prefix: bytes, consistency: str = "linearizable") -> int:
    """Return the number of keys with a prefix."""
    return sum(page.count for page in pages(session, prefix, "count", consistency=consistency))
