"""A data directory shuts out earlier releases before it stores anything that they would misread."""

from __future__ import annotations

import json
import shutil
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from raft_engine.kv import key_window
from raft_engine.kv.commands import encode_put
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.memory_store import MemoryStore
from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity, save_identity
from raft_engine.storage.log.segment_log import SegmentLog
from raft_engine.testing.storage_cases.given import log_id, read
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.membership import Membership, encode_membership
from tests.storage.digests import digest_of
from tests.storage.golden.make_finished import ENTRIES, FINISHED
from tests.storage.golden.make_points import opened

GOLDEN = Path(__file__).parent / "golden" / "finished"
GOLDEN_SHA256 = "43a993f8d6b55adf3aa79d8c7ab8773349acb9a1d129842296a41c251324a90b"


def format_of(directory):
    return json.loads((directory / "identity.json").read_bytes())["format"]


def test_a_membership_of_level_0_has_the_bytes_of_earlier_releases():
    assert encode_membership(Membership()) == msgspec.msgpack.encode({"configs": [], "learners": {}, "nodes": {}})


def test_the_identity_changes_before_the_log(tmp_path, monkeypatch):
    with closing(opened(tmp_path)) as node:
        node.log.append(ENTRIES[:1])
        assert format_of(tmp_path) == 1
        write, formats = SegmentLog._write, []
        monkeypatch.setattr(SegmentLog, "_write", lambda *given: formats.append(format_of(tmp_path)) or write(*given))
        node.log.append(ENTRIES[1:2])
        assert formats == [3]


def test_a_received_snapshot_changes_the_identity(tmp_path):
    with closing(opened(tmp_path / "leader")) as leader, closing(opened(tmp_path / "node")) as node:
        meta = leader.snapshots.build(log_id(1, 6), FINISHED, [b"state"])
        node.snapshots.receive(meta, 0, leader.snapshots.read_chunk(meta, 0, meta.size_bytes), done=True)
        node.snapshots.adopt(meta)
    assert format_of(tmp_path / "node") == 3


def test_a_level_that_an_earlier_release_has_stored_is_noticed_at_a_start(tmp_path):
    with closing(opened(tmp_path)) as node:
        node.log.append(ENTRIES[:2])
        node.log.sync()
    save_identity(tmp_path, msgspec.structs.replace(load_identity(tmp_path, Files()), level=0), Files())
    opened(tmp_path).close()
    assert format_of(tmp_path) == 3


def test_a_node_that_is_prepared_for_a_new_cluster_is_closed(tmp_path):
    with closing(opened(tmp_path)) as node:
        node.save_identity(msgspec.structs.replace(node.identity, membership=FINISHED.membership))
    assert format_of(tmp_path) == 3


@pytest.mark.parametrize("source", ["log", "snapshot", "database", "unchecked database"])
def test_the_golden_directory_has_the_long_window(tmp_path, monkeypatch, source):
    assert digest_of(GOLDEN) == GOLDEN_SHA256, "a golden directory is never altered: add one for the new version"
    monkeypatch.setattr(key_window, "KEYS_MIN", 2)
    copy = Path(shutil.copytree(GOLDEN, tmp_path / "copy"))
    with closing(opened(copy / "node")) as node:
        snapshot = node.snapshots.newest()
        assert (node.identity.level, snapshot.membership, read(node.log, 1, 8)) == (1, FINISHED, ENTRIES)
        path = {"database": node.state_machine_path, "unchecked database": copy / "unchecked"}.get(source)
        with closing(DiskStore(path) if path else MemoryStore()) as store:
            if source == "snapshot":
                store.restore(node.snapshots.open(snapshot), snapshot.last_log_id)
            store.apply(ENTRIES[store.last_applied.index :])
            store.apply([make_entry(1, 1, 9, EntryKind.NORMAL, encode_put(b"key", b"9", None, b"once9"))])
            assert store.remembered_count == 6
