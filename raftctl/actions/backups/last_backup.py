"""Reads the cluster's record of its last backup."""

from __future__ import annotations

import datetime as dt

from raft_engine.common.backup_record import RECORD_KEY, BackupRecord, decode_record
from raftctl.client.interface import find_key
from raftctl.errors import CtlError
from raftctl.session import Session


def read_record(session: Session) -> BackupRecord | None:
    """Return the record of the last backup. Without a quorum, return the copy that one node has.

    Raises:
        CtlError: The cluster does not answer, or refuses the read.
    """
    try:
        return record_and_revision(session)[0]
    except CtlError as error:
        if not error.is_transient:
            raise
        return record_and_revision(session, "stale")[0]


def record_and_revision(session: Session, consistency: str = "linearizable") -> tuple[BackupRecord | None, int | None]:
    """Return the record and the revision of its key. A value that cannot be decoded counts as no
    record.
    """
    if (found := find_key(session.client, RECORD_KEY, consistency)) is None:
        return None, None
    try:
        return decode_record(found.value), found.revision
    except ValueError:
        return None, found.revision


def now() -> dt.datetime:
    return dt.datetime.now(dt.UTC)
