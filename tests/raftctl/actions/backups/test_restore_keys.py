"""backup restore-keys: what is planned, confirmed and written, from a backup or a lost disk."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raft_engine.types.log_id import LogId
from raftctl.actions.backups.backup_file import Row
from raftctl.actions.backups.restore_plan import differences
from raftctl.actions.keys import key_changes
from raftctl.actions.keys.key_changes import _batches
from raftctl.session import Session
from tests.messages import mentions
from tests.raftctl.backups import KEYS, backup_of
from tests.raftctl.fake_cluster import log_id, problem


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "x.raftbackup"
    path.write_bytes(backup_of(KEYS, cluster="demo"))
    return path


def values(cluster) -> dict[bytes, bytes]:
    return {key: value for key, (value, _) in cluster.keys.items()}


_KEYS = st.binary(min_size=1, max_size=2)
_VALUES = st.sampled_from([b"", b"x", b"y", b"z" * 400_000])


@pytest.mark.slow
@given(st.dictionaries(_KEYS, _VALUES, max_size=12), st.dictionaries(_KEYS, _VALUES, max_size=12))
@settings(max_examples=60, deadline=None)
def test_what_differs_is_found_and_makes_the_keys_what_they_were(wanted, present):
    old = (Row(key, wanted[key], 1) for key in sorted(wanted))
    now = (Row(key, present[key], number) for number, key in enumerate(sorted(present), 5))
    batches = list(_batches(differences(old, now)))
    after = dict(present)
    for change in (change for batch in batches for change in batch):
        assert (change.revision is None) == (change.key not in present)
        assert after.get(change.key) != change.value
        if change.value is None:
            del after[change.key]
        else:
            after[change.key] = change.value
    assert after == wanted
    assert all(len(batch) == 1 or sum(change.json_bytes for change in batch) < 1024 * 1024 for batch in batches)


def test_of_the_writes_after_a_revision_those_come_back_that_nothing_followed(raftctl, cluster, file):
    assert raftctl(f"backup list {file} --after 2 -o name").out.splitlines() == ["cfg/\\xff", "z"]
    cluster.keys |= {b"a": (b"written since", 90), b"cfg/x": (b"written since", 91), b"z": (b"before", 3)}
    restore = f"backup restore-keys {file} --all --confirm demo --dry-run"
    plan = raftctl(f"{restore} --after 1").out
    assert "write 2 keys" in plan
    assert "1 key skipped (changed since the backup): cfg/x" in plan
    assert raftctl(f"{restore} --after 1 -o json").data["skipped"] == ["cfg/x"]
    assert "write 4 keys" in raftctl(restore).out
    assert mentions(raftctl(f"{restore} --after 1 --delete-newer", code=2).err, "--after", "--delete-newer")


def test_what_was_deleted_comes_back_and_newer_values_stay(raftctl, cluster, file):
    cluster.keys |= {b"a": (b"written since", 90), b"new": (b"written since", 91)}
    restore = f"backup restore-keys {file} --all --confirm demo --yes"
    plan = raftctl(f"{restore} --dry-run").out
    assert "1 key overwritten with an older value (--missing skips these): a" in plan
    assert "1 key kept (not in the backup; see --delete-newer): new" in plan
    assert "restored: 3 keys\n" in raftctl(f"{restore} --missing").out
    assert {key: value for key, (value, _) in cluster.keys.items()} == KEYS | {
        b"a": b"written since",
        b"new": b"written since",
    }
    assert "1 key overwritten with an older value" in raftctl(restore).out
    assert cluster.keys[b"a"][0] == b"1"


def test_deletions_after_a_revision_can_be_repeated(raftctl, cluster, file):
    """The backup ends at revision 4. What was written after revision 3, or after the backup, was
    not deleted in it.
    """
    cluster.keys |= {key: (value, number) for number, (key, value) in enumerate(KEYS.items(), 1)}
    cluster.keys |= {b"gone": (b"v", 3), b"later": (b"v", 4), b"new": (b"v", 90)}
    restore = f"backup restore-keys {file} --all --after 3 --confirm demo --yes"
    assert "1 key kept (deleted in the backup; see --deletions): gone" in raftctl(f"{restore} --dry-run").out
    assert "deleted: 1" in raftctl(f"{restore} --deletions").out
    assert {*KEYS, b"later", b"new"} == {*cluster.keys}
    cluster.keys[b"x"] = (b"v", 50)
    raftctl(f"backup restore-keys {file} --all --after 60 --deletions --confirm demo --yes")
    assert b"x" in cluster.keys


@pytest.mark.parametrize("options", ["--missing --delete-newer", "--deletions", "--after 1 --missing --deletions"])
def test_options_that_contradict_each_other_are_refused(raftctl, cluster, file, options):
    raftctl(f"backup restore-keys {file} --all {options}", code=2)
    assert cluster.mutations == []


def test_writes_while_the_question_is_open_are_kept(raftctl, cluster, file, monkeypatch):
    cluster.keys |= {b"a": (b"spoilt", 50), b"cfg/x": (KEYS[b"cfg/x"], 2), b"extra": (b"v", 51)}
    meanwhile = {b"a": (b"new", 60), b"cfg/x": (b"new", 61), b"extra": (b"new", 62), b"born": (b"new", 63)}
    monkeypatch.setattr(Session, "confirm", lambda *_: cluster.keys.update(meanwhile))
    done = raftctl(f"backup restore-keys {file} --all --delete-newer -o json", code=10).data
    assert (done["written"], done["deleted"], done["skipped"]) == (2, 0, ["a", "extra"])
    assert values(cluster) == KEYS | dict.fromkeys(meanwhile, b"new")


def test_the_selection_applies_to_both_sides_once(raftctl, cluster, file):
    cluster.keys |= {b"a": (b"1", 1), b"raftctl/backup": (b"{}", 9)}
    done = raftctl(f"backup restore-keys {file} --only a --only a --only raftctl/backup --delete-newer")
    assert "never restored or deleted" in done.out
    assert {*cluster.keys} == {b"a", b"raftctl/backup"}


@pytest.mark.parametrize(
    ("options", "tier"),
    [
        (["--all"], "severe"),
        (["--prefix", ""], "severe"),
        (["--prefix", "n", "--delete-newer"], "severe"),
        (["--prefix", "a"], "moderate"),
        (["--all", "--missing"], "moderate"),
        (["--prefix", "n"], "mild"),
    ],
    ids=str,
)
def test_the_confirmation_follows_from_the_effect(raftctl, cluster, file, options, tier):
    cluster.keys |= {b"a": (b"newer", 50), b"new": (b"v", 51)}
    assert raftctl(f"backup restore-keys {file} --dry-run -o json", *options).data["tier"] == tier


def test_a_prefix_that_rolls_back_most_keys_needs_the_name(raftctl, cluster, file):
    keys = {b"/%03d" % number: b"old" for number in range(100)}
    file.write_bytes(backup_of(keys, cluster="demo"))
    cluster.keys |= dict.fromkeys(keys, (b"new", 500))
    assert "--confirm demo" in raftctl(f"backup restore-keys {file} --prefix / --yes", code=None).err
    assert {*values(cluster).values()} == {b"new"}


def test_a_misspelt_key_gets_no_invented_cause(raftctl, cluster, file):
    error = raftctl(f"backup restore-keys {file} --only b --yes", code=13).err
    assert "spelling" in error
    assert "--delete-newer" not in error


def test_a_pipe_is_restored_through_a_temporary_file(raftctl, cluster, file, monkeypatch):
    monkeypatch.setattr(key_changes, "_IN_MEMORY_BYTES", 10)
    reading, writing = os.pipe()
    os.write(writing, file.read_bytes())
    os.close(writing)
    try:
        raftctl(f"backup restore-keys /dev/fd/{reading} --all --yes")
    finally:
        os.close(reading)
    assert values(cluster) == KEYS


def test_damage_at_the_end_of_the_file_changes_nothing(raftctl, cluster, file):
    file.write_bytes(file.read_bytes()[:-1])
    raftctl(f"backup restore-keys {file} --all --yes", code=14)
    assert cluster.keys == {}


@pytest.mark.slow
def test_a_failure_says_how_much_was_written(raftctl, cluster, file, monkeypatch, clock):
    monkeypatch.setattr(key_changes, "_BATCH_KEYS_MAX", 1)
    cluster.answers("/v1/kv", cluster._key_value, *[lambda _: problem(503, "no_leader")] * 1000)
    assert "1 of 4 keys" in raftctl(f"backup restore-keys {file} --all --yes", code=None).err


# --- a lost disk ----------------------------------------------------------------------------------

DISK = {b"a": b"shared", b"b": b"committed", b"c": b"last", b"d": b"last"}
"""Entries 1 to 4 of term 1. The disk knows that the first two are committed."""


def replay(raftctl, cluster, file, continued, options="", *, committed=2, code=0):
    """Restore the disk's writes into a cluster that continues an entry. `committed` None: version
    0.2 wrote the file.
    """
    about = {} if committed is None else {"committed": LogId(1, 1, committed)}
    file.write_bytes(backup_of(DISK, "offline-1", cluster="demo", cluster_id="old", **about))
    for status in cluster.nodes.values():
        status["continues"] = {} if continued is None else {"old": continued}
    return raftctl(f"backup restore-keys {file} --all {options} --yes --confirm demo -o json", code=code).data


@pytest.mark.parametrize("committed", [1, None])
def test_the_disk_of_a_deposed_leader_changes_nothing(raftctl, cluster, file, committed):
    cluster.keys |= {b"a": (b"shared", 1), b"order": (b"paid", 2), b"c": (b"acknowledged", 3)}
    before = values(cluster)
    replay(raftctl, cluster, file, log_id(3, term=2), "--after 2 --deletions --unconfirmed", committed=committed)
    assert values(cluster) == before


def test_a_deposed_leaders_writes_stay_out_without_after_too(raftctl, cluster, file):
    cluster.keys |= {b"order": (b"paid", 3), b"c": (b"acknowledged", 3)}
    replay(raftctl, cluster, file, log_id(3, term=2), "--unconfirmed")
    assert values(cluster) == {b"a": b"shared", b"b": b"committed", b"c": b"acknowledged", b"order": b"paid"}
    assert "disk-deletes" in raftctl(f"backup restore-keys {file} --all --delete-newer --yes --confirm demo", code=5).err


def test_a_disk_that_is_ahead_gives_its_committed_writes_and_the_rest_on_request(raftctl, cluster, file):
    """The new cluster has deleted `a` and written `d`; the old one had deleted `gone`."""
    cluster.keys |= {b"gone": (b"v", 1), b"d": (b"since", 90)}
    done = replay(raftctl, cluster, file, log_id(1, term=1), "--after 0 --deletions", code=10)
    assert done["keys"]["unconfirmed"]["names"] == ["c", "gone"]
    assert values(cluster) == {b"gone": b"v", b"b": b"committed", b"d": b"since"}
    replay(raftctl, cluster, file, log_id(1, term=1), "--after 0 --deletions --unconfirmed", code=10)
    assert values(cluster) == {b"b": b"committed", b"c": b"last", b"d": b"since"}


@pytest.mark.parametrize("committed", [2, None])
def test_a_disk_that_cannot_be_compared_writes_only_on_request_and_never_deletes(raftctl, cluster, file, committed):
    cluster.keys |= {b"order": (b"paid", 2), b"c": (b"acknowledged", 3)}
    before = values(cluster)
    replay(raftctl, cluster, file, None, "--after 2 --deletions", committed=committed, code=10)
    assert values(cluster) == before
    replay(raftctl, cluster, file, None, "--after 2 --deletions --unconfirmed", committed=committed, code=10)
    assert values(cluster) == before | {b"d": b"last"}


def test_the_list_marks_writes_that_may_not_be_committed(raftctl, file):
    file.write_bytes(backup_of(DISK, "offline-1", committed=LogId(1, 1, 2)))
    assert [line.split()[0] for line in raftctl(f"backup list {file}").out.splitlines()[1:]] == ["1", "2", "3?", "4?"]
