"""Requests about keys: repeated until their answer is final, and continued page by page."""

from __future__ import annotations

import base64
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import TypeVar

from raftctl.client import transport
from raftctl.client.http import NoTimeLeftError
from raftctl.client.interface import find_key
from raftctl.client.key_protocol import deadline_error
from raftctl.cluster.models import KeyPage, Value
from raftctl.errors import CtlError, ExitCode
from raftctl.session import Session

T = TypeVar("T")

PAGE_KEYS = 20_000
"""The most keys that an endpoint returns in one page."""
_REPORT_AFTER_S = 1.0
"""After this time the user is informed of the retries."""


def until_decided(session: Session, attempt: Callable[[], T]) -> T:
    """Retry until the answer is final. Repeating a write is safe, because its request id makes it take effect
    only once, for as long as the cluster remembers that id.

    If the reply to an attempt is lost, that attempt may have taken effect, and a later refusal does not disprove
    that. So its error is remembered as `unknown_outcome`, and from then on refusals are retried too.

    Raises:
        CtlError: The final error, or the last error at the deadline. An attempt that may have been carried
            out takes precedence over a later attempt that was not.
    """
    try_for_s = session.timeout_s
    last_error: CtlError | None = None
    unknown_outcome: CtlError | None = None  # the error of the last attempt that may have been carried out
    report_at = time.monotonic() + _REPORT_AFTER_S
    is_reported = False
    while True:
        try:
            return attempt()
        except CtlError as error:
            if _is_final(error, may_have_taken_effect=unknown_outcome is not None):
                raise
            if error.outcome_unknown:
                unknown_outcome = error
            last_error = _more_telling(last_error, error)
            if not session.deadline.again(every_s=0.2):
                raise deadline_error(last_error, unknown_outcome, try_for_s, "--timeout") from error
            if not is_reported and time.monotonic() >= report_at:
                session.output.note(f"{error.message}; retrying for up to {try_for_s:g} s")
                is_reported = True


def _more_telling(previous: CtlError | None, latest: CtlError) -> CtlError:
    """Return the latest error, unless its attempt had no time left. Such an error says nothing about the cluster."""
    had_no_time_left = isinstance(latest, NoTimeLeftError) or latest.code == "out_of_time"
    if had_no_time_left and previous is not None:
        return previous
    return latest


def _is_final(error: CtlError, *, may_have_taken_effect: bool) -> bool:
    """Return whether an error ends the retries. `may_have_taken_effect` refers to the earlier attempts."""
    if error.meaning.try_again:
        return False
    is_refusal = error.exit_code in {ExitCode.REFUSED, ExitCode.AUTH}
    if is_refusal:
        return not may_have_taken_effect  # a refusal does not tell whether an earlier attempt took effect
    return True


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
        ask = partial(session.engine.kv_list, prefix, after=after_key, limit=size, consistency=consistency, content=content)
        return until_decided(session, ask)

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
        read_next_page = partial(read_page, page.next, keys_left)
        if ahead:
            prefetch = _begun_in_background(read_next_page)
            yield page
            page = prefetch.result()
        else:
            yield page
            page = read_next_page()


def _begun_in_background(work: Callable[[], T]) -> Future[T]:
    result: Future[T] = Future()

    def run() -> None:
        try:
            result.set_result(work())
        except Exception as error:  # noqa: BLE001 (raised where the result is awaited)
            result.set_exception(error)

    transport.in_background(run)
    return result


def read_key(session: Session, key: bytes) -> Value | None:
    """Return the value and revision of a key, or None if there is no such key.

    Raises:
        CtlError: The cluster gave no answer within `--timeout`.
    """
    return until_decided(session, partial(find_key, session.client, key, "linearizable"))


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
