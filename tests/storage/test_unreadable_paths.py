"""A file that cannot be examined does not count as missing: raft_engine/common/system/paths.py."""

import errno
import os

import pytest

from raft_engine.kv.disk.disk_store import newest_file
from raft_engine.lifecycle.class_guard import has_entries
from raft_engine.storage.inspect.report import is_data_directory


@pytest.mark.parametrize("code", [errno.EIO, errno.EACCES])
@pytest.mark.parametrize("look", [newest_file, has_entries, is_data_directory])
def test_the_error_is_raised(tmp_path, monkeypatch, look, code):
    def fail(path, **_options):
        raise OSError(code, os.strerror(code), path)

    assert not look(tmp_path / "missing")
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", fail)
        with pytest.raises(OSError, match=os.strerror(code)):
            look(tmp_path)
