"""Files that belong together, such as a key and its certificate: credentials/secret_files.py."""

import errno

import pytest

from raftctl.credentials.secret_files import SECRET, NewFile, write
from raftctl.errors import CtlError


def test_a_directory_that_cannot_be_synced_does_not_part_a_key_from_its_certificate(tmp_path, monkeypatch):
    def fail(_directory):
        raise OSError(errno.EIO, "Input/output error")

    paths = [tmp_path / "node-1.key", tmp_path / "node-1.crt"]
    write([NewFile(path, b"old", SECRET) for path in paths])
    monkeypatch.setattr("raft_engine.common.system.atomic_file.sync_directory", fail)
    with pytest.raises(CtlError, match="Input/output error"):
        write([NewFile(path, b"new", SECRET) for path in paths], replaces=True)
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"new", b"new"]
