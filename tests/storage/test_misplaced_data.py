"""Finding the data of a node whose directory is empty: raft_engine/storage/directory/misplaced_data.py."""

from __future__ import annotations

from pathlib import Path

import pytest

from raft_engine.storage.directory.misplaced_data import data_elsewhere, directories_beside
from raft_engine.types.ids import NodeId
from tests.storage.data_dirs import open_dir, used

NO_FSTAB = Path("/nonexistent")


def look(path: Path, fstab: Path = NO_FSTAB) -> str:
    return data_elsewhere(path, "demo", NodeId(1), fstab)


@pytest.fixture
def releases(tmp_path: Path) -> Path:
    """`current` leads to the second release, the data is in the first one."""
    tmp_path = tmp_path.resolve()
    (tmp_path / "releases" / "2").mkdir(parents=True)
    (tmp_path / "releases" / "1").mkdir()
    used(tmp_path / "releases" / "1" / "data" / "n1").close()
    (tmp_path / "current").symlink_to("releases/2")
    return tmp_path


def test_a_link_that_was_turned_leaves_the_data_in_the_directory_beside(releases):
    assert f"{releases}/releases/1/data/n1 holds data of node 1" in look(releases / "current" / "data" / "n1")


def test_a_directory_that_is_a_link_itself_is_followed_as_well(releases):
    (releases / "n1").symlink_to("releases/2/data")
    (releases / "releases" / "1" / "data" / "n1").rename(releases / "releases" / "2" / "found")
    assert f"{releases}/releases/2/found holds data" in look(releases / "n1")


def test_a_link_and_its_target_are_one_directory(tmp_path):
    for name in ("volume", "copy"):
        used(tmp_path / name).close()
    (tmp_path / "data").symlink_to("volume")
    assert directories_beside(tmp_path / "data", "demo", NodeId(1)) == [tmp_path / "copy"]


def test_without_a_link_other_directories_are_no_hint(releases):
    """Tests and trials have many directories of the same shape."""
    assert look(releases / "releases" / "2" / "data" / "n1") == ""


def test_a_misspelt_name_has_the_right_one_beside_it(tmp_path):
    used(tmp_path / "data").close()
    assert look(tmp_path / "dta") == (f"{tmp_path}/dta is empty, but {tmp_path}/data holds data of node 1 of cluster 'demo'")
    assert data_elsewhere(tmp_path / "dta", "demo", NodeId(2), NO_FSTAB) == ""
    assert data_elsewhere(tmp_path / "dta", "other", NodeId(1), NO_FSTAB) == ""


def test_directories_for_temporary_files_hold_what_trials_left(tmp_path):
    used(tmp_path / "tmp.1").close()
    tmp_path.chmod(0o1777)
    assert look(tmp_path / "tmp.2") == ""


def test_a_node_that_was_in_no_cluster_has_no_data(tmp_path):
    open_dir(tmp_path / "data").close()
    assert look(tmp_path / "dta") == ""


def test_a_volume_that_is_not_mounted_is_named(tmp_path):
    volume = tmp_path / "my volume"
    volume.mkdir()
    fstab = tmp_path / "fstab"
    point = str(volume).replace(" ", "\\040")
    fstab.write_text(f"# {point}\n\nUUID=1 / ext4 defaults 0 1\nUUID=2 {point} ext4 defaults,nofail 0 2\n")
    assert look(volume / "n1", fstab) == (
        f"{volume}/n1 is empty, and the volume {volume} is not mounted although {fstab} lists it"
    )
    assert look(tmp_path / "n1", fstab) == ""
    fstab.write_text(f"UUID=2 {point} ext4 noauto 0 2\n")
    assert look(volume / "n1", fstab) == ""


@pytest.mark.parametrize("is_mounted", [False, True])
@pytest.mark.parametrize("is_source_hidden", [False, True])
def test_a_bind_mount_within_one_file_system_is_seen(tmp_path, monkeypatch, is_mounted, is_source_hidden):
    source, point, fstab, mounts = (tmp_path.resolve() / name for name in ("source", "point", "fstab", "mounts"))
    point.mkdir()
    if not is_source_hidden:
        source.symlink_to(point if is_mounted else tmp_path)
    fstab.write_text(f"{source} {point} none bind 0 0\n")
    mounts.write_text(f"2 1 8:1 {source if is_mounted else point} {point} rw - ext4 /dev/sda1 rw\n")
    monkeypatch.setattr("raft_engine.storage.directory.misplaced_data._MOUNTS", mounts)
    assert (look(point, fstab) == "") == is_mounted
