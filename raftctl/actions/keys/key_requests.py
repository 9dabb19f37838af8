"""How commands use the client for keys: with their `--timeout`, and page by page."""

from __future__ import annotations

import base64
import time
from collections.abc import Callable, Iterator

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


def pages(session: Session, prefix: bytes, content: str, consistency: str) -> Iterator[KeyPage]:
    """Yield the `count` or the `usage` of a prefix in pages, each with a `--timeout` of its own. They are not of one moment."""
    after: bytes | None = b""
    while after is not None:
        session.deadline.restart()
        page = session.engine.kv_list(
            prefix, new_call(session), after=after, limit=PAGE_KEYS, consistency=consistency, content=content
        )
        after = page.next
        yield page


def read_key(session: Session, key: bytes) -> Value | None:
    """Return the value and revision of a key, or None if there is no such key.

    Raises:
        CtlError: The cluster gave no answer within `--timeout`.
    """
    with ignoring("key_not_found"):
        return session.engine.kv_get(key, consistency="linearizable", call=new_call(session))
    return None


def within_rights[T](prefix: bytes, read: Callable[[list[bytes]], T]) -> T:
    """Call `read` with a prefix or, if the credential may read only parts of it, with the prefixes of those parts in order."""
    try:
        return read([prefix])
    except CtlError as error:
        encoded = error.measured.get("prefixes_base64") if error.code == "forbidden" else None
        allowed = {base64.b64decode(one) for one in encoded} if isinstance(encoded, list) else set()
        outermost = sorted(one for one in allowed if not one.startswith(tuple(allowed - {one})))
        if not (parts := [one for one in outermost if one.startswith(prefix)]):
            raise
    return read(parts)


def count_keys(session: Session, prefix: bytes, consistency: str = "linearizable") -> int:
    """Return the number of keys with a prefix."""
    return sum(page.count for page in pages(session, prefix, "count", consistency))
