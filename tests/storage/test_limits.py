"""A write beyond a limit is not reported as a broken disk: raft_engine/storage/files.py,
raft_engine/kv/sqlite/database.py.
"""

from __future__ import annotations

import errno
import os
import resource
from pathlib import Path
from unittest.mock import Mock

import pytest

from raft_engine.errors import StorageFailed
from raft_engine.kv.sqlite import connections
from raft_engine.kv.sqlite.database import Database
from raft_engine.kv.sqlite.tables import Window
from raft_engine.lifecycle.retries import is_disk_full
from raft_engine.storage.files import storage_failed
from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.testing.storage_cases.given import blanks, entry, log_id

LIMIT_BYTES = 100_000


@pytest.fixture
def limited():
    """No file of this process may become longer; a quota refuses writes at the same place."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (LIMIT_BYTES, hard))
    yield
    resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_the_state_machine_names_quotas_and_limits_before_the_disk(tmp_path, limited):
    database = Database(tmp_path / "state-1.db")
    items = {b"%d" % number: (bytes(4000), number) for number in range(100)}
    with pytest.raises(StorageFailed, match=r"hint: raise the quota or the limit on file sizes.*; otherwise the disk"):
        database.write(items, [], log_id(1, 1), Window())
    database.close()


def test_the_state_machine_names_a_quota_that_only_errno_shows(tmp_path, limited, monkeypatch):
    database = Database(tmp_path / "state-1.db")
    monkeypatch.setattr(connections, "_SYSTEM", Mock(xGetLastError=lambda: (errno.EDQUOT, None)))
    with pytest.raises(StorageFailed, match="failed with EDQUOT") as failure:
        database.write({b"k": (bytes(2 * LIMIT_BYTES), 1)}, [], log_id(1, 1), Window())
    assert is_disk_full(failure.value)
    database.close()


def test_the_log_names_the_limit(tmp_path, limited):
    log = SegmentLog(tmp_path, segment_bytes=LIMIT_BYTES // 2, prepare_ahead=False)
    with pytest.raises(StorageFailed, match=r"EFBIG: .*hint: raise the limit on file sizes \(LimitFSIZE=, ulimit -f\)"):
        log.append([*blanks(1, 1), entry(1, 2, bytes(2 * LIMIT_BYTES))])
    log.close()


@pytest.mark.parametrize(("number", "word"), [(errno.EDQUOT, "raise the quota"), (errno.ENOSPC, "check the quota")])
def test_a_quota_is_named(number, word):
    assert word in str(storage_failed(OSError(number, os.strerror(number)), "writing", Path("/data")))
