"""Warns before a command deletes or overwrites a held lock, which is an expiring key whose value names a holder.

The reads for a warning never fail a write: their errors are not raised, and their time does not count toward
`--timeout`. Those for a single key are stale reads, which wait for no election.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from raftctl.actions.keys.expiring_keys import expiring_pages, with_ttl
from raftctl.client.interface import find_key
from raftctl.cluster.lock_holder import LockHolder, holder_in
from raftctl.cluster.models import Value
from raftctl.errors import CtlError, or_error
from raftctl.session import Session
from raftctl.text import printable

_READ_WITHIN_S: Final = 2.0


def warn_of_locks(session: Session, holders: Mapping[bytes, LockHolder]) -> None:
    """Name the holders of the locks that are about to be broken, also with `--quiet`."""
    if not holders:
        return
    locks = ", ".join(
        f"the lock {printable(key.decode('utf-8', 'backslashreplace'))} is held by {holder}"
        for key, holder in holders.items()
    )
    session.output.warn(
        f"{locks}; after this change, two jobs may run at once",
        "the safe way to stop a holder is to overwrite its key with the same --ttl",
        always=session.output.stderr_takes_text,
    )


def check_before_write(session: Session, key: bytes, if_revision: int | None, new_ttl_s: float | None = None) -> None:
    """Warn before the next write if it would break a lock, with this condition and this ttl.

    The key is read once the write has found a node, so that silent nodes are not waited for twice.
    """

    def check() -> None:
        with session.deadline.aside(_time_for_read_s(session)):
            found = or_error(find_key, session.client, key, "stale")
        if isinstance(found, Value) and if_revision in {None, found.revision}:
            check_value(session, key, found, new_ttl_s)

    session.engine.caller.before_next_write = check


def check_value(session: Session, key: bytes, found: Value, new_ttl_s: float | None = None) -> None:
    """Warn if a key that was just `found` is a lock. If its ttl cannot be read, its value alone decides."""
    holder = holder_in(found.value)
    if holder is None:
        return
    with session.deadline.aside(_time_for_read_s(session)):
        read = or_error(with_ttl, session, key, found, "stale")
    if not isinstance(read, CtlError):
        _, ttl = read
        if ttl is None:
            return
        if new_ttl_s is not None and ttl.ttl_ms is not None and round(new_ttl_s * 1000) >= ttl.ttl_ms:
            return  # the holder cannot renew the new value, and so has stopped before that value expires
    warn_of_locks(session, {key: holder})


def _time_for_read_s(session: Session) -> float:
    return min(_READ_WITHIN_S, session.timeout_s / 5) if session.timeout_s else _READ_WITHIN_S


def check_prefix(session: Session, prefix: bytes, upto_revision: int) -> None:
    """Warn of the locks that have a prefix, and at most this revision."""
    holders: dict[bytes, LockHolder] = {}
    try:
        for page in expiring_pages(session, prefix, timed=False):
            for key, value, revision in page.rows:
                if revision <= upto_revision and (holder := holder_in(value)):
                    holders[key] = holder
    except CtlError as error:
        session.output.warn(f"not all keys could be checked for held locks: {error.message}")
    session.deadline.restart()
    warn_of_locks(session, holders)
