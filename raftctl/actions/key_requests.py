"""Requests about keys: repeated until their answer is final, and continued page by page."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Final, TypeVar

from raftctl.advice import Advice, Command
from raftctl.client import transport
from raftctl.client.http import NoTimeLeftError
from raftctl.client.interface import find_key
from raftctl.cluster.models import KeyPage, Value
from raftctl.errors import CtlError, ExitCode
from raftctl.session import Session

T = TypeVar("T")

PAGE_KEYS = 20_000
"""The most keys that an endpoint returns in one page."""
_REPORT_AFTER_S = 1.0
"""After this time the user is informed of the retries."""
_NODES_RUNNING = Advice("check that the nodes are running", Command("status"))
_RESTARTING: Final = frozenset({"raft_stopped", "shutting_down"})
"""Refusals of a node that is being restarted, while the others elect a leader."""


def until_decided(session: Session, attempt: Callable[[], T]) -> T:
    """Retry until the answer is final. Repeating a write is safe, because its request id makes it take effect
    only once.

    Raises:
        CtlError: The final error, or the last error at the deadline. An attempt that may have been carried
            out takes precedence over a later attempt that was not.
    """
    try_for_s = session.timeout_s
    last: CtlError | None = None
    report_at: float | None = time.monotonic() + _REPORT_AFTER_S
    unknown: CtlError | None = None
    while True:
        try:
            return attempt()
        except CtlError as error:
            is_open = unknown is not None and error.exit_code in {ExitCode.REFUSED, ExitCode.AUTH}
            # A refusal does not tell whether an earlier attempt took effect.
            if not (error.is_transient or error.code in _RESTARTING or is_open):
                raise
            unknown = error if error.outcome_unknown else unknown
            was_too_late = isinstance(error, NoTimeLeftError) or error.code == "out_of_time"
            if last is None or not was_too_late:  # an attempt that had no time left says nothing about the cluster
                last = error
            if not session.deadline.again(every_s=0.2):
                raise _deadline_error(last, unknown, try_for_s) from error
            if report_at is not None and time.monotonic() >= report_at:
                session.output.note(f"{error.message}; retrying for up to {try_for_s:g} s")
                report_at = None


def _deadline_error(last: CtlError, unknown: CtlError | None, tried_for_s: float) -> CtlError:
    """Return the error at the deadline."""
    whole = unknown or last
    message = whole.message if whole is last else f"{whole.message}; then: {last.message}"
    if tried_for_s:
        message += f"; gave up after {tried_for_s:g} s (--timeout)"
    hint = whole.hint or last.hint or _NODES_RUNNING
    return CtlError(whole.code, message, hint=hint, rule_ids=whole.rule_ids, status=whole.status)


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
        content: As in `HttpClusterClient.kv_list`.
        after: Begin after this key.
        limit: End after this many keys; the last page then has a `next` if there may be more.
        page_keys: Less than `PAGE_KEYS`, for smaller pages.
        ahead: Prefetch the next page. The caller must not use the client while it handles a page.
    """

    def read(after: bytes | None, size: int, result: Future[KeyPage]) -> None:
        session.deadline.restart()
        ask = partial(session.engine.kv_list, prefix, after=after, limit=size, consistency=consistency, content=content)
        try:
            result.set_result(until_decided(session, ask))
        except Exception as error:  # noqa: BLE001 (raised where the page is awaited)
            result.set_exception(error)

    page: KeyPage | None = None
    while limit != 0 and (page is None or after is not None):
        coming: Future[KeyPage] = Future()
        work = partial(read, after, min(page_keys or PAGE_KEYS, limit or PAGE_KEYS), coming)
        if ahead and page is not None:
            transport.in_background(work)
        if page is not None:
            yield page
        if not ahead or page is None:
            work()
        page = coming.result()
        after = page.next
        limit = limit and limit - len(page.rows or page.keys)
    if page is not None:
        yield page


def read_key(session: Session, key: bytes) -> Value | None:
    """Return the value and revision of a key, or None if there is no such key.

    Raises:
        CtlError: The cluster gave no answer within `--timeout`.
    """
    return until_decided(session, partial(find_key, session.client, key, "linearizable"))


def count_keys(session: Session, prefix: bytes, consistency: str = "linearizable") -> int:
    """Return the number of keys with a prefix."""
    return sum(page.count for page in pages(session, prefix, "count", consistency=consistency))
