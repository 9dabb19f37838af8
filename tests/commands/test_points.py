"""A start and the offline commands on directories whose snapshot is a point, as first written."""

from __future__ import annotations

import errno
import json
import os
import shutil
from contextlib import closing
from pathlib import Path

import msgspec
import pytest

from raft_engine.__main__ import main
from raft_engine.errors import Damaged, StorageError
from raft_engine.kv.commands import encode_put
from raft_engine.kv.disk.disk_store import DiskStore
from raft_engine.kv.disk.node_store import open_node_store
from raft_engine.kv.disk.offline_store import KEY_VALUE_STATE
from raft_engine.kv.stream import decode_state
from raft_engine.lifecycle.new_cluster import Site, begin_with_backup
from raft_engine.lifecycle.offline_backup import save_offline
from raft_engine.lifecycle.replay import replay
from raft_engine.runtime.startup_recovery import restore_node
from raft_engine.storage.directory.state_note import Note, write_note
from raft_engine.storage.files import Files
from raft_engine.storage.identity import load_identity, save_identity
from raft_engine.storage.log_reading import newest_snapshot
from raft_engine.testing.storage_cases.given import log_id
from raft_engine.types.entry import EntryKind, make_entry
from raft_engine.types.membership import NodeAddress
from raftctl.actions.backups.backup_file import BackupFile
from raftctl.checks.recovery import choose, read_report
from tests.kv.database_files import execute
from tests.polling import wait_until
from tests.storage.golden.make_points import CLUSTER, opened

GOLDEN = Path(__file__).parents[1] / "storage" / "golden" / "points"
ENDS = [("saved", 6, 8), ("installing", 20, 20)]
"""Each directory, with the last entry of its state and the last that it can reach."""


@pytest.fixture
def copy_of(tmp_path):
    def copy(name: str, to: str = "node") -> Path:
        path = Path(shutil.copytree(GOLDEN / name, tmp_path / to))
        path.chmod(0o700)
        return path

    return copy


@pytest.fixture
def inspected(capsys):
    def inspect(path: Path, code: int) -> dict:
        assert main(["inspect", str(path), "-o", "json"]) == code
        return json.loads(capsys.readouterr().out)

    return inspect


def started(path: Path) -> tuple[int, int, int]:
    with closing(opened(path)) as node, closing(DiskStore(node.state_machine_path)) as store:
        restored = restore_node(node.log, node.snapshots, store)
        assert restored.snapshot.is_point
        return store.key_count, restored.applied.index, restored.last.index


def leave_only_the_write_ahead_log(path: Path) -> None:
    (path / "sm" / "state-1.db").rename(path / "sm" / "state-1.db-wal")


def alter(path: Path) -> None:
    execute(path / "sm" / "state-1.db", "UPDATE items SET value = x'00' WHERE rowid = 2")


@pytest.mark.parametrize(("name", "applied", "last"), ENDS)
def test_a_node_starts_from_its_point(copy_of, inspected, name, applied, last):
    path = copy_of(name)
    report = inspected(path, 0)
    assert [(each["is_point"], each["is_whole"]) for each in report["snapshots"]] == [(True, True)]
    assert any("installation" in note for note in report["notes"]) == (name == "installing")
    assert started(path) == started(path) == (applied, applied, last)


def test_a_database_with_page_checksums_opens_with_its_write_ahead_log(copy_of, inspected):
    path = copy_of("../checksums")
    assert inspected(path, 0)["state_machine"]["keys"] == 6
    with closing(opened(path)) as node, closing(open_node_store(node)) as store:
        assert (store.verifies_absence, store.get(b"key06")) == (True, (b"6", 6))
    assert started(path) == (6, 6, 8)
    with pytest.raises(Damaged, match="cluster cccccccc"):
        DiskStore(path / "sm", cluster_id=lambda: "another")


@pytest.mark.slow
@pytest.mark.parametrize(("name", "applied", "last"), ENDS)
def test_the_database_of_an_earlier_release_is_converted(copy_of, monkeypatch, name, applied, last):
    monkeypatch.setattr("raft_engine.kv.disk.layer_writer.IDLE_S", 0.01)
    path = copy_of(name)
    with closing(opened(path)) as node, closing(open_node_store(node)) as store:
        restore_node(node.log, node.snapshots, store)
        wait_until(lambda: store.verifies_absence)
    assert started(path) == (applied, applied, last)


def test_a_start_without_the_database_creates_none(copy_of):
    shutil.rmtree((path := copy_of("saved")) / "sm")
    with closing(opened(path)) as node, pytest.raises(Damaged, match="no snapshot"):
        open_node_store(node)
    assert not (path / "sm").exists()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "applied", "last"), ENDS)
def test_export_backup_and_recovery_read_the_database(copy_of, tmp_path, name, applied, last):
    path = copy_of(name)
    before = {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}
    assert main(["inspect", str(path), "--export", str(tmp_path / "export")]) == 0
    assert json.loads((tmp_path / "export").read_text().splitlines()[-1])["counts"]["item"] == applied
    assert save_offline(path, tmp_path / "backup")[:4] == (last, log_id(1, last), log_id(1, applied), False)
    source = replay(path, log_id(1, last), KEY_VALUE_STATE, Files())
    assert len(decode_state(source(tmp_path / "scratch"), log_id(1, last)).keys) == last
    assert before == {file: file.read_bytes() for file in path.rglob("*") if file.is_file()}


def test_a_restore_builds_the_database_and_no_copy(copy_of, tmp_path):
    save_offline(copy_of("saved"), tmp_path / "backup")
    site = Site(tmp_path / "new", CLUSTER, 1, NodeAddress("n1:1", "http://n1"))
    site.directory.mkdir(0o700)
    with (tmp_path / "backup").open("rb") as file:
        begin_with_backup(site, KEY_VALUE_STATE, file.read, "backup", None)
    assert [file.name for file in (site.directory / "sm").iterdir()] == ["state-1.db"]
    assert started(site.directory)[0] == 8


@pytest.mark.parametrize("spoil", [alter, lambda path: shutil.rmtree(path / "sm"), leave_only_the_write_ahead_log])
def test_without_its_database_a_node_must_be_rejoined(copy_of, inspected, tmp_path, spoil):
    path = copy_of("saved")
    spoil(path)
    report = inspected(path, 14)
    assert [(problem["part"], problem["kind"]) for problem in report["problems"]] == [("state_machine", "lost_entries")]
    assert "raftctl rejoin-node 1" in report["next"]
    assert not any("sm.bad" in step for step in report["next"])
    with pytest.raises(Damaged, match="--skip-damaged" if spoil is alter else "rejoin-node"):
        save_offline(path, tmp_path / "backup")


def test_a_recovery_does_not_choose_a_survivor_without_its_database(copy_of, inspected):
    spoiled = copy_of("saved", "spoiled")
    alter(spoiled)
    reports = [inspected(spoiled, 14), inspected(copy_of("saved"), 0)]
    reports[1]["identity"]["node_id"] = 2
    assert choose([read_report(json.dumps(report).encode(), "") for report in reports], {}).chosen.node_id == 2


def test_a_damaged_row_hides_neither_members_nor_the_committed_entry(copy_of, inspected):
    spoiled = copy_of("saved", "spoiled")
    alter(spoiled)
    damaged, whole = (
        read_report(json.dumps(report).encode(), "") for report in (inspected(spoiled, 14), inspected(copy_of("saved"), 0))
    )
    assert (damaged.committed, damaged.configurations) == (whole.committed, whole.configurations)
    assert (damaged.has_state, damaged.has_vote_and_log) == (False, True)


def test_the_intact_keys_of_the_only_copy_are_saved_on_request(copy_of, tmp_path, capsys):
    path = copy_of("saved")
    alter(path)
    assert main(["backup", str(path), str(tmp_path / "backup"), "--skip-damaged"]) == 14
    assert "1 damaged key is left out:\nraft-engine: warning:   key02\n" in capsys.readouterr().err
    with (tmp_path / "backup").open("rb") as file:
        summary = BackupFile(file, "backup").read_to_the_end()
    assert (summary.keys, summary.about.last_log_id.index, summary.data["left_out"]["keys"]) == (7, 8, ["key02"])


def test_a_state_that_differs_from_the_majority_is_neither_sound_nor_saved(copy_of, inspected, tmp_path):
    path = copy_of("saved")
    write_note(path / "sm", Note(differs="its state differs from that of nodes 2 and 3"))
    report = inspected(path, 14)
    assert not read_report(json.dumps(report).encode(), "").skipping_damaged().has_state
    with pytest.raises(Damaged, match="nodes 2 and 3"):
        save_offline(path, tmp_path / "backup", skip_damaged=True)


def test_the_database_of_another_cluster_proves_nothing(copy_of, inspected, tmp_path):
    path = copy_of("saved")
    shutil.rmtree(path / "sm")
    incarnation = newest_snapshot(path)[0].membership.membership.configs[0][1]
    save_identity(path, msgspec.structs.replace(load_identity(path, Files()), incarnation=incarnation), Files())
    with closing(DiskStore(path / "sm", cluster_id=lambda: "f" * 32)) as store:
        store.apply([make_entry(9, 1, 99, EntryKind.NORMAL, encode_put(b"foreign", b""))])
    assert read_report(json.dumps(inspected(path, 14)).encode(), "").committed.index <= 6
    with pytest.raises(Damaged, match="cluster ffffffff"):
        save_offline(path, tmp_path / "backup", skip_damaged=True)


def test_the_identity_of_another_cluster_is_a_lost_vote(copy_of, inspected):
    path = copy_of("saved")
    identity = load_identity(path, Files())
    with closing(DiskStore(path / "sm", cluster_id=lambda: identity.cluster_id)) as store:
        store.restore(list(store.snapshot()), store.last_applied)
        store.apply([make_entry(1, 1, 7, EntryKind.BLANK, b"")])
    save_identity(path, msgspec.structs.replace(identity, cluster_id="f" * 32, incarnation="e" * 32), Files())
    assert [(problem["part"], problem["kind"]) for problem in inspected(path, 14)["problems"]] == [("identity", "lost_vote")]


@pytest.mark.parametrize("content", [b"", b"{}"])
def test_a_backup_needs_no_identity(copy_of, tmp_path, content):
    path = copy_of("saved")
    with_identity = save_offline(path, tmp_path / "first")
    (path / "identity.json").write_bytes(content)
    saved = save_offline(path, tmp_path / "second")
    assert saved._replace(problems=[]) == with_identity
    assert [problem["part"] for problem in saved.problems] == ["identity"]


def test_a_snapshot_with_the_content_of_another_is_refused(copy_of, inspected):
    path = copy_of("saved")
    (point,) = (path / "snapshots").iterdir()
    copy = shutil.copy(point, point.with_name(f"copy-{point.name}"))
    inspected(path, 0)
    point.unlink()
    assert [problem["path"] for problem in inspected(path, 14)["problems"] if "another" in problem["message"]] == [str(copy)]
    with pytest.raises(Damaged, match="another snapshot"):
        started(path)


def test_a_damaged_database_is_not_called_a_loss_of_entries(copy_of, capsys):
    path = copy_of("saved")
    alter(path)
    assert main(["inspect", str(path)]) == 14
    text = capsys.readouterr().out
    assert "- LOST DATA: " in text
    assert "elect" not in text


def test_the_files_of_an_application_are_not_called_sound(copy_of, inspected, capsys):
    path = copy_of("saved")
    (path / "sm" / "state-1.db").rename(path / "sm" / "tally.json")
    (path / "sm" / "served-class").write_text("tally:Tally")
    (path / "sm" / "raftctl-keys").touch()
    assert inspected(path, 0)["unverified"] == ["sm/tally.json"]
    assert main(["inspect", str(path)]) == 0
    assert "the application's files were not verified" in capsys.readouterr().out
    (path / "sm" / "tally.json").unlink()
    assert [problem["part"] for problem in inspected(path, 14)["problems"]] == ["state_machine"]


@pytest.mark.parametrize(
    ("content", "name"), [(b"shop.state:Shop\n", "shop.state:Shop"), (b"\xff", None), (b"\0", None), (None, None)]
)
def test_the_report_names_a_served_class(copy_of, inspected, content, name):
    path = copy_of("saved")
    if content is not None:
        (path / "sm" / "served-class").write_bytes(content)
    assert inspected(path, 0)["served_class"] == name


def test_a_full_disk_is_named_when_the_database_is_copied(copy_of, tmp_path, monkeypatch, capsys):
    def full(_source, target):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(target))

    path = copy_of("saved")
    monkeypatch.setattr(shutil, "copyfile", full)
    assert main(["backup", str(path), str(tmp_path / "backup")]) == 4
    assert "ENOSPC" in capsys.readouterr().err


def test_a_wipe_is_not_undone_without_the_database(copy_of):
    path = copy_of("saved")
    with closing(opened(path)) as node:
        node.close_stores()
        retired = node.wipe(log_id(1, 9), "a test")
        (path / retired / "sm").rename(path / "elsewhere")
        with pytest.raises(StorageError, match="state machine"):
            node.restore_retired(retired)
        (path / "elsewhere").rename(path / retired / "sm")
        node.restore_retired(retired)
    assert started(path) == (6, 6, 8)
