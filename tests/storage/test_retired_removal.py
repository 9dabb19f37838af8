"""Which retired data may be deleted, and its deletion."""

from __future__ import annotations

import shutil

from raft_engine.storage.directory.new_cluster import join_cluster
from raft_engine.storage.directory.replacement import begin_incoming, replace_data
from raft_engine.storage.directory.retired import list_retired, remove_retired
from raft_engine.storage.files import Files
from raft_engine.storage.identity import FILE_NAME as IDENTITY_NAME
from raft_engine.storage.identity import Identity, load_identity, new_incarnation
from raft_engine.testing.storage_cases.given import log_id
from raft_engine.types.log_id import BEFORE_LOG
from tests.commands.directories import contents
from tests.storage.data_dirs import BARRIER, open_dir, used


def wiped(path) -> str:
    directory = used(path)
    name = directory.wipe(BARRIER, "rejoin")
    directory.close()
    return name


def replace(path) -> None:
    incoming = begin_incoming(path, Files())
    shutil.copy(path / IDENTITY_NAME, incoming)
    replace_data(path, incoming.name, BEFORE_LOG, "recovery", Files())


def removable(path, **continues) -> list[bool]:
    return [one.kept is None for one in list_retired(path, continues, Files())]


def test_the_data_of_a_wipe_is_removed_and_nothing_else(tmp_path):
    path, outside = tmp_path / "n1", tmp_path / "outside"
    name = wiped(path)
    outside.mkdir()
    (outside / "file").touch()
    (path / name / "link").symlink_to(outside)
    (path / "retired-1").symlink_to(outside)
    rest = {one.name for one in path.iterdir()} - {name}
    [found] = list_retired(path, {}, Files())
    assert (name, "rejoin", None) == (found.name, found.reason, found.kept)
    remove_retired(path, name, Files())
    assert rest == {one.name for one in path.iterdir()}
    assert (outside / "file").exists()
    open_dir(path).close()


def test_a_directory_without_a_description_stays(tmp_path):
    (tmp_path / "retired-20260101T000000Z").mkdir()
    assert [False] == removable(tmp_path)


def test_an_earlier_cluster_stays_unless_all_of_its_log_is_continued(tmp_path):
    directory = used(tmp_path / "n1")
    last = directory.log.state().last
    directory.close()
    replace(tmp_path / "n1")
    assert [False] == removable(tmp_path / "n1")
    assert [False] == removable(tmp_path / "n1", c1=log_id(last.term, last.index - 1))
    assert [True] == removable(tmp_path / "n1", c1=last)


def test_a_wipe_in_an_earlier_cluster_stays_unless_its_barrier_is_continued(tmp_path):
    wiped(tmp_path / "n1")
    replace(tmp_path / "n1")
    assert [False, False] == removable(tmp_path / "n1", c1=log_id(1, 5))
    assert [True, True] == removable(tmp_path / "n1", c1=BARRIER)


def test_an_earlier_incarnation_in_the_same_cluster_need_not_stay(tmp_path):
    path = tmp_path / "n1"
    wiped(path)
    old = load_identity(path, Files())
    join_cluster(path, Identity(old.cluster, old.node_id, new_incarnation(Files()), cluster_id=old.cluster_id), Files())
    assert [True, True] == removable(path)


def test_of_a_linked_log_only_the_link_is_retired_and_removed(tmp_path):
    path, outside = tmp_path / "n1", tmp_path / "outside"
    used(path).close()
    (path / "log").rename(outside)
    (path / "log").symlink_to(outside)
    directory = open_dir(path)
    name = directory.wipe(BARRIER, "rejoin")
    directory.close()
    assert (path / name / "log").readlink() == outside
    assert ((path / "log").is_dir(), (path / "log").is_symlink()) == (True, False)
    old_log = contents(outside)
    remove_retired(path, name, Files())
    assert contents(outside) == old_log
    assert any(outside.iterdir())


def test_a_directory_that_ends_in_keep_is_not_listed_and_outlasts_a_start(tmp_path):
    path = tmp_path / "n1"
    name = wiped(path)
    kept = (path / name).rename(path / f"{name}.keep")
    before = contents(kept)
    open_dir(path).close()
    assert (list_retired(path, {}, Files()), contents(kept)) == ([], before)
