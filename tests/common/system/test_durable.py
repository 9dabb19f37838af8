from __future__ import annotations

import errno
import os

import pytest

from raft_engine.common.system import durable


def _failing(code):
    def fsync(_descriptor):
        raise OSError(code, os.strerror(code))

    return fsync


@pytest.mark.parametrize("code", [errno.EINVAL, errno.ENOTSUP])
def test_a_file_system_that_cannot_sync_directories_is_used_all_the_same(tmp_path, monkeypatch, code):
    monkeypatch.setattr(os, "fsync", _failing(code))
    durable.sync_directory(tmp_path)


@pytest.mark.parametrize("code", [errno.EIO, errno.ENOSPC])
def test_a_failed_sync_is_an_error(tmp_path, monkeypatch, code):
    monkeypatch.setattr(os, "fsync", _failing(code))
    with pytest.raises(OSError, match=os.strerror(code)):
        durable.sync_directory(tmp_path)
