"""A log store in SQLite, written with the documented imports alone, passes the storage suite."""

import sqlite3
import threading
from itertools import groupby

import msgspec
import pytest

from raft_engine import (
    BEFORE_LOG,
    EntryKind,
    HardState,
    LogId,
    LogRun,
    LogState,
    StorageError,
    StoredMembership,
    decode_membership,
    decode_record,
)
from raft_engine.testing.storage_suite import LOG_CASES


class SqliteLog:
    def __init__(self, path):
        self.path = path
        self.lock = threading.Lock()
        self.database = sqlite3.connect(path, check_same_thread=False)
        self.run("PRAGMA synchronous = OFF")  # no power fails in this test
        self.run("CREATE TABLE IF NOT EXISTS log (position INTEGER PRIMARY KEY, record BLOB)")
        self.run("CREATE TABLE IF NOT EXISTS meta (name TEXT PRIMARY KEY, value BLOB)")

    def run(self, statement, *values):
        with self.lock:
            return self.database.execute(statement, values).fetchall()

    def load(self, name, default):
        rows = self.run("SELECT value FROM meta WHERE name = ?", name)
        return msgspec.msgpack.decode(rows[0][0], type=type(default)) if rows else default

    def save(self, name, value):
        self.run("REPLACE INTO meta VALUES (?, ?)", name, msgspec.msgpack.encode(value))

    def state(self):
        purged = self.load("purged", BEFORE_LOG)
        entries = [decode_record(record) for (record,) in self.run("SELECT record FROM log ORDER BY position")]
        runs = [LogRun(next(run).index, *leader) for leader, run in groupby(entries, lambda e: (e.term, e.node_id))]
        memberships = [
            StoredMembership(e.log_id, decode_membership(e.data)) for e in entries if e.kind == EntryKind.MEMBERSHIP
        ]
        return LogState(purged, entries[-1].log_id if entries else purged, tuple(runs), tuple(memberships))

    def hard_state(self):
        return self.load("hard_state", HardState())

    def read(self, after, upto, bytes_max):
        rows = self.run("SELECT record FROM log WHERE position > ? AND position <= ? ORDER BY position", after, upto)
        if len(rows) < upto - after:
            raise StorageError(f"entries {after + 1} to {upto} are not all there", path=str(self.path))
        entries = []
        for (record,) in rows:
            bytes_max -= len(record)
            if entries and bytes_max < 0:
                break
            entries.append(decode_record(record))
        return entries

    def append(self, entries):
        for entry in entries:
            self.run("INSERT INTO log VALUES (?, ?)", entry.index, entry.record)

    def truncate(self, after):
        self.run("DELETE FROM log WHERE position > ?", after)

    def purge(self, upto: LogId):
        if upto.index > self.load("purged", BEFORE_LOG).index:
            self.run("DELETE FROM log WHERE position <= ?", upto.index)
            self.save("purged", upto)

    def reset(self, upto: LogId):
        self.run("DELETE FROM log")
        self.save("purged", upto)

    def save_hard_state(self, hard_state):
        self.save("hard_state", hard_state)

    def sync(self):
        with self.lock:
            self.database.commit()

    def close(self):
        self.database.close()


@pytest.mark.parametrize("case", LOG_CASES, ids=lambda case: case.__name__)
def test_sqlite_log(case, tmp_path):
    opened = []

    def open_log():
        opened.append(SqliteLog(tmp_path / "log.sqlite"))
        return opened[-1]

    try:
        case(open_log)
    finally:
        for log in opened:
            log.close()
