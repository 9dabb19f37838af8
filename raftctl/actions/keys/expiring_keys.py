"""Reads the ttl of a key."""

from __future__ import annotations

from raftctl.actions.keys.key_changes import OWN_PREFIX
from raftctl.cluster.models import ExpiringKey, Value
from raftctl.errors import CtlError
from raftctl.keys.retries import Call
from raftctl.session import Session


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
