"""The rule `held-locks`: no command deletes or overwrites a held lock, which is an expiring key that names a holder."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from itertools import islice
from typing import Final

from raftctl.actions.keys.key_listing import listed, pages_of
from raftctl.advice import KEY, Advice, Command, Placeholder
from raftctl.checks.findings import Finding, apply_relevant_overrides, enforce, finding, unknown
from raftctl.cluster.lock_holder import LockHolder, holder_in
from raftctl.errors import CtlError, ignoring
from raftctl.keys.retries import Call
from raftctl.keys.values import as_text
from raftctl.session import Session
from raftctl.text import printable

_REQUIRED: Final = "no held lock"
_NAMED_MAX: Final = 5
_OVERRIDE: Final = "if two jobs may run at once, add --override held-locks"


def no_held_locks(holders: Mapping[bytes, LockHolder], ttl_ms: int | None = None) -> Finding:
    """Return the rule for a change that would break these locks. `ttl_ms` is that of the only lock, if it is known."""
    if not holders:
        return finding("held-locks", True, "no held lock is affected", _REQUIRED, overridable=True)
    named = ", ".join(
        f"the lock {printable(key.decode('utf-8', 'backslashreplace'))} is held by {holder}"
        for key, holder in islice(holders.items(), _NAMED_MAX)
    )
    if len(holders) > _NAMED_MAX:
        named += f", and {len(holders) - _NAMED_MAX:,} more locks are held"
    key = as_text(next(iter(holders))) if len(holders) == 1 else KEY
    stop = Command("kv put", key, "stopped", ttl=Placeholder("TTL") if ttl_ms is None else f"{ttl_ms / 1000:.10g}s")
    hint = Advice("to stop a holder safely, overwrite its key with the same ttl, and let it expire", stop, _OVERRIDE)
    measured = f"{named}; after this change, two jobs may run at once"
    return finding("held-locks", False, measured, _REQUIRED, hint=hint, overridable=True)


def no_held_locks_below(session: Session, prefix: bytes, upto_revision: int) -> Finding:
    """Return the rule for deleting the keys that have a prefix, and at most this revision."""
    holders: dict[bytes, LockHolder] = {}
    try:
        with listed(session, prefix, "expiring") as listing:
            for page in pages_of(listing):
                for key, value, revision in page.rows:
                    if revision <= upto_revision and (holder := holder_in(value)):
                        holders[key] = holder
    except CtlError as error:
        return _unchecked(error)
    finally:
        session.deadline.restart()
    return no_held_locks(holders)


def _unchecked(error: CtlError) -> Finding:
    why = f"not all keys could be checked for held locks: {error.message}"
    return unknown("held-locks", why, _REQUIRED, hint=Advice("repeat the command", _OVERRIDE), overridable=True)


def check_key(session: Session, key: bytes, if_revision: int | None, new_ttl_s: float | None, url: str = "") -> None:
    """Enforce the rule for a write of one key, with this condition and this ttl. The reads take no time of `--timeout`.

    Args:
        url: The node that is about to get the write.

    Raises:
        CtlError: The write is refused, or the key cannot be read and the rule is not overridden.
    """
    try:
        with session.deadline.aside(session.deadline.left_s):
            found = _judge_write(session, key, if_revision, new_ttl_s, url)
    except CtlError as error:
        if "held-locks" not in session.flags.override:
            raise  # the write would fare no better at this node, so both are tried again
        found = _unchecked(error)
    judged = apply_relevant_overrides([found], session.flags.override)
    enforce(judged, f"change {printable(key.decode('utf-8', 'backslashreplace'))}")
    session.warn_of(judged)


def _judge_write(session: Session, key: bytes, if_revision: int | None, new_ttl_s: float | None, url: str) -> Finding:
    """Return the rule for a write of one key."""
    engine = session.engine
    new_call = partial(Call, 0.0, once=bool(url), only_at=url, needs_leader=True)
    # A follower may forward the write, although it lags and so has missed a lock or its release.
    consistency = "stale" if url == engine.caller.members.leader_url else "linearizable"
    found = None
    with ignoring("key_not_found"):
        found = engine.kv_get(key, consistency=consistency, call=new_call())
    if found is None or if_revision not in {None, found.revision} or (holder := holder_in(found.value)) is None:
        return no_held_locks({})
    page = engine.kv_list_with_expiry(key, new_call(), after=None, limit=1, consistency=consistency)
    if not page.expiring or page.rows[0][0] != key:  # a key sorts first among those that begin with it
        return no_held_locks({})
    ttl_ms = page.expiring[0].ttl_ms
    if new_ttl_s is not None and ttl_ms is not None and round(new_ttl_s * 1000) >= ttl_ms:
        return no_held_locks({})  # the holder cannot renew the new value, and so has stopped before that value expires
    return no_held_locks({key: holder}, ttl_ms)
