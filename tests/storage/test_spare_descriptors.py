"""The log works in a process without free file descriptors."""

from __future__ import annotations

import errno
import gc
import os
from unittest import mock

import pytest

from raft_engine.kv.commands import encode_put
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.storage.directory.data_dir import DataDir
from raft_engine.storage.spare_descriptors import COUNT, SPARES, SpareDescriptors
from raft_engine.testing.storage_cases.given import entry, write
from raft_engine.types.ids import NodeId
from tests.descriptors import none_left


@pytest.fixture(autouse=True)
def _no_garbage():
    """The garbage of earlier tests must not free a descriptor in the middle of a test."""
    gc.collect()


@pytest.mark.slow
@pytest.mark.parametrize("prepare_ahead", [False, True])
def test_segments_are_begun_without_a_free_descriptor(tmp_path, prepare_ahead):
    data_dir = DataDir(tmp_path / "n1", "demo", NodeId(1), segment_bytes=4096, prepare_ahead=prepare_ahead)
    with none_left():
        for index in range(1, 40):
            write(data_dir.log, [entry(1, index, b"v" * 1000)])
        assert data_dir.log.state().last.index == 39
    data_dir.close()
    assert len(SPARES) == COUNT


@pytest.mark.slow
def test_a_snapshot_is_begun_without_a_free_descriptor(tmp_path):
    DataDir(tmp_path / "n1", "demo", NodeId(1)).close()
    store = DiskStore(tmp_path / "sm")
    store.apply([entry(1, 1, encode_put(b"k", b"v"))])
    with none_left():
        assert b"".join(store.snapshot())
    store.close()


@pytest.mark.slow
def test_what_was_given_up_is_taken_back_when_there_are_descriptors_again(tmp_path):
    spares = SpareDescriptors()
    spares.keep(3)
    with none_left():
        descriptor = spares.open(tmp_path / "file", os.O_CREAT | os.O_RDWR, 0o600)
        spares.refill()
        assert len(spares) == 2
        spares.close(descriptor)
        assert len(spares) == 3
        with pytest.raises(OSError, match="Too many open files"):
            os.open(tmp_path, os.O_RDONLY)
    with spares.lent():
        assert len(spares) == 0
    with spares.lent(3):
        spares.wanted = 0
    os.close(spares._null)


@pytest.mark.slow
def test_without_spares_the_error_is_the_system_s(tmp_path):
    with none_left(), pytest.raises(OSError, match="Too many open files"):
        SpareDescriptors().open(tmp_path, os.O_RDONLY)


@pytest.mark.slow
def test_a_file_is_closed_although_its_descriptor_is_above_a_lowered_limit(tmp_path):
    system = mock.Mock(wraps=os)
    system.dup2.side_effect = OSError(errno.EBADF, "Bad file descriptor")
    spares = SpareDescriptors(system)
    spares.keep(1)
    descriptor = spares.open(tmp_path / "file", os.O_CREAT | os.O_RDWR, 0o600)
    with spares.lent(1):
        spares.close(descriptor)
        system.close.assert_called_with(descriptor)
